//! Commands about [erasure](crate::record::erasure).

use millrace_api::id::StreamId;
use millrace_api::segment::SegmentObjectId;

/// Sets the erasure clock, and makes marks due. The first one starts a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvanceErasure {
    /// Nothing changes unless the clock shows this, so a delayed command cannot set it back.
    pub from_ms: u64,
    pub now_ms: u64,
    /// Equal to `now_ms` in an operator's request. Marks that are due stay so.
    pub due_before_ms: u64,
}

/// Records one step of the scan. Changes nothing if that scan has ended or was restarted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkForErasure {
    pub scan: u64,
    /// Those without a row are skipped.
    pub objects: Vec<SegmentObjectId>,
    pub last_object: Option<SegmentObjectId>,
    pub last_stream: Option<StreamId>,
    pub is_last: bool,
}

/// Declares an object dead that only counts segments of a [dropped manifest](super::DropIndex). The proposer has
/// checked that no row and no manifest names it. Refused while a row names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseObject {
    pub object: SegmentObjectId,
    pub now_ms: u64,
}
