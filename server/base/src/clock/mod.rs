//! The time by which records are stamped and deleted.
//!
//! No wall clock is trusted alone: one that is weeks ahead would delete everything, and what one that is weeks behind
//! has stamped would go as soon as another looks at it.
//!
//! - In a cluster the median of the voters' clocks counts. They send their time with their heartbeats, and the leader
//!   answers with the bounds that a majority of them supports. One wrong clock of three deletes nothing early.
//! - A node without a cluster uses its own clock, and what that would show if nobody had set it since the start. It
//!   remembers when it was set, and doubts a long time between two runs for an hour (`past`).
//! - Where two clocks disagree and nobody knows which is right, segments are stamped by the later, and their records
//!   deleted by the earlier.
//! - Records themselves get the time that goes on best from the one before, and at first the earlier: the timestamps of a
//!   stream never fall, so that one from a year ahead would stay for good.
//! - The median arrives late by the transit time of heartbeats, and a client's timestamp is capped at the time for new
//!   records. So that valid ones are not lowered, a node uses its own clock while that is only slightly ahead.
//! - A TTL that is counted from a late median would end early. So it is counted from the node's own clock, too, unless
//!   that is too far ahead to be explained by slow heartbeats.
//! - A node that has not heard a median yet neither serves nor owns channels, so it stamps and deletes nothing.
//! - The leader's clock alone would be wrong for the whole cell when it is wrong. Refusing commands whose time is far
//!   from the leader's would refuse every flush then. A bound on each step would hold up what is due after a week
//!   without power, and a clock that stays wrong gets there all the same.
//! - The grace periods of deleted streams and dead objects go by the clock of the node that looks: no record depends on
//!   them.

mod past;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use self::past::Past;
use crate::env::Ambient;

/// Clocks that differ by less count as equal.
const APART_MAX_MS: u64 = 60_000;
/// How far a node's clock may be ahead of the median and still stamp records. It covers a slow heartbeat in both
/// directions, and bounds how far a wrong clock can move the timestamps of a stream into the future.
const OWN_LEAD_MAX_MS: u64 = 2_000;
/// The same for the start of a TTL. It bounds how long a wrong clock can postpone an expiry.
const TTL_LEAD_MAX_MS: u64 = 10_000;

/// The median of several clocks, in milliseconds since the Unix epoch. Both values are equal if the number of clocks is
/// odd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MedianClock {
    pub earlier_ms: u64,
    pub later_ms: u64,
}

impl MedianClock {
    /// `None` without a clock.
    pub fn of(clocks_ms: Vec<u64>) -> Option<Self> {
        let voters = clocks_ms.len();
        Self::of_majority(clocks_ms, voters)
    }

    /// Bounds on the median of so many voters, whatever the missing clocks show. `None` without a majority of them.
    pub fn of_majority(mut clocks_ms: Vec<u64>, voters: usize) -> Option<Self> {
        clocks_ms.sort_unstable();
        let majority = voters / 2 + 1;
        Some(Self {
            earlier_ms: clocks_ms[clocks_ms.len().checked_sub(majority)?],
            later_ms: clocks_ms[majority - 1],
        })
    }
}

/// The clock of the cell, as this node knows it. Clones share the state.
#[derive(Clone)]
pub struct CellClock {
    ambient: Arc<dyn Ambient>,
    alone: bool,
    /// Of a node that is alone and remembers.
    past: Option<Arc<Past>>,
    heard: Arc<Mutex<Option<Heard>>>,
    /// Somebody has asked for the time before a median was heard.
    unheard: Arc<AtomicBool>,
}

/// The last median.
#[derive(Clone, Copy)]
struct Heard {
    clocks: MedianClock,
    /// The time for new records then.
    records_ms: u64,
    /// On the clock that nobody sets.
    at: Duration,
}

impl Heard {
    /// What the clocks show when that one shows `boot`.
    fn passed_on(self, boot: Duration) -> Self {
        let passed = boot.saturating_sub(self.at);
        let ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        Self {
            clocks: MedianClock {
                earlier_ms: self.clocks.earlier_ms.saturating_add(ms),
                later_ms: self.clocks.later_ms.saturating_add(ms),
            },
            records_ms: self.records_ms.saturating_add(ms),
            at: boot,
        }
    }
}

impl CellClock {
    /// For a node without a cluster.
    pub fn alone(ambient: Arc<dyn Ambient>) -> Self {
        let started_ms = ambient.now_ms();
        Self::started(ambient, started_ms)
    }

    /// For a node without a cluster that notes in this file what happens to its clock.
    pub fn alone_with(ambient: Arc<dyn Ambient>, file: PathBuf) -> Self {
        let past = Past::open(file, ambient.now_ms());
        let started = Self::started(ambient, past.started_ms);
        Self {
            past: Some(Arc::new(past)),
            ..started
        }
    }

    fn started(ambient: Arc<dyn Ambient>, started_ms: u64) -> Self {
        let clock = Self::among_others(ambient);
        clock.hear(MedianClock {
            earlier_ms: started_ms,
            later_ms: started_ms,
        });
        Self { alone: true, ..clock }
    }

    /// For a member of a cluster, which has heard no median yet.
    pub fn among_others(ambient: Arc<dyn Ambient>) -> Self {
        Self {
            ambient,
            alone: false,
            past: None,
            heard: Arc::default(),
            unheard: Arc::default(),
        }
    }

    /// Takes the median from the leader.
    pub fn hear(&self, clocks: MedianClock) {
        let at = self.ambient.boot();
        let mut heard = self.heard.lock();
        let records_ms = heard.map_or(clocks.earlier_ms, |before| before.passed_on(at).records_ms);
        *heard = Some(Heard {
            clocks,
            records_ms: records_ms.min(clocks.later_ms).max(clocks.earlier_ms),
            at,
        });
    }

    /// The time for deletions by age: every clock that counts has passed it. `None` before the first median.
    pub fn earlier_ms(&self) -> Option<u64> {
        self.middle().map(|middle| middle.earlier_ms)
    }

    /// The time by which something goes at this age: [`CellClock::earlier_ms`], and earlier if some of it looks older
    /// than it is.
    pub fn time_for_age(&self, age_ms: u64) -> Option<u64> {
        let now_ms = self.time_for_deadline(self.earlier_ms()?.saturating_sub(age_ms))?;
        let horizon_ms = now_ms.checked_sub(age_ms);
        match (&self.past, horizon_ms) {
            (Some(past), Some(horizon_ms)) => Some(past.settled(horizon_ms).saturating_add(age_ms)),
            _ => Some(now_ms),
        }
    }

    /// The time that ends something which was made at `created_ms` or later: [`CellClock::earlier_ms`], and earlier if
    /// the clock may have jumped since.
    pub fn time_for_deadline(&self, created_ms: u64) -> Option<u64> {
        let (now_ms, unset_ms) = (self.earlier_ms()?, self.heard()?.clocks.earlier_ms);
        let past = self.past.as_ref().filter(|past| created_ms < past.started_ms);
        let undoubted_ms = past.and_then(|past| past.undoubted_ms(unset_ms));
        Some(undoubted_ms.map_or(now_ms, |ms| ms.min(now_ms)))
    }

    /// The time for stamps of segments, by which their records are deleted later.
    pub fn later_ms(&self) -> u64 {
        self.middle()
            .map_or_else(|| self.own_for_now_ms(), |middle| middle.later_ms)
    }

    /// The time by which tokens, links and join codes expire: the cluster's, or this node's until it has heard that.
    pub fn time_for_expiry(&self) -> u64 {
        match self.earlier_ms() {
            Some(_) => self.later_ms(),
            None => self.ambient.now_ms(),
        }
    }

    /// The time from which a TTL is counted: [`CellClock::later_ms`], or later if that may have arrived late.
    pub fn ttl_start_ms(&self) -> u64 {
        self.own_if_ahead(self.later_ms(), TTL_LEAD_MAX_MS)
    }

    /// The time for the timestamps of new records.
    pub fn records_ms(&self) -> u64 {
        if self.alone {
            // Whoever sets it wants to see it.
            return self.ambient.now_ms().max(self.seen_ms());
        }
        let Some(Heard { records_ms, .. }) = self.heard() else {
            return self.own_for_now_ms();
        };
        self.own_if_ahead(records_ms, OWN_LEAD_MAX_MS)
    }

    /// This node's clock if it is at most `lead_max_ms` ahead of `cell_ms`, and otherwise `cell_ms`.
    fn own_if_ahead(&self, cell_ms: u64, lead_max_ms: u64) -> u64 {
        let own_ms = self.ambient.now_ms();
        match own_ms.checked_sub(cell_ms) {
            Some(lead_ms) if lead_ms <= lead_max_ms => own_ms,
            _ => cell_ms,
        }
    }

    fn seen_ms(&self) -> u64 {
        self.past.as_ref().map_or(0, |past| past.seen_ms)
    }

    /// This node's clock, while nobody has told it of others.
    fn own_for_now_ms(&self) -> u64 {
        if !self.unheard.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "cluster time not received from the leader yet; using the local clock for record \
                 timestamps until then"
            );
        }
        self.ambient.now_ms()
    }

    /// Notes what a node that is alone has to remember of its clock.
    pub async fn remember(&self) {
        if self.past.is_some() {
            let clock = self.clone();
            // An error: the process ends.
            let _ = tokio::task::spawn_blocking(move || clock.note()).await;
        }
    }

    /// Saves a step of the clock at once, because the next process would otherwise take earlier records for old.
    pub async fn remember_step(&self) {
        if let (Some(past), Some(unset)) = (&self.past, self.heard())
            && past.is_new_leap(self.ambient.now_ms(), unset.clocks.earlier_ms)
        {
            self.remember().await;
        }
    }

    /// Whether the voters' clocks disagree, and too few of them are heard to tell which is right.
    pub fn is_disputed(&self) -> bool {
        self.heard()
            .is_some_and(|it| it.clocks.later_ms.abs_diff(it.clocks.earlier_ms) > APART_MAX_MS)
    }

    fn note(&self) {
        let (Some(past), Some(unset)) = (&self.past, self.heard()) else {
            return;
        };
        if let Err(error) = past.note(self.ambient.now_ms(), unset.clocks.earlier_ms) {
            tracing::warn!(%error, "failed to save the clock state in the data directory");
        }
    }

    /// What is wrong with this node's clock, for the operator; `None` while it is right, or nobody knows.
    pub fn trouble(&self) -> Option<String> {
        let (own_ms, middle) = (self.ambient.now_ms(), self.middle()?);
        let ahead_ms = own_ms.saturating_sub(middle.earlier_ms);
        let behind_ms = middle.later_ms.saturating_sub(own_ms);
        let apart_ms = ahead_ms.max(behind_ms);
        if apart_ms <= APART_MAX_MS {
            return None;
        }
        let apart = humantime::format_duration(Duration::from_secs(apart_ms / 1000));
        Some(match (self.alone, ahead_ms > behind_ms) {
            (true, _) => format!(
                "the system clock has jumped by {apart} since this node started; retention uses the \
                 earlier time until the node is restarted"
            ),
            (false, true) => {
                format!("the system clock is {apart} ahead of other nodes; synchronize the clocks")
            }
            (false, false) => {
                format!("the system clock is {apart} behind other nodes; synchronize the clocks")
            }
        })
    }

    fn middle(&self) -> Option<MedianClock> {
        let clocks = self.heard()?.clocks;
        if self.alone {
            MedianClock::of(vec![clocks.earlier_ms, self.ambient.now_ms()])
        } else {
            Some(clocks)
        }
    }

    /// What was heard, as it would be now.
    fn heard(&self) -> Option<Heard> {
        let heard = *self.heard.lock();
        heard.map(|heard| heard.passed_on(self.ambient.boot()))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::AtomicU64;

    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    /// A machine that started when its wall clock showed day 100.
    #[derive(Default)]
    struct Machine {
        up_ms: AtomicU64,
        wall_days: AtomicU64,
    }

    impl Machine {
        fn new() -> Arc<Self> {
            let machine = Self::default();
            machine.set(100);
            Arc::new(machine)
        }

        fn set(&self, days: u64) {
            self.wall_days.store(days, Ordering::Relaxed);
        }

        fn pass(&self, ms: u64) {
            self.up_ms.fetch_add(ms, Ordering::Relaxed);
        }
    }

    impl Ambient for Machine {
        fn now_ms(&self) -> u64 {
            self.wall_days.load(Ordering::Relaxed) * DAY_MS + self.up_ms.load(Ordering::Relaxed)
        }

        fn boot(&self) -> Duration {
            Duration::from_millis(self.up_ms.load(Ordering::Relaxed))
        }

        fn random_u128(&self) -> u128 {
            0
        }
    }

    #[test]
    fn one_clock_of_three_and_two_of_five_change_nothing() {
        let middle = |clocks: &[u64]| {
            let middle = MedianClock::of(clocks.to_vec())?;
            Some((middle.earlier_ms, middle.later_ms))
        };
        assert_eq!(middle(&[]), None);
        assert_eq!(middle(&[7]), Some((7, 7)));
        assert_eq!(middle(&[900, 7]), Some((7, 900)), "nobody knows which is right");
        assert_eq!(middle(&[8, 900, 7]), Some((8, 8)));
        assert_eq!(middle(&[8, 0, 7]), Some((7, 7)));
        assert_eq!(middle(&[8, 900, 7, 9]), Some((8, 9)));
        assert_eq!(middle(&[8, 900, 7, 9, 901]), Some((9, 9)));
    }

    #[test]
    fn missing_clocks_never_let_a_minority_decide() {
        let bounds = |clocks: &[u64], voters| {
            MedianClock::of_majority(clocks.to_vec(), voters).map(|it| (it.earlier_ms, it.later_ms))
        };
        assert_eq!(bounds(&[900], 3), None);
        assert_eq!(bounds(&[900, 901], 5), None);
        assert_eq!(bounds(&[7, 900, 901], 5), Some((7, 901)));
        assert_eq!(bounds(&[0, 1, 7], 5), Some((0, 7)));
    }

    #[test]
    fn a_clock_that_is_set_while_a_node_is_alone_hastens_nothing() {
        let machine = Machine::new();
        let clock = CellClock::alone(machine.clone());
        let now = || (clock.earlier_ms().unwrap(), clock.later_ms());
        machine.pass(5);
        let right = 100 * DAY_MS + 5;
        assert_eq!(now(), (right, right));
        machine.set(130);
        assert_eq!(now(), (right, right + 30 * DAY_MS));
        assert!(clock.trouble().unwrap().contains("jumped by 30days"));
        machine.set(70);
        assert_eq!(now(), (right - 30 * DAY_MS, right));
        machine.set(100);
        assert_eq!(clock.trouble(), None);
    }

    /// A process that starts when the wall clock shows this day; for a while, in which it looks at its clock.
    fn started(machine: &Arc<Machine>, file: &Path, day: u64) -> CellClock {
        machine.set(day);
        let clock = CellClock::alone_with(machine.clone(), file.to_owned());
        machine.pass(past::DOUBT_MS);
        clock.note();
        clock
    }

    #[test]
    fn a_start_with_the_clock_ahead_ages_nothing_until_the_node_has_run_for_an_hour() {
        const AGE: u64 = 7 * DAY_MS;
        let (dir, machine) = (tempfile::tempdir().unwrap(), Machine::new());
        let file = dir.path().join("clock");
        let stamped_ms = started(&machine, &file, 100).later_ms();
        machine.set(130);
        // Restarts neither end the doubt nor prolong it.
        for is_doubted in [true, true, false] {
            let clock = CellClock::alone_with(machine.clone(), file.clone());
            let started_ms = machine.now_ms();
            machine.pass(past::DOUBT_MS * 2 / 5);
            clock.note();
            for now_ms in [clock.time_for_age(AGE), clock.time_for_deadline(stamped_ms)] {
                assert_eq!(now_ms.unwrap() < stamped_ms + DAY_MS, is_doubted);
            }
            let of_new_data = [clock.time_for_age(1000), clock.time_for_deadline(started_ms)];
            assert_eq!(of_new_data, [Some(machine.now_ms()); 2]);
        }
    }

    #[test]
    fn a_further_jump_waits_for_an_hour_of_its_own() {
        let (dir, machine) = (tempfile::tempdir().unwrap(), Machine::new());
        let file = dir.path().join("clock");
        started(&machine, &file, 100);
        for (day, trusted_day) in [(101, 100), (130, 101), (130, 101), (130, 130)] {
            machine.set(day);
            let clock = CellClock::alone_with(machine.clone(), file.clone());
            machine.pass(past::DOUBT_MS * 3 / 5);
            clock.note();
            assert_eq!(clock.time_for_deadline(0).unwrap() / DAY_MS, trusted_day);
        }
    }

    #[test]
    fn a_clock_that_is_corrected_within_the_hour_leaves_no_trace() {
        let (dir, machine) = (tempfile::tempdir().unwrap(), Machine::new());
        let file = dir.path().join("clock");
        started(&machine, &file, 100);
        machine.set(130);
        CellClock::alone_with(machine.clone(), file.clone()).note();
        let clock = started(&machine, &file, 100);
        assert_eq!(
            (clock.later_ms(), clock.time_for_age(DAY_MS)),
            (machine.now_ms(), Some(machine.now_ms()))
        );
    }

    #[test]
    fn what_was_stamped_before_a_late_clock_was_set_does_not_go_early() {
        const AGE: u64 = 7 * DAY_MS;
        let (dir, machine) = (tempfile::tempdir().unwrap(), Machine::new());
        let file = dir.path().join("clock");
        // Whether what was stamped then goes at the age of seven days.
        let goes = |clock: &CellClock, at_ms: u64| clock.time_for_age(AGE).unwrap() >= at_ms + AGE;
        started(&machine, &file, 100);
        // It is off for twenty days, and the clock stands still.
        let clock = started(&machine, &file, 100);
        let stamped = clock.later_ms();
        machine.set(120);
        clock.note();
        assert!(!goes(&clock, stamped));
        let day = |day| started(&machine, &file, day);
        assert!(!goes(&day(121), stamped), "it is one day old");
        assert!(goes(&day(121), 99 * DAY_MS), "and this twenty-two");
        assert!(!goes(&day(126), stamped));
        assert!(goes(&day(128), stamped));
    }

    #[test]
    fn a_clock_that_begins_anew_goes_on_from_when_it_was_last_seen() {
        let (dir, machine) = (tempfile::tempdir().unwrap(), Machine::new());
        let file = dir.path().join("clock");
        started(&machine, &file, 100);
        for _ in 0..2 {
            let clock = started(&machine, &file, 0);
            assert!(
                clock.later_ms() > 100 * DAY_MS,
                "stamps do not go back by decades"
            );
        }
    }

    #[test]
    fn a_clock_that_was_set_wrong_and_right_again_leaves_no_trace() {
        let (dir, machine) = (tempfile::tempdir().unwrap(), Machine::new());
        let file = dir.path().join("clock");
        let clock = started(&machine, &file, 100);
        machine.set(500);
        clock.note();
        machine.set(100);
        clock.note();
        let clock = started(&machine, &file, 101);
        let now_ms = clock.earlier_ms().unwrap();
        assert_eq!(
            (clock.later_ms(), clock.time_for_age(DAY_MS)),
            (now_ms, Some(now_ms))
        );
    }

    #[test]
    fn among_others_a_node_goes_by_what_was_heard_and_not_by_its_own_clock() {
        let machine = Machine::new();
        let clock = CellClock::among_others(machine.clone());
        assert_eq!((clock.earlier_ms(), clock.later_ms()), (None, 100 * DAY_MS));
        clock.hear(MedianClock {
            earlier_ms: 1000,
            later_ms: 2000,
        });
        machine.pass(5);
        machine.set(130);
        assert_eq!((clock.earlier_ms(), clock.later_ms()), (Some(1005), 2005));
    }

    #[test]
    fn records_get_the_time_in_the_middle_and_none_from_a_clock_that_is_ahead() {
        let machine = Machine::new();
        let clock = CellClock::among_others(machine.clone());
        let hear = |earlier_ms, later_ms| {
            clock.hear(MedianClock { earlier_ms, later_ms });
            clock.records_ms()
        };
        assert_eq!(
            clock.records_ms(),
            100 * DAY_MS,
            "its own, as long as it knows no other"
        );
        assert_eq!(hear(1000, 900_000), 1000);
        assert_eq!(hear(2000, 2000), 2000);
        machine.pass(5);
        assert_eq!(clock.records_ms(), 2005);
        // Of three, one that was right does not answer.
        assert_eq!(hear(2006, 900_000), 2006);
        assert_eq!(
            hear(7, 2007),
            2006,
            "nor does it stand still for one that is behind"
        );
        assert_eq!(hear(7, 1000), 1000);
    }

    #[test]
    fn records_get_the_own_time_while_it_is_slightly_ahead_of_the_median() {
        let clock = CellClock::among_others(Machine::new());
        let own_ms = 100 * DAY_MS;
        let too_early_ms = own_ms - OWN_LEAD_MAX_MS - 1;
        for (median_ms, records_ms) in [
            (own_ms - 4, own_ms),
            (own_ms - OWN_LEAD_MAX_MS, own_ms),
            (too_early_ms, too_early_ms),
            // A clock that is behind would lower valid timestamps.
            (own_ms + 4, own_ms + 4),
        ] {
            clock.hear(MedianClock::of(vec![median_ms]).unwrap());
            assert_eq!(clock.records_ms(), records_ms);
            assert_eq!(clock.time_for_age(1), Some(median_ms), "deletions use the median");
            assert_eq!(clock.later_ms(), median_ms);
        }
    }

    #[test]
    fn a_late_median_does_not_shorten_a_ttl_and_a_wrong_clock_does_not_change_it() {
        let clock = CellClock::among_others(Machine::new());
        let own_ms = 100 * DAY_MS;
        for (median_ms, start_ms) in [
            (own_ms - 10_000, own_ms),
            (own_ms - 10_001, own_ms - 10_001),
            (own_ms + 4, own_ms + 4),
        ] {
            clock.hear(MedianClock::of(vec![median_ms]).unwrap());
            assert_eq!(clock.ttl_start_ms(), start_ms);
        }
    }

    #[test]
    fn a_clock_is_told_to_be_wrong_when_it_is_a_minute_from_the_others() {
        let machine = Machine::new();
        let clock = CellClock::among_others(machine.clone());
        assert_eq!(clock.trouble(), None, "nobody has heard the others yet");
        let others_ms = |others_ms| MedianClock {
            earlier_ms: others_ms,
            later_ms: others_ms,
        };
        let own_ms = 100 * DAY_MS;
        for (others, told) in [
            (own_ms + APART_MAX_MS, None),
            (own_ms + APART_MAX_MS + 1, Some("1m behind")),
            (own_ms - APART_MAX_MS, None),
            (own_ms - DAY_MS, Some("1day ahead")),
        ] {
            clock.hear(others_ms(others));
            let trouble = clock.trouble();
            assert_eq!(trouble.is_some(), told.is_some(), "{trouble:?}");
            assert!(told.is_none_or(|told| trouble.unwrap().contains(told)));
        }
    }
}
