//! Lets a worker with many slots fill them quickly, although only a few of its claims may wait.
//!
//! Each job allows two more claims that do not wait, so their number doubles with every round trip until one finds no job.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

/// How long a queue is taken to have no backlog after a claim found none.
const EMPTY_FOR: Duration = Duration::from_secs(1);

pub struct Backlog {
    extra_claims: Semaphore,
    extra_claims_max: usize,
    empty_at: Cell<Option<Instant>>,
}

impl Backlog {
    pub fn new(extra_claims_max: usize) -> Self {
        Self {
            extra_claims: Semaphore::new(0),
            extra_claims_max,
            empty_at: Cell::new(None),
        }
    }

    pub fn found_job(&self, now: Instant) {
        if self.empty_at.get().is_none_or(|at| now >= at + EMPTY_FOR) {
            let room = (self.extra_claims_max).saturating_sub(self.extra_claims.available_permits());
            self.extra_claims.add_permits(room.min(2));
        }
    }

    pub fn found_none(&self, now: Instant) {
        self.empty_at.set(Some(now));
        self.extra_claims.forget_permits(self.extra_claims_max);
    }

    /// Resolves when one more claim may be sent. Cancel safe.
    pub async fn extra_claim(&self) {
        let permit = self.extra_claims.acquire().await;
        permit.expect("it is never closed").forget();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn jobs_allow_more_claims_until_one_finds_none() {
        let (backlog, now) = (Backlog::new(5), Instant::now());
        let claims_after = |jobs, at| {
            (0..jobs).for_each(|_| backlog.found_job(at));
            std::iter::from_fn(|| backlog.extra_claim().now_or_never()).count()
        };
        assert_eq!([0, 1, 2, 9].map(|jobs| claims_after(jobs, now)), [0, 2, 4, 5]);
        backlog.found_job(now);
        backlog.found_none(now);
        assert_eq!([now, now + EMPTY_FOR].map(|at| claims_after(1, at)), [0, 2]);
    }
}
