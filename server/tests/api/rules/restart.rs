//! What a client finds after a node on files has restarted.

use std::path::Path;
use std::time::Duration;

use millrace_server_node::node::Ended;
use millrace_testkit::wait::eventually;
use serde_json::json;

use super::*;
use crate::http::support::input;
use crate::node::TestNode;
use crate::transport::Call::*;
use crate::transport::*;

/// A node, and an empty stream on it.
async fn start(dir: &Path) -> (TestNode, Caller) {
    let node = TestNode::start_in(dir, |_| {});
    let config = json!({"create_stream_on_append": true});
    let api = Caller::at(node.addr).new_basin(config).await;
    api.ok(CreateStream(json!({}))).await;
    (node, api)
}

async fn restart(dir: &Path, node: TestNode, api: &Caller) -> (TestNode, Caller) {
    assert!(matches!(node.stop().await, Ended::Stopped));
    let node = TestNode::start_in(dir, |_| {});
    let api = api.moved_to(node.addr);
    (node, api)
}

#[tokio::test]
async fn records_config_fence_and_trim_point_survive_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, mut api) = start(dir.path()).await;
    api.on("never used")
        .ok(CreateStream(json!({"retention_policy": {"age": 1234}})))
        .await;
    api.write(&["0", "1", "2"]).await;
    let change = json!({"storage_class": "standard", "timestamping": {"uncapped": true}});
    api.ok(ReconfigureStream(change)).await;
    // Far ahead of any clock that the next node may have.
    let ahead = u64::MAX / 2;
    api.append(batch([timed(ahead, "3"), fence("holder"), trim(2)]))
        .await
        .unwrap();
    let metadata = async |api: &Caller| {
        let unused = api.on("never used");
        let streams = [
            api.ok(GetStream).await,
            unused.ok(GetStream).await,
            unused.ok(CheckTail).await,
        ];
        (api.ok(GetBasin).await, stream_item(api).await, streams)
    };
    let before = metadata(&api).await;
    api.on("deleted").write(&["old"]).await;
    api.on("deleted").ok(DeleteStream).await;

    for (tail, transport) in (6..)
        .step_by(2)
        .zip([Transport::S2Sdk, Transport::Grpc, Transport::Json])
    {
        (node, api) = restart(dir.path(), node, &api).await;
        assert_eq!(metadata(&api).await, before);
        let api = api.over(transport);
        assert_eq!(api.tail().await, at(tail, ahead));
        assert_eq!(api.on("never used").tail().await, at(0, 0));
        assert!(api.on("deleted").call(CheckTail).await.is_err());
        let fenced = api.append(only_if(None, Some("other"), record("x"))).await;
        assert_eq!(fenced, Err(Refusal::FencingTokenMismatch("holder".into())));

        let mut held = only_if(Some(tail), Some("holder"), record("now"));
        held.records.push(timed(5, "past"));
        let ack = api.append(held).await.unwrap();
        assert_eq!([ack.start, ack.end], [at(tail, ahead), at(tail + 2, ahead)]);
        let records = api.read("seq_num=0").await.unwrap().records;
        assert_eq!(seq_nums(&records), Vec::from_iter(2..tail + 2));
        assert!(records[0].body == "2" && records[1].body == "3");
        assert!(records[1..].iter().all(|record| record.timestamp == ahead));
    }

    let deleted = api.on("deleted");
    eventually("the deletion has finished", async || {
        let appended = deleted.append(input(&["new"])).await;
        appended.map_err(|refusal| refusal.refused("stream_deletion_pending"))
    })
    .await;
    assert_eq!(deleted.bodies("seq_num=0").await, ["new"]);
}

#[tokio::test]
async fn cancelled_appends_are_whole_or_absent_and_never_share_a_sequence_number() {
    let dir = tempfile::tempdir().unwrap();
    let (node, api) = start(dir.path()).await;
    let mut acked = Vec::new();
    for (number, transport) in (0..60).zip(without_sdks(UNARY).into_iter().cycle()) {
        let api = api.over(transport);
        let cancelled = api.append(input(&[&format!("cancelled {number}"), "second"]));
        if let Ok(ack) = tokio::time::timeout(Duration::from_micros(number * 60), cancelled).await {
            ack.unwrap();
        }
        let body = format!("kept {number}");
        acked.push((api.write(&[&body]).await.start.seq_num, body));
    }
    let before = api.bodies("seq_num=0").await;

    let (_node, api) = restart(dir.path(), node, &api).await;
    let after = api.bodies("seq_num=0").await;
    // What was cancelled last may have become durable in between, but nothing may have moved.
    assert_eq!(after[..before.len()], before);
    for (seq_num, body) in acked {
        assert_eq!(after[seq_num as usize], body);
    }
    for (index, body) in after
        .iter()
        .enumerate()
        .filter(|it| it.1.starts_with("cancelled"))
    {
        assert_eq!(after[index + 1], "second", "half of {body}");
        assert!(!after[index + 1..].contains(body), "{body} is there twice");
    }
    assert_eq!(api.write(&["next"]).await.start.seq_num, after.len() as u64);
}

#[tokio::test]
async fn inputs_under_way_when_the_node_stops_are_acked_or_not_applied() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, mut api) = start(dir.path()).await;
    for (transport, stop_after) in without_sdks(APPEND_SESSIONS).into_iter().zip([1, 30, 200]) {
        api = api.over(transport).new_stream(json!({})).await;
        let mut session = api.append_session().await.unwrap();
        numbers(0..10)
            .iter()
            .for_each(|body| session.submit(input(&[body])));
        let mut acked = 0;
        let refusal = loop {
            match session.next().await.expect("no clean end") {
                Ok(ack) => assert_eq!(ack.start.seq_num, acked, "{transport:?}"),
                Err(refusal) => break refusal,
            }
            session.submit(input(&[&(acked + 10).to_string()]));
            acked += 1;
            if acked == stop_after {
                node.begin_stop();
            }
        };
        refusal.refused("server_draining");
        drop(session);

        (node, api) = restart(dir.path(), node, &api).await;
        assert_eq!(api.tail().await.seq_num, acked, "{transport:?}");
        assert_eq!(api.bodies("tail_offset=1").await, numbers(acked - 1..acked));
    }
}
