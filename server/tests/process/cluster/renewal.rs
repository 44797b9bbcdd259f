//! The certificates and the authority of a cluster are replaced while its nodes run.

use std::fs;

use super::certificates::{identity, make, start_with_certificates};
use crate::support::{Cluster, Ran};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_nodes_take_new_certificates_and_a_new_authority_in_both_directions() {
    let mut cluster = Cluster::on_host("localhost");
    let [old, new, next, current] =
        ["old", "new", "next", "current"].map(|it| cluster.scratch.path().join(it));
    let swap = |to: &str| {
        std::os::unix::fs::symlink(to, &next).unwrap();
        fs::rename(&next, &current).unwrap();
    };
    let names = [
        "node-1=localhost",
        "node-2=localhost",
        "node-3=localhost",
        "operator",
    ];
    make(&old, &names).await;
    make(&new, &names).await;
    swap("old");
    start_with_certificates(&mut cluster, &current).await;

    swap("new");
    // From now on it knows only the new authority, and its connections in both directions are new.
    cluster.kill(&[3]).await;
    cluster.spawn(3);
    for id in [3, 2, 1] {
        cluster.until(&[id], &["status"], Ran::is_ok).await;
    }
    cluster.operator = identity(&old, "operator");
    let former = cluster.run(&[1], &["status"]).await;
    assert!(!former.is_ok(), "{former:?}");
}
