//! A token bucket in units of time: work goes at once while a burst lasts, and then at the pace of its cost.

use std::time::Duration;

use tokio::time::Instant;

#[derive(Debug, Clone, Copy, Default)]
pub struct TimeBudget {
    /// When all work so far is paid for.
    paid_at: Option<Instant>,
}

impl TimeBudget {
    pub fn charge(&mut self, cost: Duration, now: Instant) {
        self.paid_at = Some(self.paid_at.map_or(now, |at| at.max(now)) + cost);
    }

    /// The earliest time from `now` on at which no more than `burst` is unpaid.
    pub fn ready_at(&self, burst: Duration, now: Instant) -> Instant {
        let unpaid = self
            .paid_at
            .map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        now + unpaid.saturating_sub(burst)
    }
}
