//! Shows slots that are known to be part of the history. Missing ones are waited for.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use millrace_api::id::Epoch;

use super::RecoveryError;
use super::run::Recovery;
use crate::format::{ChunkId, DecodedChunk, Footer};
use crate::quorum::ReadError;

/// Tries after which a missing slot is worth a warning. There is another whenever their number doubles.
const WARN_AFTER: u32 = 4;

impl<V: FnMut(ChunkId, &Arc<Footer>) + Send> Recovery<'_, V> {
    /// Visits the slots `[start, end)` of an epoch, in order.
    pub(super) async fn replay(&mut self, epoch: Epoch, start: u64, end: u64) -> Result<(), RecoveryError> {
        let this = &*self;
        let ids: Vec<ChunkId> = (start..end).map(|slot| this.id(epoch, slot)).collect();
        // The caller is about to hold all footers anyway, but should not hold them twice.
        for ids in ids.chunks(1024) {
            let this = &*self;
            let footers: Vec<(ChunkId, Arc<Footer>)> = futures::stream::iter(ids.iter().copied())
                .map(|id| async move { Ok::<_, RecoveryError>((id, this.wait_for_footer(id).await)) })
                .buffered(this.wal.options().recovery_parallel)
                .try_collect()
                .await?;
            for (id, index) in &footers {
                self.visit(*id, index);
            }
        }
        Ok(())
    }
}

impl<V> Recovery<'_, V> {
    pub(super) async fn wait_for_footer(&self, id: ChunkId) -> Arc<Footer> {
        let mut attempt = 0;
        loop {
            match self.wal.footer(id).await {
                Ok(Some(footer)) => return footer,
                Ok(None) => self.missing(id, &mut attempt, None).await,
                Err(error) => self.missing(id, &mut attempt, Some(error)).await,
            }
        }
    }

    pub(super) async fn wait_for_chunk(&self, id: ChunkId) -> DecodedChunk {
        let mut attempt = 0;
        loop {
            match self.wal.chunk(id).await {
                Ok(Some(chunk)) => return chunk,
                Ok(None) => self.missing(id, &mut attempt, None).await,
                Err(error) => self.missing(id, &mut attempt, Some(error)).await,
            }
        }
    }

    /// Waits before the next try. Without an error, the zones say that there is no such chunk.
    async fn missing(&self, id: ChunkId, attempt: &mut u32, error: Option<ReadError>) {
        *attempt = attempt.saturating_add(1);
        if *attempt >= WARN_AFTER && attempt.is_power_of_two() {
            tracing::error!(
                chunk = id.key(),
                attempt,
                ?error,
                "a chunk with acknowledged records is missing or unreadable; its channel is not served until it is restored"
            );
        }
        self.pause(*attempt).await;
    }
}
