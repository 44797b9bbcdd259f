//! The only writer of the rows of queues. It keeps their indexes and counts in step.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;

use crate::error::StoreError;
use crate::query::View;
use crate::record::StreamRecord;
use crate::record::queue::{Indexed, QueueRow, QueueState, RowState};
use crate::state::table::{
    QueueAlarms, QueueRows, QueueStates, QueueTickets, QueueTimers, QueueTotalsTable, ReadTable, Streams,
};
use crate::state::txn::Txn;
use crate::version::{Feature, Version};

/// The queues that one change touches. Each is read once, and written by [`Self::save`].
#[derive(Default)]
pub struct Editor {
    queues: BTreeMap<StreamId, Queue>,
    now_ms: Option<u64>,
}

pub struct Queue {
    pub record: StreamRecord,
    pub state: QueueState,
    stored: QueueState,
    /// The time at which new states begin. `None` if the change has none, and below version 7.
    now_ms: Option<u64>,
    pub expired_leases: u64,
    /// The last stream that has raised the count of skipped records.
    pub last_skipped: Option<StreamId>,
    /// Its last row is gone, so its state goes too.
    pub is_purged: bool,
}

impl Editor {
    pub fn at(version: Version, now_ms: Option<u64>) -> Self {
        Self {
            queues: BTreeMap::new(),
            now_ms: if version.has(Feature::Alarms) {
                now_ms
            } else {
                None
            },
        }
    }

    /// Also returns a deleted queue, until it is purged.
    pub fn open(&mut self, txn: &Txn<'_>, id: StreamId) -> Result<Option<&mut Queue>, StoreError> {
        let unknown = match self.queues.entry(id) {
            Entry::Occupied(known) => return Ok(Some(known.into_mut())),
            Entry::Vacant(unknown) => unknown,
        };
        let found = txn.row::<Streams>(&id)?.zip(txn.row::<QueueStates>(&id)?);
        Ok(found.map(|(record, state)| {
            unknown.insert(Queue {
                record,
                state,
                stored: state,
                now_ms: self.now_ms,
                expired_leases: 0,
                last_skipped: None,
                is_purged: false,
            })
        }))
    }

    pub fn save(self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        if self.queues.is_empty() {
            return Ok(());
        }
        let before = View::new(&*txn).queue_totals()?;
        let mut totals = before;
        for (id, queue) in self.queues {
            let (old, new, all) = (queue.stored.counts, queue.state.counts, &mut totals.counts);
            all.ready = (all.ready + new.ready).saturating_sub(old.ready);
            all.leased = (all.leased + new.leased).saturating_sub(old.leased);
            all.delayed = (all.delayed + new.delayed).saturating_sub(old.delayed);
            all.parked = (all.parked + new.parked).saturating_sub(old.parked);
            totals.alarms = (totals.alarms + queue.state.alarms).saturating_sub(queue.stored.alarms);
            totals.expired_leases += queue.expired_leases;
            if let Some(stream) = queue.last_skipped {
                totals.skipped = totals
                    .skipped
                    .saturating_add(queue.state.skipped - queue.stored.skipped);
                (totals.last_skipped_queue, totals.last_skipped_stream) = (Some(id), Some(stream));
            }
            if queue.is_purged {
                txn.remove::<QueueStates>(&id);
            } else if queue.state != queue.stored {
                txn.write::<QueueStates>(&id, &queue.state);
            }
        }
        if totals != before {
            txn.write::<QueueTotalsTable>(&(), &totals);
        }
        Ok(())
    }
}

impl Queue {
    pub fn row(&self, txn: &Txn<'_>, stream: StreamId) -> Result<Option<QueueRow>, StoreError> {
        txn.row::<QueueRows>(&(self.record.id, stream))
    }

    /// The state of a row that goes to the back of the ready index.
    pub fn ready(&mut self) -> RowState {
        let ticket = self.state.next_ticket;
        self.state.next_ticket += 1;
        RowState::Ready { ticket }
    }

    /// The state of a row that goes to the front of the ready index. Its claim has left a ticket free there.
    pub fn ready_first(&mut self) -> RowState {
        match self.state.first_ticket.checked_sub(1) {
            Some(ticket) if self.state.counts.ready > 0 => RowState::Ready { ticket },
            _ => self.ready(),
        }
    }

    /// The row of a stream that no worker has, if only its flushed records are known.
    pub fn settled(&mut self, row: QueueRow, flushed: SeqNum) -> Option<QueueRow> {
        // In the index, a due alarm would make claims pass the deleted keys of all later ones again.
        let has_due_alarm = row.alarm_ms.zip(self.now_ms).is_some_and(|(at, now)| at <= now);
        if row.next < flushed || has_due_alarm {
            return Some(self.readied(row));
        }
        let is_ahead = row.next > flushed && !planted(Bug::QueueAheadDeleted);
        let state = RowState::Ahead;
        (is_ahead || row.alarm_ms.is_some()).then_some(QueueRow {
            state,
            since_ms: 0,
            ..row
        })
    }

    pub fn readied(&mut self, row: QueueRow) -> QueueRow {
        let state = self.ready();
        QueueRow { state, ..row }
    }

    /// Replaces a stream's row. `old` is of the stored one.
    pub fn put(&mut self, txn: &mut Txn<'_>, stream: StreamId, old: Option<Indexed>, new: Option<QueueRow>) {
        let key = (self.record.id, stream);
        if let Some(old) = old {
            self.unindex(txn, stream, old);
        }
        match new {
            Some(mut row) => {
                self.note_start(old, &mut row);
                self.index(txn, stream, row.indexed());
                txn.write::<QueueRows>(&key, &row);
            }
            None if old.is_some() => txn.remove::<QueueRows>(&key),
            None => {}
        }
    }

    /// A stream that becomes ready has waited since its lease, delay or alarm was due.
    fn note_start(&self, old: Option<Indexed>, row: &mut QueueRow) {
        let Some(now_ms) = self.now_ms else { return };
        row.since_ms = match row.state {
            RowState::Ahead => 0,
            state if old.is_some_and(|it| it.state.continues_as(state)) => row.since_ms,
            RowState::Ready { .. } => old.and_then(Indexed::due_ms).map_or(now_ms, |ms| ms.min(now_ms)),
            _ => now_ms,
        };
    }

    fn unindex(&mut self, txn: &mut Txn<'_>, stream: StreamId, Indexed { state: row, alarm_ms }: Indexed) {
        if let Some(ms) = alarm_ms {
            txn.remove::<QueueAlarms>(&(self.record.id, ms, stream));
            self.state.alarms = self.state.alarms.saturating_sub(1);
        }
        if let RowState::Ready { ticket } = row {
            txn.remove::<QueueTickets>(&(self.record.id, ticket));
        }
        if let Some(ms) = row.timer_ms() {
            txn.remove::<QueueTimers>(&(self.record.id, ms, stream));
        }
        if let Some(count) = row.count_in(&mut self.state.counts) {
            *count = count.saturating_sub(1);
        }
    }

    fn index(&mut self, txn: &mut Txn<'_>, stream: StreamId, Indexed { state: row, alarm_ms }: Indexed) {
        let state = &mut self.state;
        if let Some(ms) = alarm_ms {
            txn.write::<QueueAlarms>(&(self.record.id, ms, stream), &());
            if state.alarms == 0 || (ms, Some(stream)) < (state.alarm_floor_ms, state.alarm_floor_stream) {
                (state.alarm_floor_ms, state.alarm_floor_stream) = (ms, Some(stream));
            }
            state.alarms += 1;
        }
        if let RowState::Ready { ticket } = row {
            txn.write::<QueueTickets>(&(self.record.id, ticket), &stream);
            state.first_ticket = if state.counts.ready == 0 {
                ticket
            } else {
                state.first_ticket.min(ticket)
            };
        }
        if let Some(ms) = row.timer_ms() {
            txn.write::<QueueTimers>(&(self.record.id, ms, stream), &());
            (state.earliest_ms, state.latest_ms) = if state.has_timers() {
                (state.earliest_ms.min(ms), state.latest_ms.max(ms))
            } else {
                (ms, ms)
            };
        }
        if let Some(count) = row.count_in(&mut state.counts) {
            *count += 1;
        }
    }
}
