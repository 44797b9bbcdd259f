//! The positions and leases of queues. A queue is a [watch](super::watch::Watch) that writes no events.
//!
//! A covered stream without a row is at its flushed tail, so idle streams cost nothing.

use millrace_api::bug::{Bug, planted};
use millrace_api::durable::InheritedTag;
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
/// Bounds a row and a flush. Commands in earlier runs count like other records when they are removed.
const COMMAND_RUNS_MAX: usize = 8;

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
    /// The most records that the latest claim may deliver. This and the following fields are empty below version 7.
    pub job_len: u32,
    /// A failed job ended here at the latest. Records before it are delivered one at a time.
    pub retry_end: SeqNum,
    /// The records from `next` to here are removed, and have been counted.
    pub removed_end: SeqNum,
    /// How many of them were not commands.
    pub skipped: u64,
    /// The known commands from [`Self::first_kept`] on, in order.
    pub commands: Vec<CommandRun>,
    /// From then on the stream gets a job, even without records. A row stays while it has one.
    pub alarm_ms: Option<u64>,
    /// The start of `state`; 0 if that is unknown or `Ahead`. For a lease, it is the time of the claim.
    pub since_ms: u64,
    /// The label of the latest lease since the last progress.
    pub worker: String,
}

/// What the indexes of a queue have of a row.
#[derive(Debug, Clone, Copy)]
pub struct Indexed {
    pub state: RowState,
    /// Only an idle row's alarm is indexed. Any other gets a job anyway, or must not get one.
    pub alarm_ms: Option<u64>,
}

impl Indexed {
    /// When the row becomes ready without any change.
    pub fn due_ms(self) -> Option<u64> {
        self.state.timer_ms().or(self.alarm_ms)
    }
}

/// Consecutive command records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommandRun {
    pub start: SeqNum,
    /// Exclusive.
    pub end: SeqNum,
}

impl CommandRun {
    /// The last runs of the commands with these sequence numbers.
    pub fn of(seq_nums: impl IntoIterator<Item = SeqNum>) -> Vec<Self> {
        let runs = seq_nums.into_iter().map(|start| Self {
            start,
            end: start + 1,
        });
        Self::join(runs.collect())
    }

    fn join(mut runs: Vec<Self>) -> Vec<Self> {
        runs.sort_unstable();
        runs.dedup_by(|next, last| {
            let touches = next.start <= last.end;
            if touches {
                last.end = last.end.max(next.end);
            }
            touches
        });
        runs.split_off(runs.len().saturating_sub(COMMAND_RUNS_MAX))
    }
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
    /// No work is known, and the position is beyond the flushed tail or the stream has an alarm.
    Ahead,
}

impl QueueRow {
    pub fn at(next: SeqNum, state: RowState) -> Self {
        Self {
            next,
            attempts: 0,
            error: String::new(),
            state,
            job_len: 0,
            retry_end: 0,
            removed_end: 0,
            skipped: 0,
            commands: Vec::new(),
            alarm_ms: None,
            since_ms: 0,
            worker: String::new(),
        }
    }

    pub fn indexed(&self) -> Indexed {
        let alarm_ms = if self.state == RowState::Ahead {
            self.alarm_ms
        } else {
            None
        };
        Indexed {
            state: self.state,
            alarm_ms,
        }
    }

    /// A stream whose lease or delay is over or whose alarm is due is ready, although only a claim changes its row.
    pub fn status(&self, now_ms: u64) -> QueueStatus {
        match self.state {
            _ if self.indexed().due_ms().is_some_and(|ms| ms <= now_ms) => QueueStatus::Ready,
            RowState::Ready { .. } => QueueStatus::Ready,
            RowState::Leased { .. } => QueueStatus::Leased,
            RowState::Delayed { .. } => QueueStatus::Delayed,
            RowState::Parked => QueueStatus::Parked,
            RowState::Ahead => QueueStatus::Idle,
        }
    }

    /// The start of its [status](Self::status), if that is known.
    pub fn status_since_ms(&self, now_ms: u64) -> Option<u64> {
        let due_ms = self.indexed().due_ms().filter(|ms| *ms <= now_ms);
        due_ms.or((self.since_ms > 0).then_some(self.since_ms))
    }

    /// Whether the alarm was due when the state began. The acknowledgement of such a lease consumes it.
    pub fn has_due_alarm(&self) -> bool {
        self.alarm_ms.is_some_and(|ms| ms <= self.since_ms)
    }

    /// The earliest time wins.
    pub fn set_alarm(&mut self, ms: Option<u64>) {
        self.alarm_ms = match (self.alarm_ms, ms) {
            (Some(old), Some(new)) if !planted(Bug::QueueAlarmPostponed) => Some(old.min(new)),
            (old, new) => new.or(old),
        };
    }

    /// The row at this position, with its alarm and without attempts. Moving back also ends the retries of a failed job.
    pub fn moved_to(self, next: SeqNum) -> Self {
        let mut row = Self {
            retry_end: if next < self.next { 0 } else { self.retry_end },
            removed_end: self.removed_end,
            alarm_ms: self.alarm_ms,
            skipped: self.skipped.min(self.removed_end.saturating_sub(next)),
            ..Self::at(next, self.state)
        };
        row.add_commands(&self.commands);
        row
    }

    /// The first unacknowledged record that is not known to be removed.
    pub fn first_kept(&self) -> SeqNum {
        self.next.max(self.removed_end)
    }

    /// The latest claim delivers no record from here on.
    pub fn job_end(&self) -> SeqNum {
        self.first_kept().saturating_add(self.job_len.into())
    }

    /// Whether the next job has only one record, so that a stream is parked at the record that fails.
    pub fn is_retrying(&self) -> bool {
        self.attempts > 0 || self.first_kept() < self.retry_end
    }

    pub fn add_commands(&mut self, commands: &[CommandRun]) {
        let first = self.first_kept();
        let runs = self.commands.iter().chain(commands).filter(|it| it.end > first);
        self.commands = CommandRun::join(runs.copied().collect());
    }

    /// Notes that the records before `end` are removed. Returns how many were unacknowledged, no commands, and not
    /// counted before.
    pub fn count_removed(&mut self, end: SeqNum) -> u64 {
        let first = self.first_kept();
        if end <= first {
            return 0;
        }
        let overlap = |run: &CommandRun| run.end.min(end).saturating_sub(run.start.max(first));
        let count = (end - first).saturating_sub(self.commands.iter().map(overlap).sum());
        (self.removed_end, self.skipped) = (end, self.skipped.saturating_add(count));
        self.commands.retain(|it| it.end > end);
        count
    }
}

impl RowState {
    pub fn timer_ms(self) -> Option<u64> {
        match self {
            Self::Leased { until_ms, .. } | Self::Delayed { until_ms } => Some(until_ms),
            Self::Ready { .. } | Self::Parked | Self::Ahead => None,
        }
    }

    pub fn is_leased_at(self, now_ms: u64) -> bool {
        matches!(self, Self::Leased { until_ms, .. } if until_ms > now_ms)
    }

    /// Whether `next` is the same state, or extends the same lease.
    pub fn continues_as(self, next: Self) -> bool {
        match self {
            Self::Leased { nonce, .. } if !planted(Bug::QueueExtendMovesSince) => next.is_leased_with(nonce),
            _ => self == next,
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
    /// Records that were removed before they were acknowledged.
    pub skipped: u64,
    /// Idle rows with an alarm. None of them is before the floor, in the order of times and streams.
    pub alarms: u64,
    pub alarm_floor_ms: u64,
    pub alarm_floor_stream: Option<StreamId>,
    /// The latest claim got an alarm, so the next one prefers a ready stream.
    pub took_alarm: bool,
}

impl QueueState {
    pub fn may_have_due_alarms(&self, now_ms: u64) -> bool {
        self.alarms > 0 && self.alarm_floor_ms <= now_ms
    }

    pub fn has_timers(&self) -> bool {
        self.counts.leased + self.counts.delayed > 0
    }
}

/// Of all queues in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueueTotals {
    pub counts: QueueCounts,
    pub expired_leases: u64,
    pub skipped: u64,
    /// Where `skipped` last grew.
    pub last_skipped_queue: Option<StreamId>,
    pub last_skipped_stream: Option<StreamId>,
    pub alarms: u64,
}

impl StreamRecord {
    /// `None` unless the stream is a queue, deleted or not.
    pub fn queue_spec(&self) -> Option<QueueSpec> {
        self.watch.as_deref()?.queue_spec()
    }

    pub fn is_queue(&self) -> bool {
        self.watch.as_ref().is_some_and(|it| it.is_queue())
    }

    /// The tag with which queues deliver this record. Its `through` is the first record with another one.
    ///
    /// It is the tag of the offset behind the record, so a restore changes it only where sequence numbers are used again.
    /// What a fork inherits has the fork's [identity](Self::identity), because that is new work.
    pub fn job_tag(&self, seq_num: SeqNum) -> InheritedTag {
        let (settings, identity) = (self.durable_settings(), self.identity().tag);
        let own = InheritedTag {
            through: SeqNum::MAX,
            tag: settings.tags.own,
        };
        let all = settings.tags.inherited.iter().copied().chain([own]);
        let of_sources = all.clone().position(|it| it.tag == identity).unwrap_or(0);
        all.skip(of_sources)
            .find(|it| seq_num < it.through)
            .unwrap_or(own)
    }

    /// Whether this is a live queue that delivers the records of `stream`.
    pub fn delivers(&self, stream: &StreamRecord) -> bool {
        let queue = self.live_watch().filter(|it| it.is_queue());
        queue.is_some_and(|it| it.covers(&stream.name))
            && stream.basin == self.basin
            && stream.is_watchable()
            && stream.deletion.is_none()
    }
}
