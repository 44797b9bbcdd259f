//! Claims a single store without writing to it, for a bucket at its quota: only deletions can free it, and they need a
//! claim.
//!
//! | Number | Object | Incarnation |
//! |---|---|---|
//! | 0 | The spare | Known to no directory until it is used |
//! | 1 | The cover, which hides the spare if an operator deletes a damaged claim | None, so it counts as no claim |
//! | 2 and up | Ordinary claims | |
//!
//! To use the spare, the directory records its incarnation and deletes everything above it. It is then the newest claim,
//! and every earlier copy of the directory is refused. The next ordinary claim prepares a new spare.
//!
//! Until then the used spare counts as renewed, but only while the metadata names no new object. So a copy from that time
//! can miss nothing but records that were deleted, trimmed or expired later: no chunk and no input of a compaction.

use millrace_api::id::{Incarnation, NodeId};
use millrace_wal::{Claim, CreateOutcome, Payload, Proof, ReadRange, StoreError, ZoneStore, with_timeout};

use super::{ANSWER_TIMEOUT, ClaimError, Shared, Writes, look, refuse_fenced};

const SPARE_NUMBER: u64 = 0;
pub const COVER_NUMBER: u64 = 1;

/// This process has begun to uncover the spare.
pub struct SpareUse {
    /// As of before that.
    writes: Option<Writes>,
}

pub fn cover(node: NodeId) -> Claim {
    Claim {
        node,
        number: COVER_NUMBER,
        incarnation: Incarnation::NONE,
    }
}

fn spare(node: NodeId, incarnation: Incarnation) -> Claim {
    Claim {
        node,
        number: SPARE_NUMBER,
        incarnation,
    }
}

fn spare_key(node: NodeId) -> String {
    spare(node, Incarnation::NONE).key()
}

impl Shared {
    /// Deletes the keys below a new claim, except for an unused spare. Creates a spare if there is none.
    pub(super) async fn keep_only_spare(
        &self,
        store: &dyn ZoneStore,
        older: &[String],
    ) -> Result<(), StoreError> {
        let is_ready = older.starts_with(&[spare_key(self.node), cover(self.node).key()]);
        for key in older.iter().skip(if is_ready { 2 } else { 0 }) {
            store.once().delete(key, Proof::Superseded).await?;
        }
        if !is_ready {
            for claim in [
                spare(self.node, Incarnation(self.env.random_u128())),
                cover(self.node),
            ] {
                let (key, payload) = (claim.key(), Payload::from(claim.encode()));
                if store.create(&key, &payload).await? != CreateOutcome::Created {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Only for a process that has written a claim, so that two copies of a directory cannot both use the spare. After
    /// an error, call it again. `false` if there is no spare that counts.
    pub(super) async fn use_spare(
        &self,
        used: &mut Option<SpareUse>,
        writes: Option<Writes>,
    ) -> Result<bool, ClaimError> {
        if used
            .as_ref()
            .is_some_and(|used| writes.is_none() || used.writes != writes)
        {
            return Ok(false);
        }
        let store = self.wal().await.stores().remove(0);
        let key = spare_key(self.node);
        loop {
            let seen = look(&*store, self.node).await.map_err(ClaimError::Store)?;
            refuse_fenced(self.node, &[seen.newest])?;
            let Some(newest) = seen.newest else {
                return Ok(false);
            };
            let known = self.incarnations(|_| Ok(())).await?;
            if !known.knows(newest.incarnation) {
                return Err(ClaimError::OldCopy(self.directory.display().to_string()));
            }
            if newest.number == SPARE_NUMBER {
                return Ok(used.is_some());
            }
            let read = with_timeout(ANSWER_TIMEOUT, store.get(&key, ReadRange::Full)).await;
            let Some(Ok(spare)) = read
                .map_err(ClaimError::Store)?
                .map(|bytes| Claim::decode(&bytes))
            else {
                return Ok(false);
            };
            // It was used before and could not be replaced, so copies may know it.
            if used.is_none() && known.knows(spare.incarnation) {
                return Ok(false);
            }
            // The cover goes first, so that a spare under it is always unknown. The newest goes last, because this directory
            // may have forgotten the others.
            for between in seen.older.iter().filter(|it| **it != key) {
                let deleted = store.once().delete(between, Proof::Superseded).await;
                deleted.map_err(ClaimError::Store)?;
            }
            used.get_or_insert(SpareUse { writes });
            self.incarnations(move |known| known.remember(spare.incarnation))
                .await?;
            let deleted = store.once().delete(&newest.key(), Proof::Superseded).await;
            deleted.map_err(ClaimError::Store)?;
        }
    }
}
