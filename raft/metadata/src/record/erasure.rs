//! Erasure: which objects still hold deleted, trimmed or expired records, and since when.
//!
//! Such an object has a **mark**, a time, until it is deleted from the store. A manifest has one on behalf of the objects
//! that it hides. Marks take their time from [`Erasure::clock_ms`], because the times in commands come from the clocks
//! of single nodes.

use millrace_api::id::StreamId;
use millrace_api::segment::SegmentObjectId;

/// Nothing is marked before this row exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Erasure {
    /// A recent cluster time, which new marks get.
    pub clock_ms: u64,
    /// Exclusive, and at most `clock_ms`.
    pub due_before_ms: u64,
    /// The clock after an operator last made all marks due.
    pub requested_ms: u64,
    /// Marks may be missing until it has ended.
    pub scan: Option<ErasureScan>,
}

impl Erasure {
    /// The age of a mark in the future is unknown, so it is due.
    pub fn is_due(&self, mark_ms: u64) -> bool {
        !(self.due_before_ms..=self.clock_ms).contains(&mark_ms)
    }
}

/// A pass over all objects and then all streams, for removals that no command marked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErasureScan {
    /// The log index at which it began.
    pub id: u64,
    /// The time of its marks.
    pub since_ms: u64,
    pub last_object: Option<SegmentObjectId>,
    pub last_stream: Option<StreamId>,
}

/// An entry in the queue of marks, which is ordered by time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErasureMark {
    pub at_ms: u64,
    pub object: SegmentObjectId,
}
