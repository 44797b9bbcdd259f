//! The stream index: rows that lead background tasks to the streams with work, so that none has to walk all streams.
//!
//! Each stream that is not deleting has a [`Summary`]. Its entries in the queues, and its part of its basin's sum,
//! follow from the summary alone. The index holds nothing that cannot be computed again from the other rows.

use millrace_api::id::{BasinId, StreamId};
use millrace_api::position::SeqNum;

/// The index lists a stream as long from this many segments on. Part of the stored format.
pub const LONG_SEGMENTS_MIN: u64 = if cfg!(test) { 2 } else { 128 };

/// How far the index is built. There is no index without this row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexProgress {
    /// How often the index was discarded.
    pub build: u64,
    pub phase: IndexPhase,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IndexPhase {
    /// The rows of a discarded index are removed up to this key.
    Clearing {
        after: Vec<u8>,
    },
    /// Streams up to this one are indexed.
    Building {
        through: Option<StreamId>,
    },
    Complete,
}

impl IndexPhase {
    /// Whether commands have to keep the stream's rows current.
    pub fn covers(&self, stream: StreamId) -> bool {
        match self {
            Self::Clearing { .. } => false,
            Self::Building { through } => Some(stream) <= *through,
            Self::Complete => true,
        }
    }
}

/// An entry in the queue of retention and delete-on-empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Due {
    /// Since the Unix epoch.
    pub at_ms: u64,
    pub stream: StreamId,
}

/// An entry in the queue of shortening: a segment of which little is left above the trim point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrimmedSegment {
    pub frames_len: u64,
    pub stream: StreamId,
}

/// What the index knows of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    pub stream: StreamId,
    pub basin: BasinId,
    pub trim: SeqNum,
    pub tail: SeqNum,
    /// Metered bytes of the segments and manifests that are not wholly trimmed.
    pub bytes: u64,
    /// The bytes in the latest usage reading; 0 without one.
    pub noted_bytes: u64,
    pub first: Option<FirstLink>,
    /// When retention, delete-on-empty or expiry next has work.
    pub due_ms: Option<u64>,
    /// It has at least [`LONG_SEGMENTS_MIN`] segments, or an unknown number. Always `false` below cluster version 5.
    pub is_long: bool,
}

/// The first segment or manifest of a stream that is not wholly trimmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirstLink {
    /// Its last record.
    pub last: SeqNum,
    /// The time from which retention counts the age of the first records above the trim point. `None` for a manifest
    /// whose first segment is trimmed: that has to be dropped first.
    pub appended_before_ms: Option<u64>,
    /// The length of its frames, if it is a mostly trimmed segment.
    pub mostly_trimmed_len: Option<u64>,
}

impl Summary {
    pub fn due(&self) -> Option<Due> {
        Some(Due {
            at_ms: self.due_ms?,
            stream: self.stream,
        })
    }

    pub fn unnoted(&self) -> Option<StreamId> {
        (self.bytes != self.noted_bytes).then_some(self.stream)
    }

    pub fn long(&self) -> Option<StreamId> {
        self.is_long.then_some(self.stream)
    }

    pub fn mostly_trimmed(&self) -> Option<TrimmedSegment> {
        Some(TrimmedSegment {
            frames_len: self.first?.mostly_trimmed_len?,
            stream: self.stream,
        })
    }
}
