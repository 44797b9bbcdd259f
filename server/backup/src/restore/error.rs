//! Why a backup is not restored.

use std::path::PathBuf;

use millrace_api::json::Rfc3339;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::error::StoreError as StateError;
use millrace_raft::error::MetaError;
use millrace_server_stores::disk::OBJECT_BYTES_MAX;

use crate::archive::ArchiveError;
use crate::format::BackupId;
use crate::verify::Broken;

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(
        "the backup is damaged or incomplete, and nothing was restored: {}: {} (problems found: {problems}). \
         Restore that file, choose an earlier backup with --at, or restore to a new cell with --skip-damaged",
        .first.subject,
        .first.why
    )]
    Broken { first: Broken, problems: u64 },
    #[error(
        "the backup has no basin {0}, or it was being deleted. Check the name, or choose another backup with --at. Each location has its own backups"
    )]
    NoBasin(BasinName),
    #[error("the backup has no stream {:?} in that basin, or it was being created or deleted. Check the name, or choose an earlier backup with --at", .0.as_str())]
    NoStream(StreamName),
    #[error("{:?} is a queue, whose positions can be restored only with its streams. Restore its basin, or create the queue again and run `millrace seek BASIN/QUEUE --from-start`", .0.as_str())]
    IsQueue(StreamName),
    #[error("the stream cannot be restored: its Stream-Expires-At ({0}) has passed")]
    Expired(Rfc3339),
    #[error(
        "the backup has access tokens, and cannot know which were revoked since. Pass `--tokens revoke` to revoke all of \
         them, including the root token, or `--tokens keep` to make them valid as they were at the time of the backup"
    )]
    TokensUndecided,
    #[error("the backup has a metadata row that this release cannot restore: {0}")]
    UnknownRow(String),
    #[error("cannot restore with these settings: {0}")]
    Settings(&'static str),
    #[error(
        "store {store} is not empty: it contains {key}. Restore to an empty store or prefix, and on one node only: \
         the others join it. An interrupted restore continues only with the same data directory or, with metadata = \
         store, the same backup (--at) and basin"
    )]
    StoreInUse { store: String, key: String },
    #[error(
        "backup {id} was pruned while it was being read, and the partial copy could not be deleted. Restore another \
         backup to an empty store or prefix. Cause: {cause}"
    )]
    NotReleased { id: BackupId, cause: Box<RestoreError> },
    #[error("store {store}: {cause}")]
    Store { store: String, cause: String },
    #[error(
        "object {id} has {len} bytes, but disk:// stores accept at most {OBJECT_BYTES_MAX}. Restore to a cell with \
         a store, and move the streams from there with `millrace copy`"
    )]
    TooLarge { id: SegmentObjectId, len: u64 },
    #[error("data directory {} is not empty: it contains {name:?}. Restore to an empty directory", .path.display())]
    DirectoryInUse { path: PathBuf, name: String },
    #[error(
        "data directory {} is not empty: it holds a node's metadata, from a finished restore or an existing cell. \
         Start that node, or restore to another directory",
        .path.display()
    )]
    HoldsNode { path: PathBuf },
    #[error("{0}")]
    Directory(String),
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
}

impl RestoreError {
    /// Whether a file of the backup is damaged or missing.
    pub(super) fn is_bad_file(&self) -> bool {
        matches!(self, Self::Broken { .. }) || matches!(self, Self::Archive(error) if error.is_bad_file())
    }
}

impl From<StateError> for RestoreError {
    fn from(error: StateError) -> Self {
        Self::Meta(error.into())
    }
}
