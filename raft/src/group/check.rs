//! Compares the replicas without holding up the entries that follow.

use millrace_metadata::command::{CheckState, StateChecksum, SumState};
use tokio::time::{Instant, timeout_at};

use super::{Meta, not_seen};
use crate::error::MetaError;
use crate::store::sums::Sum;

impl Meta {
    /// Has every replica compute the checksum of a snapshot while it goes on applying entries, and returns the leader's.
    /// A replica with another checksum fails. Others may still be computing when this returns: see [`Meta::state_sums`].
    ///
    /// # Errors
    ///
    /// [`MetaError::Retry`] unless this member leads: its checksum is the one that the others must have.
    pub async fn compare_snapshots(&self) -> Result<StateChecksum, MetaError> {
        self.confirm_leadership().await?;
        let deadline = Instant::now() + self.shared.timing.propose_timeout;
        let decided = self.submit(SumState {}.into(), deadline, false).await?;
        let index = decided.index;
        decided.answer?;
        let applied = timeout_at(deadline, self.wait_applied(index)).await;
        applied.map_err(|_| not_seen("SumState", None))??;
        let checksum = self.own_sum(index).await?;
        let computed = StateChecksum { index, checksum };
        self.propose(CheckState { computed }).await?;
        Ok(computed)
    }

    /// This replica's recent checksums of snapshots, with the indexes of their entries. A restart forgets them.
    pub fn state_sums(&self) -> Vec<(u64, Sum)> {
        self.shared.machine.sums().all()
    }

    async fn own_sum(&self, index: u64) -> Result<u32, MetaError> {
        let lost = || MetaError::Retry(format!("this node has no checksum for entry {index}").into());
        let mut sum = self.shared.machine.sums().follow(index).ok_or_else(lost)?;
        loop {
            let now = sum.borrow_and_update().clone();
            match now {
                Sum::Done(checksum) => return Ok(checksum),
                Sum::Failed(error) => return Err(error.into()),
                Sum::Running => sum.changed().await.map_err(|_| lost())?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::NodeId;

    use super::*;
    use crate::group::MetaOptions;

    #[tokio::test]
    async fn a_member_whose_sum_ends_late_and_differs_fails_without_another_entry() {
        let dir = tempfile::tempdir().unwrap();
        let meta = Meta::open(MetaOptions::new(dir.path().join("meta"), NodeId(1)))
            .await
            .unwrap();
        let computed = StateChecksum {
            index: 1,
            checksum: 7,
        };
        let end = meta.shared.machine.sums().begin_unfinished(computed.index);
        meta.propose(CheckState { computed }).await.unwrap();
        end(8);
        let why = tokio::time::timeout(std::time::Duration::from_secs(60), meta.failed()).await;
        let why = why.expect("the member fails");
        assert!(why.contains("replicas differ"), "{why}");
        meta.shutdown().await;
    }
}
