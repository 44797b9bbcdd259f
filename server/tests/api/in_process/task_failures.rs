//! The metrics of background tasks, and which faults of a store count as their failures.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_server_node::config::Settings;
use millrace_wal::fault::{Cut, Fault, Faults, Op, Rule};
use millrace_wal::{MemoryStore, StoreError};
use tokio::time::sleep;

use crate::cell::{Running, eventually, http_get, stream, with_store};
use crate::in_process::chains::packing;
use crate::in_process::zones::Zones;

fn denied(op: Op) -> Rule {
    Rule::new(Fault::Refuse(StoreError::Denied("not allowed".into()))).op(op)
}

async fn metric(node: &Running, name: &str, task: &str) -> u64 {
    let name = format!("millrace_task_{name}{{task=\"{task}\"}}");
    node.metric(&name).await.expect(&name)
}

async fn until_it_fails(node: &Running, task: &str) {
    eventually(task, async || metric(node, "failures_total", task).await > 0).await;
}

fn short_graces(settings: &mut Settings) {
    settings.flush_interval = Some(Duration::from_secs(1));
    settings.reader_grace = Some(Duration::from_secs(1));
}

async fn append_to_zones(node: &Running) {
    node.create_as(&stream("s"), StorageClass::Express).await;
    node.append(&stream("s"), &[b"x"]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn every_task_has_its_metrics() {
    let node = Zones::new().start(short_graces).await;
    let (_, metrics) = http_get(node.http, "/metrics", None).await;
    let expected = "account-members account-mirror account-reports audit backups chunk-gc chunk-repair claims compaction \
                    conditions deletion disk-space erasure express-zones gc index limits manifests queues \
                    retention storage-usage sweep trim ttl upgrade usage version watches";
    for name in ["backlog", "failures_total", "last_success_timestamp_seconds"] {
        let start = format!("millrace_task_{name}{{task=\"");
        let tasks = metrics
            .lines()
            .filter_map(|line| line.strip_prefix(&start)?.split('"').next());
        assert_eq!(Vec::from_iter(tasks).join(" "), expected, "{name}");
    }
    assert!(metric(&node, "last_success_timestamp_seconds", "conditions").await > 0);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn denied_deletes_in_a_replica_store_keep_failing_after_the_only_flush() {
    let zones = Zones::new();
    let node = zones.start(short_graces).await;
    zones
        .zone(2)
        .faults
        .add(denied(Op::Delete).key(|key| key.starts_with("wal/")));
    append_to_zones(&node).await;
    sleep(Duration::from_secs(90)).await;
    assert!(node.has_condition("task_failing"));
    zones.zone(2).faults.heal();
    eventually("it recovers", async || !node.has_condition("task_failing")).await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_store_that_is_down_does_not_fail_the_deletion_of_chunks() {
    let zones = Zones::new();
    let node = zones.start(short_graces).await;
    zones.zone(2).faults.cut(Cut::Refusing);
    eventually("the store is down", async || {
        !node.express.as_ref().unwrap().is_ok(1)
    })
    .await;
    let before = metric(&node, "failures_total", "chunk-gc").await;
    append_to_zones(&node).await;
    sleep(Duration::from_secs(20)).await;
    assert!(metric(&node, "backlog", "chunk-gc").await > 0);
    assert_eq!(metric(&node, "failures_total", "chunk-gc").await, before);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn both_repairs_fail_while_a_replica_store_denies_listings() {
    let zones = Zones::new();
    let without_a_store = |settings: &mut Settings| {
        short_graces(settings);
        settings.flush_interval = Some(Duration::from_secs(20));
        settings.sweep_interval = Some(Duration::from_secs(1));
        settings.store = Some("none".into());
    };
    let node = zones.start(without_a_store).await;
    append_to_zones(&node).await;
    zones.zone(2).faults.add(denied(Op::List));
    for task in ["chunk-repair", "repair"] {
        until_it_fails(&node, task).await;
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn packing_fails_while_the_store_denies_manifests() {
    let faults = Faults::new(7);
    faults.add(denied(Op::Upload).key(|key| key.contains("/i")));
    let node = Running::in_memory(with_store(Arc::new(MemoryStore::new()), &faults), packing).await;
    node.create(&stream("s")).await.unwrap();
    eventually("packing fails", async || {
        node.append(&stream("s"), &[&[b'x'; 160]]).await.unwrap();
        metric(&node, "failures_total", "manifests").await > 0
    })
    .await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn compaction_and_packing_pause_while_the_store_has_no_room_for_a_claim() {
    let faults = Faults::new(7);
    let env = with_store(Arc::new(MemoryStore::new()), &faults);
    let node = Running::in_memory(env, |settings| {
        short_graces(settings);
        settings.housekeeping_interval = Some(Duration::from_secs(1));
    })
    .await;
    let full = Rule::new(Fault::Refuse(StoreError::Full("quota".into())));
    faults.add(full.op(Op::Create).key(|key| key.starts_with("claims/")));
    // Deleting the flushed chunk needs a new claim.
    node.create(&stream("s")).await.unwrap();
    node.append(&stream("s"), &[b"x"]).await.unwrap();
    for task in ["compaction", "manifests"] {
        until_it_fails(&node, task).await;
    }
    faults.heal();
    node.stop().await;
}
