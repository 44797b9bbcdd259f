//! What the command refuses, and that the target is unchanged or still closed afterwards.

use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::json;

use super::support::{BASIN, Nodes, data, failed, spawn};

#[tokio::test]
async fn bad_input_changes_nothing() {
    let nodes = Nodes::start().await;
    let (source, target) = (&nodes.source, &nodes.target);
    let (from, to) = (source.server.url(), target.server.url());
    source.append("orders", &[data("a")]).await;
    source
        .put_basin(json!({"create_stream_on_append": true, "stream_cipher": "aes-256-gcm"}))
        .await;
    source.append("secret", &[data("a")]).await;

    // Bound, so that nobody else has the port, but not listening.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let unreachable = format!("http://{}", socket.local_addr().unwrap());
    failed(spawn(&unreachable, to, &[]), "failed to connect to the source").await;
    failed(spawn(from, from, &[]), "the same endpoint").await;
    failed(
        spawn(from, &from.replace("127.0.0.1", "localhost"), &[]),
        "the same service",
    )
    .await;
    failed(spawn(to, from, &["--finish"]), "the source has no basins").await;
    nodes
        .refused(&["--basin", "misspelled"], "the source has no basin misspelled")
        .await;
    nodes
        .refused(
            &["--finish", "--exclude=my-basin/secert"],
            "matches no basin or stream",
        )
        .await;
    nodes.refused(&[], "secret: the stream is encrypted").await;
    let wrong = nodes.file("keys.toml", &format!("{BASIN} = \"{}=\"", "A".repeat(43)));
    nodes
        .refused(&["--keys", &wrong], "its key in --keys is wrong")
        .await;
    assert_eq!(target.get("basins").await["basins"], json!([]));

    target.put_basin(json!({"create_stream_on_append": true})).await;
    target.append("orders", &[data("other")]).await;
    let before = target.view("orders").await;
    for mode in ["--finish", "--renumber"] {
        let args = [mode, "--exclude", "my-basin/secret"];
        nodes
            .refused(&args, "orders: the target already has a stream of this name")
            .await;
    }
    assert_eq!(target.view("orders").await, before);
    assert_eq!(target.streams().await, ["orders"]);
    assert_eq!(
        target.get(&format!("basins/{BASIN}/import")).await["importing"],
        false
    );
}

#[tokio::test]
async fn the_cut_over_is_refused_while_the_source_is_written() {
    let nodes = Nodes::start().await;
    for stream in ["busy", "idle"] {
        nodes.source.append(stream, &[data("a")]).await;
    }
    // A follower keeps both tails equal, which must not pass for a source at rest.
    let _follower = nodes.spawn(&["--follow"]);
    eventually("the stream is verified", async || {
        nodes.target.import("busy").await["verified"] == 1
    })
    .await;
    let write = async {
        loop {
            nodes.source.append("busy", &[data("b")]).await;
        }
    };
    tokio::select! {
        () = nodes.refused(&["--finish", "--quiet-for=2s"], "busy: its tail moved") => (),
        _ = write => (),
    }
    assert!(nodes.target.is_closed("busy").await && nodes.target.is_closed("idle").await);
}

#[tokio::test]
async fn a_record_that_differs_at_the_target_prevents_the_cut_over() {
    let nodes = Nodes::start().await;
    let (source, target) = (&nodes.source, &nodes.target);
    source.append("orders", &[data("a")]).await;
    nodes.copy(&[]).await;
    source.append("orders", &[data("b")]).await;

    let mut record = data("B");
    record["timestamp"] = source.records("orders").await[1]["timestamp"].clone();
    let id = target.import("orders").await["id"].as_str().unwrap().to_owned();
    let append = target
        .request(Method::POST, "streams/orders/records")
        .header("millrace-import", id);
    let append = append.json(&json!({"records": [record], "match_seq_num": 1}));
    append.send().await.unwrap().error_for_status().unwrap();

    nodes
        .refused(&["--finish"], "verification failed: records 1 to 1 differ")
        .await;
    assert!(target.is_closed("orders").await);

    assert_eq!(nodes.copy(&["--finish", "--recopy"]).await["removed"], 1);
    nodes.assert_same("orders").await;
}

#[tokio::test]
async fn a_source_without_its_data_removes_no_copy() {
    let nodes = Nodes::start().await;
    nodes.source.append("orders", &[data("a")]).await;
    nodes.copy(&[]).await;
    // As if the source had been restarted on an empty directory, with an init file for its basin.
    let other = Nodes::start().await;
    let (from, to) = (other.source.server.url(), nodes.target.server.url());
    failed(spawn(from, to, &["--finish"]), "being copied from another source").await;
    failed(
        spawn(other.target.server.url(), to, &["--finish"]),
        "which the source does not have",
    )
    .await;
    assert_eq!(nodes.target.import("orders").await["verified"], 1);
}
