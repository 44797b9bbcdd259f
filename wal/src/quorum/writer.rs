//! The writer of one epoch.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::{ChannelId, ChunkSeq, Epoch, Nonce};
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::metrics::count;
use super::slot::run_slot;
use super::{AckPrefix, Wal};
use crate::format::{Chunk, ChunkBuilder, ChunkHeader, ChunkId, ChunkKind, ChunkMeta};
use crate::zone::{CreateOutcome, StoreError};

/// What the writer found where its own chunk should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FencedBy {
    /// Another's object. A seal tells which epoch wrote it.
    Object(ChunkHeader),
    /// Something that cannot be read as a WAL object of this release.
    Unreadable(String),
}

/// What became of a submitted chunk. Events come in the order in which they happen, and not in slot order: pass
/// `Durable` to [`AckPrefix`](super::AckPrefix) before acknowledging anything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteEvent {
    /// `quorum` zones answered `Created`. Reported once for each slot.
    Durable { slot: ChunkSeq, took: Duration },
    /// Another has taken the slot, so the epoch is over for this writer. Reported once, and nothing after it. Chunks
    /// that were not reported durable may still be.
    Fenced { slot: ChunkSeq, by: FencedBy },
    /// A try failed, and another follows. `since` is how long ago the chunk was submitted.
    Retrying {
        slot: ChunkSeq,
        error: StoreError,
        since: Duration,
    },
}

/// One try to create a chunk in one zone, which has just ended.
#[derive(Debug)]
pub struct Put<'a> {
    pub key: &'a str,
    /// As operators number them: 0 for the only one, and from 1 on for several.
    pub zone: usize,
    pub started: Instant,
    pub result: &'a Result<CreateOutcome, StoreError>,
}

/// Is told of each [`Put`] of a chunk, also of those after it is durable. Must not block.
pub type PutWatch = Box<dyn Fn(Put<'_>) + Send + Sync>;

/// Writes the chunks of one epoch.
///
/// - Slots are given out in order and without gap, each once, and never again with other bytes.
/// - At most `inflight_chunks` chunks are on their way. At most `window_factor` times as many slots lie between the
///   first that is not durable and the next to be given out.
///
/// Creates run in tasks of their own. Dropping the writer stops them, but a request that is under way may still take
/// effect.
#[derive(Debug)]
pub struct EpochWriter {
    nonce: Nonce,
    shared: Arc<EpochShared>,
    next: ChunkSeq,
}

/// Tells others than the writer how far an epoch is durable.
#[derive(Debug, Clone)]
pub struct EpochProgress {
    shared: Arc<EpochShared>,
}

impl EpochProgress {
    /// The end of the acknowledgeable prefix: every slot below it is durable. It stays when the writer is closed.
    pub fn durable_end(&self) -> ChunkSeq {
        self.shared.locked(|progress| progress.durable.end())
    }
}

/// Shared by a writer and the tasks of its slots.
#[derive(Debug)]
pub(super) struct EpochShared {
    pub(super) wal: Wal,
    pub(super) channel: ChannelId,
    pub(super) epoch: Epoch,
    events: mpsc::UnboundedSender<WriteEvent>,
    closed: watch::Sender<bool>,
    progress: Mutex<Progress>,
    rng: Mutex<SmallRng>,
}

#[derive(Debug)]
struct Progress {
    durable: AckPrefix,
    inflight: usize,
}

impl Wal {
    /// A writer for an epoch of a channel, which must be the caller's own. `nonce` is random for each process, channel
    /// and epoch. `first_slot` is 0, or what [`recover`](crate::recover) returned. Tasks are spawned on the runtime
    /// that [`submit`](EpochWriter::submit) is called on.
    ///
    /// The receiver holds at most a few events for each chunk in flight.
    pub fn writer(
        &self,
        channel: ChannelId,
        epoch: Epoch,
        nonce: Nonce,
        first_slot: ChunkSeq,
    ) -> (EpochWriter, mpsc::UnboundedReceiver<WriteEvent>) {
        let (events, receiver) = mpsc::unbounded_channel();
        let shared = EpochShared {
            wal: self.clone(),
            channel,
            epoch,
            events,
            closed: watch::Sender::new(false),
            progress: Mutex::new(Progress {
                durable: AckPrefix::new(first_slot),
                inflight: 0,
            }),
            rng: Mutex::new(self.rng(channel, epoch)),
        };
        (
            EpochWriter {
                shared: Arc::new(shared),
                next: first_slot,
                nonce,
            },
            receiver,
        )
    }

    /// The jitter of one epoch. The same seed gives the same waits.
    pub(crate) fn rng(&self, channel: ChannelId, epoch: Epoch) -> SmallRng {
        SmallRng::seed_from_u64(self.inner.options.seed ^ u64::from(channel.0).rotate_left(32) ^ epoch.0)
    }
}

impl EpochWriter {
    /// How many chunks may be submitted now. Grows when chunks become durable; zero once the writer is closed.
    pub fn free_slots(&self) -> usize {
        if self.is_closed() {
            return 0;
        }
        let options = self.shared.wal.options();
        self.shared.locked(|progress| {
            let ahead = (self.next.0 - progress.durable.end().0) as usize;
            let window = options.inflight_chunks * options.window_factor;
            (options.inflight_chunks.saturating_sub(progress.inflight)).min(window.saturating_sub(ahead))
        })
    }

    /// How many chunks may be on their way at a time.
    pub fn inflight_chunks(&self) -> usize {
        self.shared.wal.options().inflight_chunks
    }

    /// The slot that the next chunk gets.
    pub fn next_slot(&self) -> ChunkSeq {
        self.next
    }

    /// The end of the acknowledgeable prefix, exclusive. May be ahead of the events that were received.
    pub fn durable_end(&self) -> ChunkSeq {
        self.shared.locked(|progress| progress.durable.end())
    }

    pub fn progress(&self) -> EpochProgress {
        EpochProgress {
            shared: Arc::clone(&self.shared),
        }
    }

    /// Whether the writer was closed or fenced.
    pub fn is_closed(&self) -> bool {
        self.shared.is_closed()
    }

    /// Gives the chunk the next slot and starts to create it in all zones. It is durable only once the event says so.
    /// On a closed writer nothing is started, and nothing will be reported.
    ///
    /// # Panics
    ///
    /// If [`free_slots`](Self::free_slots) is zero on a writer that is not closed.
    pub fn submit(&mut self, builder: ChunkBuilder) -> Arc<Chunk> {
        self.submit_watched(builder, None)
    }

    /// The same for a chunk that somebody watches.
    pub fn submit_watched(&mut self, builder: ChunkBuilder, watch: Option<PutWatch>) -> Arc<Chunk> {
        self.begin(builder, ChunkKind::Chunk, watch)
    }

    pub(crate) fn submit_as(&mut self, builder: ChunkBuilder, kind: ChunkKind) -> Arc<Chunk> {
        self.begin(builder, kind, None)
    }

    fn begin(&mut self, builder: ChunkBuilder, kind: ChunkKind, watch: Option<PutWatch>) -> Arc<Chunk> {
        // In this order: another task may close the writer in between, and then there is no free slot either.
        assert!(
            self.free_slots() > 0 || self.is_closed(),
            "submit needs a free slot"
        );
        let closed = self.is_closed();
        let id = ChunkId::new(self.shared.channel, self.shared.epoch, self.next);
        let nonce = self.nonce;
        let meta = ChunkMeta { id, kind, nonce }.with_durable_end(self.durable_end());
        let chunk = Arc::new(builder.finish(meta));
        self.next.0 += 1;
        if !closed {
            self.shared.locked(|progress| progress.inflight += 1);
            millrace_relay::spawn(run_slot(Arc::clone(&self.shared), Arc::clone(&chunk), watch));
        }
        chunk
    }

    /// Stops all retries. A request that is under way may still take effect, but nothing more is reported.
    pub fn close(&mut self) {
        self.shared.close();
    }
}

impl Drop for EpochWriter {
    fn drop(&mut self) {
        self.close();
    }
}

impl EpochShared {
    pub(super) fn is_closed(&self) -> bool {
        *self.closed.borrow()
    }

    /// Ends when the writer is closed, fenced or dropped.
    pub(super) async fn closed(&self) {
        let mut closed = self.closed.subscribe();
        // The sender lives in `self`.
        closed
            .wait_for(|closed| *closed)
            .await
            .expect("the sender is alive");
    }

    fn close(&self) {
        self.closed.send_replace(true);
    }

    /// Reports a slot as durable, unless the writer is closed.
    pub(super) fn durable(&self, chunk: &Chunk, submitted: Instant) {
        let slot = chunk.meta().id.slot;
        let took = submitted.elapsed();
        self.locked(|progress| {
            progress.inflight -= 1;
            progress.durable.durable(slot);
        });
        let metrics = self.wal.metrics();
        metrics.durable.observe(took);
        count(&metrics.chunks_durable_total, 1);
        count(&metrics.bytes_durable_total, chunk.encoded_len());
        self.report(WriteEvent::Durable { slot, took });
    }

    /// Ends the epoch for this writer.
    pub(super) fn fence(&self, slot: ChunkSeq, by: FencedBy) {
        // Several slots may find out at once, but only one reports it.
        self.locked(|_| {
            if self
                .closed
                .send_if_modified(|closed| !std::mem::replace(closed, true))
            {
                count(&self.wal.metrics().fenced_total, 1);
                let _ = self.events.send(WriteEvent::Fenced { slot, by });
            }
        });
    }

    /// Reports an event. Under the lock, so that nothing follows `Fenced`.
    pub(super) fn report(&self, event: WriteEvent) {
        self.locked(|_| {
            if !self.is_closed() {
                // Without a receiver nobody wants to know.
                let _ = self.events.send(event);
            }
        });
    }

    /// The wait before the next try, after `attempt` of them: doubling, capped, with the upper half drawn at random.
    pub(super) fn backoff(&self, attempt: u32) -> Duration {
        let mut rng = self.rng.lock();
        self.wal.options().backoff(attempt, &mut *rng)
    }

    fn locked<T>(&self, f: impl FnOnce(&mut Progress) -> T) -> T {
        f(&mut self.progress.lock())
    }
}
