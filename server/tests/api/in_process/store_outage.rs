//! A store that fails: appends wait, then fail with a code that is true, and all goes on by itself when it is back.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_server_base::error::ServiceError;
use millrace_server_node::config::{EraseWithin, MetadataMode, Settings};
use millrace_wal::fault::{Cut, Fault, Faults, Op, Rule};
use millrace_wal::{MemoryStore, ReadRange, StoreError, ZoneStore};

use crate::cell::{Running, eventually, settings, stream, with_faults, with_store};

/// A node with the stream `s`.
async fn start(faults: &Faults, append_timeout: Duration) -> Running {
    let env = with_store(Arc::new(MemoryStore::new()), faults);
    let node = Running::in_memory(env, |settings| settings.append_timeout = Some(append_timeout)).await;
    node.create(&stream("s")).await.unwrap();
    node
}

async fn append(node: &Running, body: &str) -> Result<u64, ServiceError> {
    let ack = node.append(&stream("s"), &[body.as_bytes()]).await?;
    Ok(ack.start.seq_num)
}

fn code(error: ServiceError) -> ErrorCode {
    match error {
        ServiceError::Code { code, .. } => code,
        other => panic!("not a code: {other}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_starts_before_its_store_answers_waits_for_it() {
    let faults = Faults::new(7);
    faults.cut(Cut::Refusing);
    let mut starting = Box::pin(start(&faults, Duration::from_secs(30)));
    let early = tokio::time::timeout(Duration::from_secs(2), &mut starting).await;
    assert!(early.is_err(), "it serves without a store");
    faults.heal();
    let node = starting.await;
    assert_eq!(append(&node, "first").await.unwrap(), 0);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn append_during_an_outage_ends_as_unknown_and_becomes_durable_once_when_the_store_is_back() {
    for cut in [Cut::Refusing, Cut::Silent] {
        let faults = Faults::new(7);
        let node = start(&faults, Duration::from_millis(300)).await;
        assert_eq!(append(&node, "before").await.unwrap(), 0);
        faults.cut(cut);
        let error = code(append(&node, "during").await.unwrap_err());
        assert_eq!(error, ErrorCode::Other, "it may still become durable");
        assert_eq!(
            node.count(&stream("s")).await,
            1,
            "nothing is shown that is not durable"
        );
        faults.heal();
        let after = eventually("the node recovers", async || append(&node, "after").await).await;
        assert!(
            after >= 2,
            "what was unknown has happened, before what came later"
        );
        assert_eq!(node.count(&stream("s")).await as u64, after + 1);
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn append_that_finds_no_room_during_an_outage_is_refused_as_not_applied() {
    let faults = Faults::new(7);
    let node = start(&faults, Duration::from_millis(200)).await;
    append(&node, "before").await.unwrap();
    faults.cut(Cut::Silent);
    let big = "x".repeat(1_000_000);
    // 64 MiB of room: what is admitted waits for storage, what is not gets the code that is safe to retry.
    let outcomes = futures::future::join_all((0..80).map(|_| append(&node, &big))).await;
    let codes: Vec<_> = outcomes
        .into_iter()
        .map(|outcome| code(outcome.unwrap_err()))
        .collect();
    let refused = codes.iter().filter(|code| **code == ErrorCode::HotServer).count();
    let unknown = codes.iter().filter(|code| **code == ErrorCode::Other).count();
    assert_eq!(refused + unknown, 80, "{codes:?}");
    assert!((10..=30).contains(&refused), "{refused} refused");
    faults.heal();
    let landed = eventually("the node recovers", async || append(&node, "after").await).await;
    assert!(
        landed > unknown as u64,
        "all that was admitted has landed, nothing that was refused"
    );
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn answers_lost_after_the_effect_never_double_an_append() {
    let faults = Faults::new(7);
    let node = start(&faults, Duration::from_secs(30)).await;
    faults.add(Rule::new(Fault::FailAfter).op(Op::Create).chance(0.5));
    for expected in 0..50 {
        assert_eq!(append(&node, "x").await.unwrap(), expected);
    }
    assert_eq!(node.count(&stream("s")).await, 50);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_store_without_its_marker_is_reported_but_an_outage_is_not() {
    let (store, faults) = (Arc::new(MemoryStore::new()), Faults::new(7));
    let node = Running::in_memory(with_store(store.clone(), &faults), |_| {}).await;
    let is_lost_later = async || {
        tokio::time::sleep(Duration::from_secs(35)).await;
        node.has_condition("store_lost")
    };
    faults.cut(Cut::Refusing);
    assert!(!is_lost_later().await);
    faults.heal();
    let marker = store.get("zone", ReadRange::Full).await.unwrap().unwrap();
    store.delete(&millrace_wal::unproven("zone")).await.unwrap();
    assert!(is_lost_later().await);
    store.overwrite("zone", marker);
    assert!(!is_lost_later().await);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_starts_and_restarts_where_listings_take_over_a_minute() {
    for metadata in [MetadataMode::Disk, MetadataMode::Store] {
        let (dir, faults, slow) = (
            tempfile::tempdir().unwrap(),
            Faults::new(7),
            Duration::from_secs(65),
        );
        faults.add(
            Rule::new(Fault::Delay {
                least: slow,
                most: slow,
            })
            .op(Op::List),
        );
        let env = with_store(Arc::new(MemoryStore::new()), &faults);
        for seq_num in 0..2 {
            let settings = settings(dir.path(), |settings| {
                settings.metadata = Some(metadata);
                settings.store = Some("s3://slow?endpoint=http://127.0.0.1:9".into());
            });
            let node = Running::launch_within(15 * slow, settings, env.clone())
                .await
                .unwrap();
            if seq_num == 0 {
                node.ensure_basin().await;
                node.create(&stream("s")).await.unwrap();
            }
            assert_eq!(append(&node, "one").await.unwrap(), seq_num);
            node.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn strict_linger_bounds_the_chunks_of_a_light_load() {
    let store = Arc::new(MemoryStore::new());
    let node = Running::in_memory(with_store(store.clone(), &Faults::new(7)), |settings| {
        settings.linger = Some(Duration::from_secs(1));
        settings.strict_linger = Some(true);
    })
    .await;
    node.create(&stream("s")).await.unwrap();
    let chunks = async || store.list("wal/", None, 100).await.unwrap().len();
    let before = chunks().await;
    futures::future::join_all((0..50).map(async |at| {
        tokio::time::sleep(at * Duration::from_millis(100)).await;
        append(&node, "one").await.unwrap();
    }))
    .await;
    assert_eq!(chunks().await - before, 6);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn on_a_bucket_a_steady_load_gets_one_chunk_per_linger_after_a_burst() {
    let store = Arc::new(MemoryStore::new());
    let node = Running::in_memory(with_store(store.clone(), &Faults::new(7)), |settings| {
        settings.store = Some("memory://?shape=standard".into());
    })
    .await;
    node.create(&stream("s")).await.unwrap();
    futures::future::join_all((0..750).map(async |at| {
        tokio::time::sleep(at * Duration::from_millis(20)).await;
        append(&node, "one").await.unwrap();
    }))
    .await;
    // 15 seconds and a burst of five, at 72 ms each.
    let chunks = store.list("wal/", None, 1000).await.unwrap().len();
    assert!((260..290).contains(&chunks), "{chunks}");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_store_that_denies_deletes_shows_in_the_task_metrics_and_as_a_condition() {
    let faults = Faults::new(7);
    let env = with_store(Arc::new(MemoryStore::new()), &faults);
    let node = Running::in_memory(env, |settings| {
        settings.flush_interval = Some(Duration::from_secs(1));
        settings.reader_grace = Some(Duration::from_secs(1));
    })
    .await;
    node.create(&stream("s")).await.unwrap();
    faults.add(Rule::new(Fault::Refuse(StoreError::Denied("no deletes".into()))).op(Op::Delete));
    append(&node, "flushed").await.unwrap();
    let metric = async |name: &str, task: &str| {
        let name = format!("millrace_task_{name}{{task=\"{task}\"}}");
        node.metric(&name).await.expect(&name)
    };
    eventually("the task is failing", async || node.has_condition("task_failing")).await;
    assert!(metric("backlog", "chunk-gc").await > 0);
    assert!(metric("failures_total", "chunk-gc").await > 1);
    assert_eq!(metric("failures_total", "deletion").await, 0);
    assert!(metric("last_success_timestamp_seconds", "deletion").await > 0);
    faults.heal();
    eventually("it recovers", async || !node.has_condition("task_failing")).await;
    assert_eq!(metric("backlog", "chunk-gc").await, 0);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stuck_flush_is_reported_and_makes_a_trim_overdue_despite_a_restart() {
    let (dir, faults, name) = (tempfile::tempdir().unwrap(), Faults::new(7), stream("s"));
    let quick = |settings: &mut Settings| {
        let second = Some(Duration::from_secs(1));
        (settings.flush_interval, settings.reader_grace) = (second, second);
        settings.housekeeping_interval = second;
        settings.sweep_interval = Some(Duration::from_secs(10));
        settings.erase_within = Some(EraseWithin(Duration::from_secs(100)));
    };
    let trim_without_flush = async |node: &Running, secs: u64| {
        faults.add(Rule::new(Fault::FailBefore).op(Op::Upload));
        node.trim(&name, append(node, "secret").await.unwrap() + 1).await;
        tokio::time::sleep(Duration::from_secs(secs)).await;
        assert!(!node.has_condition("erasure_overdue"));
    };
    let node = Running::start_in(dir.path(), with_faults(&faults), quick).await;
    node.create(&name).await.unwrap();
    let other = stream("other");
    node.create(&other).await.unwrap();
    node.append(&other, &[b"a"]).await.unwrap();
    eventually("it is flushed", async || node.flushed_records(&other) == 1).await;
    trim_without_flush(&node, 85).await;
    assert!(node.has_condition("flush_failing"));
    node.stop().await;

    let node = Running::start_in(dir.path(), with_faults(&faults), quick).await;
    eventually("it is overdue", async || node.has_condition("erasure_overdue")).await;
    let conditions = node.lifecycle.conditions();
    assert!(
        conditions.iter().any(|it| it.why.contains("is not flushed")),
        "{conditions:?}"
    );
    // A later deletion does not hide it.
    faults.add(Rule::new(Fault::FailBefore).op(Op::Delete));
    node.delete(&other).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(node.has_condition("erasure_overdue"));
    faults.heal();
    eventually("it is resolved", async || !node.has_condition("erasure_overdue")).await;
    // The next stuck flush has only new records.
    trim_without_flush(&node, 45).await;
    node.stop().await;
}
