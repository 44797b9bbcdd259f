//! `millrace cluster status` ends with 0 only while every member is up and has caught up.

use std::process::Output;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::cell::{Cell, PATIENCE, free_ports, stream};
use crate::processes::start_as;

/// `millrace cluster`, through the node at this address.
pub async fn run(node: impl ToString, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_millrace"));
    command.arg("cluster").args(args);
    command.args(["--node", &node.to_string(), "--cluster-plain", "--json"]);
    command.output().await.expect("the command runs")
}

/// What `status` says when it ends with 0.
pub async fn healthy(node: &str) -> serde_json::Value {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let output = run(node, &["status"]).await;
        if output.status.success() {
            return serde_json::from_slice(&output.stdout).expect("JSON");
        }
        assert!(Instant::now() < deadline, "{output:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_just_died_is_missed_before_the_leader_notices() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports(6));
    let start = |node| {
        let program = std::process::Command::new(env!("CARGO_BIN_EXE_millrace"));
        Some(start_as(program, dir.path(), &ports, node, &[]))
    };
    let mut nodes = [0, 1, 2].map(start);
    let address = |node: usize| format!("127.0.0.1:{}", ports[node]);
    let leader = healthy(&address(0)).await["leader"].as_u64().unwrap() as usize - 1;
    drop(nodes[(leader + 1) % 3].take());
    for through in [leader, (leader + 2) % 3] {
        let output = run(address(through), &["status"]).await;
        assert_eq!(output.status.code(), Some(1), "{output:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_gets_no_log_entries_is_not_healthy() {
    let cell = Cell::start().await;
    let address = cell.cluster_addrs()[0].to_string();
    let leader = healthy(&address).await["leader"].as_u64().unwrap() as usize - 1;
    cell.leave_behind((leader + 1) % 3);
    cell.create(leader, &stream("missed")).await;
    let output = run(&address, &["status"]).await;
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    cell.wire.heal();
    healthy(&address).await;
    cell.stop_all().await;
}
