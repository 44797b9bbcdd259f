//! Queues: creating one, and the single requests of a worker.

mod job;
mod steer;
mod work;
#[doc(hidden)]
pub mod worker;

use std::time::Duration;

use millrace_api::grpc::{
    self, AckRequest, ClaimAck, ClaimRequest, ClaimResponse, ExtendRequest, FailRequest,
    ReconfigureStreamRequest,
};
use millrace_api::limits::{CLAIM_WAIT_DEFAULT, QUEUE_ERROR_LEN_MAX, attempt_timeout};

pub use self::job::Job;
pub use self::steer::{QueuePage, QueuedStream, StreamState};
pub use self::work::WorkOptions;
use self::worker::Ack;
use crate::basin::request_token;
use crate::info::was_missing;
use crate::retry::Safety;
use crate::stream::SERVER_WAIT_MAX;
use crate::{Basin, Error, ListOptions, SeqNum, Stream, StreamConfig, rpc};

/// A handle to a queue, with which a pool of workers handles every new record under a prefix, each stream in order.
/// Created by [`Basin::queue`], and cheap to clone.
///
/// A record is delivered until it is acknowledged, so it may be handled more than once. [`work`](Self::work) is the
/// whole loop of a worker. A worker's token needs `read` on the queue and its prefix, and `append` on the queue.
#[derive(Clone)]
pub struct Queue {
    basin: Basin,
    stream: Stream,
    worker: Option<String>,
}

/// The settings of a new queue. A prefix converts into this.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueConfig {
    prefix: String,
    suffix: String,
    max_attempts: Option<u32>,
}

impl QueueConfig {
    /// A queue for the streams whose names start with `prefix`.
    pub fn new(prefix: impl Into<String>) -> Self {
        Self {
            prefix: prefix.into(),
            suffix: String::new(),
            max_attempts: None,
        }
    }

    /// Delivers only the names that also end with `suffix`, of at most 64 bytes. Needs cluster version 7.
    pub fn suffix(mut self, suffix: impl Into<String>) -> Self {
        self.suffix = suffix.into();
        self
    }

    /// Parks a stream after this many failures without progress. Default: 20.
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.max_attempts = Some(attempts);
        self
    }
}

impl From<&str> for QueueConfig {
    fn from(prefix: &str) -> Self {
        Self::new(prefix)
    }
}

/// The options of [`Queue::claim`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClaimOptions {
    wait: Option<Duration>,
    lease: Option<Duration>,
    count: Option<u32>,
}

impl ClaimOptions {
    /// Waits this long for work, and at most 55 seconds. Default: 20 seconds.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = Some(wait);
        self
    }

    /// The length of the lease, rounded up to a second, and at most an hour. Default: 30 seconds.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = Some(lease);
        self
    }

    /// The most records in a job. Default: 1,000. The records of a failed job are retried one at a time.
    pub fn count(mut self, count: u32) -> Self {
        self.count = Some(count);
        self
    }
}

impl Basin {
    /// Returns a handle to a queue. This makes no request. A queue is a stream of the basin, so [`Stream::delete`]
    /// deletes it.
    ///
    /// # Errors
    /// As for [`stream`](Self::stream).
    pub fn queue(&self, name: impl AsRef<str>) -> Result<Queue, Error> {
        Ok(Queue {
            basin: self.clone(),
            stream: self.stream(name)?,
            worker: None,
        })
    }
}

impl Queue {
    /// Sets the encryption key, which all of the queue's encrypted streams must share.
    pub fn with_encryption_key(self, key: &[u8; 32]) -> Self {
        Self {
            stream: self.stream.with_encryption_key(key),
            ..self
        }
    }

    /// Sets the label, of at most 64 bytes, by which [`list`](Self::list) names this worker. Default: its token's ID, or
    /// without tokens its address.
    pub fn with_worker_label(self, label: impl Into<String>) -> Self {
        Self {
            worker: Some(label.into()),
            ..self
        }
    }

    /// Returns the queue's name.
    pub fn name(&self) -> &str {
        self.stream.name()
    }

    /// Creates the queue. It delivers the records that are appended from now on.
    ///
    /// # Errors
    /// As for [`Stream::create`], and `invalid` below cluster version 6. A release without queues or suffixes
    /// creates another stream than was asked for, and this fails with [`Error::Corrupt`].
    pub async fn create(&self, config: impl Into<QueueConfig>) -> Result<(), Error> {
        let QueueConfig {
            prefix,
            suffix,
            max_attempts,
        } = config.into();
        let (token, queue) = (
            request_token(self.stream.shared()),
            grpc::Queue {
                prefix,
                max_attempts,
                suffix: suffix.clone(),
            },
        );
        let info = self
            .stream
            .create_as(StreamConfig::default(), token, None, Some(queue))
            .await?;
        let why = match info.queue_suffix {
            Some(created) if created == suffix => return Ok(()),
            Some(_) => "the server does not support suffixes and created a queue without one; delete it",
            None => "the server does not support queues and created a plain stream; delete it",
        };
        Err(Error::corrupt(why))
    }

    /// Changes after how many failures without progress a stream is parked. Streams that are parked stay so. Needs
    /// `reconfigure-stream` on the queue.
    ///
    /// # Errors
    /// `invalid` below cluster version 7.
    pub async fn set_max_attempts(&self, attempts: u32) -> Result<(), Error> {
        let (basin, stream) = self.names();
        let message = ReconfigureStreamRequest {
            basin,
            stream,
            change: None,
            max_attempts: Some(attempts),
        };
        let call = |channel, request| async move { rpc::basin(channel).reconfigure_stream(request).await };
        let reply = self.stream.call(Safety::Idempotent, message, call).await?;
        let why = "the server does not support changing max_attempts";
        reply.max_attempts.map(drop).ok_or_else(|| Error::invalid(why))
    }

    /// Creates the queue and returns `true`, or leaves an existing queue unchanged and returns `false`.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the existing stream is not a queue with this prefix and suffix.
    pub async fn create_if_missing(&self, config: impl Into<QueueConfig>) -> Result<bool, Error> {
        let config = config.into();
        let (prefix, suffix) = (config.prefix.clone(), config.suffix.clone());
        if was_missing(self.create(config).await)? {
            return Ok(true);
        }
        let page = self
            .basin
            .streams_page(ListOptions::default().prefix(self.name()).page_size(1))
            .await?;
        if page.items.iter().any(|it| {
            it.name == self.name()
                && it.queue_prefix.as_ref() == Some(&prefix)
                && it.queue_suffix.as_ref() == Some(&suffix)
        }) {
            return Ok(false);
        }
        Err(Error::invalid(format!(
            "stream {:?} exists, but is not a queue with the prefix {prefix:?} and the suffix {suffix:?}",
            self.name()
        )))
    }

    /// Leases the stream that has waited longest, or returns `None` if no work comes in time.
    ///
    /// If the call is canceled or its response is lost, that stream may have to wait for the lease to expire.
    ///
    /// # Errors
    /// `storage`, `bad_header` or `decryption_failed` if the leased stream cannot be read, which counts as its failure.
    pub async fn claim(&self, options: ClaimOptions) -> Result<Option<Job>, Error> {
        let wait = options.wait.unwrap_or(CLAIM_WAIT_DEFAULT).min(SERVER_WAIT_MAX);
        Job::of(self.send_claim(options, wait, None).await?)
    }

    /// Like [`ack_job`](Self::ack_job) and then [`claim`](Self::claim), in one request. It never waits for work, so claim
    /// again after `None`.
    ///
    /// # Errors
    /// As for [`ack_job`](Self::ack_job), but any error leaves open whether the position is committed.
    pub async fn ack_and_claim(&self, job: &Job, options: ClaimOptions) -> Result<Option<Job>, Error> {
        let (next, alarm_at) = (job.next, job.requests.alarm_at()?);
        self.send_ack_and_claim(&job.lease, Ack { next, alarm_at }, options)
            .await
    }

    async fn send_ack_and_claim(
        &self,
        lease: &str,
        ack: Ack,
        options: ClaimOptions,
    ) -> Result<Option<Job>, Error> {
        let carried = ClaimAck {
            lease: lease.to_owned(),
            next: ack.next,
            alarm_at: ack.alarm_at,
        };
        let reply = self.send_claim(options, Duration::ZERO, Some(carried)).await?;
        // A node of the previous release ignores the field.
        if !reply.acked {
            self.ack_within(Duration::MAX, lease, ack).await?;
        }
        Job::of(reply)
    }

    async fn send_claim(
        &self,
        options: ClaimOptions,
        wait: Duration,
        ack: Option<ClaimAck>,
    ) -> Result<ClaimResponse, Error> {
        // A job that was canceled on its way would stall its stream, so it gets as long as that of a default claim.
        let (safety, patience) = match ack {
            Some(_) => (Safety::Idempotent, CLAIM_WAIT_DEFAULT),
            None => (Safety::Read, wait),
        };
        let (basin, queue) = self.names();
        let message = ClaimRequest {
            basin,
            queue,
            wait_ms: Some(wait.as_millis() as u64),
            lease_secs: options.lease.map(whole_secs),
            count: options.count,
            ack,
            max_bytes: None,
            worker: self.worker.clone(),
        };
        let call = |channel, request| async move {
            rpc::queue(channel)
                .claim(self.stream.with_metadata(request))
                .await
        };
        let limit = self.stream.shared().request_timeout + patience;
        self.stream.call_within(limit, safety, message, call).await
    }

    /// Commits `next` as the stream's position, and ends the lease. That is usually [`Job::next`], but it can be anywhere
    /// up to the stream's tail. If it is the committed position and no alarm was due, the job has [failed](Self::fail).
    /// To store an alarm, use [`ack_job`](Self::ack_job).
    ///
    /// # Errors
    /// `lease_lost` if the lease has ended. If [`Error::may_have_happened`] is true, this call may have ended it.
    pub async fn ack(&self, lease: &str, next: SeqNum) -> Result<(), Error> {
        self.ack_within(Duration::MAX, lease, Ack { next, alarm_at: None })
            .await
    }

    /// Like [`ack`](Self::ack) with [`Job::next`], and stores the job's [alarm](Job::set_alarm) in the same step.
    ///
    /// # Errors
    /// As for [`ack`](Self::ack). [`Error::Invalid`] if the alarm's time is invalid, or the cluster has no alarms.
    pub async fn ack_job(&self, job: &Job) -> Result<(), Error> {
        let (next, alarm_at) = (job.next, job.requests.alarm_at()?);
        self.ack_within(Duration::MAX, &job.lease, Ack { next, alarm_at })
            .await
    }

    async fn ack_within(
        &self,
        limit: Duration,
        lease: &str,
        Ack { next, alarm_at }: Ack,
    ) -> Result<(), Error> {
        let (basin, queue) = self.names();
        let message = AckRequest {
            basin,
            queue,
            lease: lease.to_owned(),
            next,
            alarm_at,
        };
        let call = |channel, request| async move { rpc::queue(channel).ack(request).await };
        self.stream
            .call_within(self.at_most(limit), Safety::Idempotent, message, call)
            .await
            .map(drop)
    }

    /// Makes the lease last for at least `duration` from now.
    ///
    /// # Errors
    /// `lease_lost` if the lease has ended.
    pub async fn extend(&self, lease: &str, duration: Duration) -> Result<(), Error> {
        self.extend_within(attempt_timeout(duration), lease, duration)
            .await
    }

    async fn extend_within(&self, limit: Duration, lease: &str, duration: Duration) -> Result<(), Error> {
        let (basin, queue) = self.names();
        let message = ExtendRequest {
            basin,
            queue,
            lease: lease.to_owned(),
            lease_secs: Some(whole_secs(duration)),
        };
        let call = |channel, request| async move { rpc::queue(channel).extend(request).await };
        self.stream
            .call_within(self.at_most(limit), Safety::Idempotent, message, call)
            .await
            .map(drop)
    }

    /// Ends the lease with an error, of which the queue keeps 200 bytes. The stream is retried after a delay that doubles
    /// from one second to five minutes, or parked after its last attempt.
    ///
    /// # Errors
    /// As for [`ack`](Self::ack).
    pub async fn fail(&self, lease: &str, error: &str) -> Result<(), Error> {
        self.fail_within(Duration::MAX, lease, error, None).await
    }

    /// Like [`fail`](Self::fail), with the job's [delay](Job::retry_after).
    pub async fn fail_job(&self, job: &Job, error: &str) -> Result<(), Error> {
        self.fail_within(Duration::MAX, &job.lease, error, job.requests.retry_secs())
            .await
    }

    async fn fail_within(
        &self,
        limit: Duration,
        lease: &str,
        error: &str,
        retry_secs: Option<u32>,
    ) -> Result<(), Error> {
        let (basin, queue) = self.names();
        let error = error[..error.floor_char_boundary(QUEUE_ERROR_LEN_MAX)].to_owned();
        let message = FailRequest {
            basin,
            queue,
            lease: lease.to_owned(),
            error,
            retry_secs,
        };
        let call = |channel, request| async move { rpc::queue(channel).fail(request).await };
        self.stream
            .call_within(self.at_most(limit), Safety::Idempotent, message, call)
            .await
            .map(drop)
    }

    /// The client's timeout for a request, but no more than `limit`.
    fn at_most(&self, limit: Duration) -> Duration {
        self.stream.shared().request_timeout.min(limit)
    }

    fn names(&self) -> (String, String) {
        (self.stream.basin().to_owned(), self.name().to_owned())
    }
}

impl std::fmt::Debug for Queue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue")
            .field("basin", &self.stream.basin())
            .field("name", &self.name())
            .finish_non_exhaustive()
    }
}

fn whole_secs(duration: Duration) -> u32 {
    duration.as_millis().div_ceil(1000).try_into().unwrap_or(u32::MAX)
}
