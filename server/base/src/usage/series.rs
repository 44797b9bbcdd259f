//! From what is kept of usage to what clients are told: periods, and values over time.

use std::ops::Range;

use millrace_api::json::{Accumulation, Gauge, Interval, Metric, Point, Unit};
use millrace_metadata::query::{Readings, Span, UsageRow};

use super::counter::Counter;

const MINUTE_SECS: u32 = 60;
const HOUR_SECS: u32 = 3600;
const DAY_SECS: u32 = 24 * HOUR_SECS;
/// Longest period.
const PERIOD_MAX_SECS: u32 = 90 * 24 * 3600;
/// A period may end so far ahead of the server's clock.
const AHEAD_MAX_SECS: u64 = 60;

/// What a client asks for: `start..end`, in seconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Period {
    start: u32,
    end: u32,
}

impl Period {
    /// The error is a text for the client.
    pub fn new(start: Option<u32>, end: Option<u32>, now_secs: u64) -> Result<Self, String> {
        let (Some(start), Some(end)) = (start, end) else {
            return Err("start and end are required, in seconds since the Unix epoch".into());
        };
        if start > end {
            return Err(format!(
                "end must not be before start (got start {start}, end {end})"
            ));
        }
        if u64::from(end) > now_secs.saturating_add(AHEAD_MAX_SECS) {
            return Err(format!("end must not be in the future (got {end})"));
        }
        if end - start > PERIOD_MAX_SECS {
            return Err(format!(
                "the period must be at most 90 days (got start {start}, end {end})"
            ));
        }
        Ok(Self { start, end })
    }

    /// The minutes that begin in the period.
    pub fn minutes(self) -> Range<u32> {
        self.start.div_ceil(MINUTE_SECS)..self.end.div_ceil(MINUTE_SECS)
    }

    /// The first moment after it, in milliseconds since the Unix epoch.
    pub fn end_ms(self) -> u64 {
        u64::from(self.end) * 1000
    }

    /// Whether anything was stored in the period, or at its start.
    pub fn had_stored(self, readings: &Readings) -> bool {
        let (first, last) = (self.start / MINUTE_SECS, self.end / MINUTE_SECS);
        let began_with = readings.at(first).is_some_and(|bytes| bytes > 0);
        let (totals, secs) = (readings.byte_seconds(), |minute: u32| u64::from(minute) * 60);
        began_with
            || totals.at(secs(self.minutes().end)) > totals.at(secs(self.minutes().start))
            || readings
                .iter()
                .any(|reading| (first..=last).contains(&reading.minute) && reading.bytes > 0)
    }
}

fn span(interval: Interval) -> Span {
    match interval {
        Interval::Minute => Span::Minute,
        Interval::Hour => Span::Hour,
        Interval::Day => Span::Day,
    }
}

/// One accumulation for each counter, by its name. Intervals without a count are left out. Each begins at a whole minute,
/// hour or day, and the first and the last have only what is in the period. What is folded already stands where its hour or
/// day begins, so that no sum changes.
pub fn accumulations(
    rows: &[(u32, UsageRow)],
    counters: &[Counter],
    unit: Unit,
    interval: Interval,
) -> Vec<Metric> {
    let accumulation = |counter: &Counter| {
        let mut values: Vec<Point> = Vec::new();
        for (minute, row) in rows {
            let value = row.counts.get(counter.number());
            let start = span(interval).start(*minute) * MINUTE_SECS;
            match values.last_mut() {
                _ if value == 0 => {}
                Some((at, sum)) if *at == start => *sum = sum.saturating_add(value),
                _ => values.push((start, value)),
            }
        }
        Metric::Accumulation(Accumulation {
            name: counter.name().to_owned(),
            unit,
            interval,
            values,
        })
    };
    counters.iter().map(accumulation).collect()
}

/// What was stored at the end of each interval of the period; of the running one, now. A period without length is a
/// moment, and has one value.
pub fn stored(readings: &Readings, period: Period, interval: Interval, now_minute: u32) -> Metric {
    let span = span(interval);
    let first = span.start(period.start / MINUTE_SECS);
    let end = period.minutes().end.max(first + 1).min(now_minute + 1);
    let point = |start: u32| {
        let bytes = readings.at(start + span.minutes() - 1)?;
        Some((start * MINUTE_SECS, bytes))
    };
    let starts = (first..end).step_by(span.minutes() as usize);
    Metric::Gauge(Gauge {
        name: "metered_size".to_owned(),
        unit: Unit::Bytes,
        values: starts.filter_map(point).collect(),
    })
}

/// The byte-hours in each hour of the period, up to `until_secs`. Hours without any are left out. Fractions carry over
/// within a day, so the sum of a day stays the same when its readings are thinned.
pub fn byte_hours(readings: &Readings, period: Period, until_secs: u64) -> Metric {
    let totals = readings.byte_seconds();
    let minutes = period.minutes();
    let [start, end] = [minutes.start, minutes.end].map(|minute| (u64::from(minute) * 60).min(until_secs));
    let point = |hour: u32| {
        let at_midnight = totals.at((hour - hour % DAY_SECS).into());
        let of_day =
            |secs: u64| totals.at(secs.clamp(start, end)).saturating_sub(at_midnight) / u128::from(HOUR_SECS);
        let value = of_day(u64::from(hour) + u64::from(HOUR_SECS)) - of_day(hour.into());
        (value > 0).then(|| (hour, u64::try_from(value).unwrap_or(u64::MAX)))
    };
    let hours = (period.start - period.start % HOUR_SECS..period.end).step_by(HOUR_SECS as usize);
    Metric::Accumulation(Accumulation {
        name: "byte_hours".to_owned(),
        unit: Unit::Bytes,
        interval: Interval::Hour,
        values: hours.filter_map(point).collect(),
    })
}

#[cfg(test)]
mod tests {
    use millrace_metadata::query::Reading;

    use super::*;

    const HOUR: u32 = 3600;
    const DAY: u32 = 24 * HOUR;
    /// Some midnight, in seconds.
    const NOW: u32 = 20_000 * DAY;

    fn period(start: u32, end: u32) -> Result<Period, String> {
        Period::new(Some(start), Some(end), NOW.into())
    }

    #[test]
    fn a_period_has_two_ends_in_order_and_not_too_far_apart() {
        for (start, end) in [
            (None, Some(NOW)),
            (Some(NOW), None),
            (None, None),
            (Some(NOW), Some(NOW - 1)),
            (Some(NOW), Some(NOW + 61)),
            (Some(NOW - 90 * DAY - 1), Some(NOW)),
            (Some(0), Some(u32::MAX)),
        ] {
            assert!(
                Period::new(start, end, NOW.into()).is_err(),
                "{start:?} to {end:?}"
            );
        }
        for (start, end) in [
            (NOW, NOW),
            (NOW, NOW + 60),
            (NOW - 90 * DAY, NOW),
            (0, HOUR),
            (0, 0),
        ] {
            assert!(period(start, end).is_ok(), "{start} to {end}");
        }
    }

    #[test]
    fn each_minute_is_in_one_of_two_periods_that_meet() {
        let minutes = |start, end| period(start, end).unwrap().minutes();
        let whole = minutes(600, 1200);
        assert_eq!(whole, 10..20);
        for between in [600, 601, 659, 660, 661, 1199, 1200] {
            let (first, second) = (minutes(600, between), minutes(between, 1200));
            assert_eq!((first.start, first.end, second.end), (10, second.start, 20));
        }
        assert!(minutes(601, 659).is_empty() && minutes(600, 600).is_empty());
    }

    fn row(span: Span, appends: u64, bytes: u64) -> UsageRow {
        let mut row = UsageRow {
            span,
            ..UsageRow::default()
        };
        row.counts.add(Counter::AppendsStandard.number(), appends);
        row.counts.add(Counter::AppendedBytes.number(), bytes);
        row
    }

    fn values(metric: &Metric) -> &[Point] {
        match metric {
            Metric::Accumulation(accumulation) => &accumulation.values,
            Metric::Gauge(gauge) => &gauge.values,
            Metric::Label(_) => panic!("{metric:?}"),
        }
    }

    #[test]
    fn counts_add_up_to_the_interval_that_is_asked_for() {
        let midnight = NOW / 60;
        let rows = [
            (midnight - 60, row(Span::Hour, 5, 50)),
            (midnight, row(Span::Minute, 1, 10)),
            (midnight + 1, row(Span::Minute, 0, 7)),
            (midnight + 59, row(Span::Minute, 2, 20)),
            (midnight + 60, row(Span::Minute, 4, 40)),
        ];
        let appends = |interval| {
            let counters = [Counter::AppendsStandard, Counter::AppendsExpress];
            let metrics = accumulations(&rows, &counters, Unit::Operations, interval);
            assert!(values(&metrics[1]).is_empty());
            values(&metrics[0]).to_vec()
        };
        let before = (NOW - HOUR, 5);
        assert_eq!(
            appends(Interval::Minute),
            [before, (NOW, 1), (NOW + 59 * 60, 2), (NOW + HOUR, 4)]
        );
        assert_eq!(appends(Interval::Hour), [before, (NOW, 3), (NOW + HOUR, 4)]);
        assert_eq!(appends(Interval::Day), [(NOW - DAY, 5), (NOW, 7)]);
    }

    #[test]
    fn an_empty_set_has_its_type_and_unit() {
        let none = accumulations(&[], &[Counter::ReadBytes], Unit::Bytes, Interval::Day);
        let text = serde_json::to_value(&none).unwrap();
        let accumulation = serde_json::json!({
            "name": "read_throughput", "unit": "bytes", "interval": "day", "values": []
        });
        assert_eq!(text, serde_json::json!([{ "accumulation": accumulation }]));
        let gauge = stored(
            &Readings::default(),
            period(0, HOUR).unwrap(),
            Interval::Hour,
            NOW / 60,
        );
        let text = serde_json::to_value(&gauge).unwrap();
        let gauge = serde_json::json!({ "name": "metered_size", "unit": "bytes", "values": [] });
        assert_eq!(text, serde_json::json!({ "gauge": gauge }));
    }

    #[test]
    fn storage_is_told_for_every_interval_until_now() {
        let midnight = NOW / 60;
        let readings = vec![Reading::new(midnight - 90, 5), Reading::new(midnight - 2, 7)];
        let readings = Readings::new(readings).unwrap();
        let told = |start, end, interval| {
            let metric = stored(&readings, period(start, end).unwrap(), interval, midnight);
            values(&metric).to_vec()
        };
        assert_eq!(
            told(NOW - 3 * HOUR, NOW + 60, Interval::Hour),
            [(NOW - 2 * HOUR, 5), (NOW - HOUR, 7), (NOW, 7)],
        );
        assert_eq!(
            told(NOW - 180, NOW, Interval::Minute),
            [(NOW - 180, 5), (NOW - 120, 7), (NOW - 60, 7)],
        );
        assert_eq!(told(NOW, NOW, Interval::Minute), [(NOW, 7)], "at a moment");
        assert_eq!(told(NOW - 100, NOW - 100, Interval::Hour), [(NOW - HOUR, 7)]);
        let had = |start, end| period(start, end).unwrap().had_stored(&readings);
        assert!(had(NOW - DAY, NOW) && had(NOW, NOW) && !had(0, HOUR) && !had(NOW - DAY, NOW - 3 * HOUR));
    }

    #[test]
    fn byte_hours_count_only_the_time_in_which_the_bytes_were_stored() {
        let midnight = NOW - DAY;
        let mut readings = Readings::default();
        for (secs, bytes) in [(3000, 7200), (HOUR + 10, 3600), (HOUR + 40, 0)] {
            readings.accrue((midnight + secs) / 60, secs % 60, bytes);
        }
        let hours = |readings: &Readings, start, until: u32| {
            values(&byte_hours(readings, period(start, NOW).unwrap(), until.into())).to_vec()
        };
        assert_eq!(hours(&readings, midnight, midnight + 3000), []);
        assert_eq!(hours(&readings, midnight, midnight + 3005), [(midnight, 10)]);
        let both = [(midnight, 1200), (midnight + HOUR, 50)];
        assert_eq!(hours(&readings, midnight - DAY, NOW), both);
        assert_eq!(hours(&readings, midnight + HOUR, NOW), both[1..]);
        assert!(period(midnight + HOUR, NOW).unwrap().had_stored(&readings));
        readings.thin((NOW + 40 * DAY) / 60);
        assert_eq!(hours(&readings, midnight, NOW), [(midnight + HOUR, 1250)]);
    }
}
