//! What every worker does, whatever its transport and its handler: claim until it stops, keep a lease, and report a result.
//!
//! [`Queue::work`](crate::Queue::work) and `millrace work` share it. It is not part of this crate's API.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use millrace_api::error::ErrorCode;
use millrace_api::limits::{CLAIM_STOP_GRACE, REPORT_PATIENCE, attempt_timeout};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// After a claim without a job, which a stopping node answers at once.
const IDLE_PAUSE: Duration = Duration::from_millis(50);

/// A claim's error for a stream with another key, whose failure the server has counted. It must never stop a worker,
/// because anyone who may append can make such streams.
pub const OTHER_KEY: ErrorCode = ErrorCode::DecryptionFailed;

#[derive(Clone, Copy)]
pub struct Ack {
    pub next: u64,
    pub alarm_at: Option<u64>,
}

#[derive(Clone, Copy)]
pub enum LeaseRequest<'a> {
    Extend,
    Ack(Ack),
    Fail { error: &'a str, retry_secs: Option<u32> },
}

#[allow(async_fn_in_trait)]
pub trait Worker {
    type Job;
    type Lease: ?Sized;
    type Error;
    type Backoff;

    fn lease_duration(&self) -> Duration;

    /// Resolves once the worker is to stop.
    async fn stopped(&self);

    /// `None` if no job comes in time.
    async fn claim(&self) -> Result<Option<Self::Job>, Self::Error>;

    /// One request that does not wait for work. On `Ok`, the acknowledgement is committed.
    async fn ack_and_claim(&self, lease: &Self::Lease, ack: Ack) -> Result<Option<Self::Job>, Self::Error>;

    /// Fails with a temporary error if an attempt takes longer than `limit`.
    async fn send(
        &self,
        lease: &Self::Lease,
        request: LeaseRequest<'_>,
        limit: Duration,
    ) -> Result<(), Self::Error>;

    fn backoff(&self) -> Self::Backoff;

    /// The time until the next attempt. `None` if none can succeed.
    fn pause(backoff: &mut Self::Backoff, error: &Self::Error) -> Option<Duration>;

    fn describe(error: Self::Error) -> String;
}

/// `None` once the worker stops. A job that is already on its way is still returned.
pub async fn next_job<W: Worker>(worker: &W) -> Result<Option<W::Job>, W::Error> {
    let mut backoff = worker.backoff();
    while worker.stopped().now_or_never().is_none() {
        let claimed = tokio::select! {
            biased;
            claimed = worker.claim() => claimed,
            () = stopped_for(worker, CLAIM_STOP_GRACE) => break,
        };
        let pause = match claimed {
            Ok(Some(job)) => return Ok(Some(job)),
            Ok(None) => {
                backoff = worker.backoff();
                IDLE_PAUSE
            }
            Err(error) => W::pause(&mut backoff, &error).ok_or(error)?,
        };
        if timeout(pause, worker.stopped()).await.is_ok() {
            break;
        }
    }
    Ok(None)
}

/// Resolves this long after the stop has begun, or after the call if that is later.
pub async fn stopped_for(worker: &impl Worker, time: Duration) {
    worker.stopped().await;
    sleep(time).await;
}

/// The lease of a job that is being handled. Its errors are texts for the log.
pub struct HeldLease<'a, W: Worker> {
    worker: &'a W,
    lease: &'a W::Lease,
    limit: AttemptLimit,
}

impl<'a, W: Worker> HeldLease<'a, W> {
    pub fn new(worker: &'a W, lease: &'a W::Lease) -> Self {
        let limit = AttemptLimit::new(worker.lease_duration());
        Self { worker, lease, limit }
    }

    /// Extends the lease while `handler` runs. Drops the handler and fails if the lease is lost, or may have expired.
    pub async fn keep_during<T>(&mut self, handler: impl Future<Output = T>) -> Result<T, String> {
        let (duration, mut renewed) = (self.worker.lease_duration(), Instant::now());
        let extensions = async {
            loop {
                sleep_until(renewed + duration / 3).await;
                renewed = self
                    .send(LeaseRequest::Extend, sleep_until(renewed + duration))
                    .await?;
            }
        };
        tokio::select! {
            biased;
            output = handler => Ok(output),
            lost = extensions => lost,
        }
    }

    /// Acknowledges the job or fails it. After an error, it may be delivered again.
    pub async fn report(mut self, result: LeaseRequest<'_>) -> Result<(), String> {
        let duration = self.worker.lease_duration();
        let deadline = timeout(duration.max(REPORT_PATIENCE), stopped_for(self.worker, duration));
        self.send(result, deadline).await.map(drop)
    }

    /// Acknowledges the job as [`report`](Self::report) does, and returns another if one is ready.
    ///
    /// If the combined request fails or is slow, the acknowledgement is also sent alone. A slow one is not canceled,
    /// because its job may be on the way.
    pub async fn ack_and_claim(self, ack: Ack) -> (Result<(), String>, Option<W::Job>) {
        let (worker, lease, patience) = (self.worker, self.lease, self.limit.current);
        let mut alone = pin!(self.report(LeaseRequest::Ack(ack)));
        if worker.stopped().now_or_never().is_some() {
            return (alone.await, None);
        }
        let mut both = pin!(timeout(worker.lease_duration(), worker.ack_and_claim(lease, ack)));
        let (answer, failure) = tokio::select! {
            biased;
            answer = &mut both => (answer, None),
            result = sleep(patience).then(|()| alone.as_mut()) => match result {
                // The lease has ended, so the other request gets no job.
                Ok(()) => return (Ok(()), None),
                Err(why) => (both.await, Some(why)),
            },
        };
        match (answer, failure) {
            (Ok(Ok(job)), _) => (Ok(()), job),
            (_, Some(why)) => (Err(why), None),
            (_, None) => (alone.await, None),
        }
    }

    /// Retries until the deadline. Returns when the successful attempt was sent.
    async fn send(&mut self, request: LeaseRequest<'_>, deadline: impl Future) -> Result<Instant, String> {
        let (mut backoff, mut why) = (
            self.worker.backoff(),
            "the server did not answer in time".to_owned(),
        );
        let attempts = async {
            loop {
                let sent = Instant::now();
                let result = self.worker.send(self.lease, request, self.limit.current).await;
                self.limit.learn(sent.elapsed());
                let Err(error) = result else { return Some(sent) };
                let pause = W::pause(&mut backoff, &error);
                why = W::describe(error);
                sleep(pause?).await;
            }
        };
        let sent = tokio::select! {
            biased;
            sent = attempts => sent,
            _ = deadline => None,
        };
        sent.ok_or(why)
    }
}

/// The time for one attempt of a request about a lease. It follows a slow server, also when the client does not retry.
struct AttemptLimit {
    least: Duration,
    current: Duration,
}

impl AttemptLimit {
    fn new(lease: Duration) -> Self {
        let least = attempt_timeout(lease);
        Self {
            least,
            current: least,
        }
    }

    /// A quick call resets it, so that occasional hangs do not add up.
    fn learn(&mut self, took: Duration) {
        self.current = if took < self.least {
            self.least
        } else {
            self.current.max(took.mul_f32(1.25))
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_an_attempt_stays_high_until_a_call_is_quick() {
        let mut limit = AttemptLimit::new(Duration::from_secs(15));
        for (took, expected) in [(4, 5), (8, 10), (4, 10), (1, 3)] {
            limit.learn(Duration::from_secs(took));
            assert_eq!(limit.current, Duration::from_secs(expected));
        }
    }
}
