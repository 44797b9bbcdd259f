//! Requests to streams that expire: late is allowed, early never.
//!
//! A request holds its stream from arrival to answer, which renews a TTL in the background. If the deadline does not
//! cover the request, it also waits for a renewal. A request that finds the stream expired commits the deletion before it
//! says so, and `apply` lets only one of the two win. [`millrace_server_base::ttl`] decides what has expired.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use millrace_api::bug::{Bug, planted};
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::command::{ExpireStream, RenewStream};
use millrace_metadata::query::StreamRecord;
use millrace_server_base::deletions::Cause;
use millrace_server_base::error::ServiceError;
use millrace_server_base::ttl::{Arrival, Hold, needs_renewal};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::streams::stream_not_found;
use super::{Frontend, Lookup, change_error, read_error};
use crate::context::RequestContext;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Bounds on the pause between two checks of a session for its stream's fixed end.
const PAUSE_MIN_MS: u64 = 200;
const PAUSE_MAX_MS: u64 = 60_000;

/// One lock per stream, so that its many requests share one command.
#[derive(Default)]
pub(super) struct DeadlineLocks {
    locks: BTreeMap<StreamId, Arc<tokio::sync::Mutex<()>>>,
    /// Unused locks are pruned above this count.
    prune_above: usize,
}

impl DeadlineLocks {
    fn of(&mut self, stream: StreamId) -> Arc<tokio::sync::Mutex<()>> {
        if self.locks.len() > self.prune_above {
            self.locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            self.prune_above = 2 * self.locks.len();
        }
        self.locks.entry(stream).or_default().clone()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    /// Does not extend the TTL.
    Inspection,
    Records,
}

impl From<Lookup<'_>> for Use {
    fn from(lookup: Lookup<'_>) -> Self {
        if lookup.renews {
            Self::Records
        } else {
            Self::Inspection
        }
    }
}

pub(super) enum Step {
    Renew(RenewStream),
    Expire(ExpireStream),
}

impl Frontend {
    /// Holds the stream before the request waits for its body, memory or a limit. Only the first call looks it up.
    pub(crate) fn hold_on_arrival(&self, ctx: &RequestContext, basin: &BasinName, stream: &StreamName) {
        if ctx.holds.as_ref().is_some_and(|it| !it.has_arrived.swap(true, Ordering::Relaxed))
            // The operation reports a failed lookup.
            && let Ok(Some(record)) = self.look_up(basin, stream)
        {
            self.hold(Lookup::existing(ctx, basin, stream), &record, None);
        }
    }

    /// Counts the stream as used until the request ends.
    pub(super) fn hold(&self, lookup: Lookup<'_>, record: &StreamRecord, arrival: Option<&Arrival>) {
        // Retries must not keep an abandoned fork alive.
        if !lookup.renews || record.ttl_ms().is_none() || record.is_forking() {
            return;
        }
        let hold = || self.ttls.hold(record, arrival);
        let Some(request) = lookup
            .ctx
            .holds
            .as_ref()
            .filter(|_| !planted(Bug::WaitingIsNotUse))
        else {
            return drop(hold());
        };
        let mut holds = request.holds.lock();
        if !holds.iter().any(|hold| hold.stream == record.id) {
            holds.extend(hold());
        }
    }

    /// The command to commit before this use of the stream is answered.
    pub(super) fn deadline_step(
        &self,
        record: &StreamRecord,
        used: Use,
    ) -> Result<Option<Step>, ServiceError> {
        if record.deadline_ms.is_none() {
            return Ok(None);
        }
        self.deadline_step_at(record, used, self.clock.ttl_start_ms())
    }

    fn deadline_step_at(
        &self,
        record: &StreamRecord,
        used: Use,
        used_ms: u64,
    ) -> Result<Option<Step>, ServiceError> {
        let expiry = self
            .ttls
            .expiry(record)
            .map_err(|error| read_error(&error.into()))?;
        // An unfinished creation is left to the retention task, since this request may finish it.
        if let Some(command) =
            expiry.filter(|it| record.deletion.is_none() && record.deadline_ms <= Some(it.now_ms))
        {
            return Ok(Some(Step::Expire(command)));
        }
        let is_due = used == Use::Records && needs_renewal(record, used_ms);
        Ok(is_due.then(|| {
            Step::Renew(RenewStream {
                stream: record.id,
                now_ms: self.clock.ttl_start_ms().max(used_ms),
            })
        }))
    }

    /// Renews or expires the stream if that is due. Fails if it is deleted.
    pub(super) async fn check_deadline(
        &self,
        mut record: Arc<StreamRecord>,
        used: Use,
    ) -> Result<Arc<StreamRecord>, ServiceError> {
        if self.deadline_step(&record, used)?.is_some() {
            let why = "failed to update the stream's expiry in the metadata; retry";
            record = match timeout(COMMIT_TIMEOUT, self.commit_deadline(&record, used)).await {
                Ok(Ok(latest)) => Arc::new(latest),
                Ok(Err(error)) if !error.may_have_happened() => return Err(error),
                _ => return Err(ServiceError::new(ErrorCode::HotServer, why)),
            };
        }
        if record.deletion.is_some() {
            return Err(self.deleting(&record).await);
        }
        Ok(record)
    }

    async fn commit_deadline(&self, seen: &StreamRecord, used: Use) -> Result<StreamRecord, ServiceError> {
        let (used_ms, lock) = (self.clock.ttl_start_ms(), self.deadline_locks.lock().of(seen.id));
        let _turn = lock.lock().await;
        loop {
            let latest = self
                .meta
                .state()
                .stream_by_id(seen.id)
                .map_err(|error| read_error(&error.into()))?;
            let latest = latest.ok_or_else(|| stream_not_found(&seen.name))?;
            let committed = match self.deadline_step_at(&latest, used, used_ms)? {
                None => return Ok(latest),
                Some(Step::Renew(_)) if planted(Bug::RenewalUncommitted) => return Ok(latest),
                Some(Step::Expire(_)) if planted(Bug::ExpiryUncommitted) => {
                    return Err(stream_not_found(&seen.name));
                }
                Some(Step::Renew(command)) => self.ttls.renew(command).await,
                // If a renewal has won, this use may still need its own.
                Some(Step::Expire(command)) => {
                    self.delete_unasked(command.into(), vec![(&latest, Cause::of_expiry(&latest))])
                        .await
                }
            };
            committed.map_err(|error| change_error(&error))?;
        }
    }

    /// For a session on the stream. `None` if it never expires.
    pub(super) fn renewal(self: &Arc<Self>, basin: &BasinName, record: &StreamRecord) -> Option<Renewal> {
        let deadline_ms = record.deadline_ms?;
        let stream = Arc::new(UsedStream {
            frontend: self.clone(),
            names: (basin.clone(), record.name.clone()),
            id: record.id,
        });
        let timer = || AbortOnDropHandle::new(tokio::spawn(stream.clone().expire_at(deadline_ms)));
        Some(Renewal {
            _hold: self.ttls.hold(record, None),
            _timer: record.ttl_ms().is_none().then(timer),
            stream,
        })
    }
}

/// Extends a stream's TTL until it is dropped. A stream that expires at a fixed time is deleted then.
pub(super) struct Renewal {
    stream: Arc<UsedStream>,
    _hold: Option<Hold>,
    _timer: Option<AbortOnDropHandle<()>>,
}

impl Renewal {
    /// To be awaited before records are read or appended, because background renewals may be failing. Cancel safe.
    pub fn confirm(&self) -> BoxFuture<'static, Result<(), ServiceError>> {
        let stream = self.stream.clone();
        Box::pin(async move { stream.check().await })
    }
}

struct UsedStream {
    frontend: Arc<Frontend>,
    names: (BasinName, StreamName),
    id: StreamId,
}

impl UsedStream {
    async fn check(&self) -> Result<(), ServiceError> {
        let (basin, name) = &self.names;
        let found = self
            .frontend
            .look_up(basin, name)?
            .filter(|record| record.id == self.id);
        let found = found.ok_or_else(|| stream_not_found(name))?;
        self.frontend.check_deadline(found, Use::Records).await.map(drop)
    }

    async fn expire_at(self: Arc<Self>, deadline_ms: u64) {
        loop {
            let pause_ms = deadline_ms.saturating_sub(self.frontend.clock.later_ms());
            sleep(Duration::from_millis(pause_ms.clamp(PAUSE_MIN_MS, PAUSE_MAX_MS))).await;
            // Boxed, so that the tasks of many waiting readers are small.
            let checked = Box::pin(self.check()).await;
            if checked.is_err_and(|error| !error.code().is_some_and(ErrorCode::retryable)) {
                return;
            }
        }
    }
}
