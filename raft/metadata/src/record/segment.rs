//! Segments, the manifests that stand for many of them, and the objects that hold both.
//!
//! ```text
//!  stream   ├─ manifest (1,024 segments) ─┼─ segment ─┼─ segment ─┤ tail
//!                      │                        │           │
//!  objects        object of rows            object: runs of several streams
//! ```

use millrace_api::id::StreamId;
use millrace_api::position::{SeqNum, Timestamp};
use millrace_api::segment::{AgeMark, SegmentObjectId, SegmentOrigin, object_len};
pub use millrace_api::segment::{PackedSegment, SegmentRow};

/// A row of a stream: a segment or a manifest. The rows tile the stream. The key of a row says where it ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChainRow {
    Segment(SegmentRow),
    Index(IndexRow),
}

impl ChainRow {
    pub fn first_seq(&self) -> SeqNum {
        match self {
            Self::Segment(row) => row.place.first_seq,
            Self::Index(row) => row.first_seq,
        }
    }

    pub fn metered_bytes(&self) -> u64 {
        match self {
            Self::Segment(row) => row.place.metered_bytes,
            Self::Index(row) => row.metered_bytes,
        }
    }

    /// The row of a segment; `None` for a manifest.
    pub fn segment(&self) -> Option<&SegmentRow> {
        match self {
            Self::Segment(row) => Some(row),
            Self::Index(_) => None,
        }
    }

    pub fn into_segment(self) -> Option<SegmentRow> {
        match self {
            Self::Segment(row) => Some(row),
            Self::Index(_) => None,
        }
    }

    /// The age marks of the segment, or of the first segment in the manifest.
    pub fn marks(&self) -> &[AgeMark] {
        match self {
            Self::Segment(row) => &row.marks,
            Self::Index(row) => &row.first_marks,
        }
    }
}

/// The end of the part of a segment in which every record was appended at `appended_before_ms` or earlier. `None` if no
/// mark is old enough.
pub fn old_part(marks: &[AgeMark], appended_before_ms: u64) -> Option<SeqNum> {
    let old = marks.partition_point(|mark| mark.appended_before_ms <= appended_before_ms);
    marks[..old].last().map(|mark| mark.end_seq)
}

/// A manifest: it stands for adjacent segments of a stream, whose rows are in an object. Its key says where they end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexRow {
    pub first_seq: SeqNum,
    pub first_timestamp: Timestamp,
    pub last_timestamp: Timestamp,
    /// The object with the rows. All of its bytes are alive.
    pub object: SegmentObjectId,
    pub segments: u32,
    /// The sum over the segments, in their own objects.
    pub bytes: u64,
    pub metered_bytes: u64,
    /// The latest of the segments.
    pub appended_before_ms: u64,
    /// Where its first segment ends; exclusive.
    pub first_end: SeqNum,
    /// The value of its first segment.
    pub first_appended_before_ms: u64,
    /// The marks of its first segment.
    pub first_marks: Vec<AgeMark>,
    /// [`PackChain::checksum_of`](crate::command::PackChain::checksum_of) the segments.
    pub checksum: u32,
}

/// The objects that lost their rows to a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestNamesRow {
    pub stream: StreamId,
    /// First and last of these objects, for each channel.
    pub names: Vec<(SegmentObjectId, SegmentObjectId)>,
}

/// A manifest with its end, and the length of its object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestRecord {
    pub stream: StreamId,
    /// Exclusive.
    pub end_seq: SeqNum,
    pub row: IndexRow,
    /// Bytes of the object with the rows.
    pub object_len: u64,
}

/// A segment with its stream, and the length of its object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentRecord {
    pub stream: StreamId,
    pub row: SegmentRow,
    /// Bytes of the whole object.
    pub object_len: u64,
}

/// The row of an object that holds segments or a manifest.
///
/// - `live_runs` and `live_bytes` count the segments that name it, those in manifests included. `packed_runs` and
///   `packed_bytes` count only those in manifests.
/// - It is dead if and only if nothing names it. Nothing ever names a dead object again.
/// - An object whose only live segment is in a manifest has no row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentObjectRow {
    /// Bytes.
    pub len: u64,
    pub live_runs: u64,
    /// Bytes of frames and indexes of live segments.
    pub live_bytes: u64,
    pub packed_runs: u64,
    pub packed_bytes: u64,
    /// See [`MarkSorted`](crate::command::MarkSorted).
    pub sorted: bool,
    pub committed_at_ms: u64,
    pub death: Option<Death>,
}

/// Since when no segment names an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Death {
    pub at_ms: u64,
    /// Where the log says so.
    pub log_index: u64,
}

/// An object that holds segments, or held some.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentObjectRecord {
    pub object: SegmentObjectId,
    /// Bytes.
    pub len: u64,
    pub live_runs: u64,
    /// Bytes of frames and indexes of live segments.
    pub live_bytes: u64,
    /// The part of `live_runs` that only a manifest names.
    pub packed_runs: u64,
    pub packed_bytes: u64,
    /// See [`MarkSorted`](crate::command::MarkSorted).
    pub sorted: bool,
    pub committed_at_ms: u64,
    /// Since when no segment names it, and its bytes are to be deleted.
    pub dead_at_ms: Option<u64>,
}

impl SegmentObjectRecord {
    /// Whether it holds runs that it no longer counts.
    pub fn has_dead_runs(&self) -> bool {
        self.object.origin != SegmentOrigin::Index && self.len > object_len(self.live_runs, self.live_bytes)
    }
}

impl SegmentObjectRow {
    pub(crate) fn record(self, object: SegmentObjectId) -> SegmentObjectRecord {
        SegmentObjectRecord {
            object,
            len: self.len,
            live_runs: self.live_runs,
            live_bytes: self.live_bytes,
            packed_runs: self.packed_runs,
            packed_bytes: self.packed_bytes,
            sorted: self.sorted,
            committed_at_ms: self.committed_at_ms,
            dead_at_ms: self.death.map(|death| death.at_ms),
        }
    }
}
