//! Sessions while the store holds back a write, and while the node stops.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use millrace_server_node::node::Ended;
use millrace_testkit::wait::PATIENCE;
use millrace_wal::MemoryStore;
use millrace_wal::fault::{FaultStore, Faults, Op, Rule};
use serde_json::json;
use tokio::time::timeout;

use super::*;
use crate::http::support::input;
use crate::node::TestNode;
use crate::transport::*;

/// Long enough for a reply that must not come.
const A_WHILE: Duration = Duration::from_millis(300);

/// Runs `rule` through each transport, on a node of its own that waits for its clients when it stops.
async fn on_own_node(transports: &[Transport], rule: impl AsyncFn(Caller, &mut TestNode, Faults)) {
    let rule = &rule;
    let run = |transport: Transport| async move {
        let faults = Faults::new(1);
        let store = FaultStore::new(Arc::new(MemoryStore::new()), faults.clone());
        let node = TestNode::start_on(Arc::new(store), |it| it.stop_timeout = Some(PATIENCE * 5));
        let caller = Caller::at(node.addr);
        let node = tokio::sync::Mutex::new(node);
        let rule = async |api| rule(api, &mut *node.lock().await, faults.clone()).await;
        caller.through(&[transport], rule).await;
        let ended = timeout(PATIENCE, node.into_inner().stop()).await;
        assert!(matches!(ended, Ok(Ended::Stopped)), "{transport:?}: {ended:?}");
    };
    futures::future::join_all(transports.iter().copied().map(run)).await;
}

fn first_write() -> Rule {
    Rule::default().op(Op::Create).times(1)
}

#[tokio::test]
async fn acks_wait_for_earlier_writes_and_readers_for_acks() {
    on_own_node(&without_sdks(APPEND_SESSIONS), async |api, _, faults| {
        let mut follower = api.follow("seq_num=0").await.unwrap();
        let mut session = api.append_session().await.unwrap();
        session.submit(input(&["warm"]));
        session.ack().await;
        assert_eq!(follower.bodies(1).await, ["warm"]);

        // The first write hangs, and the second is durable.
        let gate = faults.stall(first_write(), false);
        session.submit(input(&["first"]));
        gate.reached(1).await;
        session.submit(input(&["second"]));
        timeout(A_WHILE, session.next()).await.unwrap_err();
        timeout(A_WHILE, follower.records(1)).await.unwrap_err();
        assert_eq!(api.tail().await.seq_num, 1);
        assert_eq!(api.bodies("seq_num=0").await, ["warm"]);

        gate.open();
        assert_eq!(
            [
                session.ack().await.start.seq_num,
                session.ack().await.start.seq_num
            ],
            [1, 2]
        );
        assert_eq!(follower.bodies(2).await, ["first", "second"]);
    })
    .await;
}

#[tokio::test]
async fn a_failed_condition_is_reported_once_its_cause_is_durable() {
    on_own_node(&without_sdks(CONTROL), async |api, _, faults| {
        api.write(&["warm"]).await;
        let gate = faults.stall(first_write(), false);
        let mut append = Box::pin(api.write(&["under way"]));
        let mut refused = Box::pin(async {
            gate.reached(1).await;
            api.append(only_if(Some(1), None, record("x"))).await
        });
        tokio::select! {
            early = &mut append => panic!("acknowledged before it is durable: {early:?}"),
            early = &mut refused => panic!("refused for a record that may be lost: {early:?}"),
            () = gate.reached(1).then(|()| tokio::time::sleep(A_WHILE)) => gate.open(),
        }
        assert_eq!(refused.await, Err(Refusal::SeqNumMismatch(2)));
        assert_eq!(append.await.start.seq_num, 1);
    })
    .await;
}

#[tokio::test]
async fn a_stopping_node_acks_what_it_took_and_ends_sessions_and_waiting_reads() {
    on_own_node(&without_sdks(APPEND_SESSIONS), async |api, node, faults| {
        let idle = api.new_stream(json!({})).await;
        let mut followers = [
            idle.follow("").await.unwrap(),
            idle.over(Transport::Sse).follow("").await.unwrap(),
        ];
        let mut session = api.append_session().await.unwrap();
        session.submit(input(&["warm"]));
        session.ack().await;

        let unary = idle.over(if api.transport.is_grpc() {
            Transport::Grpc
        } else {
            Transport::Json
        });
        let stop = async {
            // By the time that this read has given up, the other is waiting too.
            unary.bodies("seq_num=0&wait=1").await;
            let gate = faults.stall(first_write(), false);
            session.submit(input(&["accepted"]));
            gate.reached(1).await;
            node.begin_stop();
            timeout(A_WHILE, session.next()).await.unwrap_err();
            gate.open();
        };
        tokio::join!(unary.read("seq_num=0&wait=60"), stop)
            .0
            .refused("server_draining");
        assert_eq!(session.ack().await.start.seq_num, 1);
        session.failure().await.refused("server_draining");
        for follower in &mut followers {
            follower.failure().await.refused("server_draining");
        }
    })
    .await;
}
