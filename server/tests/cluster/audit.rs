//! Operators' commands in the audit.

use std::process::Command;
use std::time::Duration;

use millrace_server_node::config::Settings;
use millrace_testkit::http_client;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::cell::{Cell, PATIENCE};

/// The first event of this operation, as soon as it is written.
async fn event(cell: &Cell, operation: &str) -> Value {
    let url = format!("http://{}/v1/streams/events/records?seq_num=0", cell.http(0));
    loop {
        let read = http_client::new().get(&url).header("s2-basin", "the-audit");
        let batch: Value = read.send().await.unwrap().json().await.unwrap();
        for record in batch["records"].as_array().into_iter().flatten() {
            let event: Value = serde_json::from_str(record["body"].as_str().unwrap()).unwrap();
            if event["operation"] == operation {
                return event;
            }
        }
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operators_command_is_recorded_with_its_address_and_arguments() {
    let cell = Cell::start_with(|settings| Settings {
        audit: Some("the-audit".parse().unwrap()),
        ..settings
    })
    .await;
    let node = cell.cluster_addrs()[0].to_string();
    let mut command = Command::new(env!("CARGO_BIN_EXE_millrace"));
    command.args(["cluster", "drain", "3", "--cluster-plain", "--node", &node]);
    let output = tokio::task::spawn_blocking(move || command.output());
    let output = output.await.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
    let drained = timeout(PATIENCE, event(&cell, "cluster-drain")).await.unwrap();
    assert_eq!(drained["arguments"], json!({"node": 3}));
    assert_eq!(drained["outcome"], "done");
    assert!(drained["address"].as_str().unwrap().starts_with("127.0.0.1:"));
    cell.stop_all().await;
}
