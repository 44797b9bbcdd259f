//! The command of queues.

use millrace_api::id::StreamId;
use millrace_api::json::Lease;
use millrace_api::position::SeqNum;

use crate::record::queue::CommandRun;

/// Most items of one [`ChangeQueues`].
pub const QUEUE_ITEMS_MAX: usize = 256;

/// Applies each item on its own, in order. **Not idempotent:** a repeated claim leases another stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeQueues {
    pub items: Vec<QueueItem>,
    pub now_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueItem {
    pub queue: StreamId,
    pub change: QueueChange,
}

/// The proposer makes sure that no `next` is beyond its stream's durable tail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueChange {
    /// Makes an idle stream ready if its position is below this acknowledged tail.
    Wake {
        stream: StreamId,
        tail: SeqNum,
    },
    /// Ends a few leases and delays that are due. Leases, in turns, the stream that has been ready longest and the one
    /// whose alarm has been due longest.
    Claim {
        nonce: u64,
        lease_ms: u64,
        /// The most records in the job; 0 below version 7.
        job_len: u32,
        /// Empty below version 7.
        worker: String,
    },
    /// Ends the lease. The position never moves back.
    Ack {
        lease: Lease,
        next: SeqNum,
        /// The stream's durable tail, if the proposer knows it. Unflushed records below it are ready at once.
        tail: Option<SeqNum>,
        /// Is stored unless an earlier alarm remains. One that was due at the claim is consumed first.
        alarm_ms: Option<u64>,
    },
    Extend {
        lease: Lease,
        lease_ms: u64,
    },
    Fail {
        lease: Lease,
        error: String,
        /// As in `Ack`. The failed job cannot have reached further.
        tail: Option<SeqNum>,
        /// `None` doubles the delay with each attempt.
        delay_ms: Option<u64>,
    },
    /// Ends the lease without counting an attempt. The stream is ready again after the delay.
    Release {
        lease: Lease,
        delay_ms: u64,
        /// Without a delay, the stream goes before the others that are ready, instead of behind them.
        keeps_turn: bool,
    },
    /// Clears the attempts of a stream that is not leased. `None` keeps its position.
    Seek {
        stream: StreamId,
        next: Option<SeqNum>,
        /// If set, the position that the stream must have.
        expected: Option<SeqNum>,
        /// Is stored unless the stream has an earlier alarm.
        alarm_ms: Option<u64>,
        /// Also changes a leased stream, and ends its lease.
        force: bool,
    },
    /// Removes some rows of a deleted queue, and after the last one its state.
    Purge,
    /// A claim has found the records before `end` removed. Counts those that are neither commands nor counted already.
    Skip {
        lease: Lease,
        end: SeqNum,
        /// Those that no flush has reported yet.
        commands: Vec<CommandRun>,
    },
}

/// The result of one item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueOutcome {
    Done,
    Granted {
        stream: StreamId,
        next: SeqNum,
        attempts: u32,
    },
    NoWork,
    LeaseLost,
    /// A seek found a lease that has not expired.
    Leased,
    /// The queue does not deliver this stream.
    StreamGone,
    QueueGone,
    /// A seek found another position than it expected.
    PositionChanged,
}

impl QueueChange {
    pub const KINDS: [&str; 9] = [
        "wake", "claim", "ack", "extend", "fail", "release", "seek", "purge", "skip",
    ];

    /// A [`Self::Release`] that goes behind the streams that are ready.
    pub fn release(lease: Lease, delay_ms: u64) -> Self {
        Self::Release {
            lease,
            delay_ms,
            keeps_turn: false,
        }
    }

    /// Its index in [`Self::KINDS`].
    pub fn kind(&self) -> usize {
        match self {
            Self::Wake { .. } => 0,
            Self::Claim { .. } => 1,
            Self::Ack { .. } => 2,
            Self::Extend { .. } => 3,
            Self::Fail { .. } => 4,
            Self::Release { .. } => 5,
            Self::Seek { .. } => 6,
            Self::Purge => 7,
            Self::Skip { .. } => 8,
        }
    }
}
