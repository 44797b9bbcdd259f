//! Streams that the node has deactivated behave as if they had stayed in use.

use std::time::Duration;

use futures::future::join_all;
use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::json;
use tokio::time::Instant;

use super::*;
use crate::http::support::input;
use crate::node::TestNode;
use crate::transport::Call::*;
use crate::transport::*;

async fn with_idle_timeout(millis: u64, transports: &[Transport], rule: impl AsyncFn(Caller)) {
    let node = TestNode::start(|settings| settings.idle_timeout = Some(Duration::from_millis(millis)));
    Caller::at(node.addr).through(transports, rule).await;
}

/// Activates the stream, and leaves no record.
async fn activate(api: &Caller) {
    let refused = api.append(only_if(Some(7), None, record("x"))).await;
    assert_eq!(refused, Err(Refusal::SeqNumMismatch(0)));
}

async fn activate_and_wait_until_dormant(api: &Caller) {
    activate(api).await;
    // This route shows the tail of dormant streams only.
    let (api, state) = (
        api.over(Transport::Json),
        Http(Method::GET, "/v1/streams/{stream}/import", Value::Null),
    );
    eventually("the stream is dormant", async || {
        api.ok(state.clone()).await["tail"].is_object()
    })
    .await;
}

#[tokio::test]
async fn a_dormant_stream_serves_again_and_takes_changes() {
    with_idle_timeout(100, ALL, async |api| {
        let others = join_all((0..3).map(|_| api.new_stream(json!({})))).await;
        let [read, changed, deleted] = &others[..] else {
            unreachable!()
        };
        for _ in 0..2 {
            join_all(others.iter().chain([&api]).map(activate_and_wait_until_dormant)).await;
            assert_eq!(api.tail().await, at(0, 0));
        }
        assert_eq!(read.read("seq_num=0").await, Err(Refusal::PastTail(at(0, 0))));
        for (seq_num, body) in [(0, "first"), (1, "second")] {
            assert_eq!(api.write(&[body]).await.start.seq_num, seq_num);
        }
        assert_eq!(api.bodies("seq_num=0").await, ["first", "second"]);

        changed
            .ok(ReconfigureStream(
                json!({"timestamping": {"mode": "client-require"}}),
            ))
            .await;
        changed.append(input(&["untimed"])).await.refused("invalid");
        assert_eq!(
            changed.append(batch([timed(5, "x")])).await.unwrap().start,
            at(0, 5)
        );
        deleted.ok(DeleteStream).await;
        deletion::recreate(deleted).await;
    })
    .await;
}

#[tokio::test]
async fn sessions_outlive_the_idling_of_their_stream() {
    with_idle_timeout(100, READ_SESSIONS, async |api| {
        let (followed, witness) = (api.new_stream(json!({})).await, api.new_stream(json!({})).await);
        let mut follower = followed.follow("seq_num=0").await.unwrap();
        let mut session = api.append_session().await.unwrap();
        activate(&api).await;
        for (seq_num, body) in [(0, "after silence"), (1, "and again")] {
            // The other streams have been idle for longer than this one.
            activate_and_wait_until_dormant(&witness).await;
            session.submit(input(&[body]));
            assert_eq!(session.ack().await.start.seq_num, seq_num);
            followed.write(&[body]).await;
            assert_eq!(follower.bodies(1).await, [body]);
        }
        session.close().await;
        assert_eq!(api.bodies("seq_num=0").await, ["after silence", "and again"]);
    })
    .await;
}

#[tokio::test]
async fn requests_around_the_moment_of_deactivation_are_all_answered() {
    with_idle_timeout(0, UNARY, async |api| {
        // The node looks for idle streams twice a second.
        let until = Instant::now() + Duration::from_secs(2);
        let client = |_| async {
            while Instant::now() < until {
                activate(&api).await;
                assert_eq!(api.tail().await.seq_num, 0);
            }
        };
        join_all((0..3).map(client)).await;
        assert_eq!(api.write(&["first"]).await.start.seq_num, 0);
    })
    .await;
}
