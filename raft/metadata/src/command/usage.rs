//! Commands about usage: who has used how much, for bills.

use millrace_api::id::{Incarnation, NodeId};
use millrace_api::name::BasinName;

use crate::record::usage::{Counts, Holder};

/// Adds what a node has counted in one minute, and notes how much is stored. A report that was counted already changes
/// nothing: reports of one incarnation are proposed in the order of their numbers, each until its outcome is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordUsage {
    pub node: NodeId,
    /// The start of the node that has counted.
    pub incarnation: Incarnation,
    /// Grows with each report of that incarnation, from 1.
    pub number: u64,
    /// Since the Unix epoch.
    pub minute: u32,
    /// Within that minute, when the basins in `stored` were measured.
    pub second: u32,
    /// By basin; `None` is the account.
    pub counted: Vec<(Option<BasinName>, Counts)>,
    /// Bytes. Streams that are gone are passed over.
    pub stored: Vec<(Holder, u64)>,
}

/// Folds what these basins and the account have used, so that its size is bounded: see
/// [`Span`](crate::record::usage::Span).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoldUsage {
    pub basins: Vec<BasinName>,
    pub now_minute: u32,
}
