//! Finds out whether an epoch ends at a chunk which the store has lost.
//!
//! Chunks are written in parallel, so a crash often leaves some behind an empty slot. None of those was acknowledged. But
//! each chunk [records](crate::ChunkMeta::durable_end) how far its epoch was durable, so a later chunk proves it if the
//! empty slot once had a chunk. Nothing proves the loss of an epoch's last chunks.
//!
//! Nothing is read unless a listing showed objects behind the end.

use std::sync::atomic::Ordering;

use millrace_api::id::ChunkSeq;

use crate::format::ChunkId;
use crate::quorum::Wal;

/// Times that a chunk is read before the one before it is tried.
const ATTEMPTS: u32 = 8;

/// `end` is the sealed end of an epoch, and `behind` has the slots after it that have an object, in order. A takeover waits
/// for this, so it gives up after the time of one read.
pub(super) async fn is_proven(wal: &Wal, end: ChunkId, behind: &[u64]) -> bool {
    let read = tokio::time::timeout(wal.options().read_timeout, durable_end(wal, end, behind));
    matches!(read.await, Ok(Some(durable_end)) if durable_end > end.slot)
}

/// Logs and counts a loss, once `end` is recorded.
pub(super) async fn report(wal: Wal, end: ChunkId, behind: Vec<u64>) {
    let Some(durable_end) = durable_end(&wal, end, &behind).await else {
        return;
    };
    let dropped = durable_end.0.saturating_sub(end.slot.0);
    if dropped > 0 {
        wal.metrics().lost_total.fetch_add(dropped, Ordering::Relaxed);
        tracing::error!(
            chunk = end.key(),
            dropped_chunks_at_least = dropped,
            "the store has lost an acknowledged chunk; its records and those of the channel's later chunks are dropped, \
             and their sequence numbers are reused. Copy the later chunks before a sweep deletes them, and find out what \
             deletes objects under wal/. Unless this node has logged that it rewound the queues, use `millrace seek`"
        );
    }
}

/// What the last readable chunk says. The other objects are seals of interrupted takeovers.
async fn durable_end(wal: &Wal, end: ChunkId, behind: &[u64]) -> Option<ChunkSeq> {
    let mut rng = wal.rng(end.channel, end.epoch);
    for slot in behind.iter().rev().copied().map(ChunkSeq) {
        for attempt in 1..=ATTEMPTS {
            match wal.footer(ChunkId { slot, ..end }).await {
                Ok(Some(footer)) => return footer.meta.durable_end(),
                Err(error) if error.retryable() => {
                    tokio::time::sleep(wal.options().backoff(attempt, &mut rng)).await;
                }
                Ok(None) | Err(_) => break,
            }
        }
    }
    None
}
