//! Reads of queues.

use std::ops::Range;

use millrace_api::id::{BasinId, StreamId};
use millrace_api::json::Lease;

use super::View;
use crate::error::StoreError;
use crate::record::queue::{QueueRow, QueueState, QueueTotals, RowState, TIMER_AHEAD_MAX_MS};
use crate::record::watch::Watch;
use crate::state::table::{QueueRows, QueueStates, QueueTimers, QueueTotalsTable, ReadTable, Table};

/// If a search for due timers would start further back, a claim is proposed instead, which moves that start.
const TIMER_SCAN_MAX_MS: u64 = 10_000;

impl View<'_> {
    pub fn queue_totals(&self) -> Result<QueueTotals, StoreError> {
        Ok(self.state.row::<QueueTotalsTable>(&())?.unwrap_or_default())
    }

    pub fn queue_state(&self, queue: StreamId) -> Result<Option<QueueState>, StoreError> {
        self.state.row::<QueueStates>(&queue)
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
