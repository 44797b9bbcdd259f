//! Copies the objects that one state of the metadata names, as far as the target lacks them.
//!
//! An object that cannot be read fails the backup only if the cell still needs it. Otherwise it was deleted meanwhile,
//! and the round is incomplete. The other objects are copied all the same, so that the next round is shorter.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use millrace_api::bug::{Bug, planted};
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_raft::group::Blocking;
use millrace_server_base::config::EXPRESS_ZONES;
use millrace_server_base::metrics::Counter;
use millrace_server_stores::cell::Cell;
use millrace_wal::segment::Manifest as ChainIndex;
use millrace_wal::{ReadRange, StoreError};
use tokio::sync::{Semaphore, watch};
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::archive::{ArchiveError, Draft};
use super::format::ObjectRef;
use super::{BackupError, Phase, Progress};

const OBJECTS_AT_ONCE: usize = 16;
/// Reads of a damaged object. Each goes to another replica store, if there are several.
const READS_MAX: usize = EXPRESS_ZONES;
/// A round ends early when this many objects are gone.
const GONE_MAX: usize = 1000;

/// One round.
pub(super) struct Copier<'a> {
    pub cell: &'a Cell,
    pub draft: &'a Draft,
    pub blocking: Blocking,
    /// Memory for the objects in flight. A larger one is copied alone.
    pub memory_mib: u32,
    pub progress: &'a watch::Sender<Progress>,
    pub copied_bytes: &'a Counter,
    /// What the previous round could not read. This round's metadata are newer than those attempts.
    pub gone_before: &'a BTreeSet<SegmentObjectId>,
}

#[derive(Clone, Copy)]
enum Job {
    ReadIndex,
    Copy,
}

enum Outcome {
    /// With the entries, if a chain index was read.
    Done(Vec<ObjectRef>),
    Gone(SegmentObjectId),
}

impl Copier<'_> {
    /// Adds the entries of chain indexes to `objects`, and copies all. Returns those that were deleted meanwhile.
    pub async fn run(
        &self,
        objects: &mut BTreeSet<ObjectRef>,
    ) -> Result<BTreeSet<SegmentObjectId>, BackupError> {
        let mut gone = BTreeSet::new();
        let packed = self.for_each(objects, Job::ReadIndex, &mut gone).await?;
        if !planted(Bug::BackupSkipsPacked) {
            for object in packed {
                objects.insert(object);
                consume_budget().await;
            }
        }
        self.announce(objects).await;
        self.for_each(objects, Job::Copy, &mut gone).await?;
        Ok(gone)
    }

    async fn announce(&self, objects: &BTreeSet<ObjectRef>) {
        let (mut count, mut bytes) = (0, 0);
        for object in objects {
            if !self.draft.has(object) {
                count += 1;
                bytes += object.len;
            }
            consume_budget().await;
        }
        self.progress.send_modify(|progress| {
            progress.phase = Phase::Copying;
            progress.objects_total = progress.objects + count;
            progress.bytes_total = progress.bytes + bytes;
            progress.copying_since.get_or_insert_with(Instant::now);
        });
    }

    /// Does the job for the objects that need it. Returns the entries of the chain indexes that it has read.
    async fn for_each(
        &self,
        objects: &BTreeSet<ObjectRef>,
        job: Job,
        gone: &mut BTreeSet<SegmentObjectId>,
    ) -> Result<Vec<ObjectRef>, BackupError> {
        let memory = Semaphore::new(self.memory_mib as usize);
        let (mut waiting, mut running) = (objects.iter(), FuturesUnordered::new());
        let mut entries = Vec::new();
        while gone.len() < GONE_MAX {
            while running.len() < OBJECTS_AT_ONCE {
                let Some(object) = waiting.next() else { break };
                let is_due = match job {
                    Job::ReadIndex => object.id.origin == SegmentOrigin::Index,
                    Job::Copy => !self.draft.has(object),
                };
                if is_due {
                    running.push(self.one(*object, job, &memory));
                }
                consume_budget().await;
            }
            match running.next().await.transpose()? {
                Some(Outcome::Done(found)) => entries.extend(found),
                Some(Outcome::Gone(id)) => {
                    gone.insert(id);
                }
                None => break,
            }
        }
        Ok(entries)
    }

    async fn one(&self, object: ObjectRef, job: Job, memory: &Semaphore) -> Result<Outcome, BackupError> {
        let held = memory.acquire_many(self.mib(&object)).await;
        self.draft.admit(object.len).await;
        let done = self.with_a_good_copy(&object, job).await;
        drop(held);
        match done {
            Ok(entries) => Ok(Outcome::Done(entries)),
            Err(error @ (BackupError::Damaged { .. } | BackupError::Unreadable { .. })) => {
                if self.is_needed(object.id).await? {
                    Err(error)
                } else {
                    Ok(Outcome::Gone(object.id))
                }
            }
            Err(error) => Err(error),
        }
    }

    fn mib(&self, object: &ObjectRef) -> u32 {
        // A slow read of one replica store is sent to another, too.
        let reads = if self.cell.wals.has_standard() { 1 } else { 2 };
        let mib = object.len.div_ceil(1 << 20).saturating_mul(reads);
        u32::try_from(mib).map_or(self.memory_mib, |mib| mib.min(self.memory_mib))
    }

    async fn with_a_good_copy(&self, object: &ObjectRef, job: Job) -> Result<Vec<ObjectRef>, BackupError> {
        let key = object.id.to_string();
        let damaged = |why: String| BackupError::Damaged {
            object: object.id,
            why,
        };
        // One byte more than the length, to see that the object ends there.
        let range = ReadRange::Range(0..object.len.saturating_add(1));
        let mut reads = 0;
        loop {
            let bytes = match self
                .cell
                .segments
                .retrying()
                .sized(object.len)
                .get(&key, range.clone())
                .await
            {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return Err(damaged("missing".into())),
                Err(StoreError::Corrupt(why)) => return Err(damaged(format!("damaged ({why})"))),
                Err(cause) => {
                    let object = object.id;
                    return Err(BackupError::Unreadable { object, cause });
                }
            };
            reads += 1;
            let taken = match job {
                Job::ReadIndex => {
                    let id = object.id;
                    self.blocking.run(move || Ok(entries_of(id, &bytes))).await?
                }
                Job::Copy => self.put(object, bytes).await?.map(|()| Vec::new()),
            };
            match taken {
                Ok(entries) => return Ok(entries),
                Err(_) if reads < READS_MAX => self.cell.segments.mark_corrupt(&key),
                Err(why) => return Err(damaged(format!("damaged ({why})"))),
            }
        }
    }

    /// The inner error says why these are not the object's bytes; nothing is stored then.
    async fn put(&self, object: &ObjectRef, bytes: Bytes) -> Result<Result<(), String>, BackupError> {
        match self.draft.put(object, bytes).await {
            Ok(()) => {}
            Err(ArchiveError::BadSource { why, .. }) => return Ok(Err(why)),
            Err(error) => return Err(error.into()),
        }
        self.copied_bytes.inc_by(object.len);
        self.progress.send_modify(|progress| {
            progress.objects += 1;
            progress.bytes += object.len;
        });
        Ok(Ok(()))
    }

    /// Whether metadata that are newer than a failed read still name the object.
    async fn is_needed(&self, id: SegmentObjectId) -> Result<bool, BackupError> {
        self.cell.linearize().await?;
        Ok(match self.cell.meta.state().segment_object(id)? {
            Some(record) => record.dead_at_ms.is_none(),
            // It was deleted, or only a chain index names it. In the second case the next round meets it again.
            None => self.gone_before.contains(&id),
        })
    }
}

fn entries_of(id: SegmentObjectId, bytes: &[u8]) -> Result<Vec<ObjectRef>, String> {
    let index = ChainIndex::decode(bytes).map_err(|error| error.to_string())?;
    if index.id != id {
        return Err(format!("its key holds a different object: {}", index.id));
    }
    let entries = index.entries.into_iter().map(|entry| ObjectRef {
        id: entry.row.object,
        len: entry.object_len,
        committed_at_ms: entry.committed_at_ms,
    });
    Ok(entries.collect())
}

#[cfg(test)]
mod tests;
