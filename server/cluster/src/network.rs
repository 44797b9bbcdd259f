//! Connections between nodes, on the network of an [`Env`].

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::{self, Stream};
use millrace_raft::grpc::{self, Connect};
use millrace_server_base::env::{BoxedIo, Env, Listener};
use tokio::time::sleep;

use crate::error::ClusterError;

/// Pause after a failed accept.
const PAUSE: Duration = Duration::from_millis(200);

pub async fn listen(env: &Env, addr: SocketAddr) -> Result<Box<dyn Listener>, ClusterError> {
    let listener = env.network.listen(addr).await;
    listener.map_err(|cause| ClusterError::Listen { addr, cause })
}

pub fn accepted(
    listener: Box<dyn Listener>,
) -> impl Stream<Item = io::Result<(BoxedIo, SocketAddr)>> + Send + 'static {
    stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await;
        if accepted.is_err() {
            sleep(PAUSE).await;
        }
        Some((accepted, listener))
    })
}

/// Connections as the environment makes them.
pub struct Connector(pub Env);

#[async_trait]
impl Connect for Connector {
    async fn connect(&self, address: &str) -> io::Result<Box<dyn grpc::Io>> {
        Ok(Box::new(self.0.network.connect(address).await?))
    }
}
