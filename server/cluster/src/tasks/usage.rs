//! Reads off how much every stream and basin stores, and folds what was counted long ago. The leader does it.
//!
//! The metadata name all segments, so that nobody has to be asked. What waits for a flush is not in them yet. Streams that
//! are being deleted, and segments that are wholly trimmed, store nothing any more for whoever pays.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::{BasinId, StreamId};
use millrace_api::name::BasinName;
use millrace_raft::command::FoldUsage;
use millrace_raft::error::{MetaError, StoreError};
use millrace_raft::group::{Meta, Role};
use millrace_raft::query::Holder;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::metrics::Registry;
use crate::usage::SINCE;
use crate::usage::reports::Reports;

/// Streams that are read at a time, and basins that are folded with one command.
const PAGE: usize = 512;
const FOLDED_MAX: usize = 8;
/// Pause between two pages, so as not to disturb other work.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// A walk may take this part of the time. Then streams are read off less often.
const SHARE: u32 = 20;
/// Streams whose change is noted in one walk. The others' turn comes in the next.
const STREAMS_MAX: usize = 1000;
/// Minutes between two looks for what can be folded.
const FOLD_EVERY: u32 = 60;

/// What all streams stored at the last measurement in this node's term as leader. Clones share it.
#[derive(Clone)]
pub struct StoredBytes {
    meta: Meta,
    /// The term and the bytes.
    measured: Arc<Mutex<Option<(u64, u64)>>>,
}

impl StoredBytes {
    pub fn new(meta: Meta) -> Self {
        Self {
            meta,
            measured: Arc::default(),
        }
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Metered bytes of flushed, untrimmed records in all streams. Only the leader reports it";
        registry
            .computed(self.clone())
            .gauge_if_known("stored_bytes", help, Self::get);
    }

    fn get(&self) -> Option<u64> {
        let (term, bytes) = (*self.measured.lock())?;
        let now = self.meta.metrics();
        (now.role == Role::Leader && now.term == term).then_some(bytes)
    }

    fn set(&self, bytes: u64) {
        *self.measured.lock() = Some((self.meta.metrics().term, bytes));
    }
}

pub struct StorageUsage {
    meta: Meta,
    total: StoredBytes,
    reports: Arc<Reports>,
    interval: Duration,
    /// Streams before this one had their turn.
    turn: StreamId,
    fold_at: u32,
}

impl StorageUsage {
    pub fn new(meta: Meta, reports: Arc<Reports>, total: StoredBytes, interval: Duration) -> Self {
        Self {
            meta,
            total,
            reports,
            interval,
            turn: StreamId(0),
            fold_at: 0,
        }
    }

    /// Runs until cancelled.
    pub async fn run(mut self, stop: CancellationToken) {
        let rounds = async {
            let mut pause = self.interval;
            loop {
                sleep(pause).await;
                let begun = Instant::now();
                if let Err(error) = self.round().await {
                    tracing::warn!(%error, "failed to measure the storage usage of streams; will retry");
                }
                pause = self.interval.max(begun.elapsed() * SHARE);
            }
        };
        stop.run_until_cancelled(rounds).await;
    }

    async fn round(&mut self) -> Result<(), MetaError> {
        if self.meta.metrics().role != Role::Leader || self.meta.version()? < SINCE {
            return Ok(());
        }
        let Some(minute) = self.reports.settled_minute() else {
            return Ok(());
        };
        let mut changed = Vec::new();
        let mut basins: BTreeMap<BasinId, u64> = BTreeMap::new();
        let (mut after, mut next_turn) = (None, StreamId(0));
        loop {
            let page = self.meta.state().streams_after(after, PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.id);
            for stream in page.into_iter().filter(|stream| stream.deletion.is_none()) {
                let bytes = self.meta.state().stored_bytes(&stream)?;
                let sum = basins.entry(stream.basin).or_default();
                *sum = sum.saturating_add(bytes);
                let holder = Holder::Stream(stream.id);
                if stream.id < self.turn || !self.has_changed(&holder, bytes)? {
                    continue;
                }
                match changed.len() < STREAMS_MAX {
                    true => changed.push((holder, bytes)),
                    false if next_turn == StreamId(0) => next_turn = stream.id,
                    false => {}
                }
            }
            sleep(STEP_PAUSE).await;
        }
        self.turn = next_turn;
        self.total
            .set(basins.values().copied().fold(0, u64::saturating_add));
        let mut named: BTreeMap<BasinName, u64> = BTreeMap::new();
        for (basin, bytes) in basins {
            if let Some(basin) = self.meta.state().basin_by_id(basin)? {
                named.insert(basin.name, bytes);
            }
        }
        // Those that have no streams any more, too.
        let used = self.meta.state().used_basins()?;
        for name in &used {
            named.entry(name.clone()).or_default();
        }
        for (name, bytes) in named {
            let holder = Holder::Basin(name);
            if self.has_changed(&holder, bytes)? {
                changed.push((holder, bytes));
            }
        }
        self.reports.note_stored(minute, changed);
        if minute >= self.fold_at {
            self.fold(used, minute).await?;
            self.fold_at = minute + FOLD_EVERY;
        }
        Ok(())
    }

    fn has_changed(&self, holder: &Holder, bytes: u64) -> Result<bool, StoreError> {
        let latest = self.meta.state().stored(holder)?.latest();
        Ok(latest.map_or(0, |latest| latest.bytes) != bytes)
    }

    async fn fold(&self, basins: Vec<BasinName>, now_minute: u32) -> Result<(), MetaError> {
        let state = || self.meta.state();
        let mut due = Vec::new();
        for basin in basins {
            if state().can_fold_usage(Some(&basin), now_minute)? {
                due.push(basin);
            }
            tokio::task::yield_now().await;
        }
        if due.is_empty() && !state().can_fold_usage(None, now_minute)? {
            return Ok(());
        }
        for basins in due.chunks(FOLDED_MAX).chain(due.is_empty().then_some(&[][..])) {
            let basins = basins.to_vec();
            self.meta.propose(FoldUsage { basins, now_minute }).await?;
        }
        Ok(())
    }
}
