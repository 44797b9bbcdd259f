//! Membership, leases, placement and load balancing of the Millrace server.
//!
//! A node as one of several: its way to the others, and its registrations as an owner of channels.
//!
//! Consensus, heartbeats and leases run on threads of their own, with a port of their own. Requests for
//! channels go to another port, on the threads that serve clients.

pub mod caches;
pub mod conditions;
mod disks;
mod error;
pub mod give_way;
mod handicaps;
pub mod heartbeat;
pub mod identity;
pub mod leader;
mod network;
mod offers;
pub mod ownership;
pub mod registration;
#[cfg(test)]
mod remote_disk_tests;
pub mod removal;
mod uptime;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use millrace_metadata::id::{ClusterId, DirectoryId};
use millrace_raft::error::MetaError;
use millrace_raft::group::{Blocking, Fresh, GroupRuntime, MemberSlot, Meta, MetaOptions};
use millrace_raft::grpc::{self, GrpcTransport, Tls};
use millrace_server_base::config::ClusterConfig;
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::condition::NO_LEASE;
use millrace_server_channel::peer::directory::Peers;
use millrace_server_channel::peer::heartbeats::HeartbeatService;
use millrace_server_segments::cache::zone::ZonePeers;
use millrace_server_stores::disk::serve::ZoneService;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use self::caches::Caches;
pub use self::error::{ClusterError, IdentityError};
pub use self::handicaps::Probes;
pub use self::identity::read_tls;
pub use self::network::Connector;
use self::network::{accepted, listen};

/// Pause between attempts to reach the metadata group.
const PAUSE: Duration = Duration::from_millis(200);

/// The way to the other nodes of the cluster.
pub struct Cluster {
    pub meta: Meta,
    /// This node's disk, if it is a zone for the others.
    pub disk: ZoneService,
    /// Answers heartbeats on the cluster port.
    pub heartbeats: HeartbeatService,
    pub caches: Caches,
    /// The threads of the metadata group, which do no work for clients.
    pub runtime: GroupRuntime,
    config: ClusterConfig,
    env: Env,
    slot: MemberSlot,
    tls: Option<Tls>,
}

impl Cluster {
    /// Becomes a member of the metadata group, with the data in `dir`. Waits until the group has a leader and this
    /// node's state is as new as the group's was then.
    ///
    /// Members find this one in `slot`, and `routes` on its cluster address from the start, so that a node that waits
    /// can say so. `tls` holds the files of `config.tls`; the caller keeps it up to date.
    pub async fn open(
        config: ClusterConfig,
        tls: Option<Tls>,
        env: Env,
        dir: PathBuf,
        slot: MemberSlot,
        routes: Routes,
    ) -> Result<Self, ClusterError> {
        let runtime = GroupRuntime::start(env.blocking)?;
        let transport =
            GrpcTransport::new(Connector(env.clone()), tls.clone(), slot.clone(), runtime.clone());
        let listener = listen(&env, config.cluster_addr).await?;
        let heartbeats = HeartbeatService::default();
        let caches = Caches::new(slot.clone(), config.lease.ttl);
        let routes = routes.into_axum_router().merge(caches.clone().router());
        let routes = Routes::from(routes.merge(heartbeats.clone().router()));
        runtime.spawn(grpc::serve(
            accepted(listener),
            routes,
            slot.clone(),
            tls.clone(),
            config.connections_max,
        ));
        let fresh = if config.peers.is_empty() {
            Fresh::Join
        } else {
            Fresh::Form {
                peers: config.peers.clone(),
            }
        };
        let options = MetaOptions {
            cluster: Some(ClusterId::of_name(&config.name)),
            directory: Some(DirectoryId(env.random_u128())),
            address: config.cluster_advertise.clone(),
            transport: Arc::new(transport),
            fresh,
            blocking: env.blocking,
            runtime: Some(runtime.clone()),
            slot: slot.clone(),
            timing: config.timing,
            release: env.release.clone(),
            knowledge: env.knowledge.clone(),
            ..MetaOptions::new(dir, config.node)
        };
        let meta = Meta::open(options).await?;
        wait_for_group(&meta, &config.cluster_advertise).await?;
        Ok(Self {
            meta,
            disk: ZoneService::new(env.process.buffers.transfer_bytes),
            heartbeats,
            caches,
            runtime,
            config,
            env,
            slot,
            tls,
        })
    }

    pub fn config(&self) -> &ClusterConfig {
        &self.config
    }

    /// The way to the channels of other nodes.
    pub fn peers(&self, stop: CancellationToken) -> Result<Peers, ClusterError> {
        let heartbeats = self.transport_on(self.runtime.clone());
        Ok(Peers::new(self.meta.clone(), self.transport()?, heartbeats, stop))
    }

    /// The nodes of this one's zone, for its cache. There is nobody left after `stop`.
    pub fn cache_peers(&self, stop: CancellationToken) -> Result<ZonePeers, ClusterError> {
        let (node, zone) = (self.config.node, self.config.zone.clone());
        let transport = self.transport()?;
        let (meta, caches) = (self.meta.clone(), self.caches.known());
        Ok(ZonePeers::new(node, zone, meta, caches, transport, stop))
    }

    /// Connections of their own, driven by the threads that serve clients and not by those of consensus.
    fn transport(&self) -> Result<GrpcTransport, ClusterError> {
        Ok(self.transport_on(GroupRuntime::start(Blocking::Inline)?))
    }

    fn transport_on(&self, runtime: GroupRuntime) -> GrpcTransport {
        let connector = Connector(self.env.clone());
        GrpcTransport::new(connector, self.tls.clone(), self.slot.clone(), runtime)
    }

    /// Takes in what other nodes ask of this one, until `stop`; answers the address under which they reach it.
    pub async fn serve(&self, services: Router, stop: CancellationToken) -> Result<String, ClusterError> {
        let listener = listen(&self.env, self.config.forward_addr).await?;
        let port = listener.local_addr().map_err(|cause| ClusterError::Listen {
            addr: self.config.forward_addr,
            cause,
        })?;
        let host = self
            .config
            .cluster_advertise
            .rsplit_once(':')
            .map_or("", |(host, _)| host);
        let address = self
            .config
            .forward_advertise
            .clone()
            .unwrap_or_else(|| format!("{host}:{}", port.port()));
        let served = grpc::serve(
            accepted(listener),
            Routes::from(services),
            self.slot.clone(),
            self.tls.clone(),
            self.config.connections_max,
        );
        tokio::spawn(async move {
            tokio::select! {
                () = served => {}
                () = stop.cancelled() => {}
            }
        });
        Ok(address)
    }
}

/// How unusual it is that a starting node has not reached a quorum yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum QuorumWait {
    Usual,
    Long,
    Failed,
}

impl QuorumWait {
    /// A restarted pod has a new address. Kubernetes' DNS caches the old one for 30 seconds, and a cache on the machine
    /// can double that.
    const DNS_CACHES_EXPIRE: Duration = Duration::from_secs(60);

    fn after(waited: Duration) -> Self {
        if waited < NO_LEASE.after {
            Self::Usual
        } else if waited < NO_LEASE.after + Self::DNS_CACHES_EXPIRE {
            Self::Long
        } else {
            Self::Failed
        }
    }
}

/// Shows that the leader reaches this node at its `address`, and that this node's state is current.
async fn catch_up(meta: &Meta, address: &str) -> Result<(), MetaError> {
    meta.linearize().await?;
    // With a wrong address, the node would get channels and then hear nothing more.
    if meta
        .members()
        .iter()
        .any(|it| it.node == meta.node() && it.address != address)
    {
        return Err(MetaError::Retry(
            "the leader has not reached this node at its new cluster-advertise yet".into(),
        ));
    }
    Ok(())
}

/// Waits until the group has a leader and this node's state is as new as the group's was then.
async fn wait_for_group(meta: &Meta, address: &str) -> Result<(), MetaError> {
    let begun = Instant::now();
    let mut logged = None;
    let mut applied = meta.applied_index();
    while let Err(error) = catch_up(meta, address).await {
        if !error.retryable() {
            return Err(error);
        }
        let before = std::mem::replace(&mut applied, meta.applied_index());
        // A new member hears from the leader long before it has a snapshot, and with it the list of members.
        if applied > before || (meta.members().is_empty() && meta.metrics().leader.is_some()) {
            tracing::info!(applied, "catching up with the metadata group");
            sleep(PAUSE).await;
            continue;
        }
        // Nothing watches over the node yet.
        let wait = QuorumWait::after(begun.elapsed());
        match wait {
            _ if logged.replace(wait) == Some(wait) => {}
            QuorumWait::Usual => tracing::info!(%error, "waiting for the metadata group"),
            QuorumWait::Long => tracing::warn!(
                condition = NO_LEASE.name,
                %error,
                cluster_advertise = address,
                "still waiting for a quorum (a majority of the voters), which must reach this node at its \
                 cluster-advertise; if its IP address has changed, they do once their DNS caches expire"
            ),
            QuorumWait::Failed => tracing::error!(
                condition = NO_LEASE.name,
                %error,
                "this node cannot start without a quorum (a majority of the voters): start the other \
                 voters, or fix the network between them. If the majority is gone for good, see `millrace \
                 recover --help`"
            ),
        }
        sleep(PAUSE).await;
    }
    if logged > Some(QuorumWait::Usual) {
        tracing::info!(condition = NO_LEASE.name, lasted = ?begun.elapsed(), "quorum restored");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_a_quorum_is_an_error_only_after_dns_caches_have_expired() {
        use QuorumWait::*;
        let waits = [9, 10, 35, 65, 70].map(|secs| QuorumWait::after(Duration::from_secs(secs)));
        assert_eq!(waits, [Usual, Long, Long, Long, Failed]);
    }
}
