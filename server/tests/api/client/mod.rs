//! `millrace-client` against a real node.

mod account;
mod calls;
mod disconnects;
mod little_memory;
mod many;
mod options;
mod proxy;

use std::time::Duration;

use millrace_client::{BasinConfig, Client, Stream, StreamConfig};
use millrace_server_node::node::Ended;

use crate::node::TestNode;

/// Stops the node and checks that it ended gracefully.
async fn stop(node: TestNode) {
    let ended = node.stop().await;
    assert!(matches!(ended, Ended::Stopped), "{ended:?}");
}

/// Longer than anything here takes unless it hangs.
const PATIENCE: Duration = Duration::from_secs(120);

/// A stream that exists.
async fn stream_of(client: &Client) -> Stream {
    let basin = client.basin("some-basin").unwrap();
    basin.ensure(BasinConfig::default()).await.unwrap();
    let stream = basin.stream("s").unwrap();
    stream.ensure(StreamConfig::default()).await.unwrap();
    stream
}
