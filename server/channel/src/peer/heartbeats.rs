//! Heartbeats on the cluster port. The threads of the metadata group serve it, so the leader renews leases however busy
//! clients keep its other threads.

use std::sync::{Arc, OnceLock, Weak};

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use millrace_api::id::NodeId;
use millrace_raft::group::Meta;
use millrace_raft::network::Peer;
use millrace_server_base::rpc::incoming::Incoming;
use millrace_server_base::rpc::messages::MESSAGE_MAX;
use millrace_server_base::rpc::reply::{self, Refusal};
use tonic::Status;

use super::pb;
use super::serve::Heartbeats;

/// The route, which exists before the node can answer. Clones share it. It keeps nothing of the node alive.
#[derive(Clone, Default)]
pub struct HeartbeatService(Arc<OnceLock<Weak<dyn Heartbeats>>>);

impl HeartbeatService {
    pub fn router(self) -> Router {
        Router::new()
            .route("/millrace.peer.v1.Peer/Heartbeat", any(heartbeat))
            .with_state(self)
    }

    /// Answers with `heartbeats` for as long as that exists. Called once.
    pub fn answer_with(&self, heartbeats: &Arc<dyn Heartbeats>) {
        self.0.get_or_init(|| Arc::downgrade(heartbeats));
    }

    /// Whether [`Self::answer_with`] has been called.
    pub fn has_begun(&self) -> bool {
        self.0.get().is_some()
    }
}

async fn heartbeat(State(service): State<HeartbeatService>, request: Request) -> Result<Response, Refusal> {
    let request: pb::HeartbeatRequest = Incoming::new(request, MESSAGE_MAX)?.only().await?;
    if request.incarnation.is_empty() {
        return Err(Status::failed_precondition("this is the cluster port, not the forward port").into());
    }
    let heartbeats = service.0.get().and_then(Weak::upgrade);
    let heartbeats = heartbeats.ok_or_else(|| Status::unavailable("this node is starting or stopping"))?;
    Ok(reply::message(&heartbeats.heartbeat(request).await))
}

/// The cluster port of a member.
pub(super) fn cluster_port(meta: &Meta, node: NodeId) -> Result<Peer, Status> {
    let member = meta.members().into_iter().find(|member| member.node == node);
    let member = member.ok_or_else(|| Status::not_found(format!("node {node} is not a member")))?;
    Ok(Peer {
        node,
        address: member.address,
        directory: None,
    })
}
