//! Decides which watches may start a job, and how large it may be.
//!
//! Jobs share a memory budget and the limits on rates by tenant, so one whose watches are many, busy or stuck leaves room
//! for the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_metadata::record::tenant::Shares;
use millrace_server_channel::fair_budget::FairBudget;
use tokio::time::Instant;

/// The memory of a job without its events.
const JOB_OVERHEAD_BYTES: usize = 2048;
const JOB_BYTES_MAX: usize = 1 << 20;
/// As for clients, a rate allows a burst of one second's worth.
const BURST: Duration = Duration::from_secs(1);
/// A watch may borrow this much more if its scope has written little, and as much again if its family has.
const QUIET_CREDIT: Duration = Duration::from_secs(4);
/// Bounds how long a raised rate takes to apply.
const DEBT_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    Prompt,
    Outbox,
}

/// The `append-bytes` limits on a watch, each with a number that identifies it, in bytes per second. Events keep within
/// them, but take nothing from the clients' rates.
#[derive(Debug, Clone, Default)]
pub struct Rates(pub Vec<(u64, u64)>);

impl Rates {
    pub fn job_bytes(&self, room: usize) -> usize {
        self.0.iter().map(|(_, rate)| *rate).fold(room as u64, u64::min) as usize
    }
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

/// When each user of a rate has paid for its events. It is absent once that time has passed.
#[derive(Default)]
struct Debts(BTreeMap<u64, Instant>);

impl Debts {
    fn of(&self, user: u64, now: Instant) -> Duration {
        self.0
            .get(&user)
            .map_or(Duration::ZERO, |at| at.saturating_duration_since(now))
    }

    fn add(&mut self, user: u64, bytes: usize, rate: u64, now: Instant) {
        let debt = self.of(user, now) + Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
        self.0.insert(user, now + debt.min(DEBT_MAX));
    }
}

pub struct Schedule {
    /// By path, so that prompt events cannot make an outbox overflow.
    budgets: [FairBudget; 2],
    /// The watches that have a job, by path.
    busy: [BTreeSet<StreamId>; 2],
    /// A pause holds nothing of a budget.
    paused: [BTreeMap<StreamId, Instant>; 2],
    of_limits: Debts,
    /// A share without a debt here has used less than half of its tightest rate.
    of_shares: Debts,
    pruned_at: Option<Instant>,
}

impl Schedule {
    pub fn new(bytes_per_path: usize) -> Self {
        Self {
            budgets: [(); 2].map(|()| FairBudget::new(bytes_per_path)),
            busy: Default::default(),
            paused: Default::default(),
            of_limits: Debts::default(),
            of_shares: Debts::default(),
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

    /// How long the watch should pause before it asks again. `None` if its rates allow a job now.
    pub fn rate_pause(&self, [family, _, scope]: Shares, rates: &Rates, now: Instant) -> Option<Duration> {
        let quiet = [family, scope]
            .into_iter()
            .filter(|it| self.of_shares.of(*it, now).is_zero());
        let credit = BURST + QUIET_CREDIT * quiet.count() as u32;
        let debt = rates
            .0
            .iter()
            .map(|(limit, _)| self.of_limits.of(*limit, now))
            .max()?;
        (debt > credit).then(|| (debt - credit).min(BURST))
    }

    pub fn charge(&mut self, [family, _, scope]: Shares, rates: &Rates, bytes: usize, now: Instant) {
        for (limit, rate) in &rates.0 {
            self.of_limits.add(*limit, bytes, *rate, now);
        }
        if let Some(rate) = rates.0.iter().map(|(_, rate)| *rate).min() {
            self.of_shares.add(family, bytes, rate / 2, now);
            self.of_shares.add(scope, bytes, rate / 2, now);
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

    /// Forgets the pauses and debts that are over, at most once a second.
    pub fn prune(&mut self, now: Instant) {
        if self.pruned_at.is_some_and(|at| now < at + BURST) {
            return;
        }
        self.pruned_at = Some(now);
        for paused in &mut self.paused {
            paused.retain(|_, until| *until > now);
        }
        for debts in [&mut self.of_limits, &mut self.of_shares] {
            debts.0.retain(|_, at| *at > now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: usize = 16 << 20;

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
                            pause: DEBT_MAX,
                            ..ticket
                        },
                        now,
                    );
                }
                schedule.prune(now);
                let paused = schedule.room(StreamId(0), shares(0), Path::Prompt, now);
                assert_eq!(paused, Err(Wait::Until(now + DEBT_MAX)));
                assert_eq!(fill(&mut schedule, shares, wanted).len(), count);
            }
        }
    }

    #[test]
    fn busy_tenants_keep_to_a_shared_rate_and_never_make_a_quiet_one_wait() {
        let rates = Rates(vec![(1, 1000), (2, 5000)]);
        let one_scope: fn(u64) -> Shares = |_| [1, 2, 3];
        let many_scopes: fn(u64) -> Shares = |number| [1, 2, 100 + number];
        for (busy, quiet) in [(one_scope, [1, 2, 4]), (many_scopes, [5, 2, 4])] {
            let (mut schedule, start, mut jobs) = (Schedule::new(BUDGET), Instant::now(), 0);
            for tenth in 0..1000 {
                let now = start + Duration::from_millis(100 * tenth);
                schedule.prune(now);
                while schedule.rate_pause(busy(jobs), &rates, now).is_none() {
                    schedule.charge(busy(jobs), &rates, rates.job_bytes(BUDGET), now);
                    jobs += 1;
                }
                assert_eq!(schedule.rate_pause(quiet, &rates, now), None);
                assert_eq!(schedule.rate_pause(busy(0), &Rates(vec![(3, 1)]), now), None);
                schedule.charge(quiet, &rates, 10, now);
            }
            assert!((90..=96).contains(&jobs), "{jobs}");
        }
    }
}
