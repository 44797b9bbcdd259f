//! The periods that count toward TTLs: clients could use their streams, and each use is reflected in a deadline.
//!
//! All other time counts as an outage. The list is bounded, and may overstate an outage but never understates one.

const PERIODS_MAX: usize = 64;

/// In cluster time. Empty unless `since_ms < until_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Period {
    pub since_ms: u64,
    pub until_ms: u64,
}

impl Period {
    fn length_ms(self) -> u64 {
        self.until_ms.saturating_sub(self.since_ms)
    }

    /// The part from `since_ms` on.
    pub fn after(self, since_ms: u64) -> Self {
        Self {
            since_ms: self.since_ms.max(since_ms),
            ..self
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Uptime {
    /// Oldest first, and disjoint.
    pub periods: Vec<Period>,
}

/// Every kind of uptime.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Uptimes {
    /// Every node could serve every stream.
    pub full: Uptime,
    /// Streams of the class could be used through some node. Recorded from version 6 on.
    pub standard: Uptime,
    pub express: Uptime,
}

impl Uptimes {
    /// [`Uptime::followed_by`] for each kind. One without a recent period stays as it is.
    pub fn updated(self, recent: &Self) -> Self {
        let update = |known: Uptime, recent: &Uptime| {
            if recent.periods.is_empty() {
                known
            } else {
                known.followed_by(recent)
            }
        };
        Self {
            full: update(self.full, &recent.full),
            standard: update(self.standard, &recent.standard),
            express: update(self.express, &recent.express),
        }
    }
}

impl Uptime {
    /// The end of the last period, or 0.
    pub fn until_ms(&self) -> u64 {
        self.periods.last().map_or(0, |last| last.until_ms)
    }

    /// The length of the outages between `since_ms` and the end of the last period.
    pub fn downtime_ms(&self, since_ms: u64) -> u64 {
        let lengths = self.periods.iter().map(|it| it.after(since_ms).length_ms());
        self.until_ms()
            .saturating_sub(since_ms)
            .saturating_sub(lengths.sum())
    }

    /// Replaces everything from the period's start on, so that a clock that was set back leaves no period in the future.
    pub fn add(&mut self, period: Period) {
        self.truncate(period.since_ms);
        match self.periods.last_mut() {
            _ if period.length_ms() == 0 => {}
            Some(last) if last.until_ms == period.since_ms => last.until_ms = period.until_ms,
            _ => self.periods.push(period),
        }
        if self.periods.len() > PERIODS_MAX {
            self.merge_two();
        }
    }

    /// This history, continued by a more recent one and ending where that ends.
    pub fn followed_by(mut self, recent: &Self) -> Self {
        self.truncate(recent.until_ms());
        for period in &recent.periods {
            self.add(period.after(self.until_ms()));
        }
        self
    }

    fn truncate(&mut self, until_ms: u64) {
        self.periods.retain(|it| it.since_ms < until_ms);
        if let Some(last) = self.periods.last_mut() {
            last.until_ms = last.until_ms.min(until_ms);
        }
    }

    /// Moves the outage that is shortest for its age to the next outage. The last period stays exact.
    fn merge_two(&mut self) {
        let (now_ms, periods) = (self.until_ms(), &mut self.periods);
        let age_per_length = |at: &usize| {
            let outage_ms = periods[*at].since_ms.saturating_sub(periods[at - 1].until_ms);
            now_ms.saturating_sub(periods[*at].until_ms) / outage_ms.max(1)
        };
        if let Some(at) = (1..periods.len() - 1).rev().max_by_key(age_per_length) {
            let merged = periods.remove(at);
            periods[at - 1].until_ms += merged.length_ms();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn uptime(periods: &[(u64, u64)]) -> Uptime {
        let mut uptime = Uptime::default();
        for &(since_ms, until_ms) in periods {
            uptime.add(Period { since_ms, until_ms });
        }
        uptime
    }

    #[test]
    fn unrecorded_time_is_downtime() {
        let uptime = uptime(&[(10, 15), (10, 20), (25, 22), (30, 40)]);
        assert_eq!(
            [0, 12, 26, 30, 50].map(|ms| uptime.downtime_ms(ms)),
            [20, 10, 4, 0, 0]
        );
    }

    #[test]
    fn a_clock_that_is_set_back_leaves_no_uptime_in_the_future() {
        let right = uptime(&[(10, 20), (30, 40)]);
        assert_eq!(uptime(&[(10, 20), (900, 905), (30, 40)]), right);
        assert_eq!(
            uptime(&[(10, 20), (900, 905)]).followed_by(&uptime(&[(30, 40)])),
            right
        );
    }

    #[test]
    fn an_outage_of_one_class_does_not_erase_its_recorded_uptime() {
        let of = |standard: &[_], express: &[_]| Uptimes {
            full: Uptime::default(),
            standard: uptime(standard),
            express: uptime(express),
        };
        assert_eq!(
            of(&[(10, 20)], &[(10, 15)]).updated(&of(&[(30, 40)], &[])),
            of(&[(10, 20), (30, 40)], &[(10, 15)])
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn merging_keeps_the_total_and_understates_no_outage(steps in vec((1u64..500, 1u64..500), 200)) {
            let (mut periods, mut now_ms) = (Vec::new(), 0);
            for (down_ms, up_ms) in &steps {
                periods.push((now_ms + down_ms, now_ms + down_ms + up_ms));
                now_ms += down_ms + up_ms;
            }
            let exact = |from: usize| steps[from..].iter().map(|step| step.0).sum::<u64>();
            prop_assert_eq!(uptime(&periods).downtime_ms(0), exact(0));
            let joined = uptime(&periods[..130]).followed_by(&uptime(&periods[70..]));
            prop_assert!(joined.periods.len() <= PERIODS_MAX);
            for (at, (_, until_ms)) in periods.iter().enumerate() {
                prop_assert!(joined.downtime_ms(*until_ms) >= exact(at + 1));
            }
        }
    }
}
