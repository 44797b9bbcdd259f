//! What a cluster tells operators about a wrong clock, a failing zone and a removed node. Lost nodes are in
//! `process/cluster/health.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use millrace_wal::fault::{Fault, Op, Rule};

use crate::cell::{Cell, express, stream};

/// What the cluster says of itself, and whether that is good.
async fn status(cell: &Cell) -> (bool, String) {
    let output = cell.command(0, &["cluster", "status"]).await;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.success(), text)
}

/// Waits until the cluster is healthy, with a status that begins so.
async fn until_healthy(cell: &Cell, what: &str, says: &str) {
    eventually(what, async || match status(cell).await {
        (true, text) if text.starts_with(says) => Ok(()),
        (_, text) => Err(text),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_is_set_off_is_told_by_its_node_alone() {
    const HOUR_MS: i64 = 3600 * 1000;
    let cell = Cell::start().await;
    until_healthy(&cell, "all is well", "healthy").await;
    cell.world(1).set_clock(HOUR_MS);
    let says = async |node: usize| {
        let answer = http_client::get(format!("http://{}/metrics", cell.http(node))).await;
        let text = answer.expect("an answer").text().await.expect("its text");
        text.contains(r#"millrace_condition{name="clock_off"} 1"#)
    };
    eventually("the node says so", async || says(1).await).await;
    assert!(!says(0).await && !says(2).await, "their clocks are right");
    let (healthy, text) = status(&cell).await;
    assert!(
        healthy && text.contains("node 2") && text.contains("ahead"),
        "{text}"
    );

    cell.world(1).set_clock(0);
    until_healthy(&cell, "it is right again", "healthy\n").await;
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_store_that_takes_nothing_is_told_until_it_has_all_again() {
    let cell = Cell::start_with(express).await;

    until_healthy(&cell, "all is well", "healthy").await;
    let name = stream("s");
    cell.running(0).create_as(&name, StorageClass::Express).await;

    // As a disk that is full: what it has can be read.
    cell.second_zone.add(Rule::new(Fault::FailBefore).op(Op::Create));
    eventually("the failing zone is reported", async || {
        cell.append(0, &name, "two of three are enough")
            .await
            .expect("an ack");
        match status(&cell).await {
            (false, text) if text.contains("store 2 is failing writes") => Ok(()),
            (_, text) => Err(text),
        }
    })
    .await;
    // Nobody else has to do without the node.
    let ready = http_client::get(format!("http://{}/readyz", cell.http(0)))
        .await
        .unwrap();
    assert_eq!(ready.status(), 200);

    // Nobody appends any more: that it is well again is found out all the same.
    cell.second_zone.heal();
    until_healthy(&cell, "the zone has all", "healthy").await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_removal_raises_one_condition_on_the_removed_node_and_none_elsewhere() {
    let cell = Cell::start().await;
    let removed = cell.meta(2).node();
    eventually("the node is removed", async || cell.meta(0).remove(removed).await).await;
    let mut raised = BTreeSet::new();
    for _ in 0..30 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        for node in 0..3 {
            let conditions = cell.running(node).lifecycle.conditions();
            raised.extend(
                conditions
                    .iter()
                    .filter(|it| it.holds)
                    .map(|it| (node, it.rule.name)),
            );
        }
    }
    // The disk is the test machine's own.
    raised.retain(|(_, name)| !name.starts_with("disk_"));
    assert_eq!(raised, BTreeSet::from([(2, "removed")]));
    for name in ["member_silent", "channel_unserved", "no_lease"] {
        let is_seen = |node| cell.running(node).has_condition(name);
        assert!(!is_seen(0) && !is_seen(1), "{name} would begin later");
    }
    cell.stop_all().await;
}
