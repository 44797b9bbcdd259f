//! A consumer that pauses for longer than the node waits.

use std::time::Duration;

use futures::StreamExt;
use millrace_client::{Client, ReadOptions};
use s2_sdk::S2;
use s2_sdk::types::{ReadSessionConfig, RetryConfig};

use crate::node::TestNode;
use crate::sdk::fixture::{append, config, count, from_seq, soon};

/// Of 1 MB each: more than the windows of both clients and the node's buffers.
const RECORDS: usize = 40;
/// The node resets a stream at most a minute after its last progress.
const PAUSE: Duration = Duration::from_secs(65);

/// Takes as long as the pause.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn both_rust_clients_resume_a_read_session_that_was_cut() {
    let node = TestNode::start(|_| {});
    let client = Client::builder().endpoints([node.url()]).build().unwrap();
    let basin = client.basin("paused-basin").unwrap();
    let basin_config = millrace_client::BasinConfig {
        create_stream_on_append: true,
        ..Default::default()
    };
    basin.create(basin_config).await.unwrap();
    let s2 = S2::new(config(node.addr).with_retry(RetryConfig::new())).unwrap();
    let stream = s2
        .basin("paused-basin".parse().unwrap())
        .stream("s".parse().unwrap());
    let body = "x".repeat(1_000_000);
    for _ in 0..RECORDS {
        append(&stream, &[&body]).await;
    }

    let theirs = async {
        let input = from_seq(0).with_stop(count(RECORDS));
        let mut session = stream
            .read_session(input, ReadSessionConfig::new())
            .await
            .unwrap();
        let mut seen = Vec::new();
        while let Some(batch) = soon(session.next()).await {
            let is_first = seen.is_empty();
            seen.extend(batch.unwrap().records.iter().map(|record| record.seq_num));
            if is_first && !seen.is_empty() {
                tokio::time::sleep(PAUSE).await;
            }
        }
        seen
    };
    let ours = async {
        let options = ReadOptions::from_seq_num(0).count(RECORDS);
        let mut session = basin.stream("s").unwrap().read_session(options);
        let mut seen = Vec::new();
        while let Some(batch) = soon(session.next()).await {
            let is_first = seen.is_empty();
            seen.extend(batch.unwrap().records().iter().map(|record| record.seq_num));
            if is_first && !seen.is_empty() {
                tokio::time::sleep(PAUSE).await;
            }
        }
        seen
    };
    let all: Vec<u64> = (0..RECORDS as u64).collect();
    assert_eq!(tokio::join!(theirs, ours), (all.clone(), all));
}
