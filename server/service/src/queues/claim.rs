//! A claim: waits for a lease, [reads](super::read) its job, and keeps or ends the lease meanwhile.

use std::time::Duration;

use bytes::Bytes;
use millrace_api::bug::{Bug, planted};
use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::json::{AckRequest, Claimed, Lease, first_binary_record};
use millrace_api::limits::{BATCH_RECORDS_MAX, CLAIM_WAIT_DEFAULT, UNARY_WAIT_MAX, WORKER_LABEL_LEN_MAX};
use millrace_api::name::StreamName;
use millrace_api::position::SeqNum;
use millrace_metadata::command::{QueueChange, QueueOutcome};
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use tokio::time::{Instant, sleep_until, timeout};

use super::read::Reader;
use super::{Queue, is_deleted, lease_ms, stored_error};
use crate::metadata::read_error;
use crate::operations::{ReadMemory, Rendering};
use crate::queue_inbox::{Answer, Grant};

/// How long after its wait a claim still passes over streams that have nothing to deliver. Then it delivers an empty job,
/// because no job would mean that there is no work.
const OVERTIME: Duration = Duration::from_secs(2);
/// Slows a worker that keeps claiming without a key.
const MISSING_KEY_DELAY_MS: u64 = 1000;

/// `None` takes the default.
#[derive(Debug, Clone)]
pub struct ClaimOptions {
    pub wait: Option<Duration>,
    pub lease_secs: Option<u32>,
    pub count: Option<u32>,
    /// A label for the queue's list.
    pub worker: Option<String>,
    /// A larger job is left to another claim, and this one ends without a job.
    pub max_bytes: Option<u32>,
    pub rendering: Rendering,
    /// The response can carry only UTF-8. Any other record fails its stream, so that no worker acknowledges an altered one.
    pub requires_text: bool,
    /// Is committed first. The claim then does not wait.
    pub ack: Option<AckRequest>,
}

impl ClaimOptions {
    pub fn may_wait(&self) -> bool {
        self.ack.is_none() && self.wait != Some(Duration::ZERO)
    }

    fn job_len(&self) -> u32 {
        self.count.unwrap_or(u32::MAX).min(BATCH_RECORDS_MAX as u32)
    }
}

/// A delivery to a worker.
pub struct Job {
    /// With the name that the caller sees.
    pub claimed: Claimed,
    /// Encoded records, without commands.
    pub parts: Vec<Bytes>,
    /// Reserved for the response.
    pub memory: ReadMemory,
}

impl Queue<'_> {
    /// `None` if no work came. Cancel safe: an undelivered lease is returned.
    pub async fn claim(&self, options: &ClaimOptions) -> Result<Option<Job>, ServiceError> {
        let lease_ms = lease_ms(options.lease_secs)?;
        if options.count == Some(0) {
            return Err(ServiceError::invalid("count must be at least 1 (got 0)"));
        }
        if let Some(len) = options
            .worker
            .as_ref()
            .map(String::len)
            .filter(|len| *len > WORKER_LABEL_LEN_MAX)
        {
            let why = format!("worker must be at most {WORKER_LABEL_LEN_MAX} bytes (got {len})");
            return Err(ServiceError::invalid(why));
        }
        if let Some(ack) = options.ack {
            return self.ack_and_claim(ack, lease_ms, options).await;
        }
        let deadline = Instant::now() + options.wait.unwrap_or(CLAIM_WAIT_DEFAULT).min(UNARY_WAIT_MAX);
        loop {
            self.admit_claim()?;
            let is_last = Instant::now() >= deadline + OVERTIME;
            let Some(grant) = self.lease(lease_ms, options, deadline).await? else {
                return Ok(None);
            };
            let job = self.deliver(grant, lease_ms, options, is_last).await?;
            if job.is_some() || is_last || options.max_bytes.is_some() {
                return Ok(job);
            }
        }
    }

    /// Proposes both together, so that they share an entry. Only the acknowledgement can fail, because the worker must
    /// learn that it is committed. A stream that cannot be read is left to a claim that can report that.
    async fn ack_and_claim(
        &self,
        ack: AckRequest,
        lease_ms: u64,
        options: &ClaimOptions,
    ) -> Result<Option<Job>, ServiceError> {
        if options.wait.is_some_and(|wait| !wait.is_zero()) {
            return Err(ServiceError::invalid(
                "a claim with `ack` does not wait; leave out the wait, and claim again if no job comes",
            ));
        }
        let ack = self.acknowledgement(ack).await?;
        let claim = async {
            self.admit_claim()?;
            self.change(self.new_claim(lease_ms, options)).await
        };
        let (acked, claimed) = tokio::join!(biased; self.with_lease(ack), claim);
        acked?;
        let job = match claimed.map(Answer::into_grant) {
            Ok(Some(grant)) => self.deliver(grant, lease_ms, options, false).await,
            other => other.map(|_| None),
        };
        Ok(job.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to claim a stream after an acknowledgement");
            None
        }))
    }

    fn admit_claim(&self) -> Result<(), ServiceError> {
        self.limited(&self.record.name)
            .map_or(Ok(()), |it| it.may_read())?;
        self.take_batch()
    }

    fn new_claim(&self, lease_ms: u64, options: &ClaimOptions) -> QueueChange {
        QueueChange::Claim {
            nonce: self.frontend.env.random_u128() as u64,
            lease_ms,
            job_len: if self.has(Feature::QueueJobEnds) {
                options.job_len()
            } else {
                0
            },
            worker: if self.has(Feature::Alarms) {
                self.worker_label(options)
            } else {
                String::new()
            },
        }
    }

    fn worker_label(&self, options: &ClaimOptions) -> String {
        let given = options.worker.clone().filter(|it| !it.is_empty());
        given
            .or_else(|| self.ctx.caller.token_id().map(ToString::to_string))
            .or_else(|| self.ctx.address().map(|it| it.to_string()))
            .unwrap_or_default()
    }

    async fn lease(
        &self,
        lease_ms: u64,
        options: &ClaimOptions,
        deadline: Instant,
    ) -> Result<Option<Grant>, ServiceError> {
        let claim = || self.new_claim(lease_ms, options);
        let waits = Instant::now() < deadline;
        if waits {
            tokio::select! {
                biased;
                () = self.frontend.wait_ended(self.ctx) => {}
                answer = self.submit(claim(), true) => return Ok(answer?.into_grant()),
                () = sleep_until(deadline) => {}
            }
        }
        let mut is_claimable = self.is_claimable().await?;
        if !is_claimable && !waits {
            // The wake-up for an earlier append or seek may be on its way.
            let _ = timeout(OVERTIME, self.frontend.queue_inbox.round()).await;
            is_claimable = self.is_claimable().await?;
        }
        if !is_claimable {
            return Ok(None);
        }
        Ok(self.change(claim()).await?.into_grant())
    }

    async fn is_claimable(&self) -> Result<bool, ServiceError> {
        // A node that is cut off must fail, or its workers would take the queue for empty.
        self.frontend.metadata.linearize().await?;
        let (id, now_ms) = (self.record.id, self.frontend.clock.time_for_expiry());
        let claimable = self
            .frontend
            .meta
            .state()
            .at_once(|view| match view.queue_state(id)? {
                Some(state) => view.claimable(id, &state, now_ms, 1),
                None => Ok(0),
            });
        Ok(claimable.map_err(|error| read_error(&error.into()))? > 0)
    }

    /// `None` if the lease has ended without a job.
    async fn deliver(
        &self,
        grant: Grant,
        lease_ms: u64,
        options: &ClaimOptions,
        may_be_empty: bool,
    ) -> Result<Option<Job>, ServiceError> {
        let (mut renewed, lease) = (grant.since, grant.lease);
        let commit_ms = grant.since.elapsed().as_millis() as u64;
        let Some(stream) = self.frontend.metadata.stream(lease.stream)? else {
            return Ok(None);
        };
        let Some(name) = self.ctx.caller.shown(&stream.name) else {
            let why = "the worker's access token has no name for this stream";
            return self.end(grant, failure(lease, why)).await;
        };
        let reader = Reader {
            queue: self,
            stream: &stream,
            name,
            grant: &grant,
            lease_ms,
            rendering: options.rendering,
        };
        let reading = async {
            let mut count = options.job_len();
            loop {
                match reader.job(count).await {
                    // The first records may be intact.
                    Err(error) if is_damage(&error) && count > 1 => count = 1,
                    Ok((job, tail)) if options.requires_text => {
                        match first_binary_record(job.parts.iter().map(|part| &part[..]))? {
                            None => return Ok((job, tail)),
                            // Behind removed records, the job starts later than the position.
                            Some(seq_num) if count > 1 => match seq_num.saturating_sub(grant.next) {
                                before if before < count.into() => count = before.max(1) as u32,
                                _ => count /= 2,
                            },
                            Some(seq_num) => return Err(not_text(seq_num)),
                        }
                    }
                    read => return read,
                }
            }
        };
        let read = tokio::select! {
            biased;
            read = reading => read,
            ended = self.keep_lease(lease, lease_ms, &mut renewed) => return ended.map(|()| None),
        };
        let (job, tail) = match read {
            Ok(read) => read,
            Err(error) if options.ack.is_some() && is_streams_fault(&error) => {
                return self.leave(grant, options).await;
            }
            Err(error) => return self.end_unread(grant, &stream.name, error).await,
        };
        let bytes: usize = job.parts.iter().map(Bytes::len).sum();
        if options.max_bytes.is_some_and(|max| bytes > max as usize) {
            drop(job);
            return self.leave(grant, options).await;
        }
        let Claimed {
            next,
            skipped,
            closed,
            ..
        } = job.claimed;
        let has_alarm = job.claimed.has_due_alarm() && !planted(Bug::QueueAlarmJobAcked);
        let is_empty = job.parts.is_empty() && skipped == 0 && !closed && !has_alarm;
        // A worker's acknowledgement has to make progress.
        if is_empty && (!may_be_empty || next == grant.next) {
            let tail = self.takes_tails().then_some(tail);
            let ack = QueueChange::Ack {
                lease,
                next,
                tail,
                alarm_ms: None,
            };
            return self.end(grant, ack).await;
        }
        // The worker counts its lease from the response, and this renewal may take as long to commit as the claim.
        if renewed.elapsed() > Duration::from_millis(lease_ms / 3)
            && !self.renew(lease, lease_ms + commit_ms).await?
        {
            return Ok(None);
        }
        grant.keep();
        Ok(Some(job))
    }

    /// A slow read must not cost the stream an attempt. Returns if the lease is lost.
    async fn keep_lease(
        &self,
        lease: Lease,
        lease_ms: u64,
        renewed: &mut Instant,
    ) -> Result<(), ServiceError> {
        loop {
            sleep_until(*renewed + Duration::from_millis(lease_ms / 4)).await;
            let sent = Instant::now();
            if !self.renew(lease, lease_ms).await? {
                return Ok(());
            }
            *renewed = sent;
        }
    }

    async fn renew(&self, lease: Lease, lease_ms: u64) -> Result<bool, ServiceError> {
        let answer = self.change(QueueChange::Extend { lease, lease_ms }).await?;
        Ok(matches!(answer, Answer::Other(QueueOutcome::Done)))
    }

    /// Counts an attempt only if the stream is to blame for `error`.
    async fn end_unread(
        &self,
        grant: Grant,
        stream: &StreamName,
        error: ServiceError,
    ) -> Result<Option<Job>, ServiceError> {
        let lease = grant.lease;
        let change = match (error.code(), error.retry_after()) {
            _ if is_deleted(&error) => {
                return self.end(grant, failure(lease, "the stream is deleted")).await;
            }
            // A worker without a key would otherwise use up the attempts of every stream.
            _ if error.reason() == Some(ErrorReason::EncryptionKey) => {
                QueueChange::release(lease, MISSING_KEY_DELAY_MS)
            }
            _ if is_streams_fault(&error) => failure(lease, &error.to_string()),
            // Other streams go first meanwhile.
            (Some(ErrorCode::Storage | ErrorCode::RateLimited), Some(delay)) => {
                QueueChange::release(lease, delay.as_millis() as u64)
            }
            _ => return Err(error),
        };
        self.end(grant, change).await?;
        match error.code() {
            // If the limit is not only that stream's, the claim meets it again before its next lease.
            Some(ErrorCode::RateLimited) => Ok(None),
            _ => Err(naming(stream, error)),
        }
    }

    /// Leaves the stream to another claim. It keeps its turn only if this one has an acknowledgement, because the worker's
    /// next claim then has none. Otherwise a stream that every claim leaves would hold up all others.
    async fn leave(&self, grant: Grant, options: &ClaimOptions) -> Result<Option<Job>, ServiceError> {
        let release = QueueChange::Release {
            lease: grant.lease,
            delay_ms: 0,
            keeps_turn: options.ack.is_some() && self.has(Feature::KeptTurns),
        };
        self.end(grant, release).await
    }

    async fn end(&self, grant: Grant, change: QueueChange) -> Result<Option<Job>, ServiceError> {
        self.change(change).await?;
        grant.keep();
        Ok(None)
    }
}

fn failure(lease: Lease, error: &str) -> QueueChange {
    QueueChange::Fail {
        lease,
        error: stored_error(error),
        tail: None,
        delay_ms: None,
    }
}

/// Damaged records, a wrong key, or the wrong format.
fn is_streams_fault(error: &ServiceError) -> bool {
    use ErrorCode::*;
    matches!(error.code(), Some(Storage | BadHeader | DecryptionFailed)) && error.retry_after().is_none()
}

fn is_damage(error: &ServiceError) -> bool {
    error.code() == Some(ErrorCode::Storage) && error.retry_after().is_none()
}

fn not_text(seq_num: SeqNum) -> ServiceError {
    let message = format!("record {seq_num} is not UTF-8; claim with the header `s2-format: base64`");
    ServiceError::new(ErrorCode::BadHeader, message)
}

fn naming(stream: &StreamName, error: ServiceError) -> ServiceError {
    match error {
        ServiceError::Code {
            code,
            message,
            reason,
            ..
        } => ServiceError::new(code, format!("failed to read stream {stream:?}: {message}"))
            .with_reason(reason),
        error => error,
    }
}
