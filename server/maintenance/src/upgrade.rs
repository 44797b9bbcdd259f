//! Finalises an upgrade that nobody has finalised.
//!
//! Until then every node can go back to the earlier release, and newer ones do no more than that one can. So it waits for
//! a while after the last node was started. A cluster without basins or an account has nothing to go back for: it begins
//! at the newest version.

use std::time::Duration;

use async_trait::async_trait;
use millrace_api::id::NodeId;
use millrace_metadata::query::NodeRecord;
use millrace_metadata::version::VERSION_MIN;
use millrace_raft::error::MetaError;
use millrace_raft::group::{Asked, Meta, Role, Upgrade};
use millrace_server_base::clock::CellClock;
use millrace_server_base::config::FinalizeAfter;
use tokio::time::{Instant, sleep};

use crate::runner::{BackgroundTask, Round, RoundResult};

/// Time between two looks at the members, within these bounds as long as the upgrade is to wait.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long a new cluster waits for a silent member, before it starts at the minimum version instead of the newest.
const BEGIN_PATIENCE: Duration = Duration::from_secs(20);
const BEGIN_PAUSE: Duration = Duration::from_millis(200);

pub struct Finalizing {
    pub meta: Meta,
    pub clock: CellClock,
    pub after: FinalizeAfter,
}

/// Acts on the leader. Start it when this node is registered.
#[async_trait]
impl BackgroundTask for Finalizing {
    const NAME: &'static str = "upgrade";

    async fn wait(&mut self) {
        sleep(self.after.0.unwrap_or(PAUSE_MAX).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let Some(after) = self.after.0 else { return Ok(()) };
        if self.meta.metrics().role != Role::Leader || !self.is_open()? {
            return Ok(());
        }
        let upgrade = self.meta.upgrade().await?;
        // An operator looks after members that are too old or silent.
        let Ok(Some(finalize)) = upgrade.finalization() else {
            round.postpone(1);
            return Ok(());
        };
        if self.is_empty()? || self.is_due(&upgrade, after)? {
            let version = finalize.version;
            self.meta.propose(finalize).await?;
            tracing::info!(%version, "finalized the upgrade; nodes can no longer be downgraded to an earlier release");
        }
        Ok(())
    }
}

impl Finalizing {
    /// Has a fresh cell begin at the newest version, if every member can. Call it before anything can be created.
    pub async fn begin(&self) {
        let begun = async {
            let deadline = Instant::now() + BEGIN_PATIENCE;
            while self.after.0.is_some() && self.is_open()? && self.is_empty()? {
                let may_wait = self.meta.version()? < VERSION_MIN && Instant::now() < deadline;
                match self.meta.finalize().await {
                    Err(error) if error.retryable() && may_wait => sleep(BEGIN_PAUSE).await,
                    finalized => return finalized.map(drop),
                }
            }
            Ok::<_, MetaError>(())
        };
        if let Err(error) = begun.await {
            tracing::info!(%error, "failed to initialize the cluster at the newest version");
        }
    }

    fn is_open(&self) -> Result<bool, MetaError> {
        Ok(self.meta.version()? < self.meta.release().version_max)
    }

    fn is_empty(&self) -> Result<bool, MetaError> {
        let state = self.meta.state();
        Ok(state.list_basins("", "", 1)?.items.is_empty() && state.account()?.is_none())
    }

    fn is_due(&self, upgrade: &Upgrade, after: Duration) -> Result<bool, MetaError> {
        let after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
        let before_ms = self.clock.earlier_ms().and_then(|now| now.checked_sub(after_ms));
        let registered = self.meta.state().nodes()?;
        let own = self.meta.node();
        let is_settled = |asked| before_ms.is_some_and(|ms| has_run_since(asked, own, &registered, ms));
        let comes_and_goes = |asked: &&Asked| {
            let mut transient = registered.iter().filter(|record| record.is_transient());
            transient.any(|record| record.node == asked.member.node)
        };
        let nodes = upgrade.members.iter().filter(|asked| !comes_and_goes(asked));
        Ok(nodes.into_iter().all(is_settled))
    }
}

/// Whether the process that answered was registered by then. One that has just replaced another is not registered yet,
/// and the other still is. `own` is the node that asks.
fn has_run_since(asked: &Asked, own: NodeId, registered: &[NodeRecord], ms: u64) -> bool {
    let node = asked.member.node;
    let record = registered
        .iter()
        .find(|record| record.node == node && !record.expired);
    let answers = |record: &NodeRecord| {
        let said = asked.answer.as_ref().ok().and_then(|said| said.incarnation);
        node == own || said == Some(record.incarnation)
    };
    record.is_some_and(|record| record.registered_at_ms <= ms && answers(record))
}

#[cfg(test)]
mod tests {
    use millrace_api::config::BasinConfig;
    use millrace_api::id::{BasinId, Incarnation};
    use millrace_api::name::BasinName;
    use millrace_metadata::command::{CreateBasin, CreateMode, RegisterNode, SetAccount, SetVersion};
    use millrace_metadata::record::account::{Account, Cluster, ClusterSecret, Roster, Standing};
    use millrace_metadata::version::{Release, VERSION_MAX, Version};
    use millrace_raft::group::MetaOptions;
    use millrace_raft::identity::{Identity, Introduction, Member};
    use millrace_server_base::env::Env;

    use super::*;

    const NODE: NodeId = NodeId(1);
    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn a_process_that_has_replaced_another_has_not_run_for_long_before_it_is_registered() {
        let answers = |incarnation| Asked {
            member: Member {
                node: NodeId(2),
                address: String::new(),
                voter: true,
                directory: None,
            },
            answer: Ok(Introduction {
                identity: Identity {
                    cluster: None,
                    node: NodeId(2),
                    directory: None,
                },
                initialized: true,
                members: Vec::new(),
                peers: Vec::new(),
                known: Vec::new(),
                release: Release::default(),
                incarnation,
            }),
        };
        let record = NodeRecord {
            node: NodeId(2),
            incarnation: Incarnation(7),
            zone: String::new(),
            address: String::new(),
            registered_at_ms: 100,
            expired: false,
            former: Vec::new(),
            frontend: false,
            worker: false,
            duties: None,
        };
        let has_run = |asked: &Asked, ms| has_run_since(asked, NODE, std::slice::from_ref(&record), ms);
        let registered = answers(Some(Incarnation(7)));
        assert!(has_run(&registered, 100) && !has_run(&registered, 99));
        assert!(!has_run(&answers(None), 100), "it has just begun");
        assert!(
            !has_run(&answers(Some(Incarnation(8))), 100),
            "it is about to register"
        );
    }

    async fn finalizing(dir: &tempfile::TempDir, after: Option<Duration>) -> Finalizing {
        let meta = Meta::open(MetaOptions::new(dir.path().join("meta"), NODE)).await;
        Finalizing {
            meta: meta.expect("metadata"),
            clock: CellClock::alone(Env::system().ambient),
            after: FinalizeAfter(after),
        }
    }

    #[tokio::test]
    async fn a_cell_without_basins_begins_at_the_newest_version_unless_it_never_may() {
        for (after, version) in [(Some(HOUR), VERSION_MAX), (None, Version::FIRST)] {
            let dir = tempfile::tempdir().unwrap();
            let finalizing = finalizing(&dir, after).await;
            finalizing.begin().await;
            assert_eq!(finalizing.meta.version().unwrap(), version);
            finalizing.meta.shutdown().await;
        }
    }

    #[tokio::test]
    async fn a_home_without_basins_waits_too_and_logs_no_version_that_a_member_lacks() {
        let earlier = Version(VERSION_MAX.0 - 1);
        for members_version in [VERSION_MAX, earlier] {
            let dir = tempfile::tempdir().unwrap();
            let mut finalizing = finalizing(&dir, Some(HOUR)).await;
            let meta = finalizing.meta.clone();
            let cluster = |name: &str, secret| Cluster {
                location: name.parse().unwrap(),
                url: String::new(),
                secret_hash: ClusterSecret(secret).hash(),
                version: members_version,
                audit: None,
                must_rejoin: false,
            };
            let home = cluster("eu", 1);
            let account = Box::new(Account {
                location: home.location.clone(),
                secret: ClusterSecret(1),
                standing: Standing::Joined,
                roster: Roster {
                    serial: 0,
                    home: home.location.clone(),
                    default_location: home.location.clone(),
                    requires_tokens: true,
                    clusters: vec![home, cluster("us", 2)],
                    invitations: Vec::new(),
                    retired: Vec::new(),
                    changes_kept: None,
                },
                cursor: Default::default(),
                synced_at_ms: 0,
                names_freed: 0,
            });
            meta.propose(SetVersion { version: earlier }).await.unwrap();
            meta.propose(SetAccount {
                expected: None,
                account,
            })
            .await
            .unwrap();
            let applied = meta.applied_index();
            finalizing.begin().await;
            finalizing.run(&Round::default()).await.unwrap();
            if members_version == earlier {
                let refused = meta.finalize().await.unwrap_err().to_string();
                assert!(refused.contains("location us"), "{refused}");
                assert!(meta.upgrade().await.unwrap().to_do()[0].contains("location us"));
                let raise = meta.propose(SetVersion { version: VERSION_MAX }).await;
                assert!(raise.is_err());
            }
            assert_eq!(meta.applied_index(), applied);
            meta.shutdown().await;
        }
    }

    #[tokio::test]
    async fn a_cell_with_basins_waits_until_its_node_has_run_for_long_enough() {
        let dir = tempfile::tempdir().unwrap();
        let mut finalizing = finalizing(&dir, Some(HOUR)).await;
        let meta = finalizing.meta.clone();
        let create = CreateBasin {
            name: BasinName::new("basin-one").unwrap(),
            id: BasinId(1),
            config: BasinConfig::default(),
            class_name: None,
            location: None,
            mode: CreateMode::Ensure,
            now_ms: 1,
        };
        meta.propose(create).await.unwrap();
        let register = RegisterNode {
            node: NODE,
            incarnation: Incarnation(1),
            zone: String::new(),
            address: String::new(),
            proves_old_dead: true,
            now_ms: Env::system().now_ms() - 1000,
            replaces: None,
        };
        meta.propose(register).await.unwrap();
        finalizing.begin().await;
        finalizing.run(&Round::default()).await.unwrap();
        assert_eq!(meta.version().unwrap(), Version::FIRST);
        finalizing.after = FinalizeAfter(Some(Duration::ZERO));
        finalizing.run(&Round::default()).await.unwrap();
        assert_eq!(meta.version().unwrap(), VERSION_MAX);
        meta.shutdown().await;
    }
}
