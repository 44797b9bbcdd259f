//! A job, and what its handler asks for when it ends.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use millrace_api::grpc::ClaimResponse;
use millrace_api::json::alarm_time;
use millrace_api::limits::RETRY_DELAY_MAX;

use super::whole_secs;
use crate::{Error, ReadBatch, SeqNum, SequencedRecord, Timestamp};

/// The next records of one stream, and the lease on it.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Job {
    /// The stream's name, as the worker's token sees it.
    pub stream: String,
    /// With the name and a sequence number, it identifies a record, also after a deletion or a restore.
    pub tag: String,
    /// The records, without commands. It can be empty, as when an alarm is due or the job only reports `skipped` or
    /// `closed`.
    pub records: Vec<SequencedRecord>,
    /// The position that acknowledges the whole job.
    pub next: SeqNum,
    /// Identifies the lease. It is also a valid [`FencingToken`](crate::FencingToken).
    pub lease: String,
    /// 1, plus the failures since the stream's last progress.
    pub attempt: u32,
    /// The number of records, other than commands, that were trimmed or had expired before they could be delivered.
    pub skipped: u64,
    /// Whether the stream was [closed](crate::Stream::close) after these records.
    pub closed: bool,
    /// The cluster's time at the claim, in milliseconds since the Unix epoch. Compare deadlines with this, and not with
    /// the worker's clock. `None` below [cluster version](crate#older-servers) 7, which has no alarms.
    pub now: Option<Timestamp>,
    /// The stream's alarm. If it is at or before `now`, acknowledging this job consumes it.
    pub alarm_at: Option<Timestamp>,
    pub(super) requests: Requests,
}

/// What the handler has asked for. Clones of a job share it.
#[derive(Debug, Clone, Default)]
pub(super) struct Requests {
    claimed_at: Option<Timestamp>,
    values: Arc<Mutex<Values>>,
}

#[derive(Debug, Default)]
struct Values {
    alarm_at: Option<Timestamp>,
    retry_after: Option<Duration>,
}

/// They are no part of the delivery.
impl PartialEq for Requests {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Requests {
    fn values(&self) -> MutexGuard<'_, Values> {
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if the server would refuse or ignore the alarm.
    pub(super) fn alarm_at(&self) -> Result<Option<Timestamp>, Error> {
        let Some(at) = self.values().alarm_at else {
            return Ok(None);
        };
        let now = self
            .claimed_at
            .ok_or_else(|| Error::invalid("alarms need cluster version 7"))?;
        alarm_time(at, now).map(Some).map_err(Error::invalid)
    }

    pub(super) fn retry_secs(&self) -> Option<u32> {
        let delay = self.claimed_at.and(self.values().retry_after);
        delay.map(|it| whole_secs(it.min(RETRY_DELAY_MAX)))
    }
}

impl Job {
    /// Asks for a job of this stream at `time`, in milliseconds since the Unix epoch and at most 366 days ahead, even if it
    /// has no new records. [`Queue::work`](crate::Queue::work) and [`Queue::ack_job`](crate::Queue::ack_job) store it with the
    /// acknowledgement.
    ///
    /// A stream has one alarm, and the earliest time wins. So keep deadlines in records, and check them in every job.
    pub fn set_alarm(&self, time: Timestamp) {
        let alarm_at = &mut self.requests.values().alarm_at;
        *alarm_at = Some(alarm_at.map_or(time, |it| it.min(time)));
    }

    /// Returns whether `time` had come at the claim. If not, it [sets the alarm](Self::set_alarm).
    pub fn reached(&self, time: Timestamp) -> bool {
        let is_reached = self.now.is_some_and(|now| time <= now);
        if !is_reached {
            self.set_alarm(time);
        }
        is_reached
    }

    /// Replaces the delay before the next attempt if this job fails. It is rounded up to a second, and is at most an hour.
    /// Below cluster version 7, the usual delay applies.
    pub fn retry_after(&self, delay: Duration) {
        self.requests.values().retry_after = Some(delay);
    }

    pub(super) fn of(reply: ClaimResponse) -> Result<Option<Self>, Error> {
        if reply.lease.is_empty() {
            return Ok(None);
        }
        Ok(Some(Self {
            stream: reply.stream,
            tag: reply.tag,
            records: ReadBatch::decode(reply.batch)?.into_records(),
            next: reply.next,
            lease: reply.lease,
            attempt: reply.attempt,
            skipped: reply.skipped,
            closed: reply.closed,
            now: reply.now,
            alarm_at: reply.alarm_at,
            requests: Requests {
                claimed_at: reply.now,
                values: Arc::default(),
            },
        }))
    }
}
