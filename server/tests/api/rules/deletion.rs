//! Deleting basins and streams, and reusing their names.

use std::time::Duration;

use millrace_testkit::wait::eventually;
use serde_json::json;

use super::{at, batch, fence, listed, only_if, record, stream_item, trim};
use crate::http::support::input;
use crate::node::TestNode;
use crate::transport::Call::*;
use crate::transport::*;

/// No deletion finishes while a test runs.
pub fn slow_to_delete() -> TestNode {
    TestNode::start(|settings| settings.deletion_grace = Some(Duration::from_secs(3600)))
}

/// Waits until the stream's name is free, and creates it.
pub async fn recreate(api: &Caller) {
    eventually("the name is free", async || {
        let created = api.call(CreateStream(json!({}))).await;
        created.map_err(|refusal| refusal.refused("stream_deletion_pending"))
    })
    .await;
}

#[tokio::test]
async fn a_basin_that_is_being_deleted_takes_nothing_new() {
    let node = slow_to_delete();
    let rule = async |api: Caller| {
        api.write(&["keeps the basin"]).await;
        api.ok(DeleteBasin).await;
        for call in [CreateBasin, EnsureBasin, ReconfigureBasin, CreateStream] {
            api.on("new")
                .refuses(call(json!({})), "basin_deletion_pending")
                .await;
        }
        let page = api.ok(ListBasins(List::new(&api.basin, "", 1))).await;
        assert!(page["items"][0]["deleted_at"].is_string(), "{page}");
        api.ok(DeleteBasin).await;
    };
    Caller::at(node.addr).through(CONTROL, rule).await;
}

#[tokio::test]
async fn a_stream_that_is_being_deleted_ends_its_sessions_and_refuses_everything() {
    let node = slow_to_delete();
    let rule = async |api: Caller| {
        let pending = "stream_deletion_pending";
        api.write(&["old"]).await;
        let mut follower = api.follow("seq_num=0").await.unwrap();
        assert_eq!(follower.bodies(1).await, ["old"]);
        api.ok(DeleteStream).await;
        api.ok(DeleteStream).await;
        follower.failure().await.refused(pending);
        let changes = [CreateStream, EnsureStream, ReconfigureStream].map(|call| call(json!({})));
        for call in changes.into_iter().chain([GetStream, CheckTail]) {
            api.refuses(call, pending).await;
        }
        api.refuses_records(pending).await;
        assert!(stream_item(&api).await["deleted_at"].is_string());
    };
    Caller::at(node.addr).through(ALL, rule).await;
}

#[tokio::test]
async fn a_recreated_basin_has_nothing_of_the_old_one() {
    through(CONTROL, async |api| {
        let api = api.new_basin(json!({"create_stream_on_append": true})).await;
        for name in ["s", "t", "u", "v", "w"] {
            api.on(name).write(&["old"]).await;
        }
        api.ok(DeleteBasin).await;
        let gone = eventually("the basin is gone", async || api.call(GetBasin).await.err()).await;
        gone.refused("basin_not_found");
        for call in [ListStreams(List::default()), DeleteBasin] {
            api.refuses(call, "basin_not_found").await;
        }

        api.ok(CreateBasin(json!({}))).await;
        assert_eq!(listed(api.ok(ListStreams(List::default())).await), "");
        api.refuses(CheckTail, "stream_not_found").await;
        assert_eq!(api.ok(GetBasin).await["create_stream_on_append"], false);
    })
    .await;
}

#[tokio::test]
async fn a_recreated_stream_has_nothing_of_the_old_one_and_its_sessions() {
    through(ALL, async |api| {
        for _ in 0..2 {
            let mut appends = api.append_session().await.unwrap();
            appends.submit(input(&["old", "older"]));
            appends.submit(batch([fence("mine"), trim(1)]));
            appends.ack().await;
            let tail = appends.ack().await.end.seq_num;
            let mut follower = api.follow(&format!("seq_num={tail}")).await.unwrap();

            api.ok(DeleteStream).await;
            let follower_ended = follower.failure().await;
            recreate(&api).await;
            appends.submit(input(&["late"]));
            for ended in [follower_ended, appends.failure().await] {
                let codes = ["stream_not_found", "stream_deletion_pending"];
                assert!(
                    matches!(&ended, Refusal::Code(code, _) if codes.contains(&&**code)),
                    "{ended:?}"
                );
            }
            // The task that finishes deletions has run again once it has freed another name.
            let other = api.new_stream(json!({})).await;
            other.write(&["x"]).await;
            other.ok(DeleteStream).await;
            recreate(&other).await;

            assert_eq!(api.tail().await, at(0, 0));
            api.append(only_if(Some(0), Some(""), record("new")))
                .await
                .unwrap();
            assert_eq!(api.bodies("seq_num=0").await, ["new"]);
        }
    })
    .await;
}
