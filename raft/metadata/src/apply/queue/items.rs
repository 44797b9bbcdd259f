//! The items of [`ChangeQueues`]: wake-ups, leases and seeks.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_api::json::Lease;
use millrace_api::limits::QUEUE_ERROR_LEN_MAX;
use millrace_api::position::SeqNum;

use super::editor::{Editor, Queue};
use crate::apply::Outcome;
use crate::command::{ChangeQueues, QUEUE_ITEMS_MAX, QueueChange, QueueOutcome, Response};
use crate::error::StoreError;
use crate::query::View;
use crate::record::StreamRecord;
use crate::record::queue::{QueueRow, RowState, TIMER_AHEAD_MAX_MS};
use crate::refused::Refused;
use crate::state::table::{QueueTickets, ReadTable, Streams, Table};
use crate::state::txn::Txn;
use crate::version::Feature;

/// Leases and delays that one claim ends. More than one, so that they cannot pile up while claims come.
const DUE_PER_CLAIM: usize = 4;
const PURGED_PER_ITEM: usize = 256;
const DELAY_MIN_MS: u64 = 1000;
const DELAY_MAX_MS: u64 = 300_000;
/// How far a claim looks for the next alarm, which bounds the deleted keys that it passes.
const ALARM_SCAN_MS: u64 = 3_600_000;
const EXPIRED: &str = "the lease expired";

pub fn change(txn: &mut Txn<'_>, c: &ChangeQueues) -> Outcome<Response> {
    if c.items.len() > QUEUE_ITEMS_MAX {
        let why = format!("{} items; at most {QUEUE_ITEMS_MAX}", c.items.len());
        return Err(Refused::Invalid(why).into());
    }
    let (version, mut outcomes) = (txn.version()?, Vec::with_capacity(c.items.len()));
    let (mut editor, counts_removed) = (
        Editor::at(version, Some(c.now_ms)),
        version.has(Feature::QueueSkips),
    );
    for item in &c.items {
        outcomes.push(match editor.open(txn, item.queue)? {
            Some(queue) => Step {
                txn: &mut *txn,
                queue,
                now_ms: c.now_ms,
                counts_removed,
            }
            .apply(&item.change)?,
            None => QueueOutcome::QueueGone,
        });
    }
    editor.save(txn)?;
    Ok(Response::QueuesChanged(outcomes))
}

struct Step<'s, 'a> {
    txn: &'s mut Txn<'a>,
    queue: &'s mut Queue,
    now_ms: u64,
    counts_removed: bool,
}

type Applied = Result<QueueOutcome, StoreError>;

impl Step<'_, '_> {
    fn apply(&mut self, change: &QueueChange) -> Applied {
        let is_deleted = self.queue.record.deletion.is_some();
        match change {
            QueueChange::Purge if is_deleted => self.purge(),
            _ if is_deleted => Ok(QueueOutcome::QueueGone),
            QueueChange::Purge => Ok(QueueOutcome::NoWork),
            QueueChange::Wake { stream, tail } => self.wake(*stream, *tail),
            QueueChange::Claim {
                nonce,
                lease_ms,
                job_len,
                worker,
            } => self.claim(*nonce, *lease_ms, *job_len, worker),
            QueueChange::Seek {
                stream,
                next,
                expected,
                alarm_ms,
                force,
            } => self.seek(*stream, *next, *expected, *alarm_ms, *force),
            QueueChange::Ack {
                lease,
                next,
                tail,
                alarm_ms,
            } => self.ack(*lease, *next, *tail, *alarm_ms),
            QueueChange::Extend { lease, lease_ms } => self.with_lease(*lease, |step, row| {
                // An extension that is committed late must not undo a newer one.
                let left_ms = row.state.timer_ms().unwrap_or(0).saturating_sub(step.now_ms);
                let kept_ms = if left_ms < TIMER_AHEAD_MAX_MS { left_ms } else { 0 };
                let state = step.leased(lease.nonce, kept_ms.max(*lease_ms));
                Some(QueueRow { state, ..row })
            }),
            QueueChange::Fail {
                lease,
                error,
                tail,
                delay_ms,
            } => self.with_lease(*lease, |step, row| {
                let delay_ms = delay_ms.unwrap_or((DELAY_MIN_MS << row.attempts.min(16)).min(DELAY_MAX_MS));
                let until_ms = step.now_ms.saturating_add(delay_ms);
                Some(retrying_before(
                    step.failed(row, error, RowState::Delayed { until_ms }),
                    *tail,
                ))
            }),
            QueueChange::Skip { lease, end, commands } => self.with_lease(*lease, |step, mut row| {
                row.add_commands(commands);
                step.queue.count_removed(lease.stream, &mut row, *end);
                Some(row)
            }),
            QueueChange::Release {
                lease,
                delay_ms,
                keeps_turn,
            } => self.with_lease(*lease, |step, row| {
                let until_ms = step.now_ms.saturating_add(DELAY_MAX_MS.min(*delay_ms));
                let state = match delay_ms {
                    0 if *keeps_turn => step.queue.ready_first(),
                    0 => step.queue.ready(),
                    _ => RowState::Delayed { until_ms },
                };
                Some(QueueRow { state, ..row })
            }),
        }
    }

    /// `None` unless the queue delivers the stream.
    fn delivered(&self, stream: StreamId) -> Result<Option<StreamRecord>, StoreError> {
        let record = self.txn.row::<Streams>(&stream)?;
        Ok(record.filter(|it| self.queue.record.delivers(it)))
    }

    /// Counts what was trimmed during a lease that has ended.
    fn count_trimmed(&mut self, stream: StreamId, row: &mut QueueRow) -> Result<(), StoreError> {
        if self.counts_removed
            && let Some(record) = self.delivered(stream)?
        {
            self.queue.count_removed(stream, row, record.trim);
        }
        Ok(())
    }

    fn wake(&mut self, stream: StreamId, tail: SeqNum) -> Applied {
        let (old, row) = match self.queue.row(self.txn, stream)? {
            Some(row) if row.state == RowState::Ahead => (Some(row.indexed()), row),
            Some(_) => return Ok(QueueOutcome::Done),
            None => match self.delivered(stream)? {
                Some(record) => (None, QueueRow::at(record.tail.seq_num, RowState::Ahead)),
                None => return Ok(QueueOutcome::StreamGone),
            },
        };
        let next = row.next;
        if next < tail {
            let row = self.queue.readied(row.moved_to(next));
            self.queue.put(self.txn, stream, old, Some(row));
        }
        Ok(QueueOutcome::Done)
    }

    fn claim(&mut self, nonce: u64, lease_ms: u64, job_len: u32, worker: &str) -> Applied {
        for stream in self.due()? {
            let mut row = self.indexed_row(stream)?;
            let (old, ready) = (row.indexed(), self.queue.ready());
            if matches!(old.state, RowState::Leased { .. }) {
                self.queue.expired_leases += 1;
                row = self.failed(row, EXPIRED, ready);
                self.count_trimmed(stream, &mut row)?;
            } else {
                row.state = ready;
            }
            self.queue.put(self.txn, stream, Some(old), Some(row));
        }
        let Some(stream) = self.take_next()? else {
            return Ok(QueueOutcome::NoWork);
        };
        let mut row = self.indexed_row(stream)?;
        let old = row.indexed();
        (row.state, row.job_len, row.worker) = (self.leased(nonce, lease_ms), job_len, worker.to_owned());
        let QueueRow { next, attempts, .. } = row;
        self.queue.put(self.txn, stream, Some(old), Some(row));
        Ok(QueueOutcome::Granted {
            stream,
            next,
            attempts,
        })
    }

    /// A few streams whose timers are due. The caller removes those timers.
    fn due(&mut self) -> Result<Vec<StreamId>, StoreError> {
        let (view, id, state) = (View::new(&*self.txn), self.queue.record.id, &mut self.queue.state);
        if !state.has_timers() {
            return Ok(Vec::new());
        }
        let end_ms = self.now_ms.saturating_add(1);
        let mut due = view.queue_timers(id, state.earliest_ms..end_ms, DUE_PER_CLAIM)?;
        state.earliest_ms = due
            .get(DUE_PER_CLAIM - 1)
            .map_or(end_ms.max(state.earliest_ms), |it| it.0);
        let far_ms = end_ms.saturating_add(TIMER_AHEAD_MAX_MS);
        let far = view.queue_timers(id, far_ms..state.latest_ms.saturating_add(1), DUE_PER_CLAIM)?;
        if far.len() < DUE_PER_CLAIM {
            state.latest_ms = state.latest_ms.min(far_ms - 1);
        }
        due.extend(far);
        Ok(due.into_iter().map(|(_, stream)| stream).collect())
    }

    /// Due alarms and ready streams take turns, so that neither can hold up the other.
    fn take_next(&mut self) -> Result<Option<StreamId>, StoreError> {
        let is_alarms_turn = !self.queue.state.took_alarm || self.queue.state.counts.ready == 0;
        let alarm = if is_alarms_turn { self.take_alarm()? } else { None };
        self.queue.state.took_alarm = alarm.is_some();
        alarm.map_or_else(|| self.take_ticket(), |stream| Ok(Some(stream)))
    }

    /// The idle stream whose alarm has been due longest. The caller removes it from the index.
    fn take_alarm(&mut self) -> Result<Option<StreamId>, StoreError> {
        let (id, state) = (self.queue.record.id, &mut self.queue.state);
        if !state.may_have_due_alarms(self.now_ms) {
            return Ok(None);
        }
        let end_ms = self.now_ms.saturating_add(ALARM_SCAN_MS);
        let first = View::new(&*self.txn).due_alarms(id, state, end_ms, 1)?.pop();
        (state.alarm_floor_ms, state.alarm_floor_stream) =
            first.map_or((end_ms, None), |(ms, stream)| (ms, Some(stream)));
        Ok(first
            .filter(|(ms, _)| *ms <= self.now_ms)
            .map(|(_, stream)| stream))
    }

    /// The stream that has been ready longest. The caller removes its ticket.
    fn take_ticket(&mut self) -> Result<Option<StreamId>, StoreError> {
        let (id, state) = (self.queue.record.id, &mut self.queue.state);
        if state.counts.ready == 0 {
            return Ok(None);
        }
        // Tickets have few gaps, and a scan costs several times as much.
        let (first, end) = ((id, state.first_ticket), (id, state.next_ticket));
        let found = match self.txn.row::<QueueTickets>(&first)? {
            Some(stream) => Some((first, stream)),
            None => {
                let [from, end] = [first, end].map(|key| QueueTickets::key(&key));
                self.txn.rows_between::<QueueTickets>(&from, Some(&end), 1)?.pop()
            }
        };
        let ((_, ticket), stream) = found.ok_or_else(|| corrupt(id))?;
        state.first_ticket = ticket + 1;
        Ok(Some(stream))
    }

    fn indexed_row(&self, stream: StreamId) -> Result<QueueRow, StoreError> {
        self.queue
            .row(self.txn, stream)?
            .ok_or_else(|| corrupt(self.queue.record.id))
    }

    fn leased(&self, nonce: u64, lease_ms: u64) -> RowState {
        let until_ms = self.now_ms.saturating_add(lease_ms);
        RowState::Leased { nonce, until_ms }
    }

    /// Counts a failure. The row gets the state `retry`, unless this was its last attempt.
    fn failed(&self, row: QueueRow, error: &str, retry: RowState) -> QueueRow {
        let attempts = row.attempts.saturating_add(1);
        let max_attempts = self.queue.record.watch.as_ref().and_then(|it| it.max_attempts);
        let is_first = row.job_len > 0 && row.retry_end <= row.first_kept();
        QueueRow {
            attempts,
            retry_end: if is_first { row.job_end() } else { row.retry_end },
            error: error[..error.floor_char_boundary(QUEUE_ERROR_LEN_MAX)].to_owned(),
            state: if Some(attempts) < max_attempts {
                retry
            } else {
                RowState::Parked
            },
            ..row
        }
    }

    fn with_lease(
        &mut self,
        lease: Lease,
        edit: impl FnOnce(&mut Self, QueueRow) -> Option<QueueRow>,
    ) -> Applied {
        let row = self.queue.row(self.txn, lease.stream)?;
        let Some(row) =
            row.filter(|it| it.state.is_leased_with(lease.nonce) || planted(Bug::QueueStaleLease))
        else {
            return Ok(QueueOutcome::LeaseLost);
        };
        let (old, mut new) = (row.indexed(), edit(self, row));
        if let Some(row) = new.as_mut().filter(|it| !it.state.is_leased_with(lease.nonce)) {
            self.count_trimmed(lease.stream, row)?;
        }
        self.queue.put(self.txn, lease.stream, Some(old), new);
        Ok(QueueOutcome::Done)
    }

    fn ack(&mut self, lease: Lease, next: SeqNum, tail: Option<SeqNum>, alarm_ms: Option<u64>) -> Applied {
        let Some(record) = self.delivered(lease.stream)? else {
            return Ok(QueueOutcome::LeaseLost);
        };
        self.with_lease(lease, |step, mut row| {
            let consumes = row.has_due_alarm() || planted(Bug::QueueAlarmConsumedEarly);
            row.alarm_ms.take_if(|_| consumes);
            row.set_alarm(alarm_ms);
            let has_progress = next > row.next || consumes;
            let next = next.max(row.next);
            let row = retrying_before(if has_progress { row.moved_to(next) } else { row }, tail);
            if Some(row.next) < tail && !planted(Bug::QueueWakeLost) {
                Some(step.queue.readied(row))
            } else {
                step.queue.settled(row, record.tail.seq_num)
            }
        })
    }

    fn seek(
        &mut self,
        stream: StreamId,
        next: Option<SeqNum>,
        expected: Option<SeqNum>,
        alarm_ms: Option<u64>,
        force: bool,
    ) -> Applied {
        let Some(record) = self.delivered(stream)? else {
            return Ok(QueueOutcome::StreamGone);
        };
        let (row, flushed) = (self.queue.row(self.txn, stream)?, record.tail.seq_num);
        let old = row.as_ref().map(QueueRow::indexed);
        let mut row = row.unwrap_or(QueueRow::at(flushed, RowState::Ahead));
        if expected.is_some_and(|it| it != row.first_kept()) {
            return Ok(QueueOutcome::PositionChanged);
        }
        if row.state.is_leased_at(self.now_ms) && (!force || planted(Bug::QueueForcedLeaseCommits)) {
            return Ok(if force {
                QueueOutcome::Done
            } else {
                QueueOutcome::Leased
            });
        }
        row.alarm_ms.take_if(|_| planted(Bug::QueueSeekDropsAlarm));
        row.set_alarm(alarm_ms);
        self.count_trimmed(stream, &mut row)?;
        // The old row shows that unflushed records exist, for which no further wake-up may come.
        let known_tail = row.next + u64::from(row.state != RowState::Ahead);
        let next = next.unwrap_or(row.next);
        let mut row = row.moved_to(next);
        if self.counts_removed {
            // Going back to records that are already removed loses no work.
            row.removed_end = row.removed_end.max(record.trim);
        }
        let new = if next < known_tail {
            Some(self.queue.readied(row))
        } else {
            self.queue.settled(row, flushed)
        };
        self.queue.put(self.txn, stream, old, new);
        Ok(QueueOutcome::Done)
    }

    fn purge(&mut self) -> Applied {
        let (id, after) = (self.queue.record.id, self.queue.state.purged_through);
        let rows = View::new(&*self.txn).queue_rows(id, after, PURGED_PER_ITEM)?;
        self.queue.is_purged = rows.len() < PURGED_PER_ITEM;
        for (stream, row) in rows {
            self.queue.put(self.txn, stream, Some(row.indexed()), None);
            self.queue.state.purged_through = Some(stream);
        }
        Ok(QueueOutcome::Done)
    }
}

/// No failed job has reached beyond the stream's tail.
fn retrying_before(row: QueueRow, tail: Option<SeqNum>) -> QueueRow {
    let retry_end = row.retry_end.min(tail.unwrap_or(SeqNum::MAX));
    QueueRow { retry_end, ..row }
}

fn corrupt(queue: StreamId) -> StoreError {
    StoreError::corrupt(
        "queues",
        format_args!("the rows and indexes of queue {queue} disagree"),
    )
}
