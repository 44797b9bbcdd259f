//! The garbage collector of the WAL: deletes chunks that are in segments, once no reader can still be sent to them.
//!
//! ```text
//!  flush committed ─► Garbage::release ─► grace for readers ─► claim on the store ─► delete
//! ```
//!
//! An old copy of this node's metadata would need the deleted chunks. So a claim that is younger than the flush comes
//! first: it shuts such copies out. What is not deleted before the node ends is deleted by the channel's next owner.

use std::collections::VecDeque;
use std::time::Duration;

use millrace_api::id::ChannelId;
use millrace_server_base::deadline::sleep_until;
use millrace_wal::{ChunkId, Proof, StoreError, Wal};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::claims::Claims;
use crate::wals::Wals;

/// Chunks that are deleted in one step.
const STEP: usize = if cfg!(test) { 2 } else { 256 };
/// Before a single store is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// Attempts at deleting from several replica stores. The sweep deletes what remains in one that does not answer. One
/// chunk of the last failed item is retried for ever, so that the failure stays visible between rare flushes.
const ATTEMPTS_AT_SEVERAL: u32 = 2;

/// Tells the garbage collector what is not needed any more.
#[derive(Clone)]
pub struct Garbage(mpsc::UnboundedSender<Due>);

/// Something to delete, once the grace after `at` has passed.
struct Due {
    at: Instant,
    what: What,
    attempts: u32,
    /// Of the last attempt.
    failure: Option<Failure>,
}

enum What {
    Chunks(Vec<ChunkId>),
    /// Everything before this chunk in its epoch, which an earlier owner may have left.
    Before(ChunkId),
}

impl What {
    fn channel(&self) -> Option<ChannelId> {
        match self {
            Self::Chunks(chunks) => chunks.first().map(|chunk| chunk.channel),
            Self::Before(checkpoint) => Some(checkpoint.channel),
        }
    }
}

/// A failed attempt to delete an item.
#[derive(Clone)]
pub struct Failure {
    pub error: String,
    pub in_replica_stores: bool,
}

/// Deletes what its [`Garbage`] was told, in order.
pub struct GarbageCollector {
    wals: Wals,
    claims: Claims,
    grace: Duration,
    told: mpsc::UnboundedReceiver<Due>,
    waiting: VecDeque<Due>,
}

impl Garbage {
    /// Readers have `grace` to finish what they began.
    pub fn new(wals: Wals, claims: Claims, grace: Duration) -> (Self, GarbageCollector) {
        let (garbage, told) = mpsc::unbounded_channel();
        (
            Self(garbage),
            GarbageCollector {
                wals,
                claims,
                grace,
                told,
                waiting: VecDeque::new(),
            },
        )
    }

    /// The metadata do not point to these chunks any more.
    pub fn release(&self, chunks: Vec<ChunkId>) {
        if !chunks.is_empty() {
            self.tell(What::Chunks(chunks));
        }
    }

    /// A replay of the channel begins with the checkpoint, so that nothing before it is needed.
    pub fn release_before(&self, checkpoint: ChunkId) {
        self.tell(What::Before(checkpoint));
    }

    fn tell(&self, what: What) {
        let at = Instant::now();
        // Without a receiver the node is stopping.
        let _ = self.0.send(Due {
            at,
            what,
            attempts: 0,
            failure: None,
        });
    }
}

impl GarbageCollector {
    /// Waits until an item's grace has passed. Cancel safe.
    pub async fn until_due(&mut self) {
        if self.waiting.is_empty() {
            self.waiting.extend(self.told.recv().await);
        }
        sleep_until(self.waiting.front().map(|due| due.at + self.grace)).await;
    }

    /// The items that wait for another attempt.
    pub fn failures(&self) -> impl Iterator<Item = &Failure> {
        self.waiting.iter().filter_map(|due| due.failure.as_ref())
    }

    /// Deletes the oldest item, if its grace has passed. If that fails, it is queued behind everything else: a replica
    /// store that does not answer is no reason to leave other chunks in those that do.
    pub async fn collect_next(&mut self) -> Option<Failure> {
        while let Ok(due) = self.told.try_recv() {
            self.waiting.push_back(due);
        }
        let mut due = self.waiting.pop_front_if(|due| due.at.elapsed() >= self.grace)?;
        let channel = due.what.channel()?;
        let (zones, error) = match self.wals.of_channel(channel) {
            Ok(wal) => match self.delete_from(&wal, &due).await {
                Ok(()) => return None,
                Err(error) => (wal.gens().len(), error.to_string()),
            },
            Err(error) => (0, error.to_string()),
        };
        let failure = Failure {
            error: error.clone(),
            in_replica_stores: zones > 1,
        };
        due.attempts = due.attempts.saturating_add(1);
        if zones <= 1 || due.attempts < ATTEMPTS_AT_SEVERAL {
            tracing::info!(%channel, error, "failed to delete flushed chunks; will retry");
        } else if due.attempts == ATTEMPTS_AT_SEVERAL {
            tracing::info!(%channel, error, "failed to delete flushed chunks in a zone; leaving them to the orphan sweep");
        }
        let is_given_up = zones > 1 && due.attempts >= ATTEMPTS_AT_SEVERAL;
        if is_given_up {
            if self.failures().any(|it| it.in_replica_stores) {
                return Some(failure);
            }
            if let What::Chunks(chunks) = &mut due.what {
                chunks.truncate(1);
            }
        }
        if zones <= 1 || is_given_up {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        (due.at, due.failure) = (Instant::now(), Some(failure.clone()));
        self.waiting.push_back(due);
        Some(failure)
    }

    async fn delete_from(&self, wal: &Wal, due: &Due) -> Result<(), StoreError> {
        // Metadata from before the flush need what is deleted here.
        let claimed = self.claims.before_deleting(due.at.elapsed()).await;
        let proof = Proof::Flushed(claimed.map_err(|error| StoreError::Retry(error.to_string()))?);
        match &due.what {
            What::Chunks(chunks) => {
                let mut deleted = Ok(());
                // A replica store that does not answer is no reason to leave the rest in the others.
                for step in chunks.chunks(STEP) {
                    deleted = deleted.and(wal.delete(step, proof).await);
                }
                deleted
            }
            What::Before(checkpoint) => self.delete_before(wal, *checkpoint, proof).await,
        }
    }

    /// Every slot below the checkpoint has a chunk: a seal of the epoch can only be behind it.
    async fn delete_before(&self, wal: &Wal, checkpoint: ChunkId, proof: Proof) -> Result<(), StoreError> {
        loop {
            let left = wal.objects_before(checkpoint, STEP).await?;
            if left.is_empty() {
                return Ok(());
            }
            wal.delete(&left, proof).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use millrace_api::id::{ChunkSeq, Epoch, ZoneGen};
    use millrace_wal::fault::{Cut, Fault, FaultStore, Faults, Op, Rule};
    use millrace_wal::{MemoryStore, Payload, WalOptions, Zone, ZoneStore};

    use super::*;

    async fn run(mut collector: GarbageCollector) {
        loop {
            collector.until_due().await;
            collector.collect_next().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_zone_keeps_no_chunks_in_the_others() {
        const GRACE: Duration = Duration::from_secs(1);
        let zones: [_; 3] = std::array::from_fn(|_| (Arc::new(MemoryStore::new()), Faults::new(1)));
        let stores = zones.iter().enumerate().map(|(at, (memory, faults))| {
            let store = FaultStore::new(memory.clone(), faults.clone());
            Zone::new(Arc::new(store), ZoneGen(at as u128))
        });
        let wal = Wal::new(stores.collect(), 2, WalOptions::default()).unwrap();
        let chunks = (0..100).map(|slot| ChunkId::new(ChannelId(1), Epoch(1), ChunkSeq(slot)));
        let dir = tempfile::tempdir().unwrap();
        let claims = crate::fixture::claims_apart(dir.path());
        let (garbage, collector) = Garbage::new(Wals::only(wal), claims, GRACE);
        for chunk in chunks {
            for (memory, _) in &zones {
                let created = memory.create(&chunk.key(), &Payload::from(vec![])).await;
                created.expect("memory takes it");
            }
            garbage.release(vec![chunk]);
        }
        zones[1].1.cut(Cut::Silent);
        tokio::spawn(run(collector));
        let counts = || zones.each_ref().map(|(memory, _)| memory.object_count());
        tokio::time::sleep(2 * GRACE + WalOptions::default().create_timeout).await;
        assert_eq!(counts(), [0, 100, 0], "while the zone is silent");
    }

    #[tokio::test(start_paused = true)]
    async fn released_chunks_on_every_page_are_deleted_after_repeated_errors() {
        let (memory, faults) = (Arc::new(MemoryStore::new()), Faults::new(1));
        let zone = Zone::new(
            Arc::new(FaultStore::new(memory.clone(), faults.clone())),
            ZoneGen(1),
        );
        let wal = Wal::new(vec![zone], 1, WalOptions::default()).unwrap();
        let chunks: Vec<_> = (0..11)
            .map(|slot| crate::fixture::chunk(1, slot).meta().id)
            .collect();
        for chunk in &chunks {
            memory.overwrite(&chunk.key(), Default::default());
        }
        faults.add(Rule::new(Fault::FailBefore).op(Op::List).skip(1).times(3));
        let dir = tempfile::tempdir().unwrap();
        let claims = crate::fixture::claims_apart(dir.path());
        let (garbage, collector) = Garbage::new(Wals::only(wal), claims, Duration::ZERO);
        garbage.release_before(chunks[5]);
        garbage.release(chunks[6..].to_vec());
        tokio::spawn(run(collector));
        tokio::time::sleep(10 * RETRY_PAUSE).await;
        assert_eq!(memory.list("", None, 20).await.unwrap(), [chunks[5].key()]);
    }
}
