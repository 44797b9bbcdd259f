//! The metadata group, as a recovery sees it.
//!
//! This trait keeps `wal` and `raft` apart: the server implements it with a command to the metadata group.

use async_trait::async_trait;
use millrace_api::id::{ChannelId, ChunkSeq, Epoch};

use super::SealedEpoch;

/// Why the judge did not say what was recorded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JudgeError {
    /// The outcome is unknown: the proposal may have been recorded, or may yet be.
    #[error("seal outcome unknown: {0}")]
    Retry(String),
    /// The epoch is not the channel's current one, or the other is not its oldest unsealed one.
    #[error("refused: {0}")]
    Refused(String),
}

/// Records the ends of epochs, and alone decides them.
#[async_trait]
pub trait Judge: Send + Sync {
    /// Records `end` as the end of `epoch`, continued by slots `[0, adopted)` of `by`. Returns the recorded end.
    async fn seal_epoch(
        &self,
        channel: ChannelId,
        epoch: Epoch,
        end: ChunkSeq,
        by: Epoch,
        adopted: u64,
    ) -> Result<ChunkSeq, JudgeError>;

    /// The record of `epoch`, by a linearizable read; `None` if it has no recorded end.
    async fn verdict(&self, channel: ChannelId, epoch: Epoch) -> Result<Option<SealedEpoch>, JudgeError>;

    /// Whether an epoch may end at an acknowledged chunk that the store has lost. If not, the recovery fails with
    /// [`ChunkLost`](super::RecoveryError::ChunkLost).
    fn accepts_loss(&self) -> bool {
        true
    }
}
