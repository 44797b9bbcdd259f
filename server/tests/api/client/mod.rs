//! `millrace-client` against a real node.

mod calls;
mod disconnects;
mod little_memory;
mod many;
mod proxy;

use millrace_server::node::Ended;

use crate::node::TestNode;

/// Stops the node and checks that it ended gracefully.
async fn stop(node: TestNode) {
    let ended = node.stop().await;
    assert!(matches!(ended, Ended::Stopped), "{ended:?}");
}
