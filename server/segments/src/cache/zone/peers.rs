//! The cache peers: which nodes are in this node's availability zone, and the way to them.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use async_trait::async_trait;
use millrace_api::config::StorageClass;
use millrace_api::id::NodeId;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::error::StoreError;
use millrace_raft::group::Meta;
use millrace_raft::grpc::GrpcTransport;
use millrace_raft::network::Peer;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::client::GrpcService;

/// The metadata are asked this often at most.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The nodes of an availability zone, as one of them sees them.
#[async_trait]
pub trait CachePeers: Send + Sync {
    /// This node.
    fn here(&self) -> NodeId;

    /// The ID of this node's cell, once it has one.
    fn cell(&self) -> Option<u128>;

    /// The dedicated caches of this node's availability zone.
    fn caches(&self) -> Arc<[NodeId]>;

    /// The living nodes of this node's availability zone, including this one once it is registered.
    fn nodes(&self) -> Arc<[NodeId]>;

    /// Those that look after pages: the caches, or else the nodes.
    fn keepers(&self) -> Arc<[NodeId]>;

    /// The same for chunks of a class. Empty if each node reads them itself.
    fn chunk_keepers(&self, class: StorageClass) -> Arc<[NodeId]>;

    /// The other node of the availability zone that wrote the object, if it has not restarted since: it may still have
    /// the pages in memory.
    fn writer(&self, object: SegmentObjectId) -> Option<NodeId>;

    /// Sends a request to another node.
    async fn call(&self, node: NodeId, request: http::Request<Body>) -> Result<http::Response<Body>, Status>;
}

/// A dedicated cache that the leader has named.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownCache {
    pub node: NodeId,
    pub address: String,
    /// It can read the replica stores.
    pub express: bool,
}

/// The dedicated caches of this node's availability zone. Clones share them.
#[derive(Clone, Default)]
pub struct KnownCaches(Arc<ArcSwap<Vec<KnownCache>>>);

impl KnownCaches {
    /// Takes the leader's list. A new leader has not heard from every cache yet, so its list is not `complete`. Then the
    /// caches that it leaves out stay, and an election moves no page.
    pub fn hear(&self, mut named: Vec<KnownCache>, complete: bool) {
        if !complete {
            for known in self.0.load().iter() {
                let replaces = |it: &KnownCache| it.node == known.node || it.address == known.address;
                if !named.iter().any(replaces) {
                    named.push(known.clone());
                }
            }
        }
        self.0.store(Arc::new(named));
    }

    fn those(&self, is_wanted: impl Fn(&KnownCache) -> bool) -> Arc<[NodeId]> {
        let caches = self.0.load_full();
        let wanted = caches.iter().filter(|cache| is_wanted(cache));
        wanted.map(|cache| cache.node).collect()
    }

    fn peer(&self, node: NodeId) -> Option<Peer> {
        let caches = self.0.load_full();
        let cache = caches.iter().find(|cache| cache.node == node)?;
        Some(Peer {
            node,
            address: cache.address.clone(),
            directory: None,
        })
    }
}

/// For a dedicated cache, which asks nobody.
pub(in crate::cache) struct NoPeers(pub NodeId);

#[async_trait]
impl CachePeers for NoPeers {
    fn here(&self) -> NodeId {
        self.0
    }

    fn cell(&self) -> Option<u128> {
        None
    }

    fn caches(&self) -> Arc<[NodeId]> {
        Arc::default()
    }

    fn nodes(&self) -> Arc<[NodeId]> {
        Arc::default()
    }

    fn keepers(&self) -> Arc<[NodeId]> {
        Arc::default()
    }

    fn chunk_keepers(&self, _: StorageClass) -> Arc<[NodeId]> {
        Arc::default()
    }

    fn writer(&self, _: SegmentObjectId) -> Option<NodeId> {
        None
    }

    async fn call(&self, node: NodeId, _: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        Err(Status::not_found(format!("node {node} has no address")))
    }
}

/// The caches that the leader names and the nodes that the metadata name, over connections of their own, so that pages delay nothing else.
///
/// A node counts as living until it expires. Until then it is passed over if it does not answer. Nodes without an
/// availability zone are in the same one.
pub struct ZonePeers {
    here: NodeId,
    zone: String,
    /// `None` once the node stops.
    meta: Arc<ArcSwapOption<Meta>>,
    caches: KnownCaches,
    transport: GrpcTransport,
    seen: Mutex<Option<Seen>>,
}

/// The nodes as of the last look at the metadata.
struct Seen {
    at: Instant,
    nodes: Arc<[NodeId]>,
    peers: Arc<[Peer]>,
}

impl ZonePeers {
    /// Lets go of the metadata with `stop`. From then on there are no cache peers.
    pub fn new(
        here: NodeId,
        zone: String,
        meta: Meta,
        caches: KnownCaches,
        transport: GrpcTransport,
        stop: CancellationToken,
    ) -> Self {
        let meta = Arc::new(ArcSwapOption::from_pointee(meta));
        let closing = meta.clone();
        tokio::spawn(async move {
            stop.cancelled().await;
            closing.store(None);
        });
        Self {
            here,
            zone,
            meta,
            caches,
            transport,
            seen: Mutex::new(None),
        }
    }

    fn seen(&self) -> (Arc<[NodeId]>, Arc<[Peer]>) {
        let mut seen = self.seen.lock();
        if let Some(seen) = seen.as_ref().filter(|seen| seen.at.elapsed() < LOOK_EVERY) {
            return (seen.nodes.clone(), seen.peers.clone());
        }
        let peers: Arc<[Peer]> = self.look().unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the zone's nodes from metadata");
            Arc::default()
        });
        let nodes: Arc<[NodeId]> = peers.iter().map(|peer| peer.node).collect();
        *seen = Some(Seen {
            at: Instant::now(),
            nodes: nodes.clone(),
            peers: peers.clone(),
        });
        (nodes, peers)
    }

    /// These caches, or the living nodes if there are none.
    fn or_nodes(&self, caches: Arc<[NodeId]>) -> Arc<[NodeId]> {
        if caches.is_empty() { self.seen().0 } else { caches }
    }

    fn look(&self) -> Result<Arc<[Peer]>, StoreError> {
        let Some(meta) = self.meta.load_full() else {
            return Ok(Arc::default());
        };
        let nodes = meta.state().nodes()?;
        let living = nodes
            .into_iter()
            .filter(|node| !node.expired && node.zone == self.zone && !node.address.is_empty());
        let peers = living.map(|node| Peer {
            node: node.node,
            address: node.address,
            directory: None,
        });
        Ok(peers.collect())
    }
}

#[async_trait]
impl CachePeers for ZonePeers {
    fn here(&self) -> NodeId {
        self.here
    }

    fn cell(&self) -> Option<u128> {
        self.meta.load_full()?.state().cell_id().ok().flatten()
    }

    fn caches(&self) -> Arc<[NodeId]> {
        self.caches.those(|_| true)
    }

    fn nodes(&self) -> Arc<[NodeId]> {
        self.seen().0
    }

    fn keepers(&self) -> Arc<[NodeId]> {
        self.or_nodes(self.caches())
    }

    fn chunk_keepers(&self, class: StorageClass) -> Arc<[NodeId]> {
        let is_standard = class == StorageClass::Standard;
        self.or_nodes(self.caches.those(|cache| is_standard || cache.express))
    }

    fn writer(&self, object: SegmentObjectId) -> Option<NodeId> {
        let meta = self.meta.load_full()?;
        let channel = meta.state().channel(object.channel).ok().flatten()?;
        let writer = channel.owner.filter(|_| channel.epoch == object.epoch)?.node;
        (writer != self.here && self.seen().0.contains(&writer)).then_some(writer)
    }

    async fn call(&self, node: NodeId, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let peers = self.seen().1;
        let member = peers.iter().find(|peer| peer.node == node).cloned();
        let peer = member.or_else(|| self.caches.peer(node));
        let peer = peer.ok_or_else(|| Status::not_found(format!("node {node} has no address")))?;
        let answer = self.transport.channel(&peer).call(request).await;
        answer.map_err(|lost| Status::unavailable(lost.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(node: u64, address: &str) -> KnownCache {
        KnownCache {
            node: NodeId(node),
            address: address.into(),
            express: false,
        }
    }

    #[test]
    fn a_new_leader_takes_no_cache_away_until_it_has_heard_all() {
        let known = KnownCaches::default();
        let nodes = || {
            let mut nodes: Vec<u64> = known.those(|_| true).iter().map(|node| node.0).collect();
            nodes.sort_unstable();
            nodes
        };
        known.hear(vec![cache(1, "a:1"), cache(2, "b:1")], true);
        known.hear(Vec::new(), false);
        assert_eq!(nodes(), [1, 2]);
        known.hear(vec![cache(3, "a:1")], false);
        assert_eq!(nodes(), [2, 3], "a restarted cache replaces its predecessor");
        known.hear(vec![cache(3, "a:1")], true);
        assert_eq!(nodes(), [3]);
    }
}
