//! What was used: counts, which add up, and how much was stored, which is read off now and then.
//!
//! | age | counts of a basin | readings of a basin or stream |
//! |---|---|---|
//! | up to a day | each minute | each |
//! | up to 32 days | each hour | the last of each hour |
//! | up to 400 days | each day | the last of each day |
//! | older | none | the last one, if anything was stored |
//!
//! Sums over whole days never change by that, nor do the byte-seconds of a basin that has [`Accrual`]s. So a basin has at most some 2,700 rows, however much is done with it, and
//! a basin or stream at most as many readings, in one row.

use std::collections::BTreeMap;

use millrace_api::id::{Incarnation, StreamId};
use millrace_api::name::BasinName;

const HOUR: u32 = 60;
const DAY: u32 = 24 * HOUR;

/// How long minutes, hours and days are kept, in minutes.
const MINUTES_KEPT: u32 = DAY;
const HOURS_KEPT: u32 = 32 * DAY;
const DAYS_KEPT: u32 = 400 * DAY;

/// Incarnations of a node whose last report is remembered, in case that it is proposed again.
const INCARNATIONS_MAX: usize = 4;

/// The time that one row stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Span {
    #[default]
    Minute,
    Hour,
    Day,
}

impl Span {
    pub fn minutes(self) -> u32 {
        match self {
            Self::Minute => 1,
            Self::Hour => HOUR,
            Self::Day => DAY,
        }
    }

    /// Where the span that has this minute begins.
    pub fn start(self, minute: u32) -> u32 {
        minute - minute % self.minutes()
    }

    /// The span in which a minute is kept when it is `now`; `None` if it is too old. A span is folded as a whole.
    fn at(minute: u32, now: u32) -> Option<Self> {
        let is_past = |span: Self, kept: u32| {
            let end = u64::from(span.start(minute)) + u64::from(span.minutes());
            end + u64::from(kept) <= u64::from(now)
        };
        match () {
            () if is_past(Self::Day, DAYS_KEPT) => None,
            () if is_past(Self::Day, HOURS_KEPT) => Some(Self::Day),
            () if is_past(Self::Hour, MINUTES_KEPT) => Some(Self::Hour),
            () => Some(Self::Minute),
        }
    }
}

/// Sums by the number of what was counted, which only the nodes can interpret. No sum is 0.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Counts(BTreeMap<u32, u64>);

impl Counts {
    pub fn add(&mut self, counter: u32, value: u64) {
        if value > 0 {
            let sum = self.0.entry(counter).or_default();
            *sum = sum.saturating_add(value);
        }
    }

    pub fn add_all(&mut self, other: &Self) {
        other.iter().for_each(|(counter, value)| self.add(counter, value));
    }

    pub fn get(&self, counter: u32) -> u64 {
        self.0.get(&counter).copied().unwrap_or(0)
    }

    pub fn iter(&self) -> impl Iterator<Item = (u32, u64)> + '_ {
        self.0.iter().map(|(counter, value)| (*counter, *value))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// What was counted in one span.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UsageRow {
    pub span: Span,
    pub counts: Counts,
}

/// The rows of one basin by the minutes in which they begin, as they are kept when it is `now`.
pub fn folded(rows: &BTreeMap<u32, UsageRow>, now: u32) -> BTreeMap<u32, UsageRow> {
    let mut folded: BTreeMap<u32, UsageRow> = BTreeMap::new();
    for (minute, row) in rows {
        let Some(span) = Span::at(*minute, now) else {
            continue;
        };
        let span = span.max(row.span);
        let into = folded.entry(span.start(*minute)).or_default();
        into.span = into.span.max(span);
        into.counts.add_all(&row.counts);
    }
    folded
}

/// Who stores something.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    Basin(BasinName),
    Stream(StreamId),
}

/// So many bytes were stored from this minute on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    pub minute: u32,
    pub bytes: u64,
    /// All readings of a row have one, or none.
    pub accrual: Option<Accrual>,
}

/// Keeps the storage between two readings exact when those between them are dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Accrual {
    /// When the reading was taken, within its minute.
    pub second: u32,
    /// Since the previous reading in the row.
    pub byte_seconds: u128,
}

impl Reading {
    pub fn new(minute: u32, bytes: u64) -> Self {
        Self {
            minute,
            bytes,
            accrual: None,
        }
    }

    /// Since the Unix epoch.
    fn secs(&self) -> u64 {
        u64::from(self.minute) * 60 + self.accrual.map_or(0, |it| u64::from(it.second))
    }

    fn byte_seconds_until(&self, secs: u64) -> u128 {
        u128::from(self.bytes) * u128::from(secs.saturating_sub(self.secs()))
    }

    fn byte_seconds_since(&self, previous: Option<&Self>) -> u128 {
        match self.accrual {
            Some(accrual) => accrual.byte_seconds,
            None => previous.map_or(0, |it| it.byte_seconds_until(self.secs())),
        }
    }

    /// Takes over the byte-seconds of the previous reading, which is dropped.
    fn absorb(&mut self, previous: &Self) {
        if let (Some(own), Some(theirs)) = (&mut self.accrual, previous.accrual) {
            own.byte_seconds = own.byte_seconds.saturating_add(theirs.byte_seconds);
        }
    }
}

/// The running total of a row of [`Readings`].
pub struct ByteSeconds(Vec<(Reading, u128)>);

impl ByteSeconds {
    /// The total at this second since the Unix epoch. Exact at the end of each span that is kept, and after the last
    /// reading. It never falls with `secs`, or because a later reading is added.
    pub fn at(&self, secs: u64) -> u128 {
        // A reading counts from the start of its minute, because it may have replaced earlier ones.
        let next = self.0.partition_point(|(it, _)| u64::from(it.minute) * 60 < secs);
        let Some((last, total)) = self.0[..next].last() else {
            return 0;
        };
        let total = total.saturating_add(last.byte_seconds_until(secs));
        self.0.get(next).map_or(total, |(_, limit)| total.min(*limit))
    }
}

/// Readings, the oldest first. Each holds until the next.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Readings(Vec<Reading>);

impl Readings {
    /// `None` unless each is later than the one before, and all or none have an accrual.
    pub fn new(readings: Vec<Reading>) -> Option<Self> {
        let is_ordered =
            readings.is_sorted_by(|a, b| a.minute < b.minute && a.accrual.is_some() == b.accrual.is_some());
        is_ordered.then_some(Self(readings))
    }

    pub fn iter(&self) -> std::slice::Iter<'_, Reading> {
        self.0.iter()
    }

    /// What is stored as far as is known.
    pub fn latest(&self) -> Option<Reading> {
        self.0.last().copied()
    }

    /// What was stored at the end of that minute; `None` before the first reading.
    pub fn at(&self, minute: u32) -> Option<u64> {
        let until = self.0.partition_point(|reading| reading.minute <= minute);
        Some(self.0[..until].last()?.bytes)
    }

    /// Notes a reading, unless a later one is there. A second one in a minute replaces the first.
    pub fn note(&mut self, reading: Reading) {
        if self.0.last().is_none_or(|last| last.minute < reading.minute) {
            self.0.push(reading);
        } else if let Some(last) = self.0.last_mut().filter(|last| last.minute == reading.minute) {
            *last = reading;
        }
    }

    /// Like [`Readings::note`], but keeps the byte-seconds up to this second of the minute.
    pub fn accrue(&mut self, minute: u32, second: u32, bytes: u64) {
        self.add_accruals();
        let last = self.latest();
        if last.is_some_and(|last| last.minute > minute) {
            return;
        }
        let start = u64::from(minute) * 60;
        let secs = (start + u64::from(second.min(59))).max(last.map_or(0, |last| last.secs()));
        let accrual = Accrual {
            second: (secs - start) as u32,
            byte_seconds: last.map_or(0, |last| last.byte_seconds_until(secs)),
        };
        let mut reading = Reading {
            minute,
            bytes,
            accrual: Some(accrual),
        };
        if let Some(replaced) = self.0.pop_if(|last| last.minute == minute) {
            reading.absorb(&replaced);
        }
        self.0.push(reading);
    }

    /// Gives each reading an accrual. The totals stay the same.
    pub fn add_accruals(&mut self) {
        let mut previous = None;
        for reading in &mut self.0 {
            let byte_seconds = reading.byte_seconds_since(previous.as_ref());
            reading.accrual.get_or_insert(Accrual {
                second: 0,
                byte_seconds,
            });
            previous = Some(*reading);
        }
    }

    pub fn byte_seconds(&self) -> ByteSeconds {
        let (mut previous, mut total) = (None, 0u128);
        let totals = self.0.iter().map(|reading| {
            total = total.saturating_add(reading.byte_seconds_since(previous.replace(reading)));
            (*reading, total)
        });
        ByteSeconds(totals.collect())
    }

    /// Drops those that are not kept any more when it is `now`. What was stored at the end of a span that is kept stays.
    pub fn thin(&mut self, now: u32) {
        let slot = |reading: &Reading| {
            let span = Span::at(reading.minute, now);
            (span, span.map(|span| span.start(reading.minute)))
        };
        let mut kept: Vec<Reading> = Vec::with_capacity(self.0.len());
        for mut reading in self.0.iter().copied() {
            if let Some(dropped) = kept.pop_if(|last| slot(last) == slot(&reading)) {
                reading.absorb(&dropped);
            }
            if let (None, Some(accrual)) = (slot(&reading).0, &mut reading.accrual) {
                accrual.byte_seconds = 0;
            }
            kept.push(reading);
        }
        if kept
            .first()
            .is_some_and(|first| first.bytes == 0 && slot(first).0.is_none())
        {
            kept.remove(0);
        }
        self.0 = kept;
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The last reports of a node that were counted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReportsRow {
    /// By incarnation, the newest last.
    pub incarnations: Vec<(Incarnation, u64)>,
}

impl ReportsRow {
    /// Whether the report is a new one, which is remembered then.
    #[must_use]
    pub fn take(&mut self, incarnation: Incarnation, number: u64) -> bool {
        match self
            .incarnations
            .iter_mut()
            .find(|(known, _)| *known == incarnation)
        {
            Some((_, last)) if *last >= number => return false,
            Some((_, last)) => *last = number,
            None => {
                self.incarnations.push((incarnation, number));
                let excess = self.incarnations.len().saturating_sub(INCARNATIONS_MAX);
                self.incarnations.drain(..excess);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Some midnight.
    const NOW: u32 = 20_000 * DAY;

    fn row(value: u64) -> UsageRow {
        let mut row = UsageRow::default();
        row.counts.add(1, value);
        row
    }

    fn rows(minutes: impl IntoIterator<Item = u32>) -> BTreeMap<u32, UsageRow> {
        minutes.into_iter().map(|minute| (minute, row(1))).collect()
    }

    fn sums(rows: &BTreeMap<u32, UsageRow>) -> Vec<(u32, Span, u64)> {
        let sum = |(minute, row): (&u32, &UsageRow)| (*minute, row.span, row.counts.get(1));
        rows.iter().map(sum).collect()
    }

    #[test]
    fn minutes_become_hours_after_a_day_and_hours_days_after_32() {
        let hour = NOW - 10 * HOUR;
        let rows = rows(hour..hour + HOUR);
        let minutes = sums(&rows);
        assert_eq!(sums(&folded(&rows, hour + HOUR + DAY - 1)), minutes);
        let hours = folded(&rows, hour + HOUR + DAY);
        assert_eq!(sums(&hours), [(hour, Span::Hour, 60)]);
        let midnight = Span::Day.start(hour);
        let then = midnight + 33 * DAY;
        assert_eq!(folded(&hours, then - 1), hours);
        let days = folded(&hours, then);
        assert_eq!(sums(&days), [(midnight, Span::Day, 60)]);
        assert_eq!(folded(&rows, then), days, "whenever it was folded");
        assert_eq!(folded(&days, midnight + 401 * DAY - 1), days);
        assert!(folded(&days, midnight + 401 * DAY).is_empty());
    }

    #[test]
    fn what_comes_late_is_added_to_what_was_folded() {
        let day = NOW - 40 * DAY;
        let mut kept = folded(&rows([day, day + 1, day + 700]), NOW);
        assert_eq!(sums(&kept), [(day, Span::Day, 3)]);
        kept.insert(day + 5, row(4));
        assert_eq!(sums(&folded(&kept, NOW)), [(day, Span::Day, 7)]);
    }

    #[test]
    fn a_basin_that_is_used_all_the_time_has_a_bounded_number_of_rows() {
        let mut kept = BTreeMap::new();
        for day in 0..420 {
            // Of most minutes nothing is left but their hour.
            let every = if day < 418 { HOUR as usize } else { 1 };
            kept.extend(rows((day * DAY..(day + 1) * DAY).step_by(every)));
            kept = folded(&kept, (day + 1) * DAY);
        }
        let of = |span| kept.values().filter(|row| row.span == span).count();
        let counts = [Span::Minute, Span::Hour, Span::Day].map(of);
        assert_eq!(counts, [1440, 31 * 24, 368]);
    }

    fn readings(list: &[(u32, u64)]) -> Readings {
        let reading = |(minute, bytes): &(u32, u64)| Reading::new(*minute, *bytes);
        Readings::new(list.iter().map(reading).collect()).unwrap()
    }

    #[test]
    fn a_reading_holds_until_the_next() {
        let readings = readings(&[(10, 5), (20, 0)]);
        let at = [9, 10, 19, 20, 99].map(|minute| readings.at(minute));
        assert_eq!(at, [None, Some(5), Some(5), Some(0), Some(0)]);
    }

    #[test]
    fn a_reading_never_changes_what_came_later() {
        let mut all = readings(&[(10, 5)]);
        for (minute, bytes) in [(12, 7), (11, 1), (12, 8)] {
            all.note(Reading::new(minute, bytes));
        }
        assert_eq!(all, readings(&[(10, 5), (12, 8)]));
    }

    #[test]
    fn the_last_reading_goes_only_if_nothing_is_stored() {
        let old = NOW - 500 * DAY;
        let mut stored = readings(&[(old, 5), (old + 1, 6)]);
        stored.thin(NOW);
        assert_eq!(stored, readings(&[(old + 1, 6)]));
        let mut nothing = readings(&[(old, 5), (old + 1, 0)]);
        nothing.thin(NOW);
        assert!(nothing.is_empty());
    }

    #[test]
    fn a_report_counts_once() {
        let mut reports = ReportsRow::default();
        let (first, second) = (Incarnation(1), Incarnation(2));
        let taken = [
            (first, 1),
            (first, 1),
            (second, 1),
            (first, 1),
            (first, 2),
            (second, 1),
        ];
        let taken = taken.map(|(incarnation, number)| reports.take(incarnation, number));
        assert_eq!(taken, [true, false, true, false, true, false]);
    }

    proptest! {
        /// The changes are pairs of the seconds since the previous one and the bytes from then on.
        #[test]
        fn byte_seconds_never_fall_and_are_exact_for_whole_days(
            changes in proptest::collection::vec(
                (prop_oneof![1u64..40, 1u64..4000, 1u64..400_000], prop_oneof![Just(0), 0u64..1 << 60]),
                1..60,
            ),
        ) {
            let start = u64::from(NOW) * 60;
            let (mut all, mut history) = (Readings::default(), Vec::new());
            let (mut now, mut shown) = (start, 0);
            for (pause, bytes) in changes {
                let asked_at = now + pause / 2;
                prop_assert!(all.byte_seconds().at(asked_at) >= shown);
                shown = all.byte_seconds().at(asked_at);
                now += pause;
                let minute = (now / 60) as u32;
                all.accrue(minute, (now % 60) as u32, bytes);
                prop_assert!(all.byte_seconds().at(asked_at) >= shown);
                all.thin(minute);
                history.push((now, bytes));
            }
            all.thin((now / 60) as u32 + 40 * DAY);
            history.push((u64::MAX, 0));
            let totals = all.byte_seconds();
            for midnight in (start..now + 200_000).step_by(86_400) {
                let stored = history.windows(2).map(|pair| {
                    u128::from(pair[0].1) * u128::from(pair[1].0.min(midnight).saturating_sub(pair[0].0))
                });
                prop_assert_eq!(totals.at(midnight), stored.sum::<u128>());
                prop_assert!(totals.at(midnight + 86_399) <= totals.at(midnight + 86_400));
            }
        }

        #[test]
        fn folding_keeps_sums_of_days(
            used in proptest::collection::btree_map(NOW - 90 * DAY..NOW, 1u64..9, 0..200),
            times in proptest::collection::vec(NOW - 80 * DAY..NOW + 50 * DAY, 0..6),
        ) {
            let rows: BTreeMap<_, _> = used.iter().map(|(minute, value)| (*minute, row(*value))).collect();
            let by_day = |rows: &BTreeMap<u32, UsageRow>| {
                let mut days: BTreeMap<u32, u64> = BTreeMap::new();
                for (minute, _, value) in sums(rows) {
                    *days.entry(Span::Day.start(minute)).or_default() += value;
                }
                days
            };
            let mut times = times;
            times.sort_unstable();
            let kept = times.iter().fold(rows.clone(), |rows, now| folded(&rows, *now));
            prop_assert_eq!(by_day(&kept), by_day(&rows));
        }

        #[test]
        fn thinning_keeps_what_was_stored_at_the_end_of_each_span(
            list in proptest::collection::btree_map(NOW - 90 * DAY..NOW, 0u64..9, 1..200),
        ) {
            let list: Vec<_> = list.into_iter().collect();
            let all = readings(&list);
            let mut kept = all.clone();
            kept.thin(NOW);
            for day in 1..90 {
                let midnight = NOW - day * DAY;
                prop_assert_eq!(kept.at(midnight - 1), all.at(midnight - 1));
                let hour = NOW - day * HOUR;
                prop_assert_eq!(kept.at(hour - 1), all.at(hour - 1));
            }
            prop_assert_eq!(kept.latest(), all.latest());
        }
    }
}
