//! The only writer of the rows of queues. It keeps their indexes and counts in step.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;

use crate::error::StoreError;
use crate::query::View;
use crate::record::StreamRecord;
use crate::record::queue::{QueueRow, QueueState, RowState};
use crate::state::table::{
    QueueRows, QueueStates, QueueTickets, QueueTimers, QueueTotalsTable, ReadTable, Streams,
};
use crate::state::txn::Txn;

/// The queues that one change touches. Each is read once, and written by [`Self::save`].
#[derive(Default)]
pub struct Editor(BTreeMap<StreamId, Queue>);

pub struct Queue {
    pub record: StreamRecord,
    pub state: QueueState,
    stored: QueueState,
    pub expired_leases: u64,
    /// The last stream that has raised the count of skipped records.
    pub last_skipped: Option<StreamId>,
    /// Its last row is gone, so its state goes too.
    pub is_purged: bool,
}

impl Editor {
    /// Also returns a deleted queue, until it is purged.
    pub fn open(&mut self, txn: &Txn<'_>, id: StreamId) -> Result<Option<&mut Queue>, StoreError> {
        let unknown = match self.0.entry(id) {
            Entry::Occupied(known) => return Ok(Some(known.into_mut())),
            Entry::Vacant(unknown) => unknown,
        };
        let found = txn.row::<Streams>(&id)?.zip(txn.row::<QueueStates>(&id)?);
        Ok(found.map(|(record, state)| {
            unknown.insert(Queue {
                record,
                state,
                stored: state,
                expired_leases: 0,
                last_skipped: None,
                is_purged: false,
            })
        }))
    }

    pub fn save(self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let before = View::new(&*txn).queue_totals()?;
        let mut totals = before;
        for (id, queue) in self.0 {
            let (old, new, all) = (queue.stored.counts, queue.state.counts, &mut totals.counts);
            all.ready = (all.ready + new.ready).saturating_sub(old.ready);
            all.leased = (all.leased + new.leased).saturating_sub(old.leased);
            all.delayed = (all.delayed + new.delayed).saturating_sub(old.delayed);
            all.parked = (all.parked + new.parked).saturating_sub(old.parked);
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
        if row.next < flushed {
            return Some(self.readied(row));
        }
        let state = RowState::Ahead;
        (row.next > flushed && !planted(Bug::QueueAheadDeleted)).then_some(QueueRow { state, ..row })
    }

    pub fn readied(&mut self, row: QueueRow) -> QueueRow {
        let state = self.ready();
        QueueRow { state, ..row }
    }

    /// Replaces a stream's row. `old` is the state of the stored one.
    pub fn put(&mut self, txn: &mut Txn<'_>, stream: StreamId, old: Option<RowState>, new: Option<QueueRow>) {
        let key = (self.record.id, stream);
        if let Some(old) = old {
            self.unindex(txn, stream, old);
        }
        match new {
            Some(row) => {
                self.index(txn, stream, row.state);
                txn.write::<QueueRows>(&key, &row);
            }
            None if old.is_some() => txn.remove::<QueueRows>(&key),
            None => {}
        }
    }

    fn unindex(&mut self, txn: &mut Txn<'_>, stream: StreamId, row: RowState) {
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

    fn index(&mut self, txn: &mut Txn<'_>, stream: StreamId, row: RowState) {
        let state = &mut self.state;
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
