//! What the client makes of a node whose store is slow to answer.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use millrace_wal::MemoryStore;
use millrace_wal::fault::{FaultStore, Faults, Op, Rule};

use crate::node::TestNode;
use crate::sdk::fixture::{append, config, from_seq, soon, stream_on};

/// While a reader waits for records that are there, no heartbeat may tell it that it has them: the client would call
/// itself caught up, and after a reconnect go on at the tail.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn api_130_a_reader_that_waits_for_storage_is_not_caught_up() {
    let faults = Faults::new(1);
    let store = Arc::new(FaultStore::new(Arc::new(MemoryStore::new()), faults.clone()));
    let node = TestNode::start_on(store, |settings| {
        settings.recent_bytes = Some(bytesize::ByteSize(0));
    });
    let stream = stream_on(config(node.addr)).await;
    for n in 0..10 {
        append(&stream, &[&n.to_string()]).await;
    }
    let gate = faults.stall(Rule::default().op(Op::Get), false);
    let mut session = stream
        .read_session(from_seq(0), Default::default())
        .await
        .unwrap();
    // Longer than the longest time between two heartbeats, shorter than the node is patient with its store.
    let stalled = tokio::time::timeout(Duration::from_secs(16), session.next()).await;
    assert!(
        stalled.is_err(),
        "nothing to deliver, and the session goes on: {stalled:?}"
    );
    assert!(!session.is_caught_up(), "ten records are owed");
    assert_eq!(
        session.resume_seq_num(),
        Some(0),
        "where the client would go on after a reconnect"
    );
    gate.open();
    let mut next = 0;
    while next < 10 {
        for record in soon(session.next()).await.unwrap().unwrap().records {
            assert_eq!(record.seq_num, next);
            next += 1;
        }
    }
}

/// As everybody writes it who wants what is there now.
#[tokio::test]
async fn api_130_a_loop_until_the_reader_has_caught_up_ends() {
    // From memory, and from chunks.
    for recent_bytes in [bytesize::ByteSize::mib(64), bytesize::ByteSize(0)] {
        let node = TestNode::start(|settings| settings.recent_bytes = Some(recent_bytes));
        let stream = stream_on(config(node.addr)).await;
        append(&stream, &["0", "1", "2"]).await;
        let session = stream.read_session(from_seq(0), Default::default()).await;
        let mut session = session.unwrap();
        let mut count = 0;
        while !session.is_caught_up() {
            let batch = soon(session.next()).await.expect("the session goes on");
            count += batch.unwrap().records.len();
        }
        assert_eq!(count, 3);
    }
}
