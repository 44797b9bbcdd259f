//! A worker's loop: claim, run the handler while extending its lease, and report the result.

use std::fmt::Display;
use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, TryStreamExt};
use millrace_api::error::ErrorCode;
use millrace_api::limits::{CLAIM_STOP_GRACE, LEASE_DEFAULT, REPORT_PATIENCE, attempt_timeout};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{ClaimOptions, Job, Queue};
use crate::Error;

/// The options of [`Queue::work`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkOptions {
    concurrency: usize,
    lease: Duration,
    timeout: Duration,
    count: Option<u32>,
    store_errors: bool,
}

impl Default for WorkOptions {
    fn default() -> Self {
        Self {
            concurrency: 1,
            lease: LEASE_DEFAULT,
            timeout: Duration::from_secs(3600),
            count: None,
            store_errors: false,
        }
    }
}

impl WorkOptions {
    /// Handles this many streams at once; 0 is treated as 1. Default: 1.
    pub fn concurrency(mut self, streams: usize) -> Self {
        self.concurrency = streams.max(1);
        self
    }

    /// How long a stream waits for a worker that has died. The lease is extended while the handler runs. Default: 30
    /// seconds.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Cancels a handler after this long, and counts a failure. Default: one hour.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// The most records in a job. Default: 1,000.
    pub fn count(mut self, count: u32) -> Self {
        self.count = Some(count);
        self
    }

    /// Stores the text of a handler's error or panic on the server, for [`Queue::list`] and `millrace show`. The text may
    /// quote a record. It is stored unencrypted, and erasure does not remove it. Default: it is only logged.
    pub fn store_errors(mut self, store: bool) -> Self {
        self.store_errors = store;
        self
    }
}

impl Queue {
    /// Calls `handler` for every job, until the future is dropped.
    ///
    /// `Ok` acknowledges the job. An error or a panic [fails](Self::fail) it, and is logged with `tracing`. The handler is
    /// canceled if its lease is lost or it exceeds its timeout. All handlers and extensions run in the calling task, so
    /// use `spawn_blocking` for work that blocks.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # #[tokio::main] async fn main() { with_node(|client, basin| async move {
    /// # use millrace_client::*;
    /// let queue = basin.queue("jobs")?;
    /// queue.create_if_missing("chats/").await?;
    /// # basin.stream("chats/7")?.append(Batch::new(["a"])?).await?;
    /// # let done = tokio::sync::Notify::new();
    /// let working = queue.work(WorkOptions::default().concurrency(8), async |job| {
    ///     println!("{} has {} new records", job.stream, job.records.len());
    /// #   done.notify_one();
    ///     Ok::<_, Error>(())
    /// });
    /// # let working = async { tokio::select! { ended = working => ended, () = done.notified() => Ok(()) } };
    /// working.await?;
    /// # drop((client, basin)); Ok(()) }).await }
    /// ```
    ///
    /// # Errors
    /// One that no retry can cure, such as a deleted queue or a revoked token. Others are logged and retried for ever.
    pub async fn work<F, E>(&self, options: WorkOptions, handler: impl Fn(Job) -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        self.work_until(pending(), options, handler).await
    }

    /// Like [`work`](Self::work), but claims nothing more once `stop` is ready, and returns when its handlers have finished.
    /// It still handles a job that was already on its way.
    pub async fn work_until<F, E>(
        &self,
        stop: impl Future<Output = ()>,
        options: WorkOptions,
        handler: impl Fn(Job) -> F,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        let (stop, handler) = (stop.shared(), &handler);
        let slots = (0..options.concurrency).map(|_| {
            let stop = stop.clone();
            async move {
                while let Some(job) = self.next_job(options, stop.clone()).await? {
                    self.run(job, options, handler, stop.clone()).await;
                }
                Ok::<_, Error>(())
            }
        });
        let mut slots: FuturesUnordered<_> = slots.collect();
        while slots.try_next().await?.is_some() {}
        Ok(())
    }

    /// `None` once `stop` is ready.
    async fn next_job(
        &self,
        WorkOptions { lease, count, .. }: WorkOptions,
        stop: impl Future<Output = ()> + Clone,
    ) -> Result<Option<Job>, Error> {
        let options = ClaimOptions {
            wait: None,
            lease: Some(lease),
            count,
        };
        let mut backoff = self.stream.shared().backoff();
        let mut is_stopped = stop.clone().now_or_never().is_some();
        while !is_stopped {
            let claimed = tokio::select! {
                biased;
                claimed = self.claim(options) => claimed,
                () = stop.clone().then(|()| sleep(CLAIM_STOP_GRACE)) => break,
            };
            let pause = match claimed {
                Ok(Some(job)) => return Ok(Some(job)),
                Ok(None) => {
                    backoff.reset();
                    // A stopping node answers at once.
                    self.stream.shared().policy.delay_min
                }
                Err(error) if error.retryable() || is_about_one_stream(&error) => {
                    tracing::warn!(queue = self.name(), %error, "failed to claim a stream; retrying");
                    backoff.next(&error)
                }
                Err(error) => return Err(error),
            };
            is_stopped = timeout(pause, stop.clone()).await.is_ok();
        }
        Ok(None)
    }

    async fn run<F, E>(
        &self,
        job: Job,
        options: WorkOptions,
        handler: &impl Fn(Job) -> F,
        stop: impl Future<Output = ()>,
    ) where
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        let (stream, lease, next) = (job.stream.clone(), job.lease.clone(), job.next);
        if job.skipped > 0 {
            tracing::warn!(
                stream,
                records = job.skipped,
                "skipped records that a trim or the retention had already removed"
            );
        }
        let handled = AssertUnwindSafe(async { handler(job).await.map_err(|error| format!("{error:#}")) });
        // An error has a fixed summary, and a full text that may quote a record.
        let handled = timeout(options.timeout, handled.catch_unwind()).map(|ended| match ended {
            Ok(Ok(result)) => result.map_err(|text| ("the handler failed", text)),
            Ok(Err(panic)) => {
                let text = panic
                    .downcast_ref::<String>()
                    .map(String::as_str)
                    .or(panic.downcast_ref().copied());
                Err((
                    "the handler panicked",
                    format!("the handler panicked: {}", text.unwrap_or_default()),
                ))
            }
            Err(_) => Err((
                "the handler timed out",
                format!("the handler timed out after {:?}", options.timeout),
            )),
        });
        let limit = &mut AttemptLimit::new(options.lease);
        let result = tokio::select! {
            biased;
            result = handled => result,
            error = self.keep_lease(&lease, options.lease, limit) => {
                return tracing::warn!(stream, %error, "lost the lease; canceled the handler");
            }
        };
        let stopped = stop.then(|()| sleep(options.lease));
        let deadline = timeout(options.lease.max(REPORT_PATIENCE), stopped).map(drop);
        let reported = match &result {
            Ok(()) => {
                self.retry_until(deadline, limit, |limit| self.ack_within(limit, &lease, next))
                    .await
            }
            Err((summary, error)) => {
                tracing::warn!(stream, error, "the handler failed");
                let error = if options.store_errors {
                    error.as_str()
                } else {
                    summary
                };
                self.retry_until(deadline, limit, |limit| self.fail_within(limit, &lease, error))
                    .await
            }
        };
        if let Err(error) = reported {
            tracing::warn!(stream, %error, "could not confirm a job's result; it may be delivered again");
        }
    }

    /// Returns when the lease is lost, or may have expired.
    async fn keep_lease(&self, lease: &str, duration: Duration, limit: &mut AttemptLimit) -> Error {
        let mut renewed = Instant::now();
        loop {
            sleep_until(renewed + duration / 3).await;
            let extend = |limit| async move {
                let sent = Instant::now();
                self.extend_within(limit, lease, duration).await.map(|()| sent)
            };
            match self
                .retry_until(sleep_until(renewed + duration), limit, extend)
                .await
            {
                Ok(sent) => renewed = sent,
                Err(error) => return error,
            }
        }
    }

    async fn retry_until<T, F>(
        &self,
        deadline: impl Future<Output = ()>,
        limit: &mut AttemptLimit,
        call: impl Fn(Duration) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (mut backoff, began) = (self.stream.shared().backoff(), Instant::now());
        let attempts = async {
            loop {
                let sent = Instant::now();
                let result = call(limit.current).await;
                limit.learn(sent.elapsed());
                match result {
                    Err(error) if error.retryable() => sleep(backoff.next(&error)).await,
                    done => return done,
                }
            }
        };
        tokio::select! {
            biased;
            done = attempts => done,
            () = deadline => Err(Error::Timeout(began.elapsed())),
        }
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

/// The server has counted it as that stream's failure, and the next claim gets another.
fn is_about_one_stream(error: &Error) -> bool {
    [ErrorCode::BadHeader, ErrorCode::DecryptionFailed]
        .iter()
        .any(|code| error.code() == Some(code.as_str()))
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
