//! The commands that take a channel out of service and bring it back. See
//! [`ChannelPhase`](crate::record::ChannelPhase), and `millrace-model retire` for what breaks without each rule.
//!
//! A retired channel keeps its row and its counters, so that it reuses no object name when it is reopened.

use millrace_api::id::{ChannelId, Epoch};

/// Begins to close an open channel. Refused for the last open channel of its class. Changes nothing if the channel is
/// closing or retired already.
///
/// A move that was already asked for may still bring a stream there. Closing can be undone within an epoch, so refusing
/// that move would not be final, and its sender relies on refusals being final.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloseChannel {
    pub channel: ChannelId,
    /// An operator wants one channel less than the nodes' settings ask for, so the leader does not replace it.
    pub pinned: bool,
}

/// The owner of a closing channel has stopped for good in `epoch`. Refused unless that epoch is active and no streamlet
/// is open on the channel, deleting ones included.
///
/// Moves the epoch and the checkpoint past all that the owner wrote, so the sweep can prove what is left to be orphans.
/// Proposed again, it succeeds until the channel is reopened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetireChannel {
    pub channel: ChannelId,
    pub epoch: Epoch,
}

/// Opens a closing or retired channel again. A closing one keeps its owner and epoch. Changes nothing for an open one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReopenChannel {
    pub channel: ChannelId,
}
