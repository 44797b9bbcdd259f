//! Leases while clients keep every thread that serves them busy.

use std::time::Duration;

use millrace_metadata::version::VERSION_MAX;
use tokio::time::Instant;

use crate::cell::{Cell, PATIENCE, eventually, stream};

/// Longer than a lease in these tests, and than the leader waits before it expires a node.
const BUSY_FOR: Duration = Duration::from_secs(5);

/// All three nodes serve clients on the one thread of this test, which is blocked like a thread that parses or
/// decompresses.
#[tokio::test]
async fn leases_are_renewed_while_no_thread_for_clients_is_free() {
    let cell = Cell::start().await;
    let all_have_leases = || cell.nodes.iter().flatten().all(|node| node.channels.may_answer());
    let is_newest = |node| cell.meta(node).version().unwrap() == VERSION_MAX;
    eventually("the cluster has settled", async || {
        all_have_leases() && (0..3).all(is_newest)
    })
    .await;
    let registrations = || {
        let nodes = cell.meta(0).state().nodes().unwrap().into_iter();
        nodes
            .map(|node| (node.incarnation, node.expired))
            .collect::<Vec<_>>()
    };
    let before = registrations();

    std::thread::sleep(BUSY_FOR);
    let deadline = Instant::now() + PATIENCE;
    while !all_have_leases() {
        assert!(Instant::now() < deadline, "a lease was not renewed");
        std::thread::sleep(Duration::from_millis(20));
    }

    let name = stream("after");
    cell.create(0, &name).await;
    cell.append(1, &name, "record").await.unwrap();
    assert_eq!(registrations(), before);
    cell.stop_all().await;
}
