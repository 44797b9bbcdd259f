//! Why a backup was not made. What it has copied stays in the target, and the next one uses it.

use std::time::Duration;

use millrace_api::id::ChannelId;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::error::StoreError as StateError;
use millrace_raft::error::MetaError;
use millrace_wal::StoreError;

use super::archive::ArchiveError;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// `url` has no credentials.
    #[error("cannot back up to {url}: {why}")]
    Target { url: String, why: String },
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
    #[error(
        "channel {channel} has not flushed its records after {} s: {why}. Check `millrace cluster status` and \
         the nodes' logs, then retry",
        .waited.as_secs()
    )]
    Unflushed {
        channel: ChannelId,
        why: String,
        waited: Duration,
    },
    #[error("object {object} in the cell's store is {why}; run `millrace storage verify`")]
    Damaged { object: SegmentObjectId, why: String },
    #[error("failed to read object {object} from the cell's store: {cause}")]
    Unreadable {
        object: SegmentObjectId,
        cause: StoreError,
    },
    #[error(
        "objects were deleted before they could be copied, {rounds} times in a row. This happens while a disk is \
         nearly full or a node runs an earlier release; retry, which continues with what is missing"
    )]
    Outrun { rounds: u32 },
    #[error(
        "this node holds no lease, so it cannot know what was acknowledged: the majority of the voters is down or cut \
         off, or the store that holds the metadata does not answer. See `millrace cluster status`"
    )]
    NoLease,
    #[error("too many backups are waiting on this node; retry when one has finished")]
    Busy,
    #[error("the backup was canceled because the node is stopping")]
    Canceled,
}

impl From<StateError> for BackupError {
    fn from(error: StateError) -> Self {
        Self::Meta(error.into())
    }
}
