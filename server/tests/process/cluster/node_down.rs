//! What an operator sees while one node of three is down.

use std::io::Write;

use crate::support::{Cluster, FOUNDERS, Ran, millrace, run};

/// Backs up to a directory, with the settings of node 3 in a pipe, which can be read only once.
async fn back_up(cluster: &Cluster) -> Ran {
    let peers = FOUNDERS
        .map(|id| format!("{id}={}", cluster.address(id)))
        .join(",");
    let (config, mut writer) = std::io::pipe().unwrap();
    write!(writer, "node-id = 3\npeers = '{peers}'\ncluster-plain = true").unwrap();
    drop(writer);
    let to = format!("file://{}/backups", cluster.scratch.path().display());
    run(millrace(&["backup", "create", "--to", &to, "--config", "/dev/stdin"]).stdin(config)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_stays_readable_and_no_other_node_takes_its_directory_backup() {
    let mut cluster = Cluster::new();
    for id in FOUNDERS {
        cluster[id].unset("--log");
    }
    let mut cluster = cluster.start().await;
    back_up(&cluster).await.assert_prints("on node 3");

    let before = [1, 2].map(|id| (id, cluster.process(id).output().len()));
    cluster.kill(&[3]).await;
    cluster.until_taken_over(3).await;
    back_up(&cluster).await.assert_fails(&cluster.address(3));

    let log = before
        .map(|(id, len)| cluster.process(id).output().split_off(len))
        .concat();
    assert!(log.contains("failed to connect to a peer peer=node 3"), "{log}");
    assert!(!log.contains("TransportError"), "{log}");
}
