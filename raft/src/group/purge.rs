//! Decides when entries leave the log.
//!
//! The consensus library would purge by count alone, also while it sends a snapshot. If the log turns over faster than a
//! snapshot travels, its receiver then needs another one, for ever. So the library purges nothing by itself, and:
//!
//! - Every member keeps `snapshot_entries` entries before its newest snapshot.
//! - A member with large write buffers spaces its snapshots in time, because each one flushes them.
//! - The leader also keeps what follows a snapshot that it sends, and what a member lacks that responds. It gives that up
//!   beyond [`MetaOptions::held_log_bytes`] or a quarter of the free disk space, and [`Meta::behind`] says so.
//! - Entries of moves below cluster version 3 contain records. So even a quiet member takes a snapshot every
//!   [`MetaOptions::erase_interval`], purges what the one before had, and rewrites the files that may still hold them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::NodeId;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Meta, MetaOptions, PROMOTE_LAG_MAX, metrics};
use crate::network::{Stage, Transfers};
use crate::store::blocking::Blocking;
use crate::store::log::LogStore;
use crate::store::machine::{Machine, Raft};
use crate::store::{Footprint, rocks};

/// Fewer entries are not worth a purge, unless they are to be erased.
const BATCH: u64 = 256;
/// Nothing is kept for a member that has been silent for so many of the longest election timeouts.
const SILENT_AFTER: u32 = 5;
/// The time between snapshots under heavy load. A member that joins replays up to this much of the log.
const SNAPSHOT_SPACING: Duration = Duration::from_secs(30);
/// Held entries take at most one part in so many of the free disk space.
const FREE_SPACE_PART: u64 = 4;

/// A member that responds to the leader and lacks much of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Behind {
    pub node: NodeId,
    /// Entries that it lacks.
    pub lag: u64,
    /// The log was purged although it needed the entries: they took too much space.
    pub is_outrun: bool,
    /// A snapshot is on its way to it.
    pub gets_snapshot: bool,
    /// Why the last snapshot did not reach it.
    pub failure: Option<String>,
}

/// What the last round of the [`Purger`] has found. Clones share it.
pub type Laggards = Arc<Mutex<Vec<Behind>>>;

impl Meta {
    /// The members that are catching up, or fail to. Empty unless this member leads.
    pub fn behind(&self) -> Vec<Behind> {
        let consensus = self.consensus();
        consensus.map_or_else(|_| Vec::new(), |it| it.laggards.lock().clone())
    }
}

/// The task that purges the log of one member.
pub struct Purger {
    raft: Raft,
    log: LogStore,
    machine: Arc<Machine>,
    transfers: Transfers,
    laggards: Laggards,
    node: u64,
    dir: PathBuf,
    blocking: Blocking,
    kept: u64,
    /// See [`Footprint::snapshot_factor`]. With 1, the library decides when to take a snapshot.
    snapshot_factor: u64,
    /// When this task last ordered a snapshot, and the applied index then.
    last_snapshot: (Instant, u64),
    held_bytes_max: u64,
    pause: Duration,
    silent_after: Duration,
    erase_interval: Duration,
    /// The last entry that the library was told to purge.
    ordered: u64,
    /// Entries up to here go as soon as a snapshot has them.
    expired: u64,
    sizes: Sizes,
    outrun: BTreeSet<u64>,
}

impl Purger {
    pub fn new(
        raft: Raft,
        log: LogStore,
        machine: Arc<Machine>,
        transfers: Transfers,
        options: &MetaOptions,
    ) -> Self {
        Self {
            raft,
            log,
            machine,
            transfers,
            laggards: Laggards::default(),
            node: options.node.0,
            dir: options.dir.clone(),
            blocking: options.blocking,
            kept: options.snapshot_entries.max(1),
            snapshot_factor: Footprint::of_state(&options.dir).snapshot_factor(),
            last_snapshot: (Instant::now(), 0),
            held_bytes_max: options.held_log_bytes,
            pause: options.timing.election_timeout_max / 3,
            silent_after: options.timing.election_timeout_max * SILENT_AFTER,
            erase_interval: options.erase_interval,
            ordered: 0,
            expired: 0,
            sizes: Sizes::default(),
            outrun: BTreeSet::new(),
        }
    }

    pub fn laggards(&self) -> Laggards {
        self.laggards.clone()
    }

    /// Runs until the consensus has ended.
    pub async fn run(mut self) {
        let mut erased_at = Instant::now();
        // The applied and the purged index at the last erasure.
        let mut erased = (0, 0);
        loop {
            tokio::time::sleep(self.pause).await;
            if let Some(through) = self.round()
                && self.raft.trigger().purge_log(through).await.is_err()
            {
                return;
            }
            if self.is_snapshot_due() {
                self.snapshot().await;
            }
            if erased_at.elapsed() >= self.erase_interval {
                self.expired = erased.0;
                let applied = *self.machine.applied().borrow();
                let now = metrics::read(&self.raft, applied);
                let purged = now.purged_index;
                let has_changed = (applied, purged) != erased || now.snapshot_index < applied;
                if has_changed && self.erase(purged).await {
                    erased = (applied, purged);
                }
                erased_at = Instant::now();
            }
        }
    }

    fn is_snapshot_due(&self) -> bool {
        let (ordered_at, ordered) = self.last_snapshot;
        let newest = self.machine.newest().map_or(0, |it| it.index()).max(ordered);
        let intervals = self.machine.applied().borrow().saturating_sub(newest) / self.kept;
        is_snapshot_due(self.snapshot_factor, intervals, ordered_at.elapsed())
    }

    /// Orders a snapshot. `apply` waits while that flushes the write buffers, so large ones are flushed beforehand.
    async fn snapshot(&mut self) -> bool {
        if self.snapshot_factor > 1 {
            let state = self.machine.state();
            if let Err(error) = self.blocking.run(move || state.flush()).await {
                tracing::warn!(%error, "failed to flush the metadata before a snapshot");
            }
        }
        self.last_snapshot = (Instant::now(), *self.machine.applied().borrow());
        self.raft.trigger().snapshot().await.is_ok()
    }

    /// The last entry to purge, if it is time for that.
    fn round(&mut self) -> Option<u64> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let last = metrics.last_log_index.unwrap_or(0);
        let snapshot = metrics.snapshot.map_or(0, |at| at.index);
        let purged = metrics.purged.map_or(0, |at| at.index).max(self.ordered);
        let appended = self.log.appended_bytes();
        self.sizes.note(purged, last, appended);
        let expired = self.expired.min(snapshot);
        let due = snapshot.saturating_sub(self.kept).max(expired);

        // The last entry that each member has, or will have when its snapshot is installed.
        let mut reached = BTreeMap::new();
        let mut laggards = Vec::new();
        let others = metrics.replication.iter().flatten();
        for (&node, matching) in others.filter(|(node, _)| **node != self.node) {
            let transfer = self.transfers.to(node);
            let arrives = transfer.as_ref().filter(|it| match it.stage {
                Stage::Sending => true,
                Stage::Installed(at) => at.elapsed() < self.silent_after,
                Stage::Abandoned => false,
            });
            let heard = metrics.heartbeat.as_ref().and_then(|heard| *heard.get(&node)?);
            if arrives.is_none() && heard.is_none_or(|at| at.elapsed() >= self.silent_after) {
                continue;
            }
            let matching = matching.as_ref().map(|at| at.index);
            // With less than that it needs a new snapshot anyway.
            let index = matching.max(arrives.map(|it| it.index));
            reached.extend(index.filter(|index| *index >= purged).map(|index| (node, index)));
            let matching = matching.unwrap_or(0);
            let lag = last.saturating_sub(matching);
            if matching < purged || matching < due || lag > PROMOTE_LAG_MAX {
                laggards.push(Behind {
                    node: NodeId(node),
                    lag,
                    is_outrun: false,
                    gets_snapshot: transfer.as_ref().is_some_and(|it| it.stage == Stage::Sending),
                    failure: transfer.and_then(|it| it.failure),
                });
            }
        }

        let mut through = due;
        for (node, index) in reached.into_iter().filter(|(_, index)| *index < due) {
            let held_bytes = appended - self.sizes.up_to(index);
            let room = rocks::free_bytes(&self.dir) / FREE_SPACE_PART;
            if held_bytes <= self.held_bytes_max.min(room) {
                through = through.min(index);
            } else if self.outrun.insert(node) {
                tracing::warn!(
                    node,
                    held_bytes,
                    "the Raft log that a member still needs takes too much space and is purged; the member will need \
                     a new snapshot"
                );
            }
        }

        let is_behind = |node: u64| laggards.iter().any(|it| it.node.0 == node);
        self.outrun.retain(|node| is_behind(*node));
        let members = metrics.membership_config.membership();
        self.transfers.retain(|node| members.get_node(&node).is_some());
        for behind in &mut laggards {
            behind.is_outrun = self.outrun.contains(&behind.node.0);
        }
        *self.laggards.lock() = laggards;

        let is_worth_it = through >= purged + BATCH || (through > purged && expired > purged);
        is_worth_it.then(|| {
            self.ordered = through;
            through
        })
    }

    /// Rewrites the files that may hold purged entries or deleted rows of moves, then replaces the snapshot, which shares
    /// files with the state. `false` if that has to wait, because it takes disk space.
    async fn erase(&mut self, purged: u64) -> bool {
        let (log, state, dir) = (self.log.clone(), self.machine.state(), self.dir.clone());
        let has_large_buffers = self.snapshot_factor > 1;
        let rewritten = self.blocking.run(move || {
            // Flushing large write buffers takes more than a rewrite leaves free.
            let buffers = if has_large_buffers {
                Footprint::of_state(&dir).write_buffer_bytes
            } else {
                0
            };
            let free = || rocks::free_bytes(&dir).saturating_sub(buffers as u64);
            Ok(log.erase_through(purged, free())? && state.erase_moves(free())?)
        });
        match rewritten.await {
            Ok(is_done) => is_done && self.snapshot().await,
            Err(error) => {
                tracing::warn!(%error, "failed to compact the metadata files; will retry");
                false
            }
        }
    }
}

/// Samples of the last index of the log, and of the bytes that this process had appended by then.
#[derive(Default)]
struct Sizes(VecDeque<(u64, u64)>);

impl Sizes {
    fn note(&mut self, purged: u64, last: u64, appended: u64) {
        while self.0.get(1).is_some_and(|(index, _)| *index <= purged) {
            self.0.pop_front();
        }
        if self.0.back().is_none_or(|(index, _)| last >= index + BATCH) {
            self.0.push_back((last, appended));
        }
    }

    /// The bytes that were appended up to this entry, or a little less.
    fn up_to(&self, index: u64) -> u64 {
        let before = self.0.iter().rev().find(|(sampled, _)| *sampled <= index);
        before.map_or(0, |(_, appended)| *appended)
    }
}

/// `intervals` is how many times the usual number of entries has been applied since the last snapshot, `age` ago.
fn is_snapshot_due(factor: u64, intervals: u64, age: Duration) -> bool {
    factor > 1 && (intervals >= factor || (intervals > 0 && age >= SNAPSHOT_SPACING))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_known_for_all_that_is_not_purged_and_are_never_too_large() {
        let mut sizes = Sizes::default();
        for last in (100..=3000).step_by(100) {
            sizes.note(0, last, 10 * last);
        }
        assert_eq!([50, 100, 1299].map(|index| sizes.up_to(index)), [0, 1000, 10_000]);
        sizes.note(2000, 3000, 30_000);
        assert_eq!((sizes.up_to(2000), sizes.0.len()), (19_000, 4));
    }

    #[test]
    fn with_large_buffers_a_snapshot_waits_for_many_entries_or_for_its_spacing() {
        let soon = SNAPSHOT_SPACING / 2;
        for (factor, intervals, age, is_due) in [
            (8, 7, soon, false),
            (8, 8, soon, true),
            (8, 1, SNAPSHOT_SPACING, true),
            (8, 0, SNAPSHOT_SPACING, false),
            // The library decides.
            (1, 5, SNAPSHOT_SPACING, false),
        ] {
            assert_eq!(
                is_snapshot_due(factor, intervals, age),
                is_due,
                "{factor} {intervals} {age:?}"
            );
        }
    }
}
