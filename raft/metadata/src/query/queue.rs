//! Reads of queues.

use std::ops::Range;

use millrace_api::id::{BasinId, StreamId};
use millrace_api::json::{Lease, QueueCounts};

use super::View;
use crate::error::StoreError;
use crate::record::queue::{QueueRow, QueueState, QueueTotals, RowState, TIMER_AHEAD_MAX_MS};
use crate::record::watch::Watch;
use crate::state::table::{
    QueueAlarms, QueueRows, QueueStates, QueueTickets, QueueTimers, QueueTotalsTable, ReadTable, Table,
};

/// If a search for due timers or alarms would start further back, a claim is proposed instead, which moves that start.
const TIMER_SCAN_MAX_MS: u64 = 10_000;
/// Bounds the rows that one count reads. Further streams whose timers or alarms are due are not counted as ready.
const DUE_COUNTED_MAX: usize = 4096;
/// A stream that keeps its turn or has been delayed is out of order, so the oldest may not be the first.
const OLDEST_TICKETS: usize = 4;
const STATES_PER_SCAN: usize = if cfg!(test) { 1 } else { 1024 };

impl View<'_> {
    pub fn queue_totals(&self) -> Result<QueueTotals, StoreError> {
        Ok(self.state.row::<QueueTotalsTable>(&())?.unwrap_or_default())
    }

    pub fn queue_state(&self, queue: StreamId) -> Result<Option<QueueState>, StoreError> {
        self.state.row::<QueueStates>(&queue)
    }

    /// The queue's streams by their [status](QueueRow::status).
    pub fn queue_counts(&self, queue: StreamId, now_ms: u64) -> Result<QueueCounts, StoreError> {
        let state = self.queue_state(queue)?.unwrap_or_default();
        let (mut counts, mut budget) = (state.counts, DUE_COUNTED_MAX);
        self.count_due_as_ready(queue, &state, now_ms, &mut counts, &mut budget)?;
        Ok(counts)
    }

    /// The same for all queues.
    pub fn all_queue_counts(&self, now_ms: u64) -> Result<QueueCounts, StoreError> {
        let totals = self.queue_totals()?;
        let (mut counts, mut budget) = (totals.counts, DUE_COUNTED_MAX);
        let (mut unseen, mut after) = (counts.leased + counts.delayed + totals.alarms, None);
        while unseen > 0 {
            let page = self.queue_states(after, STATES_PER_SCAN)?;
            let Some((last, _)) = page.last() else { break };
            after = Some(*last);
            for (queue, state) in &page {
                unseen = unseen.saturating_sub(state.counts.leased + state.counts.delayed + state.alarms);
                self.count_due_as_ready(*queue, state, now_ms, &mut counts, &mut budget)?;
            }
        }
        Ok(counts)
    }

    /// In the order of the queues' IDs.
    pub fn queue_states(
        &self,
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<(StreamId, QueueState)>, StoreError> {
        let after = after.as_ref().map(QueueStates::key);
        self.state
            .rows::<QueueStates>(QueueStates::PREFIX, after.as_deref(), limit)
    }

    /// How long the oldest ready stream or due lease, delay or alarm has waited for a claim. 0 if there is none.
    pub fn oldest_wait_ms(
        &self,
        queue: StreamId,
        state: &QueueState,
        now_ms: u64,
    ) -> Result<u64, StoreError> {
        let mut due = self.due_alarms(queue, state, now_ms, 1)?;
        if state.has_timers() {
            due.extend(self.queue_timers(queue, state.earliest_ms..now_ms.saturating_add(1), 1)?);
        }
        let mut oldest_ms = due.iter().map(|(ms, _)| *ms).fold(now_ms, u64::min);
        if state.counts.ready > 0 {
            let [from, end] =
                [state.first_ticket, state.next_ticket].map(|it| QueueTickets::key(&(queue, it)));
            let limit = state.counts.ready.min(OLDEST_TICKETS as u64) as usize;
            for (_, stream) in self
                .state
                .rows_between::<QueueTickets>(&from, Some(&end), limit)?
            {
                let since_ms = match self
                    .queue_row(queue, stream)?
                    .and_then(|it| it.status_since_ms(now_ms))
                {
                    Some(ms) => Some(ms),
                    // An upgrade, a restore and a fork leave no time.
                    None => self
                        .stream_by_id(stream)?
                        .map(|it| it.created_at_ms.max(it.tail.timestamp)),
                };
                oldest_ms = oldest_ms.min(since_ms.unwrap_or(now_ms));
            }
        }
        Ok(now_ms - oldest_ms)
    }

    /// `counts` includes the queue's rows. Reads at most `budget` of them, and lowers it.
    fn count_due_as_ready(
        &self,
        queue: StreamId,
        state: &QueueState,
        now_ms: u64,
        counts: &mut QueueCounts,
        budget: &mut usize,
    ) -> Result<(), StoreError> {
        let mut due = QueueCounts::default();
        if state.latest_ms <= now_ms {
            due = state.counts;
        } else if state.has_timers() && *budget > 0 {
            for (_, stream) in self.queue_timers(queue, state.earliest_ms..now_ms + 1, *budget)? {
                *budget -= 1;
                let row = self.queue_row(queue, stream)?;
                if let Some(count) = row.and_then(|it| it.state.count_in(&mut due)) {
                    *count += 1;
                }
            }
        }
        let alarms = self.due_alarms(queue, state, now_ms, *budget)?.len();
        *budget -= alarms;
        counts.ready += due.leased + due.delayed + alarms as u64;
        counts.leased = counts.leased.saturating_sub(due.leased);
        counts.delayed = counts.delayed.saturating_sub(due.delayed);
        Ok(())
    }

    pub fn queue_row(&self, queue: StreamId, stream: StreamId) -> Result<Option<QueueRow>, StoreError> {
        self.state.row::<QueueRows>(&(queue, stream))
    }

    /// In the order of their streams' IDs.
    pub fn queue_rows(
        &self,
        queue: StreamId,
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<(StreamId, QueueRow)>, StoreError> {
        let after = after.map(|stream| QueueRows::key(&(queue, stream)));
        let rows = self
            .state
            .rows::<QueueRows>(&QueueRows::prefix(queue), after.as_deref(), limit)?;
        Ok(rows.into_iter().map(|((_, stream), row)| (stream, row)).collect())
    }

    /// The live queues whose prefixes and suffixes this name has.
    pub fn queues_of(&self, basin: BasinId, name: &str) -> Result<Vec<(StreamId, Watch)>, StoreError> {
        self.covering(self.watch_finder().queues_of(basin, name)?, name)
    }

    /// The first leases and delays that end within this time, with their ends.
    pub fn queue_timers(
        &self,
        queue: StreamId,
        ms: Range<u64>,
        limit: usize,
    ) -> Result<Vec<(u64, StreamId)>, StoreError> {
        if ms.is_empty() {
            return Ok(Vec::new());
        }
        let [from, end] = [ms.start, ms.end].map(|ms| QueueTimers::at(queue, ms));
        let timers = self.state.rows_between::<QueueTimers>(&from, Some(&end), limit)?;
        Ok(timers
            .into_iter()
            .map(|((_, ms, stream), ())| (ms, stream))
            .collect())
    }

    /// The first alarms of idle streams that are due by `now_ms`, with their times.
    pub fn due_alarms(
        &self,
        queue: StreamId,
        state: &QueueState,
        now_ms: u64,
        limit: usize,
    ) -> Result<Vec<(u64, StreamId)>, StoreError> {
        if !state.may_have_due_alarms(now_ms) || limit == 0 {
            return Ok(Vec::new());
        }
        let from = QueueAlarms::key(&(
            queue,
            state.alarm_floor_ms,
            state.alarm_floor_stream.unwrap_or(StreamId(0)),
        ));
        let end = QueueAlarms::key(&(queue, now_ms.saturating_add(1), StreamId(0)));
        let alarms = self.state.rows_between::<QueueAlarms>(&from, Some(&end), limit)?;
        Ok(alarms
            .into_iter()
            .map(|((_, ms, stream), ())| (ms, stream))
            .collect())
    }

    /// How many claims are worth proposing now, up to `most`.
    pub fn claimable(
        &self,
        queue: StreamId,
        state: &QueueState,
        now_ms: u64,
        most: usize,
    ) -> Result<usize, StoreError> {
        let mut ready = state.counts.ready.min(most as u64) as usize;
        ready += self.due_alarms(queue, state, now_ms, most - ready)?.len();
        if ready == 0 && state.may_have_due_alarms(now_ms.saturating_sub(TIMER_SCAN_MAX_MS)) {
            return Ok(1);
        }
        if ready == most || !state.has_timers() {
            return Ok(ready);
        }
        if state.earliest_ms.saturating_add(TIMER_SCAN_MAX_MS) < now_ms
            || state.latest_ms > now_ms.saturating_add(TIMER_AHEAD_MAX_MS)
        {
            return Ok(ready + 1);
        }
        let due = state.earliest_ms..now_ms.saturating_add(1);
        Ok(ready + self.queue_timers(queue, due, most - ready)?.len())
    }

    /// The leases that were granted with this end and have not been extended. A proposer whose entry has an unknown
    /// outcome finds its own among them.
    pub fn leases_until(&self, queue: StreamId, until_ms: u64) -> Result<Vec<(Lease, QueueRow)>, StoreError> {
        let mut leases = Vec::new();
        for (_, stream) in self.queue_timers(queue, until_ms..until_ms.saturating_add(1), usize::MAX)? {
            if let Some(row) = self.queue_row(queue, stream)?
                && let RowState::Leased { nonce, .. } = row.state
            {
                leases.push((Lease { stream, nonce }, row));
            }
        }
        Ok(leases)
    }
}
