//! Commands about segments: commits of flushes and compactions, retention, and deleted objects.

use millrace_api::id::{ChannelId, Epoch, FlushSeq, StreamId, StreamletId};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::segment::{RunPlace, SegmentObjectId};

use crate::record::queue::CommandRun;
use crate::record::{Fencing, Producers, Slot};

/// Most entries of [`CommitFlush::streams`] and of [`CommitMerge::runs`], and most sources of all these runs together.
pub const FLUSH_STREAMS_MAX: usize = 65_536;

/// Most objects of one [`CommitFlush`], [`CommitMerge`] or [`ForgetObjects`].
pub const FLUSH_OBJECTS_MAX: usize = 4096;

/// Most segments that one [`DropSegments`] or [`ExpireSegments`] drops. Zero and larger limits mean this.
pub const DROP_LIMIT_MAX: u32 = 1000;

/// Commits a flush: the records between two slots are in segments. Moves the checkpoint of the channel, and the flushed
/// position of every stream that it names.
///
/// Refused unless `epoch` is the current epoch of the channel, with an owner, activated and not sealed; `flush_seq` is
/// one more than the last; and `from` is the checkpoint. The last committed flush is answered again. The owner counts
/// on from the `flush_seq` that the channel had when its own epoch was activated.
///
/// A stream is skipped if it is gone or has another streamlet open. Its part of the objects is dead from the start. A
/// deleting stream gets its segments like any other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitFlush {
    pub channel: ChannelId,
    pub epoch: Epoch,
    /// From 1.
    pub flush_seq: FlushSeq,
    pub from: Slot,
    /// Where a replay starts afterwards: the first slot that is not flushed. In an earlier epoch, at most the end of
    /// it.
    pub through: Slot,
    /// At most [`FLUSH_OBJECTS_MAX`]. They are durable before this is proposed. Their names consist of `channel`,
    /// `epoch`, `flush_seq` and the part.
    pub objects: Vec<FlushedObject>,
    /// At most [`FLUSH_STREAMS_MAX`]. A stream may occur several times, with its runs in the order of their records.
    pub streams: Vec<FlushedStream>,
    pub now_ms: u64,
}

/// An object as it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlushedObject {
    pub part: u32,
    /// Bytes; at least 1.
    pub len: u64,
}

/// The state of a streamlet at the end of a flush. Records from its [`tail`](Self::tail) on do not show in it: their
/// changes come with the flush that holds them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlushedStream {
    pub stream: StreamId,
    pub streamlet: StreamletId,
    pub records: FlushedRecords,
    /// The last token that was set below the tail.
    pub fencing: Fencing,
    /// Earliest sequence number to keep; at most the tail.
    pub trim: SeqNum,
    /// As in [`super::DeactivateStream`]; at most the tail.
    pub forgotten: SeqNum,
    /// Changes to merge into the stream's table.
    pub producers: Option<Box<Producers>>,
    /// The last command records of the run, for queues. A cluster without queues leaves them out.
    pub commands: Vec<CommandRun>,
}

impl FlushedStream {
    /// The end of its run, or the position that was flushed before.
    pub fn tail(&self) -> StreamPosition {
        match &self.records {
            FlushedRecords::Run(run) => StreamPosition::new(run.place.end_seq, run.place.last_timestamp),
            FlushedRecords::None { tail } => *tail,
        }
    }
}

/// The records of a stream since the position that was flushed before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushedRecords {
    Run(FlushedRun),
    /// None: `tail` still is that position.
    None {
        tail: StreamPosition,
    },
}

/// The records of one stream in an object of the flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlushedRun {
    pub part: u32,
    pub place: RunPlace,
}

/// One bounded step of dropping segments that nobody may read any more, oldest first: all segments of a deleting stream
/// for which nobody can answer, and those completely below the trim point of any other stream.
///
/// Propose it again until the answer says `done`. Where the answer says `packed`, propose an
/// [`UnpackChain`](super::UnpackChain) first. A stream that is gone has no segments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropSegments {
    pub stream: StreamId,
    /// See [`DROP_LIMIT_MAX`].
    pub limit: u32,
    pub now_ms: u64,
}

/// One bounded step of retention. Drops segments, oldest first, up to the first one with a record that was appended
/// later than `appended_before_ms`. Raises the trim point to the beginning of the rest, or to the last age mark in that
/// segment that is old enough.
///
/// Propose it again like [`DropSegments`]. Refused unless the retention in force allows all records of that age to go.
/// A stream that is gone has no segments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpireSegments {
    pub stream: StreamId,
    /// Inclusive.
    pub appended_before_ms: u64,
    /// See [`DROP_LIMIT_MAX`].
    pub limit: u32,
    pub now_ms: u64,
}

/// Reports that the bytes of dead objects were deleted from every store. Refused as a whole if one of them is live. An
/// unknown object was forgotten before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForgetObjects {
    /// At most [`FLUSH_OBJECTS_MAX`].
    pub objects: Vec<SegmentObjectId>,
}

/// Marks a stream as deleting if delete-on-empty applies: it is dormant, every record is trimmed and dropped, and that
/// has been so for as long as its configuration asks. A stream that is deleting already keeps its first mark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteEmptyStream {
    pub stream: StreamId,
    pub now_ms: u64,
}

/// Commits a compaction: runs that were in several objects are together in new ones. Epoch and `merge_seq` are checked
/// like those of [`CommitFlush`].
///
/// A run replaces its sources if exactly these still stand there. The first run of a stream may begin later than its
/// sources, up to the trim point. Otherwise the run is skipped and dead from the start: some sources may have been
/// trimmed, expired or compacted meanwhile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitMerge {
    pub channel: ChannelId,
    pub epoch: Epoch,
    /// Number of the compaction in its channel, from 1.
    pub merge_seq: FlushSeq,
    /// As in [`CommitFlush::objects`].
    pub objects: Vec<FlushedObject>,
    /// At most [`FLUSH_STREAMS_MAX`].
    pub runs: Vec<MergedRun>,
    pub now_ms: u64,
    /// Whether the new segments get age marks for their older parts.
    pub marks: bool,
    /// The [erasure clock](crate::record::erasure) before the sources were looked up.
    pub read_at_ms: Option<u64>,
    /// The runs leave out everything that was trimmed by then, so they inherit no older erasure mark.
    pub omits_trimmed: bool,
}

/// Records of one stream that were copied from other objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MergedRun {
    pub stream: StreamId,
    /// Of the new objects.
    pub part: u32,
    /// Its metered bytes are the sum over the sources, without the records that were left out.
    pub place: RunPlace,
    /// The latest of the sources.
    pub appended_before_ms: u64,
    /// The objects of the segments that it replaces, in order; at least one.
    pub sources: Vec<SegmentObjectId>,
}

/// The result of [`CommitFlush`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flushed {
    /// A state that has applied this entry has the flush.
    pub log_index: u64,
}

/// The result of [`DropSegments`] and [`ExpireSegments`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentsDropped {
    pub dropped: u32,
    /// Nothing is left to drop now.
    pub done: bool,
    /// The next segment to drop is in a manifest, which is the first row of the stream.
    pub packed: bool,
}

/// The result of [`CommitMerge`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Merged {
    /// A state that has applied this entry has the new segments.
    pub log_index: u64,
    /// Number of segments that were replaced; 0 if this was committed before.
    pub replaced: u32,
}

/// Records that compaction has sorted these objects by stream, so that no later owner examines them again. Skips those
/// without a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkSorted {
    pub objects: Vec<SegmentObjectId>,
}
