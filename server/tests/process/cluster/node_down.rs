//! What an operator sees while one node of three is down.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use tokio::time::{Instant, sleep};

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
    let killed = Instant::now();
    cluster.kill(&[3]).await;
    cluster.until_taken_over(3).await;
    back_up(&cluster).await.assert_fails(&cluster.address(3));

    let logs = before.map(|(id, len)| cluster.process(id).output().split_off(len));
    for log in &logs {
        let mut failures = BTreeSet::new();
        for (_, failure) in log
            .lines()
            .filter_map(|it| it.split_once("failed to connect to a peer peer=node 3"))
        {
            assert!(failures.insert(failure), "a line is repeated: {log}");
        }
        // A slow machine adds elections and lost leases, but not at every attempt to reach the node.
        let complaints = log.lines().filter(|it| !it.contains(" INFO ")).count() as u64;
        assert!(complaints <= 10 + killed.elapsed().as_secs(), "{log}");
    }
    let log = logs.concat();
    assert!(log.contains("failed to connect to a peer peer=node 3"), "{log}");
    assert!(!log.contains("TransportError"), "{log}");
}

/// A new pod's name can be missing from DNS for long, so only `--timeout` ends the wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adding_a_node_waits_for_it_until_the_timeout() {
    let mut cluster = Cluster::new().start().await;
    let mut add = millrace(&["cluster", "add", "4", &cluster.address(4), "--timeout=5m"]);
    add.arg(format!("--node={}", cluster.address(1)))
        .args(&cluster.operator);
    let late = async {
        sleep(Duration::from_secs(17)).await;
        cluster.spawn(4);
    };
    let (added, ()) = tokio::join!(run(&mut add), late);
    added.assert_prints("node 4 has caught up");
}
