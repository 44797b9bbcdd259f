//! Operators' commands in the audit.

use millrace_server_node::config::Settings;
use millrace_testkit::http_client;
use serde_json::{Value, json};

use crate::cell::{Cell, eventually};

/// The first event of this operation, as soon as it is written.
async fn event(cell: &Cell, operation: &str) -> Value {
    let url = format!("http://{}/v1/streams/events/records?seq_num=0", cell.http(0));
    eventually("the event is written", async || {
        let read = http_client::new().get(&url).header("s2-basin", "the-audit");
        let batch: Value = read.send().await.unwrap().json().await.unwrap();
        let records = batch["records"].as_array()?.iter();
        let mut events =
            records.map(|record| serde_json::from_str::<Value>(record["body"].as_str().unwrap()).unwrap());
        events.find(|event| event["operation"] == operation)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operators_command_is_recorded_with_its_address_and_arguments() {
    let cell = Cell::start_with(|settings| Settings {
        audit: Some("the-audit".parse().unwrap()),
        ..settings
    })
    .await;
    let output = cell.command(0, &["cluster", "drain", "3"]).await;
    assert!(output.status.success(), "{output:?}");
    let drained = event(&cell, "cluster-drain").await;
    assert_eq!(drained["arguments"], json!({"node": 3}));
    assert_eq!(drained["outcome"], "done");
    assert!(drained["address"].as_str().unwrap().starts_with("127.0.0.1:"));
    cell.stop_all().await;
}
