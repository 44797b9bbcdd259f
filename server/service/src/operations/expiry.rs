//! Streams that expire: late is allowed, early never.
//!
//! A stream's row has a deadline. A use that would outlast it commits a later one before it is answered, and a request
//! that finds it passed commits the deletion before it says so. `apply` lets only one of the two win.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millrace_api::bug::{Bug, planted};
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_api::name::{BasinName, StreamName};
use millrace_raft::command::{ExpireStream, RenewStream};
use millrace_raft::query::{StreamRecord, ttl_slack_ms};
use millrace_server_base::error::ServiceError;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::streams::stream_not_found;
use super::{Frontend, Lookup, change_error, read_error};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Bounds on the pause between two checks for an open session.
const PAUSE_MIN_MS: u64 = 200;
const PAUSE_MAX_MS: u64 = 60_000;

/// Makes the many readers of one stream share one command.
pub(super) struct DeadlineLocks([Mutex<()>; 256]);

impl Default for DeadlineLocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Mutex::new(())))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    /// Does not extend the TTL.
    Inspection,
    Request,
    /// Has used the stream all along, so it also extends a TTL that looks overdue.
    Session,
    /// The same ahead of time, so that the session's answers seldom wait for it.
    SessionTimer,
}

impl From<Lookup<'_>> for Use {
    fn from(lookup: Lookup<'_>) -> Self {
        if lookup.renews {
            Self::Request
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
    /// What has to be committed before this use of the stream is answered.
    pub(super) fn deadline_step(&self, record: &StreamRecord, used: Use) -> Option<Step> {
        let deadline_ms = record.deadline_ms.filter(|_| record.deletion.is_none())?;
        let (stream, ttl_ms) = (record.id, record.ttl_ms());
        if (ttl_ms.is_none() || matches!(used, Use::Inspection | Use::Request))
            && let Some(now_ms) = self.clock.time_for_age(ttl_ms.unwrap_or(0))
            && deadline_ms <= now_ms
        {
            return Some(Step::Expire(ExpireStream { stream, now_ms }));
        }
        let now_ms = self.clock.ttl_start_ms();
        let is_due = used != Use::Inspection && now_ms > renewal_due_ms(deadline_ms, ttl_ms?, used);
        is_due.then_some(Step::Renew(RenewStream { stream, now_ms }))
    }

    /// Renews or expires the stream if that is due. Fails if it is deleted.
    pub(super) async fn check_deadline(
        &self,
        mut record: Arc<StreamRecord>,
        used: Use,
    ) -> Result<Arc<StreamRecord>, ServiceError> {
        if self.deadline_step(&record, used).is_some() {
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
        let _turn = self.deadline_locks.0[usize::from(seen.id.0 as u8)].lock().await;
        loop {
            let latest = self
                .meta
                .state()
                .stream_by_id(seen.id)
                .map_err(|error| read_error(&error.into()))?;
            let latest = latest.ok_or_else(|| stream_not_found(&seen.name))?;
            match self.deadline_step(&latest, used) {
                None => return Ok(latest),
                Some(Step::Renew(_)) if planted(Bug::RenewalUncommitted) => return Ok(latest),
                Some(Step::Expire(_)) if planted(Bug::ExpiryUncommitted) => {
                    return Err(stream_not_found(&seen.name));
                }
                Some(Step::Renew(command)) => {
                    return Ok(self
                        .meta
                        .propose(command)
                        .await
                        .map_err(|error| change_error(&error))?
                        .stream);
                }
                // If a renewal has won, this use may still need its own.
                Some(Step::Expire(command)) => {
                    self.meta
                        .propose(command)
                        .await
                        .map_err(|error| change_error(&error))?;
                }
            }
        }
    }

    /// For a session on the stream. `None` if it never expires.
    pub(super) fn renewal(self: &Arc<Self>, basin: &BasinName, record: &StreamRecord) -> Option<Renewal> {
        record.deadline_ms?;
        let stream = Arc::new(UsedStream {
            frontend: self.clone(),
            names: (basin.clone(), record.name.clone()),
            id: record.id,
        });
        Some(Renewal {
            _timer: AbortOnDropHandle::new(tokio::spawn(stream.clone().watch())),
            stream,
        })
    }
}

/// The last time at which a use needs no renewal.
fn renewal_due_ms(deadline_ms: u64, ttl_ms: u64, used: Use) -> u64 {
    // This node's time may lag a little behind that of the node that expires the stream.
    let lead_ms = ttl_slack_ms(ttl_ms) / if used == Use::SessionTimer { 2 } else { 3 };
    deadline_ms.saturating_sub(ttl_ms).saturating_sub(lead_ms)
}

/// Extends a stream's TTL until it is dropped. A stream that expires at a fixed time is deleted then.
pub(super) struct Renewal {
    stream: Arc<UsedStream>,
    _timer: AbortOnDropHandle<()>,
}

impl Renewal {
    /// To be awaited before records are read or appended, because the timer may be failing. Cancel safe.
    pub fn confirm(&self) -> BoxFuture<'static, Result<(), ServiceError>> {
        let stream = self.stream.clone();
        Box::pin(async move { stream.check(Use::Session).await.map(drop) })
    }
}

struct UsedStream {
    frontend: Arc<Frontend>,
    names: (BasinName, StreamName),
    id: StreamId,
}

impl UsedStream {
    async fn check(&self, used: Use) -> Result<Arc<StreamRecord>, ServiceError> {
        let (basin, name) = &self.names;
        let found = self
            .frontend
            .look_up(basin, name)?
            .filter(|record| record.id == self.id);
        self.frontend
            .check_deadline(found.ok_or_else(|| stream_not_found(name))?, used)
            .await
    }

    async fn watch(self: Arc<Self>) {
        let clock = &self.frontend.clock;
        loop {
            // Boxed, so that the tasks of many waiting readers are small.
            let pause_ms = match Box::pin(self.check(Use::SessionTimer)).await {
                Ok(record) => match (record.deadline_ms, record.ttl_ms()) {
                    (Some(deadline_ms), Some(ttl_ms)) => {
                        let due_ms = renewal_due_ms(deadline_ms, ttl_ms, Use::SessionTimer) + 1;
                        due_ms.saturating_sub(clock.ttl_start_ms())
                    }
                    (Some(deadline_ms), None) => deadline_ms.saturating_sub(clock.later_ms()),
                    (None, _) => return,
                },
                Err(error) if error.code().is_some_and(ErrorCode::retryable) => 0,
                Err(_) => return,
            };
            sleep(Duration::from_millis(pause_ms.clamp(PAUSE_MIN_MS, PAUSE_MAX_MS))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lagging_clock_renews_in_time_and_a_renewal_is_not_due_again_at_once() {
        const LAG_MS: u64 = 300;
        for ttl_ms in [0, 1000, 3_600_000] {
            for used in [Use::Request, Use::Session, Use::SessionTimer] {
                let deadline_ms = ttl_ms + ttl_slack_ms(ttl_ms);
                let due_ms = renewal_due_ms(deadline_ms, ttl_ms, used);
                assert!(due_ms + LAG_MS + ttl_ms <= deadline_ms);
                assert!(due_ms >= 500);
            }
        }
    }
}
