//! Queues over streams whose records or lives end with time.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::config::{RetentionPolicy, StreamConfig};
use millrace_api::durable::Expiry;
use millrace_api::json::{AckRequest, Claimed, SeekRequest, SeekTarget};
use millrace_metadata::record::watch::Watch;
use millrace_server_base::env::Env;
use millrace_server_base::error::ServiceError;
use millrace_server_node::config::{MetadataMode, Settings};
use millrace_server_service::operations::Rendering;
use millrace_server_service::operations::durable::Put;
use millrace_server_service::queues::ClaimOptions;
use millrace_server_service::watches::Watches;
use millrace_wal::MemoryStore;
use millrace_wal::fault::{Fault, Faults, Op, Rule};
use tokio::time::sleep;

use super::durable::{self, access};
use super::segments::hasty;
use crate::cell::{Running, env, eventually, internal, stream, with_faults, with_store};

/// A queue of all streams in the basin.
pub async fn create(node: &Running, name: &str) -> Result<(), ServiceError> {
    let queue = Watch {
        creator: Some(Default::default()),
        max_attempts: Some(1),
        ..Watch::default()
    };
    let created =
        Watches::of(&node.frontend).create(internal(), &node.basin, stream(name), Default::default(), queue);
    created.await.map(drop)
}

/// From the queue `q`.
pub async fn claim(node: &Running) -> Claimed {
    let options = ClaimOptions {
        wait: None,
        lease_secs: Some(3600),
        count: None,
        max_bytes: None,
        rendering: Rendering::Json,
        requires_text: false,
        ack: None,
        worker: None,
    };
    let job = access(node).await.claim(&node.basin, &stream("q"), options).await;
    job.unwrap().expect("a job").claimed
}

pub async fn ack(node: &Running, Claimed { lease, next, .. }: Claimed) {
    let request = AckRequest {
        lease,
        next,
        alarm_at: None,
    };
    access(node)
        .await
        .ack(&node.basin, &stream("q"), request)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_job_reports_expired_records_even_if_none_is_left() {
    let (node, name) = (Running::in_memory(env(), hasty).await, stream("s"));
    let config = StreamConfig {
        retention: Some(RetentionPolicy::Age(1)),
        ..StreamConfig::default()
    };
    node.create_with(&name, config).await;
    create(&node, "q").await.unwrap();
    node.append(&name, &[b"a", b"b", b"c"]).await.unwrap();
    eventually("they expire", async || node.read_all(&name).await.is_empty()).await;
    let skipped = || node.meta.state().queue_totals().unwrap().skipped;
    assert_eq!(skipped(), 3);
    let job = claim(&node).await;
    assert_eq!((job.skipped, job.next), (3, 3));
    ack(&node, job).await;
    assert_eq!(skipped(), 3);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_claim_renews_a_ttl_but_its_lease_does_not() {
    let (node, name) = (Running::in_memory(env(), |_| {}).await, stream("s"));
    create(&node, "q").await.unwrap();
    let put = Put {
        expiry: Some(Expiry::TtlSecs(10)),
        ..durable::put("a")
    };
    durable::create(&node, "s", put).await.unwrap();
    sleep(Duration::from_secs(8)).await;
    let before = node.record(&name).deadline_ms;
    claim(&node).await;
    assert!(node.record(&name).deadline_ms > before);
    sleep(Duration::from_secs(10)).await;
    eventually("it expires", async || {
        node.frontend
            .check_tail(internal(), &node.basin, &name)
            .await
            .is_err()
    })
    .await;
    assert_eq!(node.meta.state().queue_totals().unwrap().skipped, 1);
    node.stop().await;
}

/// A node with one record in the queue `q`.
async fn with_job(dir: &Path, env: Env, change: fn(&mut Settings)) -> Running {
    let node = Running::start_in(dir, env, change).await;
    create(&node, "q").await.unwrap();
    node.create(&stream("s")).await.unwrap();
    node.append(&stream("s"), &[b"a"]).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    node
}

async fn try_claim(node: &Running, wait: u64, lease_secs: u32) -> Option<Claimed> {
    let options = ClaimOptions {
        wait: Some(Duration::from_secs(wait)),
        lease_secs: Some(lease_secs),
        count: None,
        max_bytes: None,
        rendering: Rendering::Json,
        requires_text: false,
        ack: None,
        worker: None,
    };
    let job = access(node).await.claim(&node.basin, &stream("q"), options).await;
    job.ok().flatten().map(|it| it.claimed)
}

#[tokio::test(start_paused = true)]
async fn a_record_that_its_owner_acknowledged_before_it_knew_the_queue_waits_for_no_flush() {
    let hourly = |it: &mut Settings| it.flush_interval = Some(Duration::from_secs(3600));
    let node = Running::in_memory(env(), hourly).await;
    node.create(&stream("s")).await.unwrap();
    node.append(&stream("s"), &[b"a"]).await.unwrap();
    create(&node, "q").await.unwrap();
    assert_eq!(try_claim(&node, 1, 60).await.map(|it| it.next), Some(1));
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_does_not_wait_finds_all_work() {
    let hourly = |it: &mut Settings| it.flush_interval = Some(Duration::from_secs(3600));
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::new(1));
    let env = with_store(Arc::new(MemoryStore::new()), &faults);
    let node = Running::start_in(dir.path(), env, |it| {
        hourly(it);
        metadata_in_store(it);
    })
    .await;
    create(&node, "q").await.unwrap();
    node.create(&stream("s")).await.unwrap();
    for next in 1..4 {
        node.append(&stream("s"), &[b"a"]).await.unwrap();
        let job = try_claim(&node, 0, 60).await.expect("a job");
        assert_eq!(job.next, next);
        ack(&node, job).await;
    }
    // Passing over these takes longer than a claim may.
    for number in 0..150 {
        let name = stream(format!("commands-{number}"));
        node.create(&name).await.unwrap();
        node.trim(&name, 0).await;
    }
    node.append(&stream("s"), &[b"a"]).await.unwrap();
    let (least, most) = (Duration::from_millis(10), Duration::from_millis(10));
    faults.add(Rule::new(Fault::Delay { least, most }).op(Op::Create));
    let mut streams = Vec::new();
    while let Some(job) = try_claim(&node, 0, 60).await {
        streams.push(job.stream.clone());
        ack(&node, job).await;
    }
    assert!(streams.len() > 1 && streams.contains(&stream("s")), "{streams:?}");
    node.stop().await;
}

/// Commits then wait for the store.
fn metadata_in_store(settings: &mut Settings) {
    settings.metadata = Some(MetadataMode::Store);
    settings.store = Some("s3://slow?endpoint=http://127.0.0.1:9".into());
}

fn slow_down_commits(faults: &Faults) {
    let (least, most) = (Duration::from_secs(2), Duration::from_secs(2));
    faults.add(Rule::new(Fault::Delay { least, most }).op(Op::Create));
}

#[tokio::test(start_paused = true)]
async fn a_job_arrives_with_most_of_its_lease_although_every_commit_is_slow() {
    // Now and then, a commit also waits for an unrelated one.
    eventually("four seconds are left", async || {
        lease_left_ms_after_slow_commits().await > 4000
    })
    .await;
}

async fn lease_left_ms_after_slow_commits() -> u64 {
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::new(1));
    let env = with_store(Arc::new(MemoryStore::new()), &faults);
    let node = with_job(dir.path(), env, metadata_in_store).await;
    slow_down_commits(&faults);
    let job = try_claim(&node, 20, 5).await.expect("a job");
    let queue = node.record(&stream("q")).id;
    let row = node.meta.state().queue_row(queue, job.lease.stream).unwrap();
    let left_ms = row.unwrap().state.timer_ms().unwrap() - node.frontend.clock.time_for_expiry();
    faults.heal();
    node.stop().await;
    left_ms
}

#[tokio::test(start_paused = true)]
async fn a_change_of_queues_that_times_out_counts_as_a_failure_of_their_task() {
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::new(1));
    let env = with_store(Arc::new(MemoryStore::new()), &faults);
    let node = with_job(dir.path(), env, metadata_in_store).await;
    let failures = async || {
        node.metric(r#"millrace_task_failures_total{task="queues"}"#)
            .await
    };
    let Claimed { lease, next, .. } = claim(&node).await;
    assert_eq!(failures().await, Some(0));
    let (least, most) = (Duration::from_secs(15), Duration::from_secs(15));
    faults.add(Rule::new(Fault::Delay { least, most }).op(Op::Create));
    let (access, queue) = (access(&node).await, stream("q"));
    access
        .ack(
            &node.basin,
            &queue,
            AckRequest {
                lease,
                next,
                alarm_at: None,
            },
        )
        .await
        .unwrap_err();
    eventually("it is counted", async || failures().await > Some(0)).await;
    faults.heal();
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_two_slow_commits_to_give_back_a_lease() {
    // Now and then, a commit also waits for an unrelated one.
    eventually("the lease is given back", is_lease_given_back_with_slow_commits).await;
}

async fn is_lease_given_back_with_slow_commits() -> bool {
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::new(1));
    let env = with_store(Arc::new(MemoryStore::new()), &faults);
    let node = with_job(dir.path(), env.clone(), metadata_in_store).await;
    slow_down_commits(&faults);
    let claiming = tokio::time::timeout(Duration::from_millis(100), claim(&node));
    claiming.await.unwrap_err();
    node.stop().await;
    faults.heal();
    let node = Running::start_in(dir.path(), env, metadata_in_store).await;
    let job = try_claim(&node, 1, 60).await;
    node.stop().await;
    job.is_some_and(|it| it.attempt == 1)
}

#[tokio::test(start_paused = true)]
async fn a_slow_commit_neither_shortens_a_lease_nor_leaves_it_to_nobody() {
    for (delay, lease_secs) in [(4, 3), (25, 3600), (25, 5)] {
        let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::new(1));
        let env = with_store(Arc::new(MemoryStore::new()), &faults);
        let node = with_job(dir.path(), env, metadata_in_store).await;
        // It holds up the retries of the write too.
        let gate = faults.stall(Rule::default().op(Op::Create), false);
        let open = async {
            sleep(Duration::from_secs(delay)).await;
            gate.open();
        };
        // The claim that is left waiting would end a lease that has expired.
        let claim = || try_claim(&node, delay + 2, lease_secs);
        let (first, second, ()) = tokio::join!(claim(), claim(), open);
        let job = first.xor(second).expect("one job");
        assert_eq!(job.attempt, 1);
        ack(&node, job).await;
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn recovered_records_are_delivered_although_no_flush_succeeds() {
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::new(1));
    faults.add(Rule::new(Fault::FailBefore).op(Op::Upload));
    let node = with_job(dir.path(), with_faults(&faults), |_| {}).await;
    let job = claim(&node).await;
    node.append(&stream("s"), &[b"b"]).await.unwrap();
    node.stop().await;
    let node = Running::start_in(dir.path(), with_faults(&faults), |_| {}).await;
    ack(&node, job).await;
    assert_eq!(claim(&node).await.next, 2);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_until_it_has_given_back_an_undelivered_lease() {
    let (dir, faults) = (tempfile::tempdir().unwrap(), Faults::new(1));
    let uncached = |it: &mut Settings| {
        hasty(it);
        (it.cache_bytes, it.recent_bytes) = (Some(ByteSize(0)), Some(ByteSize(0)));
    };
    let node = with_job(dir.path(), with_faults(&faults), uncached).await;
    let (least, most) = (Duration::from_secs(60), Duration::from_secs(60));
    faults.add(Rule::new(Fault::Delay { least, most }).op(Op::Get));
    let reading = tokio::time::timeout(Duration::from_secs(1), claim(&node));
    // It keeps the dispatcher in the pause after an entry.
    let other = async {
        sleep(Duration::from_millis(999)).await;
        access(&node)
            .await
            .seek(
                &node.basin,
                &stream("q"),
                SeekRequest {
                    streams: vec![SeekTarget {
                        stream: stream("s"),
                        next: None,
                        alarm_at: None,
                    }],
                    expected: None,
                    force: false,
                },
            )
            .await
            .unwrap();
    };
    assert!(tokio::join!(reading, other).0.is_err());
    faults.heal();
    node.stop().await;
    let node = Running::start_in(dir.path(), with_faults(&faults), uncached).await;
    assert_eq!(claim(&node).await.attempt, 1);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn one_worker_waits_for_no_timer() {
    let (node, name) = (Running::in_memory(env(), |_| {}).await, stream("s"));
    node.create(&name).await.unwrap();
    create(&node, "q").await.unwrap();
    let began = tokio::time::Instant::now();
    for _ in 0..20 {
        node.append(&name, &[b"a"]).await.unwrap();
        ack(&node, claim(&node).await).await;
    }
    assert!(
        began.elapsed() < Duration::from_millis(100),
        "{:?}",
        began.elapsed()
    );
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_never_pauses_is_paced_by_the_cost_of_its_entries() {
    let (node, name) = (Running::in_memory(env(), |_| {}).await, stream("s"));
    node.create(&name).await.unwrap();
    create(&node, "q").await.unwrap();
    node.append(&name, &[&b"a"[..]; 300]).await.unwrap();
    let (access, queue) = (access(&node).await, stream("q"));
    let claim = async |ack| {
        let options = ClaimOptions {
            wait: None,
            lease_secs: None,
            count: Some(1),
            max_bytes: None,
            rendering: Rendering::Json,
            requires_text: false,
            ack,
            worker: None,
        };
        let job = access.claim(&node.basin, &queue, options).await.unwrap();
        job.map(|it| AckRequest {
            lease: it.claimed.lease,
            next: it.claimed.next,
            alarm_at: None,
        })
    };
    let mut ack = claim(None).await;
    let (began, index) = (tokio::time::Instant::now(), node.meta.applied_index());
    while ack.is_some() {
        ack = claim(ack).await;
    }
    let entries = node.meta.applied_index() - index;
    assert!((300..310).contains(&entries), "{entries} entries for 300 jobs");
    assert!(
        began.elapsed() > Duration::from_millis(30),
        "{:?}",
        began.elapsed()
    );
    node.stop().await;
}
