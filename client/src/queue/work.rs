//! Runs a handler for each job of a queue.

use std::fmt::Display;
use std::future::{pending, poll_fn};
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, TryStreamExt};
use millrace_api::limits::{LEASE_DEFAULT, LEASE_MAX};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::worker::{self, Ack, HeldLease, LeaseRequest, Worker};
use super::{ClaimOptions, Job, Queue};
use crate::Error;
use crate::retry::Backoff;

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
    /// `Ok` acknowledges the job, and stores its [alarm](Job::set_alarm). An error or a panic [fails](Self::fail_job) it, and is
    /// logged with `tracing`. The handler is canceled if its lease is lost or it exceeds its timeout. All handlers and
    /// extensions run in the calling task, so use `spawn_blocking` for work that blocks. A worker that has been blocked
    /// takes longer leases from then on.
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
    /// One that no retry can cure, such as a deleted queue, a revoked token or a missing encryption key. Others
    /// are logged and retried for ever.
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
        let (queue, stop, handler) = (self, stop.shared(), &handler);
        let wanted_lease = &Mutex::new(options.lease);
        let slots = (0..options.concurrency).map(|_| {
            let slot = Slot {
                queue,
                options,
                stop: stop.clone(),
                wanted_lease,
                lease: Mutex::new(options.lease),
            };
            async move {
                while let Some(mut job) = worker::next_job(&slot).await? {
                    while let Some(next) = slot.run(job, handler).await {
                        job = next;
                    }
                }
                Ok::<_, Error>(())
            }
        });
        let slots: FuturesUnordered<_> = slots.collect();
        lengthen_lease_if_blocked(slots.try_collect(), wanted_lease).await
    }
}

/// No lease is extended while a handler blocks. If that happened in every attempt, every stream would be parked.
async fn lengthen_lease_if_blocked<T>(work: impl Future<Output = T>, lease: &Mutex<Duration>) -> T {
    let mut work = pin!(work);
    poll_fn(|context| {
        let start = Instant::now();
        let polled = work.as_mut().poll(context);
        let (blocked, mut lease) = (start.elapsed(), lease.lock());
        if blocked > *lease / 2 {
            *lease = LEASE_MAX.min(blocked * 3);
            tracing::warn!(?blocked, lease = ?*lease, "a handler blocked the worker, which now takes longer leases; use spawn_blocking");
        }
        polled
    })
    .await
}

/// Handles one job at a time.
struct Slot<'a, S> {
    queue: &'a Queue,
    options: WorkOptions,
    stop: S,
    /// For the next claim of any slot.
    wanted_lease: &'a Mutex<Duration>,
    /// Of this slot's latest claim.
    lease: Mutex<Duration>,
}

impl<S: Future<Output = ()> + Clone> Slot<'_, S> {
    fn begin_claim(&self) -> ClaimOptions {
        let lease = *self.wanted_lease.lock();
        *self.lease.lock() = lease;
        ClaimOptions {
            wait: None,
            lease: Some(lease),
            count: self.options.count,
        }
    }

    /// Returns the next job, if one has come with the acknowledgement.
    async fn run<F, E>(&self, job: Job, handler: &impl Fn(Job) -> F) -> Option<Job>
    where
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        let options = self.options;
        let (stream, lease, next) = (job.stream.clone(), job.lease.clone(), job.next);
        let requests = job.requests.clone();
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
        let mut held = HeldLease::new(self, &lease);
        let result = match held.keep_during(handled).await {
            Ok(result) => result,
            Err(error) => {
                tracing::warn!(stream, error, "lost the lease; canceled the handler");
                return None;
            }
        };
        let invalid_alarm = |error: Error| ("the handler set an invalid alarm", error.to_string());
        let result = result.and_then(|()| requests.alarm_at().map_err(invalid_alarm));
        let (reported, next_job) = match &result {
            &Ok(alarm_at) => held.ack_and_claim(Ack { next, alarm_at }).await,
            Err((summary, error)) => {
                tracing::warn!(stream, error, "the handler failed");
                let error = if options.store_errors { error } else { *summary };
                let retry_secs = requests.retry_secs();
                (held.report(LeaseRequest::Fail { error, retry_secs }).await, None)
            }
        };
        if let Err(error) = reported {
            tracing::warn!(
                stream,
                error,
                "could not confirm a job's result; it may be delivered again"
            );
        }
        next_job
    }
}

impl<S: Future<Output = ()> + Clone> Worker for Slot<'_, S> {
    type Job = Job;
    type Lease = str;
    type Error = Error;
    type Backoff = Backoff;

    fn lease_duration(&self) -> Duration {
        *self.lease.lock()
    }

    async fn stopped(&self) {
        self.stop.clone().await;
    }

    async fn claim(&self) -> Result<Option<Job>, Error> {
        let error = match self.queue.claim(self.begin_claim()).await {
            Ok(job) => return Ok(job),
            Err(error) => error,
        };
        let is_one_stream = error.code() == Some(worker::OTHER_KEY.as_str());
        if is_one_stream || error.retryable() {
            tracing::warn!(queue = self.queue.name(), %error, "failed to claim a stream; retrying");
        }
        if is_one_stream { Ok(None) } else { Err(error) }
    }

    async fn ack_and_claim(&self, lease: &str, ack: Ack) -> Result<Option<Job>, Error> {
        self.queue
            .send_ack_and_claim(lease, ack, self.begin_claim())
            .await
    }

    async fn send(&self, lease: &str, request: LeaseRequest<'_>, limit: Duration) -> Result<(), Error> {
        match request {
            LeaseRequest::Extend => {
                self.queue
                    .extend_within(limit, lease, self.lease_duration())
                    .await
            }
            LeaseRequest::Ack(ack) => self.queue.ack_within(limit, lease, ack).await,
            LeaseRequest::Fail { error, retry_secs } => {
                self.queue.fail_within(limit, lease, error, retry_secs).await
            }
        }
    }

    fn backoff(&self) -> Backoff {
        self.queue.stream.shared().backoff()
    }

    fn pause(backoff: &mut Backoff, error: &Error) -> Option<Duration> {
        error.retryable().then(|| backoff.next(error))
    }

    fn describe(error: Error) -> String {
        error.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;

    #[tokio::test]
    async fn after_a_handler_has_blocked_claims_and_extensions_ask_for_a_longer_lease() {
        let client = Client::builder()
            .endpoints(["http://127.0.0.1:1"])
            .build()
            .unwrap();
        let short = Duration::from_millis(10);
        let slot = Slot {
            queue: &client.basin("the-basin").unwrap().queue("jobs").unwrap(),
            options: WorkOptions::default(),
            stop: pending::<()>(),
            wanted_lease: &Mutex::new(short),
            lease: Mutex::new(short),
        };
        lengthen_lease_if_blocked(async { std::thread::sleep(short) }, slot.wanted_lease).await;
        let claimed = slot.begin_claim().lease.unwrap();
        assert!(claimed >= 3 * short);
        assert_eq!(slot.lease_duration(), claimed);
    }
}
