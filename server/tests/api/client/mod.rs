//! What is specific to `millrace-client`, against a real node. The rules of all transports are in `rules`.

mod account;
mod calls;
mod close;
mod disconnects;
mod little_memory;
mod many;
mod options;
mod proxy;
mod queue;
mod watch;

use millrace_client::{BasinConfig, Client, Stream, StreamConfig};
use millrace_server_node::node::Ended;

use crate::node::TestNode;

/// Stops the node and checks that it ended gracefully.
pub async fn stop(node: TestNode) {
    let ended = node.stop().await;
    assert!(matches!(ended, Ended::Stopped), "{ended:?}");
}

/// A stream that exists.
async fn stream_of(client: &Client) -> Stream {
    let basin = client.basin("some-basin").unwrap();
    basin.ensure(BasinConfig::default()).await.unwrap();
    let stream = basin.stream("s").unwrap();
    stream.ensure(StreamConfig::default()).await.unwrap();
    stream
}

fn client(node: &TestNode) -> Client {
    Client::builder().endpoints([node.url()]).build().unwrap()
}
