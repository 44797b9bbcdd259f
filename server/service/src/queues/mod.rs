//! Queues: workers claim streams, and acknowledge their records in order.
//!
//! Positions and leases are in the metadata, so any node serves any request. All changes go through the node's
//! [`Dispatcher`]. [`Watches`] creates queues.
//!
//! An acknowledgement or a failure is never refused for a rate.

mod claim;
mod dispatcher;
mod lane;
mod list;
mod monitoring;
mod read;
mod rotation;
mod seek;

use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::error::ErrorCode;
use millrace_api::json::{AckRequest, FailRequest, Lease, alarm_time};
use millrace_api::limits::{LEASE_DEFAULT, LEASE_MAX, QUEUE_ERROR_LEN_MAX, RETRY_DELAY_MAX};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::SeqNum;
use millrace_metadata::command::{QueueChange, QueueOutcome};
use millrace_metadata::query::StreamRecord;
use millrace_metadata::record::queue::QueueRow;
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::Limited;
use tokio::time::{Instant, sleep};

pub use self::claim::{ClaimOptions, Job};
pub use self::dispatcher::Dispatcher;
pub use self::monitoring::register;
use crate::context::RequestContext;
use crate::metadata::read_error;
use crate::operations::{Frontend, Lookup, stream_not_found};
use crate::queue_inbox::{Answer, Grant};
use crate::watches::Watches;

/// How long a change waits for its outcome. It covers an election.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the end of a lease waits for a tail that it can do without.
const TAIL_TIMEOUT: Duration = Duration::from_secs(1);
const NO_PROGRESS: &str = "acknowledged without progress";

/// One request's operations on a live queue. Names are whole, except in responses.
pub struct Queue<'a> {
    frontend: &'a Arc<Frontend>,
    ctx: &'a RequestContext,
    basin: &'a BasinName,
    record: Arc<StreamRecord>,
}

impl<'a> Queue<'a> {
    /// `None` if the stream is not a queue. Fails if it does not exist.
    pub async fn find(
        frontend: &'a Arc<Frontend>,
        ctx: &'a RequestContext,
        basin: &'a BasinName,
        name: &StreamName,
    ) -> Result<Option<Self>, ServiceError> {
        frontend.admit()?;
        let is_live = |record: &Arc<StreamRecord>| record.deletion.is_none();
        let mut found = frontend
            .look_up(basin, name)
            .ok()
            .flatten()
            .filter(|it| is_live(it) && it.is_queue());
        if found.is_none() {
            frontend.metadata.linearize().await?;
            found = frontend.look_up(basin, name)?.filter(is_live);
        }
        let record = found.ok_or_else(|| stream_not_found(name))?;
        Ok(record.is_queue().then_some(Self {
            frontend,
            ctx,
            basin,
            record,
        }))
    }

    pub fn prefix(&self) -> &str {
        self.record.watch.as_ref().map_or("", |it| &it.spec.prefix)
    }

    /// On `Ok`, the position and the alarm are durable, and the lease has ended. Unless it advances or consumes an alarm,
    /// it is a failure, or the job would return at once, for ever.
    pub async fn ack(&self, request: AckRequest) -> Result<(), ServiceError> {
        self.with_lease(self.acknowledgement(request).await?).await
    }

    async fn acknowledgement(
        &self,
        AckRequest {
            lease,
            next,
            alarm_at,
        }: AckRequest,
    ) -> Result<QueueChange, ServiceError> {
        let alarm_ms = self.alarm_ms(alarm_at).await?;
        let row = self.leased_row(lease).await?;
        let position = row.next;
        if next == position && !row.has_due_alarm() && !planted(Bug::QueueStalledAckIsFree) {
            if alarm_ms.is_some() {
                return Err(ServiceError::invalid(
                    "an ack with `alarm_at` must move `next` or consume an alarm; acknowledge the records and read \
                     them again when the alarm is due, or use `fail` with `retry_secs`",
                ));
            }
            return self.failure_of(lease, &row, NO_PROGRESS, None).await;
        }
        if next < position {
            let why = format!(
                "`next` must be at least the committed position {position} (got {next}); to go back, use seek"
            );
            return Err(ServiceError::invalid(why));
        }
        let stream = self
            .frontend
            .metadata
            .stream(lease.stream)?
            .ok_or_else(lease_lost)?;
        let tail = self.tail_up_to(&stream, next).await?.ok_or_else(lease_lost)?;
        if tail < next {
            return Err(ServiceError::invalid(format!(
                "`next` must be at most the stream's tail {tail} (got {next})"
            )));
        }
        let tail = if next > stream.tail.seq_num {
            self.takes_tails().then_some(tail)
        } else {
            self.tail_if_near(&stream, next.max(row.retry_end)).await
        };
        Ok(QueueChange::Ack {
            lease,
            next,
            tail,
            alarm_ms,
        })
    }

    /// The time to store for a requested alarm.
    async fn alarm_ms(&self, requested: Option<u64>) -> Result<Option<u64>, ServiceError> {
        let Some(requested) = requested else {
            return Ok(None);
        };
        self.frontend
            .metadata
            .require_feature("alarm_at", Feature::Alarms)
            .await?;
        alarm_time(requested, self.frontend.clock.time_for_expiry())
            .map(Some)
            .map_err(ServiceError::invalid)
    }

    pub async fn extend(&self, lease: Lease, lease_secs: Option<u32>) -> Result<(), ServiceError> {
        let lease_ms = lease_ms(lease_secs)?;
        let until_ms = self.leased_row(lease).await?.state.timer_ms();
        // Appends that use up the rate must not cost a worker its lease.
        let is_due = until_ms < Some(self.frontend.clock.time_for_expiry() + lease_ms * 3 / 4);
        let _exempt = match self.take_batch() {
            Err(limited) if is_due => Some(self.frontend.queue_inbox.exempt_extension(lease).ok_or(limited)?),
            taken => taken.map(|()| None)?,
        };
        self.with_lease(QueueChange::Extend { lease, lease_ms }).await
    }

    pub async fn fail(
        &self,
        FailRequest {
            lease,
            error,
            retry_secs,
        }: FailRequest,
    ) -> Result<(), ServiceError> {
        if let Some(secs) = retry_secs.map(u64::from) {
            let most = RETRY_DELAY_MAX.as_secs();
            if secs > most {
                return Err(ServiceError::invalid(format!(
                    "retry_secs must be at most {most} (got {secs}); to wait longer, acknowledge the records with an alarm, and \
                     read them again when it is due"
                )));
            }
            self.frontend
                .metadata
                .require_feature("retry_secs", Feature::Alarms)
                .await?;
        }
        let (row, error) = (self.leased_row(lease).await?, error.unwrap_or_default());
        self.with_lease(self.failure_of(lease, &row, &error, retry_secs).await?)
            .await
    }

    async fn failure_of(
        &self,
        lease: Lease,
        row: &QueueRow,
        error: &str,
        retry_secs: Option<u32>,
    ) -> Result<QueueChange, ServiceError> {
        let tail = match self.frontend.metadata.stream(lease.stream)? {
            Some(stream) => self.tail_if_near(&stream, row.job_end()).await,
            None => None,
        };
        Ok(QueueChange::Fail {
            lease,
            error: stored_error(error),
            tail,
            delay_ms: retry_secs.map(|secs| u64::from(secs) * 1000),
        })
    }

    /// Ends the lease of a job that has not reached its worker, without counting an attempt.
    pub async fn release(&self, lease: Lease) -> Result<(), ServiceError> {
        self.leased_row(lease).await?;
        self.with_lease(QueueChange::release(lease, 0)).await
    }

    /// Refuses a lease that has ended, so that it costs no entry.
    async fn leased_row(&self, lease: Lease) -> Result<QueueRow, ServiceError> {
        let read = || {
            let row = self.frontend.meta.state().queue_row(self.record.id, lease.stream);
            let row = row.map_err(|error| read_error(&error.into()))?;
            Ok::<_, ServiceError>(
                row.filter(|it| it.state.is_leased_with(lease.nonce) || planted(Bug::QueueStaleLease)),
            )
        };
        if let Some(row) = read()? {
            return Ok(row);
        }
        self.frontend.metadata.linearize().await?;
        read()?.ok_or_else(lease_lost)
    }

    /// The stream's tail, or any known tail that reaches `wanted`. `None` if the stream is deleted.
    async fn tail_up_to(
        &self,
        stream: &StreamRecord,
        wanted: SeqNum,
    ) -> Result<Option<SeqNum>, ServiceError> {
        if wanted <= stream.tail.seq_num {
            return Ok(Some(stream.tail.seq_num));
        }
        match self.frontend.view(Lookup::of(self.ctx, self.basin, stream)).await {
            Err(error) if is_deleted(&error) => Ok(None),
            found => found.map(|(_, view)| Some(view.tail.seq_num)),
        }
    }

    /// The tail for the end of a lease. `None` if flushed records follow `position` anyway, or the owner does not answer.
    async fn tail_if_near(&self, stream: &StreamRecord, position: SeqNum) -> Option<SeqNum> {
        if position < stream.tail.seq_num || !self.takes_tails() {
            return None;
        }
        if stream.open.is_none() {
            return Some(stream.tail.seq_num);
        }
        let view = Watches::of(self.frontend).view_by(stream, Instant::now() + TAIL_TIMEOUT);
        view.await.map(|it| it.tail.seq_num)
    }

    /// Whether the end of a lease may carry the stream's tail, which acts as a wake-up.
    fn takes_tails(&self) -> bool {
        self.has(Feature::QueueJobEnds) && self.record.watch.as_ref().is_some_and(|it| !it.outbox_only)
    }

    /// By this node's metadata, which may learn of a new version a moment late.
    fn has(&self, feature: Feature) -> bool {
        self.frontend.meta.version().is_ok_and(|it| it.has(feature))
    }

    fn limited(&self, stream: &StreamName) -> Option<Limited> {
        self.frontend
            .limits
            .on(self.ctx.caller.lineage(), self.basin, stream)
    }

    fn take_batch(&self) -> Result<(), ServiceError> {
        self.limited(&self.record.name)
            .map_or(Ok(()), |it| it.take_batch())
    }

    async fn with_lease(&self, change: QueueChange) -> Result<(), ServiceError> {
        self.ctx.revocation.submitting();
        match self.change(change).await? {
            Answer::Other(QueueOutcome::Done) => Ok(()),
            _ => Err(lease_lost()),
        }
    }

    async fn change(&self, change: QueueChange) -> Result<Answer, ServiceError> {
        let unknown = |why| {
            ServiceError::new(
                ErrorCode::Unavailable,
                format!("{why}; the request may have been applied"),
            )
        };
        tokio::select! {
            biased;
            answer = self.submit(change, false) => answer,
            () = sleep(CHANGE_TIMEOUT) => Err(unknown("timed out waiting for the metadata group")),
            () = self.frontend.lifecycle.refusing() => Err(unknown("this node is stopping")),
        }
    }

    /// Cancel safe: a lease that is granted later is returned.
    async fn submit(&self, change: QueueChange, waits: bool) -> Result<Answer, ServiceError> {
        let key = (self.record.basin, self.record.id);
        match self.frontend.queue_inbox.submit(key, change, waits).await {
            Ok(Ok(Answer::Other(QueueOutcome::QueueGone))) => Err(stream_not_found(&self.record.name)),
            Ok(answer) => answer,
            Err(_) => Err(ServiceError::new(ErrorCode::Unavailable, "this node is stopping")),
        }
    }
}

impl Answer {
    fn into_grant(self) -> Option<Grant> {
        match self {
            Self::Granted(grant) => Some(grant),
            Self::Other(_) => None,
        }
    }
}

fn lease_ms(secs: Option<u32>) -> Result<u64, ServiceError> {
    let (secs, most) = (
        secs.map_or(LEASE_DEFAULT.as_secs(), u64::from),
        LEASE_MAX.as_secs(),
    );
    if !(1..=most).contains(&secs) {
        return Err(ServiceError::invalid(format!(
            "lease_secs must be from 1 to {most} (got {secs})"
        )));
    }
    Ok(secs * 1000)
}

fn stored_error(error: &str) -> String {
    error[..error.floor_char_boundary(QUEUE_ERROR_LEN_MAX)].to_owned()
}

fn lease_lost() -> ServiceError {
    let why = "the lease has ended: it was already used, it has expired, a seek has ended it, or its stream was deleted; claim again";
    ServiceError::new(ErrorCode::LeaseLost, why)
}

fn is_deleted(error: &ServiceError) -> bool {
    use ErrorCode::*;
    matches!(
        error.code(),
        Some(StreamNotFound | StreamDeletionPending | BasinNotFound | BasinDeletionPending)
    )
}
