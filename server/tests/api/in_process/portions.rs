//! Commits that leave the checkpoint: the portions of a large backlog, and flushes of heavy streams.

use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::proto;
use millrace_server_node::config::Settings;
use millrace_wal::fault::{Faults, Op, Rule};

use crate::cell::{Running, batch_with, eventually, stream, with_faults};

fn no_flushes(settings: &mut Settings) {
    settings.flush_interval = Some(Duration::from_secs(3600));
}

#[tokio::test(start_paused = true)]
async fn a_fence_and_a_trim_in_the_committed_part_of_an_unfinished_flush_stay_in_force() {
    let (dir, name) = (tempfile::tempdir().unwrap(), stream("s"));
    let node = Running::start(dir.path(), no_flushes).await;
    node.create(&name).await.unwrap();
    let fence = proto::AppendRecord {
        timestamp: None,
        headers: vec![proto::Header {
            name: "".into(),
            value: "fence".into(),
        }],
        body: "owner".into(),
    };
    node.append_batch(&name, batch_with(|input| input.records = vec![fence]))
        .await
        .unwrap();
    node.trim(&name, 1).await;
    for _ in 0..20 {
        node.append(&name, &[b"later"]).await.unwrap();
    }
    node.stop().await;

    let faults = Faults::new(1);
    let uploads = Rule::default()
        .op(Op::Upload)
        .key(|key| key.starts_with("segments/"));
    let second_portion = faults.stall(uploads.skip(1), false);
    let node = Running::start_in(dir.path(), with_faults(&faults), |settings| {
        settings.flush_bytes = Some(ByteSize::b(1));
    })
    .await;
    second_portion.reached(1).await;
    let record = node.record(&name);
    assert!((2..22).contains(&record.tail.seq_num), "{record:?}");
    // A backup or a forced recovery has only this row.
    assert_eq!((record.fencing.seq_num, record.trim), (Some(0), 1));
    node.stop().await;

    let node = Running::start(dir.path(), no_flushes).await;
    let unfenced = batch_with(|input| input.fencing_token = Some(String::new()));
    let refused = node.append_batch(&name, unfenced).await;
    assert_eq!(refused.unwrap_err().kind(), "fencing_token_mismatch");
    assert_eq!(node.read_all(&name).await[0].0, 1);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_light_stream_waits_for_a_later_flush_and_its_next_owner_finds_it() {
    let settings = |settings: &mut Settings| {
        no_flushes(settings);
        settings.channels = Some(1);
        settings.flush_bytes = Some(ByteSize::kib(128));
    };
    let (dir, heavy, light) = (tempfile::tempdir().unwrap(), stream("heavy"), stream("light"));
    let large = vec![b'x'; 128 << 10];
    let node = Running::start(dir.path(), settings).await;
    node.create(&heavy).await.unwrap();
    node.create(&light).await.unwrap();
    for round in 1..=3 {
        node.append(&light, &[b"small"]).await.unwrap();
        node.append(&heavy, &[&large[..]]).await.unwrap();
        eventually("a flush", async || node.flushed_records(&heavy) == round).await;
        // The first flush of an epoch takes everything.
        assert_eq!(node.flushed_records(&light), 1);
    }
    node.stop().await;

    let node = Running::start(dir.path(), settings).await;
    assert_eq!(node.append(&heavy, &[&large[..]]).await.unwrap().start.seq_num, 3);
    eventually("a flush", async || node.flushed_records(&light) == 3).await;
    let records = |body: &[u8], count| (0..count).map(|at: u64| (at, body.to_vec())).collect::<Vec<_>>();
    assert_eq!(node.read_all(&light).await, records(b"small", 3));
    assert!(node.read_all(&heavy).await == records(&large, 4));
    node.stop().await;
}
