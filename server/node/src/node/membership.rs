//! Whether a node is one of several. Nothing else looks at the configuration for that.

use std::convert::Infallible;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;

use millrace_api::id::NodeId;
use millrace_metadata::record::Security;
use millrace_raft::group::{MemberSlot, Meta, MetaOptions};
use millrace_raft::grpc;
use millrace_server_base::clock::CellClock;
use millrace_server_base::env::Env;
use millrace_server_base::space::Space;
use millrace_server_channel::peer::directory::Peers;
use millrace_server_cluster::{Cluster, ClusterError, give_way};
use millrace_server_segments::cache::zone::ZonePeers;
use millrace_server_stores::source::Disks;
use millrace_wal::{LogSettings, ZoneStore};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::admin::pb::admin_server::AdminServer;
use crate::admin::service::{AdminService, AdminSlot};
use crate::config::{ClusterConfig, ConfigError, NodeConfig, Role};
use crate::data_dir::DataDir;
use crate::node::NodeError;
use crate::node::frontend::{Joining, removed};
use crate::node::proxy::ProxyService;
use crate::security;

pub enum Membership {
    Alone,
    /// Standalone, with the metadata in this store.
    InStore(Arc<dyn ZoneStore>),
    Member(Box<Member>),
}

/// A node's place in its cluster.
pub struct Member {
    pub cluster: Cluster,
    /// The way to the channels of other nodes.
    pub peers: Peers,
    /// What operators are answered with, beside metadata.
    pub operators: AdminSlot,
    pub(super) proxy: ProxyService,
}

impl Membership {
    /// Opens the metadata in `dir`: the group's, or this node's own. A member shows itself in `slot`. Ways to other nodes end with `stop`.
    pub async fn open(
        config: &NodeConfig,
        tls: Option<grpc::Tls>,
        env: &Env,
        dir: PathBuf,
        slot: MemberSlot,
        stop: &CancellationToken,
    ) -> Result<(Meta, Self), NodeError> {
        if let Some(cluster) = config.cluster.clone() {
            let member = Member::join(
                cluster,
                tls,
                security::configured(config),
                env.clone(),
                dir,
                slot,
                stop,
            )
            .await?;
            return Ok((member.cluster.meta.clone(), Self::Member(Box::new(member))));
        }
        let options = MetaOptions {
            blocking: env.blocking,
            release: env.release.clone(),
            knowledge: env.knowledge.clone(),
            ..MetaOptions::new(dir, NodeId::ALONE)
        };
        let meta = Meta::open(options).await?;
        // It would wait for a quorum forever, or take the channels of nodes that are running.
        let is_only_member = matches!(&meta.members()[..], [only] if only.node == NodeId::ALONE);
        if meta.introduction().identity.cluster.is_some() && !is_only_member {
            meta.shutdown().await;
            let why = "the data directory belongs to a member of a cluster, but cluster-addr is not set: start the \
                       node with its cluster settings, or use another data directory";
            return Err(ConfigError::Invalid(why.into()).into());
        }
        meta.stay_alone();
        Ok((meta, Self::Alone))
    }

    pub fn member(&self) -> Option<&Member> {
        match self {
            Self::Alone | Self::InStore(_) => None,
            Self::Member(member) => Some(member),
        }
    }

    /// Runs beside the start. See [`give_way::while_starting`].
    pub fn give_way(&self) -> impl Future<Output = Infallible> + use<> {
        let parts = self.member().map(|it| {
            (
                it.cluster.meta.clone(),
                it.peers.clone(),
                it.cluster.heartbeats.clone(),
            )
        });
        async move {
            match &parts {
                Some((meta, peers, heartbeats)) => give_way::while_starting(meta, peers, heartbeats).await,
                None => std::future::pending().await,
            }
        }
    }

    /// Whether there are other nodes, or may be. Asked once: every part of the node is told.
    pub fn in_cluster(&self) -> bool {
        self.member().is_some()
    }

    pub fn role(&self) -> Role {
        let member = self.member();
        member.map_or(Role::Node, |member| member.cluster.config().role)
    }

    pub fn node(&self) -> NodeId {
        let member = self.member();
        member.map_or(NodeId::ALONE, |member| member.cluster.config().node)
    }

    pub fn clock(&self, env: &Env, data_dir: Option<&DataDir>) -> CellClock {
        match (self, data_dir) {
            (Self::Alone | Self::InStore(_), Some(data_dir)) => {
                CellClock::alone_with(env.ambient.clone(), data_dir.clock())
            }
            (Self::Alone | Self::InStore(_), _) => CellClock::alone(env.ambient.clone()),
            (Self::Member(_), _) => CellClock::among_others(env.ambient.clone()),
        }
    }

    /// The nodes of this one's availability zone, for its cache.
    pub fn cache_peers(&self, stop: &CancellationToken) -> Result<Option<ZonePeers>, ClusterError> {
        let peers = self
            .member()
            .map(|member| member.cluster.cache_peers(stop.clone()));
        peers.transpose()
    }

    /// The disks of the cluster's nodes, as Express zones.
    pub fn disks(
        &self,
        data_dir: Option<&DataDir>,
        log: &LogSettings,
        space: &Space,
        stop: &CancellationToken,
    ) -> Option<Disks> {
        self.member().zip(data_dir).map(|(member, data_dir)| Disks {
            node: member.cluster.config().node,
            directory: data_dir.zone(),
            log: log.clone(),
            service: member.cluster.disk.clone(),
            peers: member.peers.clone(),
            space: space.clone(),
            stop: stop.clone(),
        })
    }
}

impl Member {
    /// Becomes a member of the metadata group. Operators are answered from the start.
    async fn join(
        config: ClusterConfig,
        tls: Option<grpc::Tls>,
        security: Security,
        env: Env,
        dir: PathBuf,
        slot: MemberSlot,
        stop: &CancellationToken,
    ) -> Result<Self, NodeError> {
        let operators = AdminSlot::default();
        let service = AdminService {
            cluster: config.name.clone(),
            security,
            member: slot.clone(),
            node: operators.clone(),
        };
        let routes = grpc::service(slot.clone()).add_service(AdminServer::new(service));
        let role = config.role;
        let joining = Joining::of(&config, &env);
        let is_transient = joining.is_some();
        // A task of its own, so that opening the metadata does not hold it up. It ends with the set.
        let mut removal = JoinSet::new();
        if let Some(joining) = joining {
            removal.spawn(joining.until_removed(slot.clone()));
        }
        let mut opening = pin!(Cluster::open(config, tls, env, dir, slot.clone(), routes));
        let cluster = tokio::select! {
            biased;
            cluster = &mut opening => cluster?,
            _ = removal.join_next(), if is_transient => {
                if let Some(meta) = slot.member() {
                    meta.shutdown().await;
                }
                return Err(NodeError::Frontend(removed(role)));
            }
        };
        Ok(Self {
            peers: cluster.peers(stop.clone())?,
            cluster,
            operators,
            proxy: ProxyService::default(),
        })
    }
}
