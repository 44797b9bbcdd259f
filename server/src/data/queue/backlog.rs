//! Lets a worker with many slots fill them quickly, although only a few of its claims may wait.
//!
//! Each job allows two extra claims that do not wait, so their number doubles with every round trip until one finds no job.
//! Leases run while jobs are in transit, and acknowledgements share their connection. So large or late jobs end the growth,
//! and an extra claim leaves an unexpectedly large job to the others.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

/// How long a queue is taken to have no backlog after a claim found none.
const EMPTY_FOR: Duration = Duration::from_secs(1);
/// What the extra claims may bring together, if their jobs are as large as recent ones.
const BYTES_MAX: usize = 1 << 20;
/// And whatever the jobs are.
const PEAK_BYTES_MAX: usize = 4 * BYTES_MAX;
/// A job is late if its claim took one part in so many of the lease.
const LATE_PART: u32 = 10;

pub struct Backlog {
    /// Extra claims that may be sent.
    allowed: Semaphore,
    /// Those, and the ones in flight.
    extra: Cell<usize>,
    extra_max: usize,
    lease: Duration,
    /// Of the largest recent job.
    job_bytes: Cell<usize>,
    empty_at: Cell<Option<Instant>>,
}

impl Backlog {
    pub fn new(extra_max: usize, lease: Duration) -> Self {
        Self {
            allowed: Semaphore::new(0),
            extra: Cell::new(0),
            extra_max,
            lease,
            job_bytes: Cell::new(0),
            empty_at: Cell::new(None),
        }
    }

    /// A claim of either kind has brought a job.
    pub fn found_job(&self, bytes: usize, sent: Instant, now: Instant) {
        self.job_bytes.update(|recent| bytes.max(recent - recent / 16));
        let is_empty = self.empty_at.get().is_some_and(|at| now < at + EMPTY_FOR);
        if is_empty || now - sent > self.lease / LATE_PART {
            return;
        }
        let more = self.claims_max().saturating_sub(self.extra.get()).min(2);
        self.extra.update(|extra| extra + more);
        self.allowed.add_permits(more);
    }

    fn claims_max(&self) -> usize {
        self.extra_max.min(BYTES_MAX / self.job_bytes.get().max(1))
    }

    /// The largest job for an extra claim.
    pub fn job_bytes_max(&self) -> u32 {
        (PEAK_BYTES_MAX / self.claims_max().max(self.extra.get()).max(1)) as u32
    }

    /// Whether jobs are so small that every slot may claim at the same time.
    pub fn has_small_jobs(&self) -> bool {
        self.claims_max() == self.extra_max
    }

    /// Resolves when an extra claim may be sent. Report its end with [`Self::extra_ended`]. Cancel safe.
    pub async fn extra_claim(&self) {
        let permit = self.allowed.acquire().await;
        permit.expect("it is never closed").forget();
    }

    pub fn extra_ended(&self, has_job: bool, now: Instant) {
        let mut ended = 1;
        if !has_job {
            self.empty_at.set(Some(now));
            ended += self.allowed.forget_permits(self.extra_max);
        }
        self.extra.update(|extra| extra - ended);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const LEASE: Duration = Duration::from_secs(30);

    fn claims(backlog: &Backlog) -> usize {
        std::iter::from_fn(|| backlog.extra_claim().now_or_never()).count()
    }

    #[test]
    fn only_small_and_prompt_jobs_allow_many_claims() {
        for (jobs, bytes, secs, expected) in [(1, 10, 1, 2), (9, 10, 1, 5), (9, 300_000, 1, 3), (9, 10, 4, 0)]
        {
            let (backlog, sent) = (Backlog::new(5, LEASE), Instant::now());
            (0..jobs).for_each(|_| backlog.found_job(bytes, sent, sent + Duration::from_secs(secs)));
            assert_eq!(claims(&backlog), expected, "{jobs} {bytes} {secs}");
            assert_eq!(backlog.has_small_jobs(), bytes == 10);
        }
    }

    #[test]
    fn claims_that_small_jobs_have_allowed_cannot_bring_many_large_ones() {
        let (backlog, now) = (Backlog::new(50, LEASE), Instant::now());
        for bytes in [10; 30].into_iter().chain([500_000]) {
            backlog.found_job(bytes, now, now);
        }
        assert!(claims(&backlog) * backlog.job_bytes_max() as usize <= PEAK_BYTES_MAX);
    }

    #[test]
    fn a_claim_without_a_job_pauses_the_extra_ones() {
        let (backlog, now) = (Backlog::new(2, LEASE), Instant::now());
        backlog.found_job(10, now, now);
        backlog.extra_claim().now_or_never().unwrap();
        backlog.extra_ended(false, now);
        for (at, expected) in [(now, 0), (now + EMPTY_FOR, 2)] {
            backlog.found_job(10, at, at);
            assert_eq!(claims(&backlog), expected);
        }
    }
}
