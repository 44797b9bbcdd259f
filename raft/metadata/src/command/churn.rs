//! Commands that take a stream through its life with fewer log entries. Each has the effect of the commands it names.

use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, StreamId};

use super::{
    CloseStreamlet, CreateStream, DeactivateStream, DeleteEmptyStream, DropSegments, ExpireSegments,
    ExpireStream,
};

/// Most streams of one command that lists several.
pub const BULK_STREAMS_MAX: usize = 256;
/// Most segments that [`PurgeStreams`] drops for one stream.
pub const PURGED_SEGMENTS_MAX: u32 = 16;

/// [`CreateStream`], and [`ActivateStream`](super::ActivateStream) if this entry created the stream. The stream stays
/// dormant if the channel takes no streams, or if the stream gets another class than the channel was chosen for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateActiveStream {
    pub create: CreateStream,
    /// The basin's limit on streams, as in [`CreateStreamWithin`](super::CreateStreamWithin).
    pub most: Option<u64>,
    pub channel: ChannelId,
    /// The stream's class, according to the proposer's copy of the basin's defaults.
    pub class: StorageClass,
}

/// Applies each deactivation that would be accepted alone, and skips the others. The streams' rows show which is which.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeactivateStreams {
    pub streams: Vec<DeactivateStream>,
}

/// [`DropSegments`] and [`PurgeStream`](super::PurgeStream) for each stream. A stream that cannot be
/// purged after dropping [`PURGED_SEGMENTS_MAX`] segments is left unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgeStreams {
    pub streams: Vec<StreamId>,
    pub now_ms: u64,
}

/// Applies each expiry that would be accepted alone, and skips the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpireRecords {
    pub streams: Vec<ExpireSegments>,
}

/// Applies each step that would be accepted alone, and skips the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropTrimmedSegments {
    pub streams: Vec<DropSegments>,
}

/// Applies each deletion that would be accepted alone. The response lists only the streams that this entry marked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeleteDueStreams {
    pub expired: Vec<ExpireStream>,
    pub empty: Vec<DeleteEmptyStream>,
}

/// Applies each closing that would be accepted alone, and skips the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloseStreamlets {
    pub streams: Vec<CloseStreamlet>,
}
