//! Reads that memory cannot answer: a node on files that keeps almost nothing of what it wrote.

use std::path::Path;

use bytesize::ByteSize;
use futures::future::join_all;
use serde_json::json;

use super::*;
use crate::http::support::texts;
use crate::node::TestNode;
use crate::transport::Transport::*;
use crate::transport::*;

const RECORDS: u64 = 600;

fn forgetful_node(dir: &Path) -> TestNode {
    TestNode::start_in(dir, |settings| {
        settings.recent_bytes = Some(ByteSize::kib(64));
        settings.read_ahead_bytes = Some(ByteSize::mib(4));
        settings.footer_cache_bytes = Some(ByteSize::mib(1));
        settings.chunk_bytes = Some(ByteSize::kib(64));
    })
}

async fn new_stream(node: &TestNode) -> Caller {
    let api = Caller::at(node.addr).over(Protobuf).new_basin(json!({})).await;
    // The records have timestamps of 1970.
    api.new_stream(json!({"retention_policy": {"infinite": {}}}))
        .await
}

/// All records together are more than the sockets of a connection hold.
fn body(seq_num: u64) -> String {
    format!("{seq_num}:{}", "x".repeat(32 * 1024))
}

/// Appends in batches of three, each with ten times its first sequence number as timestamp.
async fn fill(api: &Caller) {
    for first in (0..RECORDS).step_by(3) {
        let records = (first..first + 3).map(|seq_num| timed(first * 10, &body(seq_num)));
        assert_eq!(api.append(batch(records)).await.unwrap().start.seq_num, first);
    }
}

#[track_caller]
fn assert_filled(records: &[SequencedRecord], expected: std::ops::Range<u64>, what: &str) {
    assert_eq!(seq_nums(records), Vec::from_iter(expected), "{what}");
    let is_intact = |it: &SequencedRecord| it.body == body(it.seq_num) && it.timestamp == it.seq_num / 3 * 30;
    assert!(records.iter().all(is_intact), "{what}");
}

#[tokio::test]
async fn a_reader_that_fell_behind_reads_from_chunks_within_its_limits() {
    let dir = tempfile::tempdir().unwrap();
    let node = forgetful_node(dir.path());
    let api = new_stream(&node).await;
    let mut followers = Vec::new();
    for api in [api.over(S2sHttp1), api.over(GrpcSession)] {
        // The limit is inside a batch, long after the reader has fallen behind.
        let counted = api.follow("seq_num=0&count=500&wait=3600").await.unwrap();
        followers.push((api.transport, counted, api.follow("seq_num=0").await.unwrap()));
    }
    fill(&api).await;
    // Sessions of one HTTP/2 connection share its window, so they must be read together.
    let reads = followers
        .iter_mut()
        .map(|(transport, counted, unlimited)| async move {
            let (counted, all) = tokio::join!(counted.rest(), unlimited.records(RECORDS as usize));
            assert_filled(&counted.unwrap().records, 0..500, &format!("{transport:?}"));
            assert_filled(&all, 0..RECORDS, &format!("{transport:?}"));
        });
    join_all(reads).await;
    api.write(&["live"]).await;
    for (transport, _, mut unlimited) in followers {
        assert_eq!(unlimited.bodies(1).await, ["live"], "{transport:?}");
    }
}

#[tokio::test]
async fn reads_from_chunks_start_and_end_where_they_are_told_also_after_trims_and_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = forgetful_node(dir.path());
    let mut api = new_stream(&node).await;
    fill(&api).await;
    let three = (100..103).map(|seq_num| body(seq_num).len() + 8).sum::<usize>();
    let mut reads = vec![
        (format!("seq_num=100&bytes={three}"), 100..103),
        (format!("seq_num=100&bytes={}", three - 1), 100..102),
        ("timestamp=300&count=2".into(), 30..32),
        ("timestamp=301&count=2".into(), 33..35),
        ("timestamp=0&until=60".into(), 0..6),
        (format!("tail_offset={}&count=1", RECORDS - 7), 7..8),
    ];
    reads.extend(
        [0, 1, 2, 299, 300, 301, 595].map(|from| (format!("seq_num={from}&count=4"), from..from + 4)),
    );
    for is_restarted in [false, true] {
        if is_restarted {
            node.stop().await;
            node = forgetful_node(dir.path());
            api = api.moved_to(node.addr);
        }
        for transport in without_sdks(ALL) {
            for (query, expected) in &reads {
                let records = api.over(transport).read(query).await.unwrap().records;
                assert_filled(&records, expected.clone(), &format!("{transport:?} {query}"));
            }
        }
        assert_filled(
            &api.read("seq_num=0").await.unwrap().records,
            0..31,
            "one mebibyte",
        );
    }

    // One session passes over what is trimmed, and goes through chunks and memory.
    assert_eq!(
        api.append(batch([trim(200)])).await.unwrap().start.seq_num,
        RECORDS
    );
    for query in ["seq_num=0", "seq_num=199", "timestamp=0", "tail_offset=1000000"] {
        let records = api.follow(query).await.unwrap().records(401).await;
        assert_eq!(seq_nums(&records), Vec::from_iter(200..=RECORDS), "{query}");
    }

    api.append(batch([trim(u64::MAX)])).await.unwrap();
    for is_restarted in [false, true] {
        if is_restarted {
            node.stop().await;
            node = forgetful_node(dir.path());
            api = api.moved_to(node.addr);
        }
        let starts = [
            "seq_num=0",
            "seq_num=601",
            "timestamp=0",
            "timestamp=3000",
            "tail_offset=1",
        ];
        for query in starts.into_iter().chain(["tail_offset=1000000&count=5"]) {
            for transport in without_sdks(ALL) {
                assert_eq!(
                    api.over(transport).bodies(query).await,
                    [""; 0],
                    "{transport:?} {query}"
                );
            }
        }
    }
    let mut follower = api.follow("seq_num=0").await.unwrap();
    api.write(&["after"]).await;
    assert_eq!(texts(&follower.records(1).await), ["after"]);
    assert_eq!(api.bodies("seq_num=0").await, ["after"]);
}
