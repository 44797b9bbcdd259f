//! Decides which watches may start a job, and how large it may be.
//!
//! Jobs share a memory budget by tenant, so one whose watches are many, busy or stuck leaves room for the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_metadata::record::tenant::Shares;
use millrace_server_channel::fair_budget::FairBudget;
use tokio::time::Instant;

/// The memory of a job without its events.
const JOB_OVERHEAD_BYTES: usize = 2048;
const JOB_BYTES_MAX: usize = 1 << 20;
/// As for clients, a basin's rate allows a burst of one second's worth.
const BURST: Duration = Duration::from_secs(1);
/// Bounds how long a raised rate takes to apply.
const RATE_PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    Prompt,
    Outbox,
}

/// The `append-bytes` limits, in bytes per second. Events keep within them, but take nothing from the clients' rates.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rates {
    pub of_basin: Option<u64>,
    pub of_watch: Option<u64>,
}

impl Rates {
    pub fn job_bytes(self, room: usize) -> usize {
        let rates = self.of_basin.into_iter().chain(self.of_watch);
        rates.fold(room as u64, u64::min) as usize
    }
}

/// Why a watch cannot start a job now.
#[derive(Debug, PartialEq, Eq)]
pub enum Wait {
    /// Until one of the running jobs ends.
    ForJob,
    ForRate,
}

/// What a job holds until it is given back to [`Schedule::finish`].
pub struct Ticket {
    pub watch: StreamId,
    pub path: Path,
    /// The time between the end of its write and the watch's next job.
    pub pause: Duration,
    shares: Shares,
    bytes: usize,
}

pub struct Schedule {
    /// By path, so that prompt events cannot make an outbox overflow.
    budgets: [FairBudget; 2],
    /// The watches that have a job, by path.
    busy: [BTreeSet<StreamId>; 2],
    /// When each basin with a rate has paid for its events, by its share.
    paid_at: BTreeMap<u64, Instant>,
}

impl Schedule {
    pub fn new(bytes_per_path: usize) -> Self {
        Self {
            budgets: [(); 2].map(|()| FairBudget::new(bytes_per_path)),
            busy: Default::default(),
            paid_at: BTreeMap::new(),
        }
    }

    /// The bytes of events that a new job may take. It may exceed them by one event or outbox row.
    pub fn room(&self, watch: StreamId, shares: Shares, path: Path, now: Instant) -> Result<usize, Wait> {
        let [_, basin, _] = shares;
        let room = self.budgets[path as usize].room(shares, 0);
        if self.busy[path as usize].contains(&watch) || room <= JOB_OVERHEAD_BYTES {
            Err(Wait::ForJob)
        } else if self.paid_at.get(&basin).is_some_and(|at| *at >= now + BURST) {
            Err(Wait::ForRate)
        } else {
            Ok((room - JOB_OVERHEAD_BYTES).min(JOB_BYTES_MAX))
        }
    }

    /// `bytes` is the size of the job's events.
    pub fn start(
        &mut self,
        (watch, shares): (StreamId, Shares),
        path: Path,
        bytes: usize,
        rates: Rates,
        now: Instant,
    ) -> Ticket {
        let time_at =
            |rate: u64| Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64).min(RATE_PAUSE_MAX);
        if let Some(rate) = rates.of_basin {
            let [_, basin, _] = shares;
            let paid_at = self.paid_at.entry(basin).or_insert(now);
            *paid_at = now.max(*paid_at) + time_at(rate);
        }
        let ticket = Ticket {
            watch,
            path,
            // Each of the two paths gets half of the watch's rate.
            pause: rates.of_watch.map_or(Duration::ZERO, |rate| time_at(rate / 2)),
            shares,
            bytes: JOB_OVERHEAD_BYTES + bytes,
        };
        self.budgets[path as usize].take(shares, ticket.bytes);
        self.busy[path as usize].insert(watch);
        ticket
    }

    pub fn finish(&mut self, ticket: &Ticket) {
        self.budgets[ticket.path as usize].give_back(ticket.shares, ticket.bytes);
        self.busy[ticket.path as usize].remove(&ticket.watch);
    }

    pub fn forget_paid(&mut self, now: Instant) {
        self.paid_at.retain(|_, at| *at > now);
    }
}

impl Ticket {
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: usize = 16 << 20;

    /// Starts jobs of up to `wanted` bytes for new watches until one has to wait.
    fn fill(schedule: &mut Schedule, shares: impl Fn(u64) -> Shares, wanted: usize) -> Vec<Ticket> {
        let (now, first) = (Instant::now(), schedule.busy[0].len() as u64);
        let start = |number: u64| {
            let (watch, shares) = (StreamId(number.into()), shares(number));
            let room = schedule.room(watch, shares, Path::Prompt, now).ok()?;
            Some(schedule.start(
                (watch, shares),
                Path::Prompt,
                room.min(wanted),
                Rates::default(),
                now,
            ))
        };
        (first..).map_while(start).collect()
    }

    #[test]
    fn no_tenant_takes_the_room_of_another_however_it_splits_its_jobs() {
        let one_scope: fn(u64) -> Shares = |_| [1, 2, 3];
        let many_scopes: fn(u64) -> Shares = |number| [1, 2, 100 + number];
        let many_basins: fn(u64) -> Shares = |number| [1, 100 + 2 * number, 101 + 2 * number];
        for (shares, part) in [(one_scope, 5), (many_scopes, 3), (many_basins, 2)] {
            for wanted in [0, usize::MAX] {
                let mut schedule = Schedule::new(BUDGET);
                let tickets = fill(&mut schedule, shares, wanted);
                let used: usize = tickets.iter().map(Ticket::bytes).sum();
                assert!((BUDGET / part * 9 / 10..=BUDGET / part).contains(&used), "{used}");
                let room = |shares, path| schedule.room(StreamId(u128::MAX), shares, path, Instant::now());
                assert!(room([4, 5, 6], Path::Prompt).unwrap() > BUDGET / 20);
                assert!(
                    room([4, 2, 6], Path::Prompt).unwrap() > BUDGET / 30,
                    "the same basin"
                );
                assert_eq!(room(shares(0), Path::Outbox), Ok(JOB_BYTES_MAX));
                tickets.iter().for_each(|it| schedule.finish(it));
                assert_eq!(fill(&mut schedule, shares, wanted).len(), tickets.len());
            }
        }
    }

    #[test]
    fn a_watch_has_one_job_and_its_events_keep_to_the_rates() {
        let (mut schedule, now) = (Schedule::new(BUDGET), Instant::now());
        let (first, second, shares) = (StreamId(1), StreamId(2), [1, 2, 3]);
        let rates = Rates {
            of_basin: Some(1000),
            of_watch: Some(500),
        };
        assert_eq!(rates.job_bytes(BUDGET), 500);
        let ticket = schedule.start((first, shares), Path::Prompt, 750, rates, now);
        assert_eq!(ticket.pause, Duration::from_secs(3));
        assert_eq!(schedule.room(first, shares, Path::Prompt, now), Err(Wait::ForJob));
        assert!(schedule.room(first, shares, Path::Outbox, now).is_ok());

        schedule.start((first, shares), Path::Outbox, 750, rates, now);
        for (after_ms, is_allowed) in [(0, false), (499, false), (501, true)] {
            let now = now + Duration::from_millis(after_ms);
            schedule.forget_paid(now);
            let room = schedule.room(second, shares, Path::Prompt, now);
            assert_eq!(room.err(), (!is_allowed).then_some(Wait::ForRate));
            assert!(schedule.room(second, [4, 5, 6], Path::Prompt, now).is_ok());
        }
    }
}
