//! A TTL measures idleness only, and no single clock deletes anything.

use std::time::Duration;

use futures::future::join_all;
use millrace_api::durable::Expiry;
use millrace_server_base::ttl::needs_renewal;
use millrace_server_service::access::{Access, Entrance};
use millrace_server_service::auth::Auth;
use millrace_server_service::operations::durable::{Put, Reader, Start};
use millrace_wal::fault::{Op, Rule};
use tokio::time::{sleep, timeout};

use crate::cell::{Cell, Running, batch, eventually, stream};

const MONTH_MS: i64 = 30 * 24 * 3600 * 1000;

async fn wait(secs: u64) {
    sleep(Duration::from_secs(secs)).await;
}

async fn cell() -> Cell {
    let cell = Cell::start_with(|mut settings| {
        settings.housekeeping_interval = Some(Duration::from_millis(500));
        settings
    })
    .await;
    cell.finalize().await;
    wait(2).await;
    cell
}

async fn request(node: &Running) -> Access {
    let (head, ()) = http::Request::new(()).into_parts();
    let entrance = Entrance::new(node.frontend.clone(), Auth::Open);
    entrance.authenticate(&head, None).await.unwrap()
}

async fn create(node: &Running, name: &str, ttl_secs: u64) {
    let put = Put {
        body: "kept".into(),
        content_type: None,
        expiry: Some(Expiry::TtlSecs(ttl_secs)),
        closes: false,
        fork: None,
    };
    request(node)
        .await
        .durable_create(&node.basin, &stream(name), put)
        .await
        .unwrap();
}

async fn follow(node: &Running, name: &str) -> Reader {
    request(node)
        .await
        .durable_read(&node.basin, &stream(name), Start::Now, true)
        .await
        .unwrap()
}

async fn next_body(reader: &mut Reader) -> bytes::Bytes {
    loop {
        if let Some(body) = reader.next_page().await.unwrap().bodies().next() {
            return body.clone();
        }
    }
}

/// Does not renew the TTL.
async fn exists(node: &Running, name: &str) -> bool {
    request(node)
        .await
        .durable_state(&node.basin, &stream(name))
        .await
        .is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_waiting_readers_renewal_fails_and_then_succeeds() {
    let cell = cell().await;
    let node = cell.running(0);
    create(node, "s", 2).await;
    let mut reader = follow(node, "s").await;
    let deadline_ms = || node.record(&stream("s")).deadline_ms.unwrap();
    (0..3).for_each(|node| cell.wire.isolate(node));
    let before_ms = deadline_ms();
    // Longer than a proposal waits.
    assert!(
        timeout(Duration::from_secs(20), next_body(&mut reader))
            .await
            .is_err(),
        "it keeps waiting"
    );
    assert_eq!(deadline_ms(), before_ms);
    cell.wire.heal();
    eventually("the renewal is retried", async || {
        deadline_ms() > before_ms + 20_000
    })
    .await;
    cell.append(1, &stream("s"), "next").await.unwrap();
    assert_eq!(next_body(&mut reader).await, "next");
    drop(reader);
    wait(40).await;
    assert!(!exists(node, "s").await);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn an_append_is_a_use_until_its_answer() {
    let cell = cell().await;
    let (node, name) = (cell.running(0), stream("s"));
    create(node, "s", 1).await;
    create(node, "idle", 1).await;
    let gates = [0, 1, 2].map(|node| cell.faults(node).stall(Rule::default().op(Op::Create), false));
    let append = async {
        request(node)
            .await
            .append(&node.basin, &name, batch("slow"))
            .await
    };
    let (ack, ()) = tokio::join!(append, async {
        wait(5).await;
        assert!(!exists(node, "idle").await);
        gates.iter().for_each(|gate| gate.open());
    });
    ack.unwrap();
    sleep(Duration::from_millis(900)).await;
    assert!(exists(cell.running(1), "s").await);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn restarts_pause_a_ttl_without_resetting_it() {
    let dir = tempfile::tempdir().unwrap();
    for (run, is_left) in [true, true, false].into_iter().enumerate() {
        let node = Running::start(dir.path(), |_| ()).await;
        if run == 0 {
            create(&node, "s", 90).await;
        }
        wait(45).await;
        assert_eq!(exists(&node, "s").await, is_left, "run {run}");
        let deleted = node.metric(r#"millrace_deletions_total{cause="ttl"}"#).await;
        assert_eq!(deleted, Some(u64::from(!is_left)));
        node.stop().await;
        wait(1000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn renewals_share_log_entries() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(dir.path(), |settings| {
        settings.flush_interval = Some(Duration::from_secs(60));
    })
    .await;
    let names: Vec<_> = (0..100).map(|number| number.to_string()).collect();
    join_all(names.iter().map(|name| create(&node, name, 2))).await;
    wait(1).await;
    let before = node.meta.applied_index();
    let readers = join_all(names.iter().map(|name| follow(&node, name))).await;
    wait(5).await;
    let entries = node.meta.applied_index() - before;
    assert!(entries < 50, "{entries} entries");
    drop(readers);
    assert!(
        !join_all(names.iter().map(|name| exists(&node, name)))
            .await
            .contains(&false)
    );
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_hears_no_heartbeats_does_not_trust_its_clock() {
    let cell = cell().await;
    let leader = cell.leader().await;
    let names = cell.stream_per_owner().await;
    create(cell.running(leader), "ttl", 3600).await;
    wait(2).await;
    let before = join_all(names.iter().map(|name| cell.bodies(leader, name))).await;
    assert!(!before[0].is_empty());
    cell.world(leader).set_clock(MONTH_MS);
    cell.wire.deafen(cell.cluster_addrs()[leader]);
    wait(15).await;
    assert_eq!(
        cell.meta(leader)
            .state()
            .nodes()
            .unwrap()
            .iter()
            .filter(|it| it.expired)
            .count(),
        2
    );
    cell.wire.heal();
    wait(5).await;
    assert_eq!(
        join_all(names.iter().map(|name| cell.bodies(leader, name))).await,
        before
    );
    assert!(exists(cell.running(leader), "ttl").await);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_the_metadata_that_fails_is_not_idle_time() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(dir.path(), |_| ()).await;
    for fails in [false, true] {
        create(&node, "s", 2).await;
        let arrival = node.frontend.ttls.arrival();
        wait(5).await;
        assert!(exists(&node, "s").await);
        if fails {
            drop(arrival);
        } else {
            arrival.resolve();
        }
        wait(1).await;
        assert_eq!(exists(&node, "s").await, fails);
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_renewal_is_not_due_again_at_once_but_in_time_for_a_lagging_clock() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(dir.path(), |_| ()).await;
    create(&node, "s", 1).await;
    let mut record = node.record(&stream("s"));
    // An import can set any TTL.
    for secs in [0, 1, 3600, u64::MAX] {
        record.durable.as_mut().unwrap().expiry = Some(Expiry::TtlSecs(secs));
        record.deadline_ms = record.deadline_after(0);
        assert!(!needs_renewal(&record, 500), "{secs}");
        if let Some(ttl_ms) = secs.checked_mul(1000) {
            assert!(needs_renewal(&record, record.deadline_ms.unwrap() - ttl_ms - 300));
        }
    }
    node.stop().await;
}
