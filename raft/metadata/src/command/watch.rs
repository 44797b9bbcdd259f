//! Commands of watches.

use millrace_api::id::StreamId;

use super::CreateStream;
use crate::record::watch::{OutboxPosition, Watch};

/// Most outbox rows that one [`ForgetEvents`] removes.
pub const FORGOTTEN_ROWS_MAX: usize = 4096;

/// [`CreateStream`] for a watch or a queue. Ensuring is refused if the existing stream is of another kind or prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateWatch {
    pub create: CreateStream,
    pub watch: Watch,
    /// The basin's limit on streams, as in [`CreateStreamWithin`](super::CreateStreamWithin).
    pub most: Option<u64>,
}

/// Removes the start of an outbox, because its events are durable in the watch or the watch is deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForgetEvents {
    pub watch: StreamId,
    /// Inclusive.
    pub through: OutboxPosition,
    /// The epoch that is announced. A newer one remains to be announced.
    pub epoch: u64,
}

/// [`ForgetEvents`] for at most [`BULK_STREAMS_MAX`](super::BULK_STREAMS_MAX) watches in each list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ForgetOutboxPages {
    pub written: Vec<ForgetEvents>,
    /// Their events were not written, so each watch gets a new epoch unless it has got one meanwhile.
    pub dropped: Vec<ForgetEvents>,
}
