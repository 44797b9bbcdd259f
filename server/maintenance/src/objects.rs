//! Deletes segment objects that no segment names any more.
//!
//! The metadata list them as dead. After `grace` their bytes are deleted, then their rows. Before that the node renews
//! its claim: a copy of the data directory from before their death would still need them. A running backup
//! postpones all this for the objects that it [holds](millrace_server_stores::holds).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::{self, StreamExt};
use millrace_api::id::NodeId;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::command::ForgetObjects;
use millrace_raft::group::Meta;
use millrace_server_base::config::Task;
use millrace_server_base::env::Env;
use millrace_server_channel::claims::Claims;
use millrace_server_stores::holds::Holds;
use millrace_wal::{DeadKey, Proof, ZoneStore};
use tokio::time::{Instant, sleep};

use super::share::Share;
use super::{is_in_the_future, tolerate_refusal};
use crate::runner::{BackgroundTask, Round, RoundResult};

/// Time between two looks for dead objects.
const INTERVAL: Duration = Duration::from_secs(2);
/// Objects that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 256 };
/// Objects that are deleted at a time.
const DELETES: usize = 8;

pub struct DeadObjects {
    pub node: NodeId,
    pub env: Env,
    pub meta: Meta,
    pub store: Arc<dyn ZoneStore>,
    pub claims: Claims,
    pub holds: Holds,
    /// Time for readers that have begun with an object to finish.
    pub grace: Duration,
    /// `None` on a standalone node, where one clock dates an object's death and measures its grace, until that clock
    /// is found to have gone back.
    pub applied: Option<Applied>,
}

/// When this node had applied which log index, the oldest first. The grace is measured with it as well, because the wall
/// clock of this node, or of the one that dated a death, may be wrong.
#[derive(Default)]
pub struct Applied(VecDeque<(Instant, u64)>);

impl Applied {
    /// Notes the present index. Returns one that had been applied at least `grace` ago, or 0.
    fn before(&mut self, grace: Duration, index: u64, now: Instant) -> u64 {
        self.0.push_back((now, index));
        let is_old = |(at, _): &&(Instant, u64)| now.duration_since(*at) >= grace;
        let old = self.0.iter().take_while(is_old).count();
        self.0.drain(..old.saturating_sub(1));
        if old == 0 { 0 } else { self.0[0].1 }
    }
}

#[async_trait]
impl BackgroundTask for DeadObjects {
    const NAME: &'static str = "gc";

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let index = self.meta.applied_index();
        let aged_through = self.applied.as_mut().map_or(u64::MAX, |applied| {
            applied.before(self.grace, index, Instant::now())
        });
        let state = self.meta.state();
        let shares = Share::of_task(Task::Gc, self.node, &state, self.env.now_ms())?;
        if shares.is_empty() {
            return Ok(());
        }
        let is_own = |object| shares.iter().any(|share| share.has_object(object));
        let grace_ms = u64::try_from(self.grace.as_millis()).unwrap_or(u64::MAX);
        let mut after = None;
        loop {
            let mut page = state.dead_objects(after, PAGE)?;
            page.retain(|dead| dead.cursor.log_index() <= aged_through);
            if let Some(held_after) = self.holds.keep_after() {
                let held = page.extract_if(.., |dead| dead.cursor.log_index() > held_after);
                round.postpone(held.filter(|dead| is_own(dead.object)).count());
            }
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(last.cursor);
            let now_ms = self.env.now_ms();
            let mut due = Vec::new();
            for dead in page {
                let is_misdated = is_in_the_future(dead.dead_at_ms, now_ms);
                if is_misdated && self.applied.is_none() {
                    self.applied = Some(Applied::default());
                    return Ok(());
                }
                if (is_misdated || dead.dead_at_ms.saturating_add(grace_ms) <= now_ms) && is_own(dead.object)
                {
                    due.push(dead.object);
                }
            }
            if due.is_empty() {
                continue;
            }
            // An older copy of the metadata still needs these objects.
            let claimed = match self.claims.before_deleting_dead_objects(self.grace).await {
                Ok(claimed) => claimed,
                Err(error) => {
                    tracing::info!(%error, "failed to renew the store claim; postponing deletion of unreferenced segment objects");
                    round.fail(due.len(), error);
                    return Ok(());
                }
            };
            if self.claims.is_store_full() {
                round.postpone(due.extract_if(.., |it| it.origin == SegmentOrigin::Index).count());
            }
            let deleted: Vec<_> = stream::iter(due)
                .map(|object| self.delete(object, Proof::Released(claimed), round))
                .buffer_unordered(DELETES)
                .filter_map(std::future::ready)
                .collect()
                .await;
            if !deleted.is_empty() {
                tolerate_refusal(self.meta.propose(ForgetObjects { objects: deleted }).await)?;
            }
        }
    }
}

impl DeadObjects {
    /// Returns the object if it is deleted now.
    async fn delete(&self, object: SegmentObjectId, proof: Proof, round: &Round) -> Option<SegmentObjectId> {
        let delete = async {
            self.store
                .delete(&DeadKey::new(&object.to_string(), proof)?)
                .await
        };
        match delete.await {
            Ok(()) => Some(object),
            Err(error) => {
                tracing::info!(%object, %error, "failed to delete an unreferenced segment object; will retry");
                round.fail(1, error);
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_server_channel::fixture::claims;
    use millrace_wal::fault::{Fault, FaultStore, Faults, Op, Rule};
    use millrace_wal::{MemoryStore, StoreError};

    use super::*;
    use millrace_server_stores::fixture::{Fixture, NODE, STREAM};

    #[test]
    fn an_index_counts_when_it_has_been_applied_for_the_whole_grace() {
        let (mut applied, start) = (Applied::default(), Instant::now());
        let aged = [1, 3, 5, 6, 9, 100].map(|second: u64| {
            applied.before(
                Duration::from_secs(4),
                second * 10,
                start + Duration::from_secs(second),
            )
        });
        assert_eq!(aged, [0, 0, 10, 10, 50, 90]);
        assert_eq!(applied.0.len(), 2);
    }

    #[tokio::test]
    async fn a_dead_manifest_stays_until_a_claim_can_be_written() {
        let (fixture, faults, dir) = (Fixture::new().await, Faults::new(1), tempfile::tempdir().unwrap());
        let manifests = fixture.flush_and_pack_three().await.map(|it| it.to_string());
        assert!(fixture.chains().expire(STREAM, 1 << 39, 1 << 40).await.unwrap());
        let claimed = FaultStore::new(Arc::new(MemoryStore::new()), faults.clone());
        let mut task = DeadObjects {
            node: NODE,
            env: Env::system(),
            meta: fixture.cell.meta.clone(),
            store: fixture.store.clone(),
            claims: claims(dir.path(), &[Arc::new(claimed)]).with_metadata(fixture.cell.meta.clone()),
            holds: Holds::default(),
            grace: Duration::ZERO,
            applied: None,
        };
        task.claims.renew(Duration::ZERO).await.unwrap();
        faults.add(Rule::new(Fault::Refuse(StoreError::Full("quota".into()))).op(Op::Create));
        for left in [&manifests[..], &[]] {
            task.run(&Round::default()).await.unwrap();
            assert_eq!(fixture.keys().await, left);
            faults.heal();
        }
    }

    #[tokio::test]
    async fn a_death_that_is_dated_in_the_future_waits_only_for_the_grace() {
        let fixture = Fixture::new().await;
        fixture.flush(1, 1).await;
        assert!(fixture.chains().expire(STREAM, 1, 1 << 50).await.unwrap());
        for (grace, left) in [(3600, 1), (0, 0)] {
            let mut task = DeadObjects {
                node: NODE,
                env: Env::system(),
                meta: fixture.cell.meta.clone(),
                store: fixture.store.clone(),
                claims: fixture.claims(),
                holds: Holds::default(),
                grace: Duration::from_secs(grace),
                applied: None,
            };
            for _ in 0..2 {
                task.run(&Round::default()).await.unwrap();
            }
            assert_eq!(fixture.keys().await.len(), left);
        }
    }

    #[tokio::test]
    async fn a_page_that_fails_does_not_stop_the_round_and_is_retried_in_the_next() {
        let (fixture, faults) = (Fixture::new().await, Faults::new(1));
        let mut dead = Vec::new();
        for slot in 1..=5 {
            dead.push(fixture.flush_and_trim(1, slot).await.to_string());
        }
        faults.add(Rule::new(Fault::FailBefore).op(Op::Delete).times(PAGE as u64));
        let mut task = DeadObjects {
            node: fixture.stand_in().await,
            env: Env::system(),
            meta: fixture.cell.meta.clone(),
            store: Arc::new(FaultStore::new(fixture.store.clone(), faults)),
            claims: fixture.claims(),
            holds: Holds::default(),
            grace: Duration::ZERO,
            applied: None,
        };
        for left in [&dead[..PAGE], &[]] {
            let round = Round::default();
            task.run(&round).await.unwrap();
            let (backlog, error) = round.finish();
            assert_eq!((backlog, error.is_none()), (left.len() as u64, left.is_empty()));
            assert_eq!(fixture.keys().await, left);
            assert_eq!(task.meta.state().dead_objects(None, 0).unwrap().len(), left.len());
        }
    }
}
