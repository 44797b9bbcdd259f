//! The steps of one backup.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{LiveObjects, View};
use millrace_metadata::state::kv::Read;
use millrace_raft::error::MetaError;
use millrace_server_base::clock::CellClock;
use millrace_server_base::env::Env;
use millrace_server_base::metrics::Counter;
use millrace_server_base::traces::{Traced, WORK};
use millrace_server_channel::peer::channels::Channels;
use millrace_server_stores::cell::Cell;
use millrace_server_stores::holds::Holds;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::info_span;

use super::archive::{Archive, Draft, StoredRows};
use super::copy::Copier;
use super::flush::Flush;
use super::format::{FileKey, Manifest, ObjectRef};
use super::{BackupError, Phase, Progress};

/// Time for a flush beyond `flush-interval`: enough for an election and a takeover.
const FLUSH_PATIENCE: Duration = Duration::from_secs(120);
/// How often a backup takes newer metadata because objects were deleted.
const ROUNDS_MAX: u32 = 10;
/// Time to tell the target that a backup was given up. A prune can do without.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Rows that are read before other tasks get a turn.
const PAGE: usize = if cfg!(test) { 2 } else { 256 };

/// A complete backup.
#[derive(Debug, Clone)]
pub struct Created {
    pub manifest: Manifest,
    /// The objects that the target lacked.
    pub copied_objects: u64,
    pub copied_bytes: u64,
    /// Bytes of metadata that the target lacked.
    pub row_bytes_written: u64,
    /// How often it took the metadata: more than once if objects were deleted before they were copied.
    pub rounds: u32,
    pub took: Duration,
    /// A damaged file that only earlier backups need.
    pub unrepaired: Option<FileKey>,
    /// Why the target may not keep the backup.
    pub warning: Option<String>,
}

pub(super) struct Creation<'a> {
    pub cell: &'a Cell,
    pub env: &'a Env,
    pub clock: &'a CellClock,
    pub channels: &'a Channels,
    pub holds: &'a Holds,
    pub flush_interval: Duration,
    pub archive: &'a Archive,
    pub progress: &'a watch::Sender<Progress>,
    pub copied_bytes: &'a Counter,
}

/// What a manifest is made of. All of it is in the target.
struct Content {
    rows: StoredRows,
    objects: BTreeSet<ObjectRef>,
    row_bytes_written: u64,
    rounds: u32,
}

impl Creation<'_> {
    pub async fn run(&self, cancel: &CancellationToken) -> Result<Created, BackupError> {
        let Self {
            cell, clock, holds, ..
        } = self;
        let (began, began_ms) = (Instant::now(), clock.records_ms());
        // Before the flush, so that the other nodes have heard of it when the copy starts.
        let _hold = holds.hold(cell.meta.applied_index());
        self.enter(Phase::Preparing);
        let cell_id = cell.meta.state().cell_id()?;
        let cell_id = cell_id.ok_or_else(|| MetaError::Retry("the cell is not initialized yet".into()))?;
        let draft = unless_canceled(cancel, self.archive.begin(cell_id, began_ms)).await?;
        let filled = unless_canceled(cancel, self.fill(&draft)).await;
        let content = match filled {
            Ok(content) => content,
            Err(error) => {
                let _ = timeout(ABORT_TIMEOUT, draft.abort()).await;
                return Err(error);
            }
        };
        self.enter(Phase::Finishing);
        let committed = draft.commit(
            content.rows,
            content.objects,
            clock.later_ms().max(clock.records_ms()),
        );
        let manifest = unless_canceled(cancel, committed).await?;
        let progress = *self.progress.borrow();
        Ok(Created {
            manifest,
            copied_objects: progress.objects,
            copied_bytes: progress.bytes,
            row_bytes_written: content.row_bytes_written,
            rounds: content.rounds,
            took: began.elapsed(),
            warning: None,
            unrepaired: draft.unrepaired(),
        })
    }

    async fn fill(&self, draft: &Draft) -> Result<Content, BackupError> {
        self.enter(Phase::Confirming);
        let flush = Flush {
            cell: self.cell,
            channels: self.channels,
            blocking: self.env.blocking,
            patience: FLUSH_PATIENCE.saturating_add(self.flush_interval),
            progress: self.progress,
        };
        flush
            .run()
            .traced(info_span!(target: WORK, "await flush"))
            .await?;
        let (mut gone_before, mut row_bytes_written) = (BTreeSet::new(), 0);
        for rounds in 1..=ROUNDS_MAX {
            self.enter(Phase::Metadata);
            let stored = self.store_rows(draft);
            let (rows, mut objects) = stored.traced(info_span!(target: WORK, "metadata")).await?;
            row_bytes_written += rows.written_bytes;
            let copier = Copier {
                cell: self.cell,
                draft,
                blocking: self.env.blocking,
                memory_mib: self.env.process.buffers.backup_mib,
                progress: self.progress,
                copied_bytes: self.copied_bytes,
                gone_before: &gone_before,
            };
            let copied = copier.run(&mut objects);
            let gone = copied.traced(info_span!(target: WORK, "copy")).await?;
            if gone.is_empty() || planted(Bug::BackupSkipsGone) {
                objects.retain(|object| !gone.contains(&object.id));
                return Ok(Content {
                    rows,
                    objects,
                    row_bytes_written,
                    rounds,
                });
            }
            tracing::info!(
                objects = gone.len(),
                "objects could not be read and may have been deleted; continuing the backup with newer metadata"
            );
            gone_before = gone;
        }
        Err(BackupError::Outrun { rounds: ROUNDS_MAX })
    }

    /// Stores the rows of this moment, and returns the live objects among them. The moment is released before the copy,
    /// which may take hours.
    async fn store_rows(&self, draft: &Draft) -> Result<(StoredRows, BTreeSet<ObjectRef>), BackupError> {
        let state = self.cell.meta.state();
        let moment = state.moment();
        let objects = live_objects(&moment).await?;
        let rows = draft.put_rows(&moment).await?;
        Ok((rows, objects))
    }

    fn enter(&self, phase: Phase) {
        self.progress.send_modify(|progress| progress.phase = phase);
    }
}

/// The objects that have rows and are not dead, chain indexes included.
pub(super) async fn live_objects(state: &(dyn Read + Sync)) -> Result<BTreeSet<ObjectRef>, StoreError> {
    let (mut objects, mut live) = (BTreeSet::new(), LiveObjects::new(PAGE));
    while let Some(page) = { live.next_page(View::new(state))? } {
        objects.extend(page.iter().map(|record| ObjectRef {
            id: record.object,
            len: record.len,
            committed_at_ms: record.committed_at_ms,
        }));
        tokio::task::yield_now().await;
    }
    Ok(objects)
}

pub(super) async fn unless_canceled<T, E: Into<BackupError>>(
    cancel: &CancellationToken,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, BackupError> {
    tokio::select! {
        biased;
        () = cancel.cancelled() => Err(BackupError::Canceled),
        done = work => done.map_err(Into::into),
    }
}
