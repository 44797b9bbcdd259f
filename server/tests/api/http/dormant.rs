//! Background work on streams that no client uses.

use millrace_testkit::wait::eventually;
use std::time::Duration;

use millrace_server_node::config::Settings;
use serde_json::json;

use crate::http::support::{Api, Reply, TestNode};

fn hurried(settings: &mut Settings) {
    settings.flush_interval = Some(Duration::from_millis(50));
    settings.housekeeping_interval = Some(Duration::from_millis(100));
    settings.idle_timeout = Some(Duration::from_millis(100));
}

async fn metric(api: &Api, node: &TestNode, name: &str) -> Option<f64> {
    let reply = Reply::of(api.client.get(node.metrics_url())).await;
    let (text, prefix) = (String::from_utf8_lossy(&reply.body), format!("millrace_{name} "));
    text.lines()
        .find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
}

#[tokio::test]
async fn a_stream_from_before_a_restart_is_measured_expires_and_is_deleted_through_the_index() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start_in(dir.path(), hurried);
    let api = Api::on(&node).await;
    for name in ["kept", "brief"] {
        api.put(&format!("/streams/{name}"), json!({})).await.expect(201);
        api.append(&format!("/streams/{name}/records"), &["xx"]).await;
    }
    node.stop().await;

    let node = TestNode::start_in(dir.path(), hurried);
    let api = Api {
        basin: api.basin.clone(),
        ..Api::at(node.addr)
    };
    let shows = async |name: &str, value: f64| metric(&api, &node, name).await == Some(value);
    eventually("the index is built", async || {
        shows("stream_index_built_ratio", 1.0).await
    })
    .await;
    eventually("both are measured", async || shows("stored_bytes", 20.0).await).await;
    let config = json!({"retention_policy": {"age": 1}, "delete_on_empty": {"min_age_secs": 1}});
    api.patch("/streams/brief", config).await.expect(200);
    eventually("it is deleted", async || {
        api.get("/streams/brief").await.status != 200
    })
    .await;
    eventually("one is measured", async || shows("stored_bytes", 10.0).await).await;
    assert_eq!(api.bodies("/streams/kept/records?seq_num=0").await, ["xx"]);
}
