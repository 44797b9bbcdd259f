//! Reads of queues.

use std::ops::Range;

use millrace_api::id::{BasinId, StreamId};
use millrace_api::json::{Lease, QueueCounts};

use super::View;
use crate::error::StoreError;
use crate::record::queue::{QueueRow, QueueState, QueueTotals, RowState, TIMER_AHEAD_MAX_MS};
use crate::record::watch::Watch;
use crate::state::table::{QueueRows, QueueStates, QueueTimers, QueueTotalsTable, ReadTable, Table};

/// If a search for due timers would start further back, a claim is proposed instead, which moves that start.
const TIMER_SCAN_MAX_MS: u64 = 10_000;
/// Bounds the rows that one count reads. Further streams whose timers are due still count as leased or delayed.
const DUE_COUNTED_MAX: usize = 4096;
const STATES_PER_SCAN: usize = if cfg!(test) { 1 } else { 1024 };

impl View<'_> {
    pub fn queue_totals(&self) -> Result<QueueTotals, StoreError> {
        Ok(self.state.row::<QueueTotalsTable>(&())?.unwrap_or_default())
    }

    pub fn queue_state(&self, queue: StreamId) -> Result<Option<QueueState>, StoreError> {
        self.state.row::<QueueStates>(&queue)
    }

    /// The queue's streams by their [status](RowState::status).
    pub fn queue_counts(&self, queue: StreamId, now_ms: u64) -> Result<QueueCounts, StoreError> {
        let state = self.queue_state(queue)?.unwrap_or_default();
        let (mut counts, mut budget) = (state.counts, DUE_COUNTED_MAX);
        self.count_due_as_ready(queue, &state, now_ms, &mut counts, &mut budget)?;
        Ok(counts)
    }

    /// The same for all queues.
    pub fn all_queue_counts(&self, now_ms: u64) -> Result<QueueCounts, StoreError> {
        let (mut counts, mut budget) = (self.queue_totals()?.counts, DUE_COUNTED_MAX);
        let (mut unseen_timers, mut after) = (counts.leased + counts.delayed, None);
        while unseen_timers > 0 {
            let page =
                self.state
                    .rows::<QueueStates>(QueueStates::PREFIX, after.as_deref(), STATES_PER_SCAN)?;
            let Some((last, _)) = page.last() else { break };
            after = Some(QueueStates::key(last));
            for (queue, state) in &page {
                unseen_timers = unseen_timers.saturating_sub(state.counts.leased + state.counts.delayed);
                self.count_due_as_ready(*queue, state, now_ms, &mut counts, &mut budget)?;
            }
        }
        Ok(counts)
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
        counts.ready += due.leased + due.delayed;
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

    /// The live queues whose prefixes this name starts with.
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

    /// How many claims are worth proposing now, up to `most`.
    pub fn claimable(
        &self,
        queue: StreamId,
        state: &QueueState,
        now_ms: u64,
        most: usize,
    ) -> Result<usize, StoreError> {
        let ready = state.counts.ready.min(most as u64) as usize;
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
