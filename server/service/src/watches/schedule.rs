//! Decides which watches may start a job, and how large it may be.
//!
//! Jobs share a memory budget by tenant, so one whose watches are many, busy or stuck leaves room for the others. No rate
//! limit paces them: a watch of many tenants' streams would fall behind by the changes of any one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_metadata::record::tenant::Shares;
use millrace_server_channel::fair_budget::FairBudget;
use tokio::time::Instant;

/// The memory of a job without its events.
const JOB_OVERHEAD_BYTES: usize = 2048;
const JOB_BYTES_MAX: usize = 1 << 20;
const PRUNE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    Prompt,
    Outbox,
}

/// Why a watch cannot start a job now.
#[derive(Debug, PartialEq, Eq)]
pub enum Wait {
    /// Until one of the running jobs ends.
    ForJob,
    Until(Instant),
}

/// What a job holds until it is given back to [`Schedule::finish`].
pub struct Ticket {
    pub watch: StreamId,
    pub path: Path,
    /// The time between its end and the watch's next job.
    pub pause: Duration,
    pub bytes: usize,
    shares: Shares,
}

pub struct Schedule {
    /// By path, so that prompt events cannot make an outbox overflow.
    budgets: [FairBudget; 2],
    /// The watches that have a job, by path.
    busy: [BTreeSet<StreamId>; 2],
    /// A pause holds nothing of a budget.
    paused: [BTreeMap<StreamId, Instant>; 2],
    pruned_at: Option<Instant>,
}

impl Schedule {
    pub fn new(bytes_per_path: usize) -> Self {
        Self {
            budgets: [(); 2].map(|()| FairBudget::new(bytes_per_path)),
            busy: Default::default(),
            paused: Default::default(),
            pruned_at: None,
        }
    }

    /// The bytes of events that a new job may take. It may exceed them by one event or outbox row.
    pub fn room(&self, watch: StreamId, shares: Shares, path: Path, now: Instant) -> Result<usize, Wait> {
        let room = self.budgets[path as usize].room(shares, 0);
        if let Some(until) = self.paused[path as usize].get(&watch).filter(|it| **it > now) {
            Err(Wait::Until(*until))
        } else if self.busy[path as usize].contains(&watch) || room <= JOB_OVERHEAD_BYTES {
            Err(Wait::ForJob)
        } else {
            Ok((room - JOB_OVERHEAD_BYTES).min(JOB_BYTES_MAX))
        }
    }

    /// `bytes` is the size of the job's events.
    pub fn start(&mut self, (watch, shares): (StreamId, Shares), path: Path, bytes: usize) -> Ticket {
        let bytes = JOB_OVERHEAD_BYTES + bytes;
        self.budgets[path as usize].take(shares, bytes);
        self.busy[path as usize].insert(watch);
        Ticket {
            watch,
            path,
            pause: Duration::ZERO,
            bytes,
            shares,
        }
    }

    pub fn finish(&mut self, ticket: &Ticket, now: Instant) {
        self.budgets[ticket.path as usize].give_back(ticket.shares, ticket.bytes);
        self.busy[ticket.path as usize].remove(&ticket.watch);
        self.pause(ticket.watch, ticket.path, now + ticket.pause);
    }

    pub fn pause(&mut self, watch: StreamId, path: Path, until: Instant) {
        self.paused[path as usize].insert(watch, until);
    }

    /// Forgets the pauses that are over, at most once a second.
    pub fn prune(&mut self, now: Instant) {
        if self.pruned_at.is_some_and(|at| now < at + PRUNE_INTERVAL) {
            return;
        }
        self.pruned_at = Some(now);
        for paused in &mut self.paused {
            paused.retain(|_, until| *until > now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: usize = 16 << 20;
    const PAUSE: Duration = Duration::from_secs(60);

    /// Starts jobs of up to `wanted` bytes for new watches until one has to wait.
    fn fill(schedule: &mut Schedule, shares: impl Fn(u64) -> Shares, wanted: usize) -> Vec<Ticket> {
        let (now, first) = (Instant::now(), schedule.paused[0].len() as u64);
        let start = |number: u64| {
            let (watch, shares) = (StreamId(number.into()), shares(number));
            let room = schedule.room(watch, shares, Path::Prompt, now).ok()?;
            Some(schedule.start((watch, shares), Path::Prompt, room.min(wanted)))
        };
        (first..).map_while(start).collect()
    }

    #[test]
    fn no_tenant_takes_the_room_of_another_however_it_splits_its_jobs_and_a_pause_takes_none() {
        let one_scope: fn(u64) -> Shares = |_| [1, 2, 3];
        let many_scopes: fn(u64) -> Shares = |number| [1, 2, 100 + number];
        let many_basins: fn(u64) -> Shares = |number| [1, 100 + 2 * number, 101 + 2 * number];
        for (shares, part) in [(one_scope, 5), (many_scopes, 3), (many_basins, 2)] {
            for wanted in [0, usize::MAX] {
                let (mut schedule, now) = (Schedule::new(BUDGET), Instant::now());
                let tickets = fill(&mut schedule, shares, wanted);
                let used: usize = tickets.iter().map(|it| it.bytes).sum();
                assert!((BUDGET / part * 9 / 10..=BUDGET / part).contains(&used), "{used}");
                let room = |shares, path| schedule.room(StreamId(u128::MAX), shares, path, now);
                assert!(room([4, 5, 6], Path::Prompt).unwrap() > BUDGET / 20);
                assert!(
                    room([4, 2, 6], Path::Prompt).unwrap() > BUDGET / 30,
                    "the same basin"
                );
                assert_eq!(room(shares(0), Path::Outbox), Ok(JOB_BYTES_MAX));
                assert_eq!(
                    schedule.room(StreamId(0), [4, 5, 6], Path::Prompt, now),
                    Err(Wait::ForJob)
                );

                let count = tickets.len();
                for ticket in tickets {
                    schedule.finish(
                        &Ticket {
                            pause: PAUSE,
                            ..ticket
                        },
                        now,
                    );
                }
                schedule.prune(now);
                let paused = schedule.room(StreamId(0), shares(0), Path::Prompt, now);
                assert_eq!(paused, Err(Wait::Until(now + PAUSE)));
                assert_eq!(fill(&mut schedule, shares, wanted).len(), count);
            }
        }
    }
}
