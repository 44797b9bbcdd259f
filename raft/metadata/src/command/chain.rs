//! Commands that pack the oldest segments of a long stream into a manifest, an object in the store, and unpack them.
//! See [`crate::apply`].

use millrace_api::id::{ChannelId, Epoch, FlushSeq, StreamId};
use millrace_api::position::SeqNum;
use millrace_api::segment::SegmentObjectId;

use super::FlushedObject;
use crate::record::segment::PackedSegment;

/// Most segments of one [`PackChain`] or [`UnpackChain`].
pub const PACK_SEGMENTS_MAX: u32 = 4096;

/// Replaces the rows of adjacent segments by one row for a manifest. From its commit on, only the manifest says what
/// these rows said. It is written before this is proposed. Epoch and `pack_seq` are checked like those of
/// [`super::CommitFlush`].
///
/// Nothing is packed, and the manifest is dead from the start, if the rows do not match the checksum: some may have
/// been trimmed, expired or compacted meanwhile. The same holds for rows that were unpacked to shorten the stream, and
/// for a stream that is deleting or gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackChain {
    pub channel: ChannelId,
    pub epoch: Epoch,
    /// Number of the manifest in its channel, from 1.
    pub pack_seq: FlushSeq,
    pub object: FlushedObject,
    pub stream: StreamId,
    pub first_seq: SeqNum,
    /// Exclusive.
    pub end_seq: SeqNum,
    /// At least 1 and at most [`PACK_SEGMENTS_MAX`].
    pub segments: u32,
    /// [`checksum_of`](Self::checksum_of) these segments.
    pub checksum: u32,
    pub now_ms: u64,
}

/// Brings back the rows of the segments in a manifest, if that is the first row of its stream. The manifest is dead
/// then. It comes before everything that shortens a stream, because that works on rows of segments.
///
/// Refused if the segments are not those that were packed. Changes nothing if another row comes first: another node was
/// quicker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnpackChain {
    pub stream: StreamId,
    /// The manifest that has them.
    pub index: SegmentObjectId,
    /// All of them, in order.
    pub segments: Vec<PackedSegment>,
    pub now_ms: u64,
    /// The manifest need not be the first row, and its segments may be packed again.
    pub for_erasure: bool,
}

/// Removes the manifest that is the first row of a deleting stream, together with its segments. For a manifest that
/// cannot be read any more: nobody can say what to unpack, and nobody may read the stream.
///
/// Objects that only the manifest named are orphans from then on, for the sweep to delete. Objects that other streams
/// share still count the lost segments, until erasure finds them.
///
/// Refused while somebody may answer for the stream. Changes nothing if another row comes first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropIndex {
    pub stream: StreamId,
    pub index: SegmentObjectId,
    pub now_ms: u64,
}

/// The result of [`PackChain`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChainPacked {
    /// A state that has applied this entry has the manifest.
    pub log_index: u64,
    /// Number of segments that were packed; 0 if nothing was packed, or if this was committed before.
    pub segments: u32,
}

/// The result of [`UnpackChain`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChainUnpacked {
    /// Number of segments that have rows again; 0 if the manifest did not come first.
    pub segments: u32,
}
