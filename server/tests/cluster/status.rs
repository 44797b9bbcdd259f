//! `millrace cluster status` ends with 0 only while every member is up and has caught up.

use crate::cell::{Cell, stream};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_gets_no_log_entries_is_not_healthy() {
    let cell = Cell::start().await;

    let leader = cell.healthy().await["leader"].as_u64().unwrap() as usize - 1;
    cell.leave_behind((leader + 1) % 3);
    cell.create(leader, &stream("missed")).await;
    let output = cell.command(0, &["cluster", "status"]).await;
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    cell.wire.heal();
    cell.healthy().await;
    cell.stop_all().await;
}
