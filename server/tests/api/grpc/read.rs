//! Read sessions: waits in milliseconds, and keep-alive messages.

use std::sync::Arc;

use millrace_api::proto;
use millrace_wal::MemoryStore;
use millrace_wal::fault::{FaultStore, Faults, Op, Rule};

use crate::grpc::support::{Api, TestNode, input, texts};

#[tokio::test]
async fn a_session_may_wait_for_less_than_a_second() {
    let mut api = Api::new().await;
    let stream = api.stream().await;
    let mut request = api.whole(&stream);
    request.wait_ms = Some(50);
    let mut session = api.read_session(request).await.unwrap();
    assert_eq!(session.next().await.unwrap().unwrap().records, []);
    assert_eq!(session.next().await.unwrap(), None);
}

/// Clients take a session that says nothing for a broken one, and a tail for the word that nothing is owed.
#[tokio::test]
#[ignore = "slow"]
async fn a_session_that_waits_for_the_store_says_that_it_lives_and_no_more() {
    let faults = Faults::new(1);
    let store = FaultStore::new(Arc::new(MemoryStore::new()), faults.clone());
    let node = TestNode::start_on(Arc::new(store), |settings| {
        settings.recent_bytes = Some(bytesize::ByteSize(0));
    });
    let mut api = Api::on(node.addr).await;
    let stream = api.stream().await;
    api.append(&stream, &input(&["0"])).await.unwrap();
    let gate = faults.stall(Rule::default().op(Op::Get), false);
    let mut session = api.read_session(api.whole(&stream)).await.unwrap();
    let alive = session.next().await.unwrap().unwrap();
    assert_eq!(alive, proto::ReadBatch::default());
    gate.open();
    assert_eq!(texts(&session.records().await), ["0"]);
}
