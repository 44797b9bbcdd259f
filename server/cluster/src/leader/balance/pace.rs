//! How long balancing waits for what. All of it shrinks with `scale-down-after`.

use std::collections::VecDeque;
use std::time::Duration;

use millrace_server_base::config::BalanceConfig;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// Between two looks for a moderate imbalance.
    pub interval: Duration,
    /// A new leader does not know which streams have just moved, so it leaves a moderate imbalance alone for so long.
    pub watched: Duration,
    /// A stream that has moved stays for so long.
    pub stays: Duration,
    /// The same if a busy node has a nearly idle one beside it.
    pub stays_briefly: Duration,
    /// After moves, until the loads show them.
    pub settles: Duration,
    /// All channels are full for so long before one is added.
    pub full: Duration,
    /// Load is low for so long before fewer channels are used or kept.
    pub low: Duration,
    /// Nodes stay away for so long before their channels retire, and streams stay for so long on a spare channel.
    pub lasting: Duration,
    /// A closing channel that loses no stream for so long is reopened.
    pub stalled: Duration,
}

impl Pace {
    /// Channels measure their load `looks_every` so often.
    pub fn of(config: &BalanceConfig, looks_every: Duration) -> Self {
        let low = config.scale_down_after;
        let interval = config.interval.min(low / 15).max(Duration::from_millis(100));
        Self {
            interval,
            watched: interval.saturating_mul(6),
            stays: interval.saturating_mul(60),
            stays_briefly: interval.saturating_mul(6),
            settles: looks_every * 3,
            full: interval.saturating_mul(30),
            low,
            lasting: low / 3,
            // One move may take ten seconds.
            stalled: (low / 3).clamp(Duration::from_secs(30), Duration::from_secs(300)),
        }
    }
}

/// The highest of the recent values.
#[derive(Debug)]
pub struct Peak {
    since: Instant,
    window: Duration,
    /// Falling values, the oldest first.
    values: VecDeque<(Instant, usize)>,
}

impl Peak {
    pub fn new(now: Instant, window: Duration) -> Self {
        Self {
            since: now,
            window,
            values: VecDeque::new(),
        }
    }

    /// Notes the present value. Returns the highest within the window, once a whole window was watched.
    pub fn with(&mut self, now: Instant, value: usize) -> Option<usize> {
        let window = self.window;
        self.values
            .retain(|(at, earlier)| *earlier > value && now.duration_since(*at) < window);
        self.values.push_back((now, value));
        (now.duration_since(self.since) >= window).then(|| self.values[0].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_counts_for_one_window() {
        let start = Instant::now();
        let mut peak = Peak::new(start, Duration::from_secs(3));
        let values = (0..).zip([1, 5, 2, 3, 1, 1, 1, 4]);
        let seen: Vec<_> = values
            .map(|(second, value)| peak.with(start + Duration::from_secs(second), value))
            .collect();
        assert_eq!(
            seen,
            [None, None, None, Some(5), Some(3), Some(3), Some(1), Some(4)]
        );
    }
}
