//! Lets requests from many connections form a group before a task serves them.
//!
//! A task that is woken runs right after its waker, so it would see one request at a time however many connections are
//! ready. Under load it therefore yields to them first. It never waits for a timer, and at light load it does not yield.

use std::time::Duration;

use tokio::time::Instant;

/// A task is under load after this many requests at once, or if they come this close together.
const GROUP_MIN: usize = 4;
const GAP_MAX: Duration = Duration::from_micros(50);

#[derive(Default)]
pub(crate) struct Grouping {
    last_served: Option<Instant>,
    is_under_load: bool,
}

impl Grouping {
    /// To be awaited when the first request of a group has arrived.
    pub async fn gather(&self) {
        if self.is_under_load {
            tokio::task::yield_now().await;
        }
    }

    pub fn served(&mut self, requests: usize, now: Instant) {
        let is_close = self
            .last_served
            .replace(now)
            .is_some_and(|last| now < last + GAP_MAX);
        self.is_under_load = is_close || requests >= GROUP_MIN;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn it_yields_only_under_load() {
        let (mut grouping, start) = (Grouping::default(), Instant::now());
        for (micros, requests, yields) in [
            (0, 1, false),
            (1000, 1, false),
            (1020, 1, true),
            (2000, 20, true),
            (3000, 1, false),
        ] {
            grouping.served(requests, start + Duration::from_micros(micros));
            assert_eq!(grouping.gather().now_or_never().is_none(), yields, "at {micros}");
        }
    }
}
