//! The streams in use on this node, and the period that it can vouch for. Plain state, without I/O.
//!
//! Renewals are paced, so after its follower leaves, a stream can expire up to a second late per 1,000 streams with a
//! TTL in use on that node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_metadata::record::{Period, Uptimes};

use super::meter::{FailingStores, Periods, Report};

/// After a longer pause between ticks, requests may be waiting unread in sockets.
pub const STALL_MAX: Duration = Duration::from_secs(1);
/// A larger step of the cluster time is an outage. A deadline's slack covers a smaller one.
const CLOCK_STEP_MAX_MS: u64 = 300;
/// Streams that stay in use are renewed far enough ahead to keep to this rate.
const RENEWALS_PER_SEC: u64 = 1000;
/// A use that has not been committed for this long is sent with the heartbeats, for the leader to commit.
pub const RELAY_AFTER_MS: u64 = 5_000;
/// After this long, it stops every kind of uptime.
pub const BACKLOG_MS: u64 = 15_000;

/// What a node can do for clients at the moment.
#[derive(Debug, Clone, Copy, Default)]
pub struct Availability {
    pub is_serving: bool,
    /// Every channel is served, and those of this node can be written.
    pub has_all_channels: bool,
    pub failing: FailingStores,
}

#[derive(Default)]
pub struct State {
    /// Streams that are held, or whose last use is not committed yet.
    used: BTreeMap<StreamId, Used>,
    /// The same, by `due_ms`.
    schedule: BTreeSet<(u64, StreamId)>,
    /// The number of requests that are still looking for their stream, by their time of arrival.
    arrivals: BTreeMap<u64, usize>,
    /// Cluster time and boot time. `None` after an interruption.
    last_tick: Option<(u64, Duration)>,
    period: Option<Period>,
    /// At the last tick, and the cluster time of that.
    availability: (Availability, u64),
    /// Of the cluster, since this process started.
    pub uptime: Uptimes,
    /// How long the cluster takes to replace a silent node. 0 on a standalone node.
    pub lease_ms: u64,
    pub has_seen_ttl: bool,
}

struct Used {
    holds: usize,
    since_ms: u64,
    released_ms: u64,
    /// The stream's deadline covers all uses before this time.
    due_ms: u64,
}

impl State {
    pub fn is_used(&self, stream: StreamId) -> bool {
        self.used.contains_key(&stream)
    }

    /// A use begins at `since_ms`. The deadline covers uses until `due_ms`.
    pub fn hold(&mut self, stream: StreamId, due_ms: u64, since_ms: u64) {
        self.has_seen_ttl = true;
        let due_ms = due_ms.max(since_ms);
        let used = self.used.entry(stream).or_insert_with(|| {
            self.schedule.insert((due_ms, stream));
            Used {
                holds: 0,
                since_ms,
                released_ms: 0,
                due_ms,
            }
        });
        used.holds += 1;
        self.update(stream, |used| used.due_ms = used.due_ms.min(due_ms));
    }

    pub fn release(&mut self, stream: StreamId, now_ms: u64) {
        self.update(stream, |used| {
            (used.holds, used.released_ms) = (used.holds - 1, now_ms);
        });
    }

    /// The committed deadline covers uses until `due_ms`.
    pub fn covered(&mut self, stream: StreamId, due_ms: u64) {
        self.update(stream, |used| used.due_ms = used.due_ms.max(due_ms));
    }

    fn update(&mut self, stream: StreamId, change: impl FnOnce(&mut Used)) {
        let Some(used) = self.used.get_mut(&stream) else {
            return;
        };
        self.schedule.remove(&(used.due_ms, stream));
        change(used);
        if used.holds == 0 && used.released_ms < used.due_ms {
            self.used.remove(&stream);
        } else {
            self.schedule.insert((used.due_ms, stream));
        }
    }

    pub fn arrive(&mut self, at_ms: u64) {
        *self.arrivals.entry(at_ms).or_default() += 1;
    }

    pub fn resolve(&mut self, at_ms: u64) {
        if let Some(count @ 2..) = self.arrivals.remove(&at_ms) {
            self.arrivals.insert(at_ms, count - 1);
        }
    }

    /// The streams that may need a renewal, the most overdue first.
    pub fn due(&self, now_ms: u64, limit: usize) -> Vec<StreamId> {
        let due = self.schedule.iter().take_while(|(due_ms, _)| *due_ms <= now_ms);
        due.take(limit).map(|(_, stream)| *stream).collect()
    }

    /// The time of use to commit for the stream, if that is due.
    pub fn renewal_ms(&self, stream: StreamId, now_ms: u64) -> Option<u64> {
        let used = self.used.get(&stream).filter(|used| used.due_ms <= now_ms)?;
        if used.holds == 0 {
            return Some(used.released_ms);
        }
        let interval_ms = self.used.len() as u64 * 1000 / RENEWALS_PER_SEC;
        Some(now_ms + interval_ms.min(now_ms.saturating_sub(used.since_ms)))
    }

    /// Ends the period. The next tick begins a new one.
    pub fn interrupt(&mut self) {
        self.last_tick = None;
    }

    /// Extends the period up to the oldest uncommitted use, or begins a new one.
    pub fn tick(&mut self, now_ms: u64, boot: Duration, availability: Availability) -> Period {
        self.availability = (availability, now_ms);
        let is_continuous = self.last_tick.take().is_some_and(|(last_ms, last_boot)| {
            let passed = boot.saturating_sub(last_boot);
            passed <= STALL_MAX && now_ms.abs_diff(last_ms + passed.as_millis() as u64) <= CLOCK_STEP_MAX_MS
        });
        let mut period = *self.period.get_or_insert(Period {
            since_ms: now_ms,
            until_ms: now_ms,
        });
        if !(availability.is_serving && availability.has_all_channels) {
            return period;
        }
        if !is_continuous {
            period.since_ms = now_ms;
            self.forget_future(now_ms);
        }
        let due_ms = self.schedule.first().map(|(due_ms, _)| due_ms);
        let uncommitted = due_ms.into_iter().chain(self.arrivals.keys().next());
        period.until_ms = uncommitted
            .filter(|_| !planted(Bug::BacklogExpires))
            .copied()
            .fold(now_ms, u64::min);
        self.last_tick = Some((now_ms, boot));
        *self.period.insert(period)
    }

    pub fn report(&self, now_ms: u64) -> Report {
        let (availability, ticked_ms) = self.availability;
        let is_ticking = now_ms.saturating_sub(ticked_ms) <= STALL_MAX.as_millis() as u64;
        let oldest = self.schedule.first();
        Report {
            period: self.period,
            is_serving: availability.is_serving && is_ticking,
            has_backlog: oldest.is_some_and(|(due_ms, _)| now_ms.saturating_sub(*due_ms) > BACKLOG_MS),
            failing: availability.failing,
        }
    }

    pub fn add_uptime(&mut self, periods: Periods) {
        let Uptimes {
            full,
            standard,
            express,
        } = &mut self.uptime;
        for (uptime, period) in [
            (full, periods.full),
            (standard, periods.standard),
            (express, periods.express),
        ] {
            if let Some(period) = period {
                uptime.add(period);
            }
        }
    }

    /// After the clock was set back, uses that began in its future are due now.
    fn forget_future(&mut self, now_ms: u64) {
        let future = self.used.iter().filter(|(_, used)| used.since_ms > now_ms);
        for stream in future.map(|(stream, _)| *stream).collect::<Vec<_>>() {
            self.update(stream, |used| {
                (used.since_ms, used.released_ms, used.due_ms) = (now_ms, now_ms, now_ms);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: StreamId = StreamId(1);

    fn tick_at(state: &mut State, now_ms: u64, boot_ms: u64, can_serve: bool) -> (u64, u64) {
        let availability = Availability {
            is_serving: true,
            has_all_channels: can_serve,
            failing: FailingStores::default(),
        };
        let period = state.tick(now_ms, Duration::from_millis(boot_ms), availability);
        (period.since_ms, period.until_ms)
    }

    fn until(state: &mut State, now_ms: u64) -> u64 {
        tick_at(state, now_ms, now_ms, true).1
    }

    #[test]
    fn the_period_ends_before_the_oldest_uncommitted_use() {
        let mut state = State::default();
        state.arrive(100);
        state.arrive(100);
        state.resolve(100);
        assert_eq!(until(&mut state, 200), 100);
        state.hold(STREAM, 50, 100);
        state.resolve(100);
        assert_eq!(until(&mut state, 300), 100);
        state.covered(STREAM, 600);
        assert_eq!([500, 700].map(|ms| until(&mut state, ms)), [500, 600]);
        state.release(STREAM, 750);
        assert_eq!(
            (until(&mut state, 800), state.renewal_ms(STREAM, 800)),
            (600, Some(750))
        );
        state.covered(STREAM, 1250);
        assert_eq!((until(&mut state, 1500), state.is_used(STREAM)), (1500, false));
    }

    #[test]
    fn a_stall_a_clock_step_and_an_outage_each_begin_a_new_period() {
        let mut state = State::default();
        for (now_ms, boot_ms, can_serve, period) in [
            (0, 0, true, (0, 0)),
            (900, 900, true, (0, 900)),
            (2000, 2000, true, (2000, 2000)),
            (2500, 2100, true, (2500, 2500)),
            (2600, 2200, false, (2500, 2500)),
            (2700, 2300, true, (2700, 2700)),
        ] {
            assert_eq!(tick_at(&mut state, now_ms, boot_ms, can_serve), period);
        }
        state.hold(STREAM, 0, 2700);
        tick_at(&mut state, 1000, 2400, true);
        assert_eq!(state.due(1000, 9), [STREAM]);
    }

    #[test]
    fn many_followed_streams_are_renewed_at_a_bounded_rate() {
        let (mut state, mut renewals) = (State::default(), 0);
        (0..5000).for_each(|id| state.hold(StreamId(id), 0, 0));
        for now_ms in (10_000..30_000).step_by(100) {
            for stream in state.due(now_ms, usize::MAX) {
                state.covered(stream, state.renewal_ms(stream, now_ms).unwrap() + 500);
                renewals += 1;
            }
        }
        assert_eq!(renewals, 20 * RENEWALS_PER_SEC);
        state.hold(StreamId(9999), 0, 30_000);
        assert_eq!(
            state.renewal_ms(StreamId(9999), 30_000),
            Some(30_000),
            "a short use gains nothing"
        );
    }

    #[test]
    fn a_report_shows_a_backlog_and_a_stall_without_a_tick() {
        let mut state = State::default();
        state.hold(STREAM, 0, 0);
        until(&mut state, 0);
        assert_eq!([1000, 1001].map(|ms| state.report(ms).is_serving), [true, false]);
        assert_eq!(
            [BACKLOG_MS, BACKLOG_MS + 1].map(|ms| state.report(ms).has_backlog),
            [false, true]
        );
    }
}
