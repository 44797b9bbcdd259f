//! The connections of an operator's commands to the nodes of a cluster.

use std::sync::Arc;

use millrace_metadata::id::ClusterId;

use super::channel::{Channel, Shared};
use super::connect::Connect;
use super::signer::Signer;
use super::tls::Tls;
use crate::group::GroupRuntime;

/// Gives channels to nodes by their cluster addresses. They reach only the services whose names begin with
/// `millrace.admin.v1.`. Clones share their settings.
#[derive(Clone)]
pub struct OperatorTransport {
    shared: Arc<Shared>,
    cluster: ClusterId,
}

impl OperatorTransport {
    /// `runtime` runs the connections. With `tls`, the certificate must be signed by the cluster's authority, as for
    /// nodes.
    pub fn new(connect: impl Connect, tls: Option<Tls>, cluster: ClusterId, runtime: GroupRuntime) -> Self {
        let shared = Shared {
            connect: Box::new(connect),
            tls,
            runtime,
            logged_failures: Default::default(),
            created: tokio::time::Instant::now(),
            stream_window: super::STREAM_WINDOW_BYTES,
        };
        Self {
            shared: Arc::new(shared),
            cluster,
        }
    }

    /// A connection to the node at this address, whichever node that is.
    pub fn channel(&self, address: &str) -> Channel {
        let signer = Signer::Operator {
            cluster: self.cluster,
            address: address.to_owned(),
        };
        Channel::new(self.shared.clone(), signer)
    }
}
