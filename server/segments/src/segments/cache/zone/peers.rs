//! The cache peers: which nodes are in this node's availability zone, and the way to them.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use millrace_api::id::NodeId;
use millrace_api::segment::SegmentObjectId;
use millrace_raft::error::StoreError;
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

    /// The living nodes of this node's availability zone, including this one once it is registered.
    fn living(&self) -> Arc<[NodeId]>;

    /// The other node of the availability zone that wrote the object, if it has not restarted since: it may still have
    /// the pages in memory.
    fn writer(&self, object: SegmentObjectId) -> Option<NodeId>;

    /// Sends a request to another node.
    async fn call(&self, node: NodeId, request: http::Request<Body>) -> Result<http::Response<Body>, Status>;
}

/// The nodes that the metadata name, over connections of their own, so that pages delay nothing else.
///
/// A node counts as living until it expires. Until then it is passed over if it does not answer. Nodes without an
/// availability zone are in the same one.
pub struct ZonePeers {
    here: NodeId,
    zone: String,
    /// `None` once the node stops.
    meta: Arc<ArcSwapOption<Meta>>,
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

    fn living(&self) -> Arc<[NodeId]> {
        self.seen().0
    }

    fn writer(&self, object: SegmentObjectId) -> Option<NodeId> {
        let meta = self.meta.load_full()?;
        let channel = meta.state().channel(object.channel).ok().flatten()?;
        let writer = channel.owner.filter(|_| channel.epoch == object.epoch)?.node;
        (writer != self.here && self.living().contains(&writer)).then_some(writer)
    }

    async fn call(&self, node: NodeId, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let peers = self.seen().1;
        let peer = peers.iter().find(|peer| peer.node == node);
        let peer = peer.ok_or_else(|| Status::not_found(format!("node {node} has no address")))?;
        let answer = self.transport.channel(peer).call(request).await;
        answer.map_err(|lost| Status::unavailable(lost.to_string()))
    }
}
