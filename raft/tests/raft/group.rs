//! A group of one, through its handle.

use std::sync::Arc;

use futures::FutureExt;
use millrace_api::config::{BasinConfig, StreamConfig};
use millrace_api::error::ErrorCode;
use millrace_api::id::{BasinId, NodeId, StreamId};
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::command::{CreateBasin, CreateMode, CreateStream, InitCell, Outcome};
use millrace_raft::error::MetaError;
use millrace_raft::group::{Blocking, GroupRuntime, MemberSlot, Meta, MetaOptions, Role};

use crate::support::copy_dir;

fn options(dir: &std::path::Path, blocking: Blocking) -> MetaOptions {
    let mut options = MetaOptions::new(dir.join("meta"), NodeId(1));
    options.blocking = blocking;
    options
}

fn basin(name: &str, id: u128) -> CreateBasin {
    CreateBasin {
        name: BasinName::new(name).unwrap(),
        id: BasinId(id),
        config: BasinConfig::default(),
        class_name: None,
        location: None,
        mode: CreateMode::CreateOnly { request_key: None },
        now_ms: 1000,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_acknowledged_is_there_after_a_reopen() {
    reopen(Blocking::Pool).await;
}

/// On one thread, as in the simulator. With more, another thread may still be closing the database after the shutdown.
#[tokio::test]
async fn what_was_acknowledged_is_there_after_a_reopen_on_the_callers_thread() {
    reopen(Blocking::Inline).await;
}

async fn reopen(blocking: Blocking) {
    let dir = tempfile::tempdir().unwrap();
    let meta = Meta::open(options(dir.path(), blocking)).await.unwrap();
    meta.propose(InitCell { cell_id: 7 }).await.unwrap();
    let made = meta.propose(basin("basin-one", 1)).await.unwrap();
    assert_eq!(made.outcome, Outcome::Created);
    assert_eq!(meta.metrics().role, Role::Leader);
    let checksum = meta.state().checksum().unwrap();
    let index = meta.applied_index();
    meta.shutdown().await;
    drop(meta);

    let meta = Meta::open(options(dir.path(), blocking)).await.unwrap();
    assert!(meta.applied_index() >= index);
    assert_ne!(meta.state().checksum().unwrap(), 0);
    assert_ne!(
        meta.state().checksum().unwrap(),
        checksum,
        "the applied index has moved on"
    );
    assert_eq!(meta.state().cell_id().unwrap(), Some(7));
    let name = BasinName::new("basin-one").unwrap();
    assert_eq!(meta.state().basin(&name).unwrap(), Some(made.basin));
    meta.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_an_answer() {
    let dir = tempfile::tempdir().unwrap();
    let meta = Meta::open(options(dir.path(), Blocking::Pool)).await.unwrap();
    meta.propose(basin("basin-one", 1)).await.unwrap();
    match meta.propose(basin("basin-one", 2)).await {
        Err(MetaError::Refused(refused)) => assert_eq!(refused.code(), ErrorCode::ResourceAlreadyExists),
        other => panic!("{other:?}"),
    }
}

fn stream(name: &str, id: u128) -> CreateStream {
    CreateStream {
        basin: BasinName::new("basin-one").unwrap(),
        name: StreamName::new(name).unwrap(),
        id: StreamId(id),
        config: StreamConfig::default(),
        class_name: None,
        mode: CreateMode::Auto,
        now_ms: 2000,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_many_who_create_at_once_one_does() {
    let dir = tempfile::tempdir().unwrap();
    let meta = Meta::open(options(dir.path(), Blocking::Pool)).await.unwrap();
    meta.propose(basin("basin-one", 1)).await.unwrap();
    let all = (1..=500).map(|id| meta.propose(stream("s", id)));
    let made: Vec<_> = futures::future::join_all(all)
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    assert_eq!(
        made.iter()
            .filter(|made| made.outcome == Outcome::Created)
            .count(),
        1
    );
    assert!(made.iter().all(|one| one.stream.id == made[0].stream.id));
    let index = meta.linearize().await.unwrap();
    assert!(meta.applied_index() >= index);
    meta.wait_applied(index).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_in_use_is_refused_until_it_is_free() {
    let dir = tempfile::tempdir().unwrap();
    let meta = Meta::open(options(dir.path(), Blocking::Pool)).await.unwrap();
    match Meta::open(options(dir.path(), Blocking::Pool)).await {
        Err(MetaError::Unusable(why)) => assert!(why.contains("another process"), "{why}"),
        Err(other) => panic!("{other:?}"),
        Ok(_) => panic!("two members share a directory"),
    }
    meta.shutdown().await;
    assert!(matches!(
        meta.propose(InitCell { cell_id: 1 }).await,
        Err(MetaError::Closed(_))
    ));
    drop(meta);
    let other = MetaOptions {
        node: NodeId(2),
        ..options(dir.path(), Blocking::Pool)
    };
    assert!(matches!(Meta::open(other).await, Err(MetaError::Unusable(_))));
    Meta::open(options(dir.path(), Blocking::Pool))
        .await
        .unwrap()
        .shutdown()
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_of_a_member_runs_on_when_its_last_handle_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    for cell_id in 1..=5 {
        let meta = Meta::open(options(dir.path(), Blocking::Pool)).await.unwrap();
        let _ = meta.propose(InitCell { cell_id }).await;
        let other = meta.clone();
        drop(meta);
        assert_eq!(other.state().cell_id().unwrap(), Some(1));
        drop(other);
    }
}

/// Otherwise it elects itself in a term before that of its state, and cannot open what it then writes.
#[tokio::test]
async fn a_member_whose_log_is_missing_or_old_opens_only_when_the_log_is_put_back() {
    let dir = tempfile::tempdir().unwrap();
    let [log, old, newest] = ["meta/log", "old", "newest"].map(|name| dir.path().join(name));
    let open = || Meta::open(options(dir.path(), Blocking::Pool));
    for copy in [&old, &newest] {
        let meta = open().await.unwrap();
        meta.propose(InitCell { cell_id: 7 }).await.unwrap();
        meta.shutdown().await;
        drop(meta);
        copy_dir(&log, copy);
    }

    for (replacement, opens) in [(None, false), (Some(&old), false), (Some(&newest), true)] {
        std::fs::remove_dir_all(&log).unwrap();
        if let Some(replacement) = replacement {
            copy_dir(replacement, &log);
        }
        // A refused start must not make the next one pass.
        for _ in 0..2 {
            match open().await {
                Err(MetaError::Unusable(why)) if !opens => assert!(why.contains("meta/log"), "{why}"),
                Ok(meta) if opens => meta.shutdown().await,
                other => panic!("{replacement:?}: {:?}", other.map(drop)),
            }
        }
    }
}

/// A stop signal during the start drops the future. The process crashes if it exits while RocksDB is still opening.
#[tokio::test]
async fn nothing_of_a_member_runs_on_when_its_opening_is_cancelled() {
    let dir = tempfile::tempdir().unwrap();
    let cancelled = options(dir.path(), Blocking::Pool);
    let transport = cancelled.transport.clone();
    let mut opening = Meta::open(cancelled);
    assert!(opening.as_mut().now_or_never().is_none());
    while !dir.path().join("meta").exists() {
        tokio::task::yield_now().await;
    }

    drop(opening);
    assert_eq!(Arc::strong_count(&transport), 1);
    Meta::open(options(dir.path(), Blocking::Pool)).await.unwrap();
}

#[tokio::test]
async fn a_cancelled_opening_does_not_continue_on_the_callers_threads() {
    let dir = tempfile::tempdir().unwrap();
    let opening = Meta::open(options(dir.path(), Blocking::Inline));
    assert!(opening.now_or_never().is_none());
    tokio::task::yield_now().await;
    assert!(!dir.path().join("meta").exists());
}

/// Calls from other members and the correction of the member's address hold such a handle while they run.
#[tokio::test(flavor = "multi_thread")]
async fn a_handle_from_the_slot_does_not_keep_the_member_running() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = GroupRuntime::start(Blocking::Pool).unwrap();
    let mut first = options(dir.path(), Blocking::Pool);
    first.runtime = Some(runtime.clone());
    let meta = Meta::open(first).await.unwrap();
    let slot = MemberSlot::of(&meta);
    let held = slot.member().unwrap();
    runtime.spawn(async move {
        let _held = held;
        std::future::pending::<()>().await;
    });

    drop(meta);
    assert!(slot.member().is_none());
    Meta::open(options(dir.path(), Blocking::Pool)).await.unwrap();
}

/// Not a test of speed, but a way to see it: `cargo test -p millrace-raft --test raft group:: -- --ignored --nocapture`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn a_million_streams() {
    let dir = tempfile::tempdir().unwrap();
    let meta = Meta::open(options(dir.path(), Blocking::Pool)).await.unwrap();
    meta.propose(basin("basin-one", 1)).await.unwrap();
    let count: u128 = std::env::var("STREAMS")
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or(1_000_000);
    let begun = tokio::time::Instant::now();
    for part in 0..count / 1000 {
        let all = (0..1000)
            .map(|n| part * 1000 + n + 1)
            .map(|id| meta.propose(stream(&format!("s{id}"), id)));
        for made in futures::future::join_all(all).await {
            made.unwrap();
        }
    }
    println!("{count} streams in {:?}", begun.elapsed());
    let mut latencies = Vec::new();
    for n in 0..1000 {
        let at = tokio::time::Instant::now();
        meta.propose(stream(&format!("t{n}"), count + 1 + n))
            .await
            .unwrap();
        latencies.push(at.elapsed());
    }
    latencies.sort();
    println!(
        "create p50 {:?} p99 {:?} max {:?}",
        latencies[500], latencies[990], latencies[999]
    );
    let at = tokio::time::Instant::now();
    let page = meta.state().list_streams(BasinId(1), "s5", "", 1000).unwrap();
    println!(
        "page of {} in {:?}; {:?}",
        page.items.len(),
        at.elapsed(),
        meta.metrics()
    );
    let (log, snapshots) = (dir.path().join("meta/log"), meta.metrics().snapshot_index);
    assert!(log.exists() && snapshots > 0);
}

/// A read whose caller gets no CPU holds its place in the queue. Leases must not wait for it.
#[tokio::test]
async fn leadership_is_confirmed_while_the_queue_of_reads_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(dir.path(), Blocking::Inline);
    options.queue = 1;
    let meta = Meta::open(options).await.unwrap();
    let mut reads = [Box::pin(meta.linearize()), Box::pin(meta.linearize())];
    tokio::task::yield_now().await;
    for read in &mut reads {
        assert!(futures::poll!(read).is_pending());
    }
    meta.confirm_leadership().await.unwrap();
    meta.shutdown().await;
}

#[tokio::test]
async fn a_group_that_stays_alone_still_leads_long_after_its_timer_has_stopped() {
    let dir = tempfile::tempdir().unwrap();
    for id in 1..=2 {
        let meta = Meta::open(options(dir.path(), Blocking::Inline)).await.unwrap();
        meta.stay_alone();
        tokio::time::pause();
        tokio::time::sleep(std::time::Duration::from_secs(60)).await;
        tokio::time::resume();
        meta.confirm_leadership().await.unwrap();
        meta.propose(basin(&format!("basin-0{id}"), id)).await.unwrap();
        meta.shutdown().await;
    }
}
