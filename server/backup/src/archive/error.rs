//! Why a backup target cannot be read or written.

use millrace_api::id::NodeId;
use millrace_api::json::Rfc3339;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::error::StoreError as StateError;
use millrace_raft::error::MetaError;
use millrace_wal::StoreError;
use millrace_wal::zone::PreflightError;

use crate::format::{BackupId, FormatError, Name};

#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Unfit(#[from] PreflightError),
    #[error("metadata: {0}")]
    State(#[from] StateError),
    #[error("temporary copy of the metadata: {0}")]
    Scratch(#[from] MetaError),
    #[error(
        "backup file {key} is missing. Restore the file, or take a new backup, which copies it again if the cell \
         still has its content"
    )]
    Missing { key: String },
    #[error(
        "backup file {key} is damaged: {why}. Restore the file, or delete it and take a new backup; a deleted \
         manifest removes its backup"
    )]
    Damaged { key: String, why: String },
    #[error("backup file {key} was written by a newer release: {why}")]
    TooNew { key: String, why: String },
    #[error(
        "the target holds backups of another cell ({found:032x}; this cell is {cell:032x}). Use another directory \
         or prefix; a restored cell needs a new one too"
    )]
    OtherCell { found: u128, cell: u128 },
    #[error(
        "the target holds no backups but is not empty: it contains {key}. Use an empty directory or prefix"
    )]
    NotEmpty { key: String },
    #[error("no complete backup found; check the URL")]
    NoBackup,
    #[error("no complete backup began at or before {}; the oldest began at {}", Rfc3339(*.at_ms), Rfc3339(*.oldest_ms))]
    NoBackupThen { at_ms: u64, oldest_ms: u64 },
    #[error(
        "a prune gave up this backup, because a later one completed first, the target was full, or it ran for more \
         than a week; take another"
    )]
    Abandoned,
    #[error(
        "backup {0} was pruned while it was being read. Run the command again with another backup; see `millrace \
         backup list --from URL`"
    )]
    Pruned(BackupId),
    #[error(
        "the target belongs to a cluster from which `millrace recover` has removed node {0}, and this node is not \
         part of that cluster. Stop this node. If that recovery was abandoned, use another directory or prefix"
    )]
    Fenced(NodeId),
    #[error(
        "the earlier backups are gone from the target. Check that its volume is mounted and that nothing deletes its \
         files. To start over there, run `millrace backup create --to URL`"
    )]
    Vanished,
    #[error(
        "cannot tell what backup {id} needs; to give it up, delete backups/{id}.manifest. Cause: {cause}"
    )]
    Unlisted { id: BackupId, cause: Box<ArchiveError> },
    #[error("object {id} is corrupt in the cell's store: {why}. Run `millrace storage verify`")]
    BadSource { id: SegmentObjectId, why: String },
}

impl ArchiveError {
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_full())
    }

    /// Whether a file is damaged or missing.
    pub fn is_bad_file(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Missing { .. })
    }

    /// No copy with this name exists.
    pub(crate) fn missing(name: Name) -> Self {
        Self::Missing {
            key: format!("{name}.*"),
        }
    }

    pub(crate) fn damaged(key: impl ToString, why: impl ToString) -> Self {
        Self::Damaged {
            key: key.to_string(),
            why: why.to_string(),
        }
    }

    pub(super) fn undecodable(key: &str, error: FormatError) -> Self {
        match error {
            FormatError::Damaged(why) => Self::damaged(key, why),
            FormatError::TooNew(_) => Self::TooNew {
                key: key.to_owned(),
                why: error.to_string(),
            },
        }
    }

    pub(super) fn misplaced(key: impl ToString) -> Self {
        Self::damaged(key, "its content belongs under another key")
    }
}
