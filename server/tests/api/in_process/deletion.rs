//! Deletions that meet what else may happen to a stream: afterwards its name is always free again.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use millrace_api::error::ErrorCode;
use millrace_api::name::{BasinName, StreamName};
use millrace_server_base::error::ServiceError;
use millrace_server_service::operations::types::{CreateBasin, CreateStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cell::{PATIENCE, Running, env, eventually, internal, stream};

/// What a request may be told that meets a deletion.
fn assert_met_deletion<T>(result: Result<T, ServiceError>) {
    if let Err(error) = result {
        let ServiceError::Code { code, .. } = &error else {
            panic!("{error}")
        };
        let fits = matches!(
            code,
            ErrorCode::StreamDeletionPending | ErrorCode::StreamNotFound | ErrorCode::HotServer
        );
        assert!(fits, "{error}");
    }
}

async fn assert_becomes_free(node: &Running, names: &[StreamName]) {
    let deleting = || node.meta.state().deleting_streams(None, 1).unwrap();
    eventually("all deletions are finished", async || deleting().is_empty()).await;
    let checks = futures::stream::iter(names).for_each_concurrent(16, |name| async move {
        node.create(name).await.expect("the name is free");
        let appended = node.append(name, &[b"of the successor"]).await;
        assert_eq!(appended.expect("the new stream works").start.seq_num, 0, "{name}");
        assert_eq!(node.count(name).await, 1, "{name}");
    });
    checks.await;
}

/// The first use of a stream and its deletion at about the same time, the deletion a little later each time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_that_meets_the_first_use_is_finished() {
    const ROUNDS: u64 = 15;
    const AT_A_TIME: u64 = 24;
    let node = Arc::new(Running::in_memory(env(), |_| {}).await);
    let mut names = Vec::new();
    for round in 0..ROUNDS {
        let mut racing = JoinSet::new();
        for number in 0..AT_A_TIME {
            let name = stream(format!("{round}/{number}"));
            names.push(name.clone());
            node.create(&name).await.expect("a new stream");
            let (using, its_name) = (node.clone(), name.clone());
            racing.spawn(async move {
                if number % 2 == 0 {
                    assert_met_deletion(using.append(&its_name, &[b"x"]).await);
                } else {
                    assert_met_deletion(using.session(&its_name, None).await);
                }
            });
            let deleting = node.clone();
            racing.spawn(async move {
                sleep(Duration::from_micros(number * 250)).await;
                deleting.delete(&name).await;
            });
        }
        while let Some(done) = racing.join_next().await {
            done.unwrap();
        }
    }
    assert_becomes_free(&node, &names).await;
}

/// Streams that were looked at and never written to rest at the channel's next round, some of them while they are
/// being deleted, some while they are used again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_that_meets_a_rest_is_finished() {
    const WORKERS: usize = 12;
    /// Covers two scans for idle streams, which are half a second apart with this idle timeout.
    const DURATION: Duration = Duration::from_millis(1100);
    let node = Running::in_memory(env(), |settings| settings.idle_timeout = Some(Duration::ZERO));
    let node = Arc::new(node.await);
    let end = Instant::now() + DURATION;
    let mut workers = JoinSet::new();
    for worker in 0..WORKERS {
        let node = node.clone();
        workers.spawn(async move {
            let mut names = Vec::new();
            while names.len() < 2 || Instant::now() < end {
                let name = stream(format!("{worker}/{}", names.len()));
                node.create(&name).await.expect("a new stream");
                names.push(name.clone());
                drop(
                    node.session(&name, None)
                        .await
                        .expect("a session, given up at once"),
                );
                let deleted = node.frontend.delete_stream(internal(), &node.basin, &name);
                if worker % 2 == 0 {
                    deleted.await.expect("the deletion is taken up");
                } else {
                    let (deleted, used) = tokio::join!(deleted, node.session(&name, None));
                    deleted.expect("the deletion is taken up");
                    assert_met_deletion(used);
                }
            }
            names
        });
    }
    let mut names = Vec::new();
    while let Some(done) = workers.join_next().await {
        names.extend(done.unwrap());
    }
    assert_becomes_free(&node, &names).await;
}

/// As many as `MILLRACE_STREAMS` says; usually a few more than one step takes. Prints what it cost.
#[cfg_attr(target_os = "macos", ignore = "needs /proc")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_basin_of_many_streams_goes_while_others_are_served() {
    const CREATES: usize = 64;
    let count: usize = std::env::var("MILLRACE_STREAMS").map_or(2_500, |count| count.parse().unwrap());
    let node = Running::in_memory(env(), |_| {}).await;
    let served = stream("served");
    node.create(&served).await.expect("a stream");
    let many = BasinName::new("of-many-streams").unwrap();
    let create_basin = || {
        node.frontend
            .create_basin(internal(), many.clone(), CreateBasin::default())
    };
    create_basin().await.expect("a basin");
    let began = Instant::now();
    futures::stream::iter(0..count)
        .for_each_concurrent(CREATES, |number| {
            let config = CreateStream::default();
            let created = node
                .frontend
                .create_stream(internal(), &many, stream(number), config);
            async { drop(created.await.expect("a new stream")) }
        })
        .await;
    println!("{count} streams made in {:.1?}", began.elapsed());

    let before = memory_peak_kib();
    let began = Instant::now();
    node.frontend
        .delete_basin(internal(), &many)
        .await
        .expect("taken up");
    let (mut appends, mut slowest) = (0, Duration::ZERO);
    // The name is free when everything is gone.
    while create_basin().await.is_err() {
        let asked = Instant::now();
        node.append(&served, &[b"meanwhile"]).await.expect("served");
        appends += 1;
        slowest = slowest.max(asked.elapsed());
        assert!(
            began.elapsed() < PATIENCE + Duration::from_millis(count as u64),
            "it goes on"
        );
        sleep(Duration::from_millis(20)).await;
    }
    println!(
        "deleted in {:.1?}; the slowest of {appends} appends meanwhile {slowest:.1?}; peak memory from {before} to {} KiB",
        began.elapsed(),
        memory_peak_kib(),
    );
    assert_eq!(node.tail(&served).await, appends);
}

fn memory_peak_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_active_streams_of_a_deleted_basin_are_closed_in_groups_and_their_rows_are_counted() {
    const STREAMS: u64 = 20;
    let node = Running::in_memory(env(), |_| {}).await;
    for name in (0..STREAMS).map(stream) {
        node.create(&name).await.unwrap();
        node.append(&name, &[b"x"]).await.unwrap();
    }
    let rows = async |verb| {
        node.metric(&format!("millrace_raft_rows_{verb}_total"))
            .await
            .unwrap()
    };
    let before = [rows("read").await, rows("written").await];
    node.frontend.delete_basin(internal(), &node.basin).await.unwrap();
    eventually("the basin is purged", async || {
        node.meta.state().basin(&node.basin).unwrap().is_none()
    })
    .await;
    let costs = node.meta.apply_costs();
    let entries = |command| costs.commands.get(command).map_or(0, |cost| cost.entries);
    assert_eq!(entries("CloseStreamlet"), 0);
    assert!((1..STREAMS / 2).contains(&entries("CloseStreamlets")));
    assert!(rows("read").await > before[0] + STREAMS && rows("written").await > before[1] + STREAMS);
    node.stop().await;
}
