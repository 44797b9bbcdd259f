//! Knows the way to every node of the cell.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::{ChannelId, NodeId};
use millrace_raft::group::Meta;
use millrace_raft::grpc::{Channel, GrpcTransport};
use millrace_raft::network::Peer;
use millrace_server_base::rpc::messages::MESSAGE_MAX;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::heartbeats::cluster_port;
use super::link::{self, Opened};
use super::pb::{self, peer_client::PeerClient};
use crate::handle::ChannelHandle;
use crate::handle::Outgoing;

/// Links to one node: one for appends, which must not wait behind long reads, and one for everything else, which must
/// not wait behind appends that need room.
const LINKS: usize = 2;
/// Requests that may wait for a link before their senders have to wait.
const QUEUED_MAX: usize = 1024;

/// The nodes of the cell. Clones share the links to them.
#[derive(Clone)]
pub struct Peers {
    shared: Arc<Shared>,
}

struct Shared {
    meta: Meta,
    transport: GrpcTransport,
    /// Its connections run on the threads of the metadata group.
    heartbeats: GrpcTransport,
    links: Mutex<BTreeMap<NodeId, [mpsc::Sender<Outgoing>; LINKS]>>,
    /// Ends the links.
    stop: CancellationToken,
}

impl Peers {
    /// Links end with `stop`. Requests that wait for them are then told that the other node cannot be reached.
    pub fn new(
        meta: Meta,
        transport: GrpcTransport,
        heartbeats: GrpcTransport,
        stop: CancellationToken,
    ) -> Self {
        Self {
            shared: Arc::new(Shared {
                meta,
                transport,
                heartbeats,
                links: Mutex::default(),
                stop,
            }),
        }
    }

    /// A handle on a channel of another node. That node itself says whether it serves the channel.
    pub fn channel(&self, node: NodeId, channel: ChannelId) -> ChannelHandle {
        let mut links = self.shared.links.lock();
        if !links.contains_key(&node) {
            // Workers come and go. A link ends with its last handle.
            let state = self.shared.meta.state();
            links.retain(|linked, _| !matches!(state.node(*linked), Ok(None)));
        }
        let [appends, others] = links.entry(node).or_insert_with(|| {
            std::array::from_fn(|_link| {
                let (sender, outgoing) = mpsc::channel(QUEUED_MAX);
                let (dialer, stop) = (self.dialer(node), self.shared.stop.clone());
                millrace_relay::spawn(async move {
                    let stopped = std::pin::pin!(stop.cancelled());
                    tokio::select! {
                        () = link::run(dialer, outgoing) => {}
                        () = millrace_relay::rare(stopped) => {}
                    }
                });
                sender
            })
        });
        ChannelHandle::remote(channel, node, appends.clone(), others.clone())
    }

    /// Asks a node that leads, or is believed to, for the lease.
    pub async fn heartbeat(
        &self,
        node: NodeId,
        request: pb::HeartbeatRequest,
        timeout: Duration,
    ) -> Result<pb::HeartbeatResponse, tonic::Status> {
        let peer = cluster_port(&self.shared.meta, node)?;
        let mut client = client(self.shared.heartbeats.channel(&peer));
        match tokio::time::timeout(timeout, client.heartbeat(request)).await {
            Ok(answer) => Ok(answer?.into_inner()),
            Err(_) => Err(tonic::Status::deadline_exceeded("timed out")),
        }
    }

    /// Whether the node answers on its forward port. The probe is a heartbeat without an incarnation, which grants nothing.
    pub async fn answers(&self, node: NodeId, timeout: Duration) -> bool {
        let Ok(peer) = self.peer(node) else { return false };
        let probe = async |channel| {
            let request = pb::HeartbeatRequest {
                node: self.shared.meta.node().0,
                ..pb::HeartbeatRequest::default()
            };
            client(channel).heartbeat(request).await.is_ok()
        };
        // After a restart of that node, the shared connection may still wait before its next attempt.
        let transport = &self.shared.heartbeats;
        let asked =
            async { probe(transport.channel(&peer)).await || probe(transport.new_channel(&peer)).await };
        tokio::time::timeout(timeout, asked).await.unwrap_or(false)
    }

    /// The address that the metadata have of a node.
    pub fn peer(&self, node: NodeId) -> Result<Peer, tonic::Status> {
        self.dialer(node).peer()
    }

    pub fn meta(&self) -> &Meta {
        &self.shared.meta
    }

    /// A connection for one caller. It connects when it is used.
    pub fn connection(&self, peer: &Peer) -> Channel {
        self.shared.transport.new_channel(peer)
    }

    fn dialer(&self, node: NodeId) -> Dialer {
        Dialer {
            node,
            shared: self.shared.clone(),
        }
    }
}

/// Connects to one node, at whatever address the metadata have of it.
pub struct Dialer {
    node: NodeId,
    shared: Arc<Shared>,
}

impl Dialer {
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Whether this node's metadata name no other node as the channel's owner.
    pub fn may_own(&self, channel: ChannelId) -> bool {
        let record = self.shared.meta.state().channel(channel);
        let owner = record.ok().flatten().and_then(|record| record.owner);
        owner.is_none_or(|owner| owner.node == self.node)
    }

    /// Tells when owners change in this node's metadata.
    pub fn channels_changed(&self) -> watch::Receiver<u64> {
        self.shared.meta.channels_changed()
    }

    /// Opens a link, on a connection of its own.
    pub async fn link(&self) -> Result<Opened, tonic::Status> {
        let peer = self.peer()?;
        link::open(self.shared.transport.new_channel(&peer)).await
    }

    fn peer(&self) -> Result<Peer, tonic::Status> {
        let state = self.shared.meta.state();
        let record = state
            .node(self.node)
            .map_err(|error| tonic::Status::internal(error.to_string()))?;
        match record {
            Some(node) if !node.address.is_empty() => Ok(Peer {
                node: self.node,
                address: node.address,
                directory: None,
            }),
            _ => Err(tonic::Status::not_found(format!(
                "node {} has no address",
                self.node
            ))),
        }
    }
}

fn client(channel: Channel) -> PeerClient<Channel> {
    let origin = http::Uri::from_static("http://millrace.peer");
    PeerClient::with_origin(channel, origin)
        .max_decoding_message_size(MESSAGE_MAX)
        .max_encoding_message_size(MESSAGE_MAX)
}
