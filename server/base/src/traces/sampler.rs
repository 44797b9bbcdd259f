//! Which requests are traced.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Traces that a node begins in a second, whoever asks for them.
pub(super) const TRACES_PER_SECOND: u32 = 100;

pub(super) struct Sampler {
    /// A request that no caller decides is traced if its random number is below.
    below: u128,
    second: Mutex<Second>,
}

/// The second that is being counted; it begins with its first trace.
#[derive(Default)]
struct Second {
    began: Option<Instant>,
    traces: u32,
}

impl Sampler {
    /// `ratio` is from 0 to 1.
    pub fn new(ratio: f64) -> Self {
        Self {
            // 2^64 for all of them.
            below: (ratio * 2f64.powi(64)) as u128,
            second: Mutex::default(),
        }
    }

    /// `asked`: what the caller has decided for its own trace, if it has one.
    pub fn takes(&self, asked: Option<bool>, random: u64, now: Instant) -> bool {
        asked.unwrap_or(u128::from(random) < self.below) && self.has_room(now)
    }

    fn has_room(&self, now: Instant) -> bool {
        let mut second = self.second.lock();
        let is_over = |began: Instant| now.saturating_duration_since(began) >= Duration::from_secs(1);
        if second.began.is_none_or(is_over) {
            *second = Second {
                began: Some(now),
                traces: 0,
            };
        }
        let has_room = second.traces < TRACES_PER_SECOND;
        second.traces += u32::from(has_room);
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of a thousand requests are taken, a second apart from each other, with evenly spread numbers.
    fn taken(ratio: f64, asked: Option<bool>) -> usize {
        let sampler = Sampler::new(ratio);
        let start = Instant::now();
        let taken = (0..1000).filter(|n| {
            let random = u64::MAX / 2000 * (2 * n + 1);
            sampler.takes(asked, random, start + Duration::from_secs(*n))
        });
        taken.count()
    }

    #[test]
    fn as_many_are_drawn_as_the_ratio_says() {
        assert_eq!(
            [0.0, 0.01, 0.5, 1.0].map(|ratio| taken(ratio, None)),
            [0, 10, 500, 1000]
        );
        assert!(
            Sampler::new(1.0).takes(None, u64::MAX, Instant::now()),
            "all are all"
        );
    }

    #[test]
    fn a_caller_decides_for_its_own_trace() {
        assert_eq!(taken(0.0, Some(true)), 1000);
        assert_eq!(taken(1.0, Some(false)), 0);
    }

    #[test]
    fn a_second_has_only_so_many_traces_whoever_asks() {
        let sampler = Sampler::new(1.0);
        let start = Instant::now();
        let taken_at = |ms: u64| {
            let now = start + Duration::from_millis(ms);
            let asked = |n: u32| n.is_multiple_of(2).then_some(true);
            (0..1000).filter(|n| sampler.takes(asked(*n), 0, now)).count()
        };
        let full = TRACES_PER_SECOND as usize;
        assert_eq!([0, 999, 1000, 1500, 9000].map(taken_at), [full, 0, full, 0, full]);
    }
}
