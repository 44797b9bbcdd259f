//! Carries out flushes: moves what channels have made durable from chunks into segments.
//!
//! ```text
//!  FlushPlan ─► gather: records by stream ─► build: segment objects ─► upload ─► CommitFlush ─► Done
//!               a portion at a time          joins small streams       store,    names them in
//!                                                                      cache     the metadata
//! ```
//!
//! - Until the commit nobody reads the objects. If it is refused, nobody ever will, and the sweep deletes them.
//! - The same commit is proposed again until the group has answered: a lost answer is no reason for another flush.
//! - A flush of many streams takes several commits, of which only the last moves the checkpoint: a replay passes over
//!   what is in segments.
//! - An own flush waits for no turn and writes small objects. It may upload records that are not durable yet, under
//!   [tentative](SegmentObjectId::is_tentative) names, but commits only when they are: a replay must meet their inputs.
//! - If a node dies before the commit, the next owner flushes the same records again.
//! - While the metadata group cannot be reached nothing is flushed, and channels throttle appends at eight times
//!   `flush-bytes`.

mod build;
mod gather;
mod room;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use millrace_api::id::{ChannelId, Epoch, FlushSeq};
use millrace_api::position::Timestamp;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin, TENTATIVE_PART};
use millrace_metadata::command::{CommitFlush, FlushedObject};
use millrace_metadata::query::Slot;
use millrace_metadata::refused::Refused;
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::clock::CellClock;
use millrace_server_base::traces::{Traced, WORK, fail};
use millrace_server_segments::SegmentTarget;
use millrace_server_segments::cache::PageCache;
use millrace_wal::segment::SegmentObject;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span, info_span};

use self::build::Built;
use self::gather::{Gathering, Records};
use crate::flush::{FlushKind, FlushPlan, OWN_OBJECT_BYTES};
use crate::log::LogPosition;
use crate::wals::Wals;

/// Flushes that a node works on at a time. Each holds a portion of its records in memory.
const AT_A_TIME: usize = 2;
/// Objects of one flush that are written at a time.
const UPLOADS: usize = 4;
/// The same for an own flush.
const OWN_UPLOADS: usize = 16;
/// The first wait between attempts. Each following one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest wait between attempts.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// See [`Flusher::is_failing`].
const FAILING_AFTER: Duration = Duration::from_secs(60);

/// Flushes for all channels of a node.
#[derive(Clone)]
pub struct Flusher {
    pub clock: CellClock,
    meta: Meta,
    wals: Wals,
    /// Where segment objects go, and how large they get.
    to: SegmentTarget,
    cache: Arc<PageCache>,
    /// Bounds the flushes in memory to [`AT_A_TIME`].
    turns: Arc<Semaphore>,
    /// Has a token for each upload that has failed for [`FAILING_AFTER`].
    failing: TaskTracker,
    /// When each running flush began.
    began: Arc<Mutex<BTreeMap<(ChannelId, Epoch), Began>>>,
}

struct Began {
    at: Instant,
    oldest_replayed: Option<Timestamp>,
}

/// Removes a flush from [`Flusher::began`], however it ends.
struct Running<'a>(&'a Flusher, (ChannelId, Epoch));

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.began.lock().remove(&self.1);
    }
}

/// A flush that is in the metadata.
#[derive(Debug, Clone, Copy)]
pub struct Done {
    /// The number of its last commit.
    pub seq: FlushSeq,
    /// The log index of its last commit.
    pub log_index: u64,
}

/// Why a flush failed for good. Everything else is waited for.
#[derive(Debug, Clone, thiserror::Error)]
pub enum FlushError {
    #[error("rejected: {0}")]
    Refused(#[from] Refused),
    #[error("the metadata group has stopped")]
    Closed,
}

impl Flusher {
    /// Segments go to the store `to`, and are offered to the cache.
    pub fn new(clock: CellClock, meta: Meta, wals: Wals, to: SegmentTarget, cache: Arc<PageCache>) -> Self {
        Self {
            clock,
            meta,
            wals,
            to,
            cache,
            turns: Arc::new(Semaphore::new(AT_A_TIME)),
            failing: TaskTracker::new(),
            began: Arc::default(),
        }
    }

    /// Flushes what the plan says, as the owner of the channel in `epoch`. `Ok` means that the metadata name all of it.
    /// Nothing is committed before `durable` has fired.
    ///
    /// Dropping the future leaves the outcome unknown, because a commit may be under way. The epoch's owner must not
    /// begin another flush then.
    pub async fn flush(
        &self,
        channel: ChannelId,
        epoch: Epoch,
        mut plan: FlushPlan,
        durable: CancellationToken,
        oldest_replayed: Option<Timestamp>,
    ) -> Result<Done, FlushError> {
        let at = Instant::now();
        self.began
            .lock()
            .insert((channel, epoch), Began { at, oldest_replayed });
        let _running = Running(self, (channel, epoch));
        let mut done = Done {
            seq: plan.seq,
            log_index: 0,
        };
        let mut gathering = Gathering::new(channel, &mut plan);
        loop {
            let turn = if plan.kind == FlushKind::Own {
                None
            } else {
                let turn = self.turns.acquire().instrument(info_span!(target: WORK, "wait"));
                Some(turn.await.expect("it is never closed"))
            };
            let span = info_span!(target: WORK, "gather");
            match gathering.next(&self.wals).instrument(span.clone()).await {
                Ok(records) => {
                    drop(span);
                    let is_last = records.is_last;
                    self.write((channel, epoch), &plan, records, &mut done, turn, &durable)
                        .await?;
                    if is_last {
                        return Ok(done);
                    }
                }
                // The chunk may be damaged for good: other channels flush meanwhile.
                Err(unread) => {
                    drop(turn);
                    fail(&span, &format!("failed to read chunk {unread}"));
                    gather::readable(&self.wals, unread).instrument(span).await;
                }
            }
        }
    }

    /// Writes the records into objects and commits them. `done` is the last commit so far, and is moved on.
    async fn write(
        &self,
        (channel, epoch): (ChannelId, Epoch),
        plan: &FlushPlan,
        records: Records,
        done: &mut Done,
        mut turn: Option<SemaphorePermit<'_>>,
        durable: &CancellationToken,
    ) -> Result<(), FlushError> {
        let (object_bytes, uploads) = match plan.kind {
            FlushKind::Own => (self.to.object_bytes.min(OWN_OBJECT_BYTES), OWN_UPLOADS),
            FlushKind::Ordinary | FlushKind::Heavy => (self.to.object_bytes, UPLOADS),
        };
        let first_part = plan.awaits.map_or(0, |_| TENTATIVE_PART);
        let lists_commands = self.meta.version().is_ok_and(|it| it.has(Feature::QueueSkips))
            && self.meta.state().watch_totals().is_ok_and(|it| it.queues > 0);
        let is_last = records.is_last;
        let mut shares = records.shares(plan.commit_streams).peekable();
        while let Some(mut share) = shares.next() {
            let room = match room::reserve(&self.to.space, &share) {
                Some(room) => room,
                None => {
                    // The flush of another channel may be what frees the space.
                    drop(turn.take());
                    room::wait(&self.to.space, &self.meta, channel, &mut share)
                        .instrument(info_span!(target: WORK, "wait"))
                        .await
                }
            };
            let id = |part: u32| SegmentObjectId {
                channel,
                epoch,
                origin: SegmentOrigin::Flush,
                seq: done.seq,
                part: first_part + part,
            };
            let Built { objects, streams } = info_span!(target: WORK, "build")
                .in_scope(|| build::objects(share, object_bytes, lists_commands, id));
            let bytes: u64 = objects.iter().map(|object| object.payload.len()).sum();
            let span = info_span!(target: WORK, "upload", millrace.objects = objects.len() as i64,
                millrace.bytes = bytes as i64);
            stream::iter(&objects)
                .for_each_concurrent(uploads, |object| self.upload(object))
                .instrument(span)
                .await;
            drop(room);
            if !durable.is_cancelled() {
                durable
                    .cancelled()
                    .instrument(info_span!(target: WORK, "wait"))
                    .await;
            }
            let objects = objects.iter().map(|object| FlushedObject {
                part: object.id.part,
                len: object.payload.len(),
            });
            let is_last = is_last && shares.peek().is_none();
            let command = CommitFlush {
                channel,
                epoch,
                flush_seq: done.seq,
                from: slot(plan.from),
                // Until the last commit a replay has to see all chunks; it passes over what is in segments.
                through: slot(if is_last { plan.through } else { plan.from }),
                objects: objects.collect(),
                streams,
                now_ms: self.clock.later_ms(),
            };
            done.log_index = self
                .propose(command)
                .traced(info_span!(target: WORK, "commit"))
                .await?;
            if !is_last {
                done.seq.0 += 1;
            }
        }
        Ok(())
    }

    /// Whether a flush has been unable to store an object for so long that another node should try.
    pub fn is_failing(&self) -> bool {
        !self.failing.is_empty()
    }

    /// The age and the channel of the oldest backlog whose flush has run for longer than `patience`.
    ///
    /// Records from before a takeover count from their timestamps, so that the age does not start again with each owner.
    /// A client that sets old timestamps makes it too high.
    pub fn oldest_stuck(&self, patience: Duration) -> Option<(Duration, ChannelId)> {
        let now_ms = self.clock.later_ms();
        let age = |began: &Began| {
            let replayed_ms = began.oldest_replayed.map_or(0, |ms| now_ms.saturating_sub(ms));
            began.at.elapsed().max(Duration::from_millis(replayed_ms))
        };
        let running = self.began.lock();
        running
            .iter()
            .filter(|(_, began)| began.at.elapsed() > patience)
            .map(|((channel, _), began)| (age(began), *channel))
            .max()
    }

    /// Returns when the object is stored, however long that takes.
    async fn upload(&self, object: &SegmentObject) {
        let key = object.id.to_string();
        let mut pause = PAUSE_MIN;
        let (began, mut failing) = (Instant::now(), None);
        while let Err(error) = self.to.store.upload(&key, &object.payload).await {
            if error.is_full() {
                // Another node would do no better.
                failing = None;
            } else if began.elapsed() >= FAILING_AFTER {
                failing.get_or_insert_with(|| self.failing.token());
            }
            tracing::warn!(key, %error, "failed to write a segment object; will retry");
            fail(&Span::current(), &error);
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
        self.cache.insert_fresh(object.id, &object.payload).await;
    }

    /// Proposes the commit until the group has decided; returns its log index.
    async fn propose(&self, command: CommitFlush) -> Result<u64, FlushError> {
        let mut pause = PAUSE_MIN;
        loop {
            match self.meta.propose(command.clone()).await {
                Ok(flushed) => return Ok(flushed.log_index),
                Err(MetaError::Refused(refused)) => return Err(refused.into()),
                Err(MetaError::Closed(_)) => return Err(FlushError::Closed),
                Err(error) => {
                    tracing::info!(channel = %command.channel, %error, "failed to commit a flush to metadata; will retry");
                    fail(&Span::current(), &error);
                    tokio::time::sleep(pause).await;
                    pause = (2 * pause).min(PAUSE_MAX);
                }
            }
        }
    }
}

fn slot(position: LogPosition) -> Slot {
    Slot {
        epoch: position.epoch,
        slot: position.slot,
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::NodeId;
    use millrace_raft::group::MetaOptions;
    use millrace_server_base::env::Env;
    use millrace_wal::fault::{Fault, FaultStore, Faults, Rule};
    use millrace_wal::{MemoryStore, SegmentObjectBuilder};

    use super::*;
    use crate::fixture::{CHANNEL, batch};

    #[tokio::test]
    async fn an_upload_is_retried_until_it_succeeds() {
        let (dir, memory, faults) = (
            tempfile::tempdir().unwrap(),
            Arc::new(MemoryStore::new()),
            Faults::new(1),
        );
        let meta = Meta::open(MetaOptions::new(dir.path(), NodeId(1))).await.unwrap();
        tokio::time::pause();
        faults.add(Rule::new(Fault::FailBefore).times(20));
        let to = SegmentTarget {
            store: Arc::new(FaultStore::new(memory.clone(), faults)),
            object_bytes: 1 << 20,
            space: Default::default(),
        };
        let (clock, wals) = (
            CellClock::alone(Env::system().ambient),
            Wals::without_metadata(None),
        );
        let flusher = Flusher::new(
            clock,
            meta,
            wals,
            to,
            PageCache::new(memory.clone(), &Default::default()),
        );
        let mut builder = SegmentObjectBuilder::new(SegmentObjectId {
            channel: CHANNEL,
            epoch: Epoch(1),
            origin: SegmentOrigin::Flush,
            seq: FlushSeq(1),
            part: 0,
        });
        builder.push(&batch(0, 1));
        flusher.upload(&builder.finish()).await;
        assert_eq!(memory.object_count(), 1);
    }
}
