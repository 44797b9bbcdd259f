//! The positions and leases of queues. A queue is a [watch](super::watch::Watch) that writes no events.
//!
//! A covered stream without a row is at its flushed tail, so idle streams cost nothing.

use millrace_api::id::{BasinId, StreamId};
use millrace_api::json::{QueueCounts, QueueSpec, QueueStatus};
use millrace_api::limits::LEASE_MAX;
use millrace_api::position::SeqNum;

use super::StreamRecord;
use super::prefix_tree::Tree;
use super::tenant::{Creator, Pool};
use super::watch::WATCH_TREE;

/// Separates the numbers of the prefix trees of queues from those of watches.
const QUEUE_BIT: u64 = 1 << 62;
/// The number of the prefix tree with all queues of a basin.
pub const QUEUE_TREE: u64 = WATCH_TREE ^ QUEUE_BIT;
/// A timer that is this far ahead was set by a wrong clock, and is due at once.
pub const TIMER_AHEAD_MAX_MS: u64 = 2 * 1000 * LEASE_MAX.as_secs();

pub fn queue_tree(basin: BasinId) -> Tree {
    let number = QUEUE_TREE;
    Tree { number, basin }
}

/// Like [`Creator::pools`], with lower limits, because each queue can have a row for every stream.
pub fn queue_pools(creator: Creator, basin: BasinId) -> Vec<Pool> {
    let mut pools = creator.pools(basin);
    for pool in &mut pools {
        pool.tree.number ^= QUEUE_BIT;
        pool.most /= if creator.scope_len == 0 { 4 } else { 2 };
    }
    pools
}

/// The position of one stream in one queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueRow {
    /// The first record that is not acknowledged. It may be beyond the flushed tail.
    pub next: SeqNum,
    /// Failures since the last progress, and the error of the last one.
    pub attempts: u32,
    pub error: String,
    pub state: RowState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowState {
    /// Claims take the lowest ticket.
    Ready {
        ticket: u64,
    },
    /// The lease stays valid after `until_ms`, until a claim or a seek ends it.
    Leased {
        nonce: u64,
        until_ms: u64,
    },
    Delayed {
        until_ms: u64,
    },
    Parked,
    /// No work is known, and the position is beyond the flushed tail.
    Ahead,
}

impl QueueRow {
    pub fn at(next: SeqNum, state: RowState) -> Self {
        Self {
            next,
            attempts: 0,
            error: String::new(),
            state,
        }
    }
}

impl RowState {
    pub fn status(self) -> QueueStatus {
        match self {
            Self::Ready { .. } => QueueStatus::Ready,
            Self::Leased { .. } => QueueStatus::Leased,
            Self::Delayed { .. } => QueueStatus::Delayed,
            Self::Parked => QueueStatus::Parked,
            Self::Ahead => QueueStatus::Idle,
        }
    }

    pub fn timer_ms(self) -> Option<u64> {
        match self {
            Self::Leased { until_ms, .. } | Self::Delayed { until_ms } => Some(until_ms),
            Self::Ready { .. } | Self::Parked | Self::Ahead => None,
        }
    }

    pub fn is_leased_with(self, wanted: u64) -> bool {
        matches!(self, Self::Leased { nonce, .. } if nonce == wanted)
    }

    /// The count that includes a row in this state.
    pub fn count_in(self, counts: &mut QueueCounts) -> Option<&mut u64> {
        match self {
            Self::Ready { .. } => Some(&mut counts.ready),
            Self::Leased { .. } => Some(&mut counts.leased),
            Self::Delayed { .. } => Some(&mut counts.delayed),
            Self::Parked => Some(&mut counts.parked),
            Self::Ahead => None,
        }
    }
}

/// Exists from a queue's creation until its last row is purged. Its bounds keep scans from passing deleted keys twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueueState {
    pub counts: QueueCounts,
    /// All tickets are in `first_ticket..next_ticket`.
    pub first_ticket: u64,
    pub next_ticket: u64,
    /// All timers are in `earliest_ms..=latest_ms`.
    pub earliest_ms: u64,
    pub latest_ms: u64,
    /// A deleted queue has no rows up to this stream.
    pub purged_through: Option<StreamId>,
}

impl QueueState {
    pub fn has_timers(&self) -> bool {
        self.counts.leased + self.counts.delayed > 0
    }
}

/// Of all queues in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueueTotals {
    pub counts: QueueCounts,
    pub expired_leases: u64,
}

impl StreamRecord {
    /// `None` unless the stream is a queue, deleted or not.
    pub fn queue_spec(&self) -> Option<QueueSpec> {
        let watch = self.watch.as_deref()?;
        Some(QueueSpec {
            max_attempts: watch.max_attempts?,
            prefix: watch.spec.prefix.clone(),
        })
    }

    pub fn is_queue(&self) -> bool {
        self.watch.as_ref().is_some_and(|it| it.is_queue())
    }

    /// Whether this is a live queue that delivers the records of `stream`.
    pub fn delivers(&self, stream: &StreamRecord) -> bool {
        let queue = self.live_watch().filter(|it| it.is_queue());
        queue.is_some_and(|it| stream.name.starts_with(&it.spec.prefix))
            && stream.basin == self.basin
            && stream.is_watchable()
            && stream.deletion.is_none()
    }
}
