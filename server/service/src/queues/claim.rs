//! A claim: waits for a lease, then reads the leased stream by its ID, because its name may be reused.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_api::bug::{Bug, planted};
use millrace_api::error::ErrorCode;
use millrace_api::json::{Claimed, Lease};
use millrace_api::limits::{CLAIM_WAIT_DEFAULT, UNARY_WAIT_MAX};
use millrace_api::name::StreamName;
use millrace_api::position::SeqNum;
use millrace_api::read::{ReadLimits, ReadRequest, ReadStart};
use millrace_api::scan::without_commands;
use millrace_metadata::command::{QueueChange, QueueOutcome};
use millrace_metadata::query::StreamRecord;
use millrace_metadata::record::watch::tag_text;
use millrace_server_base::error::ServiceError;
use tokio::time::{Instant, sleep_until};

use super::{Queue, failure, is_deleted, lease_ms};
use crate::metadata::read_error;
use crate::operations::{Lookup, ReadMemory, Rendering};
use crate::queue_inbox::{Answer, Grant};

/// How long after its wait a claim still passes over streams that have nothing to deliver.
const OVERTIME: Duration = Duration::from_secs(2);

/// `None` takes the default.
#[derive(Debug, Clone, Copy)]
pub struct ClaimOptions {
    pub wait: Option<Duration>,
    pub lease_secs: Option<u32>,
    pub count: Option<u32>,
    pub rendering: Rendering,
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
    pub async fn claim(&self, options: ClaimOptions) -> Result<Option<Job>, ServiceError> {
        let lease_ms = lease_ms(options.lease_secs)?;
        if options.count == Some(0) {
            return Err(ServiceError::invalid("count must be at least 1 (got 0)"));
        }
        let deadline = Instant::now() + options.wait.unwrap_or(CLAIM_WAIT_DEFAULT).min(UNARY_WAIT_MAX);
        loop {
            self.limited(&self.record.name)
                .map_or(Ok(()), |it| it.may_read())?;
            self.take_batch()?;
            let Some(grant) = self.lease(lease_ms, deadline).await? else {
                return Ok(None);
            };
            let job = self.deliver(grant, lease_ms, options).await?;
            if job.is_some() || Instant::now() >= deadline + OVERTIME {
                return Ok(job);
            }
        }
    }

    async fn lease(&self, lease_ms: u64, deadline: Instant) -> Result<Option<Grant>, ServiceError> {
        let claim = || QueueChange::Claim {
            nonce: self.frontend.env.random_u128() as u64,
            lease_ms,
        };
        if Instant::now() < deadline {
            tokio::select! {
                biased;
                () = self.frontend.wait_ended(self.ctx) => {}
                answer = self.submit(claim(), true) => return Ok(answer?.into_grant()),
                () = sleep_until(deadline) => {}
            }
        }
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
        if claimable.map_err(|error| read_error(&error.into()))? == 0 {
            return Ok(None);
        }
        Ok(self.change(claim()).await?.into_grant())
    }

    /// `None` if the lease has ended without a job.
    async fn deliver(
        &self,
        grant: Grant,
        lease_ms: u64,
        options: ClaimOptions,
    ) -> Result<Option<Job>, ServiceError> {
        let (mut renewed, lease) = (grant.since, grant.lease);
        let commit_ms = grant.since.elapsed().as_millis() as u64;
        let Some(stream) = self.frontend.metadata.stream(lease.stream)? else {
            return Ok(None);
        };
        let Some(name) = self.ctx.caller.shown(&stream.name) else {
            return self
                .end(
                    grant,
                    failure(lease, "the worker's access token has no name for this stream"),
                )
                .await;
        };
        let reading = async {
            let mut options = options;
            loop {
                match self.read(&stream, name.clone(), &grant, lease_ms, options).await {
                    // The first records may be intact.
                    Err(error) if is_damage(&error) && options.count != Some(1) => options.count = Some(1),
                    read => return read,
                }
            }
        };
        let read = tokio::select! {
            biased;
            read = reading => read,
            ended = self.keep_lease(lease, lease_ms, &mut renewed) => return ended.map(|()| None),
        };
        let job = match read {
            Ok(job) => job,
            Err(error) => return self.end_unread(grant, &stream.name, error).await,
        };
        let Claimed {
            next,
            skipped,
            closed,
            ..
        } = job.claimed;
        if job.parts.is_empty() && skipped == 0 && !closed {
            return self.end(grant, QueueChange::Ack { lease, next }).await;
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
            _ if is_deleted(&error) => return self.end(grant, failure(lease, "the stream is deleted")).await,
            // Damaged records, or a missing or wrong key.
            (Some(ErrorCode::Storage | ErrorCode::BadHeader | ErrorCode::DecryptionFailed), None) => {
                failure(lease, &error.to_string())
            }
            // Other streams go first meanwhile.
            (Some(ErrorCode::Storage | ErrorCode::RateLimited), Some(delay)) => {
                let delay_ms = delay.as_millis() as u64;
                QueueChange::Release { lease, delay_ms }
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

    async fn end(&self, grant: Grant, change: QueueChange) -> Result<Option<Job>, ServiceError> {
        self.change(change).await?;
        grant.keep();
        Ok(None)
    }

    async fn read(
        &self,
        stream: &StreamRecord,
        name: StreamName,
        grant: &Grant,
        lease_ms: u64,
        options: ClaimOptions,
    ) -> Result<Job, ServiceError> {
        let request = ReadRequest {
            start: ReadStart::SeqNum(grant.next),
            clamp: true,
            limits: ReadLimits {
                count: options.count.map(|it| it as usize),
                ..ReadLimits::default()
            },
            wait: None,
        };
        // The claim may go on waiting afterwards, which must not keep this stream from expiring.
        let mut ctx = self.ctx.clone();
        ctx.holds = Some(Arc::default());
        let mut lookup = Lookup::of(&ctx, self.basin, stream);
        lookup.id.take_if(|_| planted(Bug::QueueReadByName));
        let limited = self.limited(&stream.name);
        // A worker that has stopped reading must not keep streams from the others for longer than its lease.
        let memory = self.frontend.read_memory(ctx.client(), options.rendering);
        let mut memory = memory.waiting_at_most(Duration::from_millis(lease_ms / 4));
        let (batch, view) = self
            .frontend
            .read_with_view(lookup, request, limited.as_ref(), &mut memory)
            .await?;
        self.ctx.exchange.read(batch.metered_bytes);
        let next: SeqNum = match batch.count {
            0 => grant.next.max(view.trim),
            _ => batch.end_seq(),
        };
        let claimed = Claimed {
            stream: name,
            tag: tag_text(stream.identity().tag),
            next,
            lease: grant.lease,
            attempt: grant.attempts.saturating_add(1),
            skipped: (next - batch.count as u64).saturating_sub(grant.next),
            closed: view.closed_at.is_some_and(|at| (grant.next..next).contains(&at)),
        };
        Ok(Job {
            claimed,
            parts: without_commands(&batch.parts)?,
            memory,
        })
    }
}

fn is_damage(error: &ServiceError) -> bool {
    error.code() == Some(ErrorCode::Storage) && error.retry_after().is_none()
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
