//! Large objects that hold a little of many streams are sorted by stream, under readers.

use std::time::Duration;

use bytesize::ByteSize;
use futures::future::try_join_all;
use millrace_api::name::StreamName;
use millrace_api::read::ReadStart;
use millrace_server_node::config::Settings;
use tokio::time::sleep;

use crate::cell::{Running, env, eventually, stream};
use crate::in_process::segments::{emptied, hasty, objects, settled};

/// Flushes each batch by itself. An object of a kilobyte is large.
pub fn sorting(settings: &mut Settings) {
    hasty(settings);
    settings.flush_interval = Some(Duration::from_millis(20));
    settings.flush_bytes = Some(ByteSize::kib(8));
}

/// Two records of every stream, together about four kilobytes.
async fn append(node: &Running, names: &[StreamName], round: u64) {
    for name in names {
        let body = format!("{:08}", 2 * round).repeat(30);
        let acked = node.append(name, &[body.as_bytes(), b"second"]).await;
        acked.expect("an ack");
    }
    sleep(Duration::from_millis(40)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn objects_that_hold_a_little_of_many_streams_are_sorted_and_read_from_every_start() {
    const ROUNDS: u64 = 80;
    let dir = tempfile::tempdir().unwrap();
    let names: Vec<_> = (0..8).map(stream).collect();
    let node = Running::start(dir.path(), sorting).await;
    for name in &names {
        node.create(name).await.unwrap();
    }
    for round in 0..ROUNDS {
        append(&node, &names, round).await;
        // In the middle of whatever is done to them.
        let records = node.read_all(&names[round as usize % names.len()]).await;
        assert!(records.iter().map(|(seq_num, _)| *seq_num).eq(0..2 * (round + 1)));
    }
    settled(dir.path()).await;
    // A few of each size are left, because sorting them would not pay.
    eventually("large objects are sorted", async || {
        objects(dir.path(), 'f').len() < ROUNDS as usize / 2 && !objects(dir.path(), 'm').is_empty()
    })
    .await;
    node.stop().await;

    // A compaction that the stop has interrupted leaves orphans, which only a sweep deletes.
    let node = Running::start(dir.path(), |settings| {
        sorting(settings);
        settings.sweep_interval = Some(Duration::from_secs(1));
    })
    .await;
    for name in &names {
        let all = node.read_all(name).await;
        assert!(all.iter().map(|(seq_num, _)| *seq_num).eq(0..2 * ROUNDS));
        for (seq_num, body) in all.iter().step_by(2) {
            assert!(body.starts_with(format!("{seq_num:08}").as_bytes()));
        }
        for from in (0..2 * ROUNDS).step_by(7) {
            let rest = node.read(name, ReadStart::SeqNum(from)).await;
            assert_eq!(rest, all[from as usize..]);
        }
    }
    for name in &names {
        node.trim(name, u64::MAX).await;
    }
    emptied(dir.path()).await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn of_a_flush_of_very_many_streams_only_the_mostly_dead_object_is_rewritten() {
    let node = Running::in_memory(env(), |_| {}).await;
    let (names, large): (Vec<_>, _) = ((0..8_300).map(stream).collect(), stream("large"));
    for some in names.chunks(500) {
        try_join_all(some.iter().map(|name| node.create(name)))
            .await
            .unwrap();
    }
    node.create(&large).await.unwrap();
    try_join_all(names.iter().map(|name| node.append(name, &[b"small"])))
        .await
        .unwrap();
    for _ in 0..8 {
        node.append(&large, &[&[0; 1_000_000]]).await.unwrap();
    }
    eventually("all is flushed", async || node.flushed_records(&large) == 8).await;
    node.delete(&large).await;
    sleep(Duration::from_secs(180)).await;
    let channels = node.meta.state().channels().unwrap();
    assert_eq!(channels.iter().map(|it| it.merge_seq.0).sum::<u64>(), 1);
    for name in names.iter().step_by(10) {
        assert_eq!(node.all_bodies(name).await, ["small"]);
    }
    node.stop().await;
}
