//! One process on a machine: its settings, its start, and the ways in which it may end.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use millrace_raft::error::MetaError;
use millrace_server_base::env::Env;
use millrace_server_cluster::ClusterError;
use millrace_server_node::config::{ConfigError, NodeConfig, Role, Settings};
use millrace_server_node::node::cache::Cache;
use millrace_server_node::node::{Ended, Node, NodeError};
use millrace_server_stores::standard::StoreError;
use tokio::sync::Notify;

use super::{CLUSTER_PORT, FORWARD_PORT, HTTP_PORT, Shape, Shown, World, host};
use crate::backups::Requests;
use crate::elastic::Hiring;
use crate::faults::Kind;
use crate::haste::Haste;
use crate::lifetimes::Lifetimes;
use crate::locations::Site;
use crate::operator::Orders;
use crate::standalone::{self, Standalone};
use crate::tenants;

/// What a node's lease is worth after it was last heard of, and an election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
const UNUSED_PORT: u16 = 7999;
/// In the error of a worker that the cluster has forgotten.
const FORGOTTEN: &str = "was removed from the cluster";

/// One life of a node.
pub struct Process {
    pub number: u64,
    pub role: Role,
    /// `None` for a member.
    pub hiring: Option<Hiring>,
    pub mistake: Option<Kind>,
    pub shape: Shape,
    pub dir: PathBuf,
    pub env: Env,
    pub shown: Rc<RefCell<Option<Shown>>>,
    pub idle: Rc<Cell<bool>>,
    pub stop: Rc<Notify>,
    pub orders: Orders,
    pub backups: Requests,
    /// The URLs of its Express zones.
    pub express: Option<String>,
    pub world: World,
}

impl Process {
    pub async fn run(self) {
        let mut config = match self.config() {
            Ok(config) => config,
            Err(error) => return self.wrong(&format!("is not configured: {error}")),
        };
        if self.role == Role::Cache {
            return self.run_cache(config).await;
        }
        if let Some(site) = self.shape.site
            && let Err(error) = site.prepare(&mut config, &self.env, &self.world).await
        {
            return self.wrong(&format!("was not prepared: {error:#}"));
        }
        let recovered = self
            .world
            .recovery
            .run(self.number, &config, &self.env, &self.world.trace);
        if let Err(error) = recovered.await {
            return self.wrong(&format!("was not recovered: {error}"));
        }
        let node = match Node::start(config, self.env.clone()).await {
            Ok(node) => node,
            Err(error) if self.has_no_way_back(&error.to_string()) => return,
            Err(error) if self.gives_way(&error.to_string()) => return,
            Err(error) if self.was_forgotten(&error.to_string()) => return,
            Err(error) if passing(&error) => {
                self.world
                    .trace
                    .line(&format!("node {} did not start: {error}", self.number));
                return;
            }
            Err(error) => return self.wrong(&format!("did not start: {error}")),
        };
        self.world.trace.line(&format!("node {} serves", self.number));
        if self.role == Role::Node {
            self.world.balancer.point_at(self.number);
        }
        if self.shape.is_always_drained(self.number) {
            node.lifecycle().set_cordoned(true);
        }
        self.shown.replace(Some(Shown {
            meta: node.meta().clone(),
            channels: node.channels().clone(),
            lifecycle: node.lifecycle().clone(),
        }));
        let (meta, express) = (node.meta().clone(), node.express().cloned());
        let orders = self
            .orders
            .carry_out(meta, node.channels().clone(), express, &self.world);
        let backups = self
            .backups
            .carry_out(node.backups().clone(), self.number, &self.world.trace);
        let running = node.run(self.stop.notified());
        let ended = tokio::select! {
            biased;
            ended = running => ended,
            () = orders => return,
            () = backups => return,
        };
        self.shown.take();
        match ended {
            Ended::Stopped => self
                .world
                .trace
                .line(&format!("node {} has stopped", self.number)),
            Ended::Failed(why) if self.has_no_way_back(&why) || self.gives_way(&why) => {}
            Ended::Failed(why) if self.was_forgotten(&why) => {}
            Ended::Failed(why) => self.wrong(&format!("ended by itself: {why}")),
        }
    }

    async fn run_cache(&self, config: NodeConfig) {
        let env = match self.hiring {
            Some(hiring) => hiring.bucket.of(self.env.clone(), &self.world.findings),
            None => self.env.clone(),
        };
        let cache = match Cache::start(config, env).await {
            Ok(cache) => cache,
            Err(error) => return self.wrong(&format!("did not start: {error}")),
        };
        self.world.events.count_hits_of(&cache);
        match cache.run(self.stop.notified()).await {
            Ended::Stopped => {
                let line = format!("the cache on node {} has stopped", self.number);
                self.world.trace.line(&line);
            }
            Ended::Failed(why) => self.wrong(&format!("ended by itself: {why}")),
        }
    }

    /// Whether it ended because an upgrade is finalised, and an earlier release was installed again.
    fn has_no_way_back(&self, why: &str) -> bool {
        let releases = self.world.releases.as_ref();
        let refused = releases.is_some_and(|releases| releases.refuses(self.number, why));
        if refused {
            let line = format!(
                "node {} cannot go back to the earlier release: {why}",
                self.number
            );
            self.world.trace.line(&line);
        }
        refused
    }

    /// Whether it ended because a newer process of a standalone node has taken over, or the survivor of a cluster. Then the
    /// machine stays idle.
    fn gives_way(&self, why: &str) -> bool {
        let is_superseded = self.shape.standalone.is_some() && standalone::is_superseded(why);
        let is_superseded = is_superseded || self.world.recovery.has_fenced(self.number, why);
        if is_superseded {
            self.idle.set(true);
            self.world
                .trace
                .line(&format!("node {} was superseded", self.number));
        }
        is_superseded
    }

    /// Whether it ended because it is a worker that was silent for too long.
    fn was_forgotten(&self, why: &str) -> bool {
        let was_forgotten = self.role == Role::Worker && why.contains(FORGOTTEN);
        if was_forgotten {
            let line = format!("the worker on node {} was forgotten", self.number);
            self.world.trace.line(&line);
        }
        was_forgotten
    }

    fn wrong(&self, what: &str) {
        self.world.findings.add(format!("node {} {what}", self.number));
    }

    fn config(&self) -> Result<NodeConfig, ConfigError> {
        let numbers = self
            .shape
            .site
            .map_or_else(|| (1..=self.shape.nodes).collect(), Site::nodes);
        let members: Vec<_> = numbers.into_iter().map(|node| (node, host(node))).collect();
        let in_haste = Haste::settings(self.shape.haste, member_settings(self.number, &members));
        let settings = Settings {
            cluster: Some("sim".into()),
            data_dir: Some(self.dir.clone()),
            store: Some(self.shape.layout.store()),
            express: self.express.clone(),
            channels: Some(self.shape.channels),
            linger: Some(self.shape.linger),
            idle_timeout: Some(self.shape.idle_timeout),
            flush_interval: Some(self.shape.flush_interval),
            reader_grace: Some(Duration::from_secs(1)),
            housekeeping_interval: Some(Duration::from_secs(1)),
            // A long poll outlives its client, and extends a TTL until it ends.
            long_poll_timeout: Some(Duration::from_secs(1)),
            deletion_grace: Some(Duration::from_millis(100)),
            append_timeout: Some(Duration::from_secs(10)),
            lease_ttl: self.shape.lease_ttl.or(in_haste.lease_ttl),
            election_timeout: (!self.shape.has_default_timing).then_some(ELECTION_TIMEOUT),
            finalize_after: self
                .world
                .releases
                .as_ref()
                .map(|it| it.finalize_after(self.number)),
            ..in_haste
        };
        let wrong = Some(format!("{}:{UNUSED_PORT}", host(self.number)));
        let settings = match self.mistake {
            Some(Kind::WrongForward) => Settings {
                forward_advertise: wrong,
                ..settings
            },
            Some(Kind::WrongCluster) => Settings {
                cluster_advertise: wrong,
                ..settings
            },
            _ => settings,
        };
        let settings = if self.shape.tenants {
            tenants::configure(settings)
        } else {
            settings
        };
        let settings = match self.shape.backups {
            Some(plan) => plan.configure(settings),
            None => settings,
        };
        let settings = match self.shape.elastic {
            Some(elastic) => elastic.configure(self.number, settings),
            None => settings,
        };
        let settings = match self.hiring {
            Some(hiring) => self.of_a_guest(hiring, settings),
            None => settings,
        };
        let settings = match self.shape.standalone {
            Some(_) => Standalone::settings(settings),
            None => settings,
        };
        let config = NodeConfig {
            // Relative, so that no run has the name of its directory in what it does.
            data_dir: Some(self.dir.clone()),
            erase_within: self.shape.erasure.map(|it| it.within),
            index: Lifetimes::pace(self.shape.lifetimes),
            ..NodeConfig::resolve(settings)?
        };
        let config = match self.shape.standalone {
            Some(standalone) => standalone.configure(config, &self.dir),
            None => config,
        };
        Ok(self
            .shape
            .tight
            .into_iter()
            .fold(config, |config, tight| tight.limit(config)))
    }

    /// The settings of a member, changed to those of a worker or a cache. All roles can share one file.
    fn of_a_guest(&self, hiring: Hiring, member: Settings) -> Settings {
        let host = host(self.number);
        let has_one_zone = self.shape.elastic.is_some_and(|elastic| elastic.has_one_zone);
        let zone = if has_one_zone {
            1
        } else {
            hiring.zone(self.shape.nodes)
        };
        Settings {
            role: Some(self.role),
            node_id: None,
            cluster_advertise: Some(format!("{host}:{CLUSTER_PORT}")),
            forward_advertise: Some(format!("{host}:{FORWARD_PORT}")),
            zone: Some(format!("zone-{zone}")),
            channels: Some(self.shape.channels),
            ..member
        }
    }
}

/// The settings that give a node its place among these members, who are given with their hosts.
pub fn member_settings(number: u64, members: &[(u64, String)]) -> Settings {
    let peers = members
        .iter()
        .map(|(node, host)| format!("{node}={host}:{CLUSTER_PORT}"));
    let own = members.iter().find(|(node, _)| *node == number);
    let any = |port: u16| Some(([0, 0, 0, 0], port).into());
    Settings {
        node_id: Some(number),
        peers: Some(peers.collect::<Vec<_>>().join(",")),
        cluster_addr: any(CLUSTER_PORT),
        cluster_plain: Some(true),
        forward_addr: any(FORWARD_PORT),
        forward_advertise: own.map(|(_, host)| format!("{host}:{FORWARD_PORT}")),
        http_addr: any(HTTP_PORT),
        zone: Some(format!("zone-{number}")),
        election_timeout: Some(ELECTION_TIMEOUT),
        // The workloads are too light to need a second channel.
        channels_in_use_min: Some(1000),
        // Little enough to fetch pages again, and to see readers whose objects were deleted.
        cache_bytes: Some(bytesize::ByteSize::mib(1)),
        ..Settings::default()
    }
}

/// Whether a start may fail like this while stores and the group are disturbed.
fn passing(error: &NodeError) -> bool {
    let meta = |error: &MetaError| error.retryable();
    match error {
        NodeError::Store(StoreError::Unusable { .. }) => true,
        NodeError::Store(StoreError::Meta(error)) | NodeError::Meta(error) => meta(error),
        NodeError::Cluster(ClusterError::Meta(error)) => meta(error),
        _ => false,
    }
}
