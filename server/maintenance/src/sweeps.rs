//! Deletes orphans in the background: objects that nothing names and nothing can come to name. Each must be found by
//! two sweeps in a row, so that its readers have had time to finish. The proof is in [`crate::sweep`].

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use millrace_api::id::NodeId;
use millrace_metadata::version::Feature;
use millrace_server_base::config::Task;
use millrace_server_base::env::Env;
use millrace_server_base::space::Space;
use millrace_server_channel::claims::Claims;
use millrace_server_stores::cell::{Cell, ObjectPath};
use millrace_server_stores::holds::Holds;
use tokio::time::sleep;

use super::share::Share;
use crate::runner::{BackgroundTask, Round, RoundResult};
use crate::sweep::{Remark, Scope, Sweep, SweepError, erase_deleted, remove};

/// Orphans that are remembered until the next sweep. Others are found again later.
const ORPHANS_MAX: usize = 100_000;
/// Pause between two pages, so as not to disturb other work.
const STEP_PAUSE: Duration = Duration::from_millis(50);
/// Pause after a failed step.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Failed steps after which a sweep is given up.
const RETRIES: u32 = 30;
/// Unknown objects that one sweep names in the log.
const NAMED_MAX: u64 = 10;

/// Orphans, each with a log index at which it was one already.
type Suspects = BTreeMap<ObjectPath, u64>;

/// The sweeps of this node, for the channels of its share.
pub struct Sweeps {
    pub node: NodeId,
    pub env: Env,
    pub cell: Cell,
    pub claims: Claims,
    pub holds: Holds,
    /// Pause between two sweeps.
    pub interval: Duration,
    /// The same while the store's disk is full: what a crash has left may be the room that a flush needs. At least as long as
    /// readers may go on with released objects, and no longer than `interval`.
    pub interval_min: Duration,
    pub space: Space,
    /// The result of the last sweep.
    pub suspects: Suspects,
}

#[async_trait]
impl BackgroundTask for Sweeps {
    const NAME: &'static str = "sweep";

    async fn wait(&mut self) {
        let until_full = async {
            loop {
                sleep(self.interval_min).await;
                if self.space.room_to_reclaim().is_some() && self.space.shortage().is_some() {
                    return;
                }
            }
        };
        // Either way the sweep is due.
        let _ = tokio::time::timeout(self.interval, until_full).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        self.suspects = self.sweep(&self.suspects, round).await?;
        Ok(())
    }
}

impl Sweeps {
    /// Deletes the suspects that are still orphans, unless they may have become so after a running backup began. Returns
    /// the others that it found.
    async fn sweep(&self, suspects: &Suspects, round: &Round) -> Result<Suspects, SweepError> {
        let shares = Share::of_task(Task::Sweep, self.node, &self.cell.meta.state(), self.env.now_ms())
            .map_err(millrace_raft::error::MetaError::from)?;
        if shares.is_empty() {
            return Ok(Suspects::new());
        }
        if shares.iter().any(|share| share.is_first()) && self.cell.meta.version()?.has(Feature::Erasure) {
            for (zone, error) in erase_deleted(&self.cell).await {
                tracing::info!(zone, %error, "failed to erase deleted data from a store's files; will retry");
                report(round, error);
            }
        }
        let mut sweep = Sweep::new(self.cell.clone(), Scope::Shares(shares));
        let (mut found, mut removed, mut unknown) = (Suspects::new(), 0u64, 0u64);
        let mut failures = 0;
        loop {
            let looked = match sweep.step().await {
                Ok(Some(looked)) => looked,
                Ok(None) => break,
                Err(error) if failures < RETRIES => {
                    failures += 1;
                    tracing::info!(%error, "orphan sweep step failed; will retry");
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            if let Some(error) = looked.passed_over {
                tracing::info!(?looked.area, %error, "orphan sweep skipped a zone; will retry in a later sweep");
                report(round, error);
            }
            let mut proven = Vec::new();
            let (applied, held_after) = (self.cell.meta.applied_index(), self.holds.keep_after());
            for it in looked.found {
                let since = suspects.get(&it.place).copied();
                let is_due = since.is_some_and(|since| held_after.is_none_or(|held| since <= held));
                match it.remark {
                    Remark::Orphan(_) if is_due => proven.push(it.place),
                    Remark::Orphan(_) if found.len() < ORPHANS_MAX => {
                        found.insert(it.place, since.unwrap_or(applied));
                    }
                    Remark::Orphan(_) => {}
                    Remark::Unknown(_) => {
                        unknown += 1;
                        if unknown <= NAMED_MAX {
                            tracing::warn!(object = %it.place, remark = %it.remark, "unknown object in the store");
                        }
                    }
                }
            }
            let (due, failed) = (proven.len(), self.remove(proven, round).await);
            removed += (due - failed.len()) as u64;
            // The next sweep tries them again, so that it does not pass for a success.
            for place in failed.into_iter().take(ORPHANS_MAX.saturating_sub(found.len())) {
                found.insert(place.clone(), suspects[&place]);
            }
            sleep(STEP_PAUSE).await;
        }
        if removed > 0 || !found.is_empty() || unknown > 0 {
            tracing::info!(removed, found = found.len(), unknown, "orphan sweep finished");
        }
        round.postpone(found.len());
        Ok(found)
    }

    /// Returns the orphans that remain.
    async fn remove(&self, places: Vec<ObjectPath>, round: &Round) -> Vec<ObjectPath> {
        if places.is_empty() {
            return places;
        }
        // They were orphans a sweep ago, but an older copy of the metadata may need them.
        let claimed = match self.claims.before_deleting(self.interval_min).await {
            Ok(claimed) => claimed,
            Err(error) => {
                tracing::info!(%error, "failed to renew the store claim; postponing removal of orphaned objects");
                round.fail(0, error);
                return places;
            }
        };
        let removing = remove(&self.cell, places, claimed);
        futures::pin_mut!(removing);
        let mut failed = Vec::new();
        while let Some((place, removed)) = removing.next().await {
            if let Err(error) = removed {
                tracing::info!(object = %place, %error, "failed to remove an orphaned object; will retry");
                round.fail(0, error);
                failed.push(place);
            }
        }
        failed
    }
}

/// A replica store that is down has a health condition of its own.
fn report(round: &Round, error: millrace_wal::StoreError) {
    if error.retryable() {
        round.postpone(1);
    } else {
        round.fail(1, error);
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
    use millrace_wal::fault::{Fault, FaultStore, Faults, Op, Rule};

    use super::*;
    use millrace_server_stores::fixture::{Fixture, NODE};

    fn sweeps(fixture: &Fixture) -> Sweeps {
        Sweeps {
            node: NODE,
            env: Env::system(),
            cell: fixture.cell.clone(),
            claims: fixture.claims(),
            holds: Holds::default(),
            interval: Duration::ZERO,
            interval_min: Duration::ZERO,
            space: Space::default(),
            suspects: Suspects::new(),
        }
    }

    #[tokio::test]
    async fn an_orphan_goes_when_a_second_sweep_finds_it() {
        let fixture = Fixture::new().await;
        let named = fixture.flush(1, 1).await;
        let mut sweeps = sweeps(&fixture);
        sweeps.node = fixture.stand_in().await;
        let orphan = |part| SegmentObjectId {
            part,
            ..fixture.name(SegmentOrigin::Flush, 1)
        };
        let first = fixture.put(orphan(1), "orphan").await;
        let found = sweeps.sweep(&Suspects::new(), &Round::default()).await.unwrap();
        assert_eq!(found.len(), 1);
        assert_eq!(fixture.keys().await, [named.to_string(), first]);
        let second = fixture.put(orphan(2), "orphan").await;
        let found = sweeps.sweep(&found, &Round::default()).await.unwrap();
        assert_eq!(fixture.keys().await, [named.to_string(), second]);
        assert_eq!(found.len(), 1);
        assert_eq!(
            sweeps.sweep(&found, &Round::default()).await.unwrap(),
            Suspects::new()
        );
        assert_eq!(fixture.keys().await, [named.to_string()]);
    }

    #[tokio::test]
    async fn a_backup_postpones_only_orphans_that_were_found_after_it_began() {
        let fixture = Fixture::new().await;
        fixture.flush(1, 1).await;
        let sweeps = sweeps(&fixture);
        let meta = &fixture.cell.meta;
        let first = sweeps.holds.hold(meta.applied_index());
        fixture.flush(1, 2).await;
        let orphan = SegmentObjectId {
            part: 1,
            ..fixture.name(SegmentOrigin::Flush, 1)
        };
        let orphan = fixture.put(orphan, "orphan").await;
        let found = sweeps.sweep(&Suspects::new(), &Round::default()).await.unwrap();
        let second_began = meta.applied_index();
        fixture.flush(1, 3).await;
        let found = sweeps.sweep(&found, &Round::default()).await.unwrap();
        assert!(fixture.keys().await.contains(&orphan));
        drop(first);
        let _second = sweeps.holds.hold(second_began);
        sweeps.sweep(&found, &Round::default()).await.unwrap();
        assert!(!fixture.keys().await.contains(&orphan));
    }

    #[tokio::test]
    async fn every_sweep_fails_while_an_orphan_cannot_be_deleted() {
        let (fixture, faults) = (Fixture::new().await, Faults::new(1));
        let named = fixture.flush(1, 1).await;
        fixture.put(SegmentObjectId { part: 1, ..named }, "orphan").await;
        let denied = Fault::Refuse(millrace_wal::StoreError::Denied("no deletes".into()));
        faults.add(Rule::new(denied).op(Op::Delete).times(2));
        let mut sweeps = sweeps(&fixture);
        sweeps.cell.segments = std::sync::Arc::new(FaultStore::new(fixture.store.clone(), faults));
        for expected in [(1, false), (1, true), (1, true), (0, false)] {
            let round = Round::default();
            sweeps.run(&round).await.unwrap();
            let (backlog, error) = round.finish();
            assert_eq!((backlog, error.is_some()), expected);
        }
        assert_eq!(fixture.keys().await, [named.to_string()]);
    }
}
