//! Operators' commands in the audit log, and what it says of nodes that stop or crash.

use millrace_api::name::BasinName;
use millrace_server_node::config::{Role, Settings};
use millrace_server_service::audit::{Actor, Subject};
use millrace_testkit::http_client;
use serde_json::{Value, json};

use crate::cell::{Cell, bodies, eventually, stream};

fn audited(settings: Settings) -> Settings {
    Settings {
        audit: Some("the-audit".parse().unwrap()),
        ..settings
    }
}

async fn events(cell: &Cell, operation: &str) -> Vec<Value> {
    let basin = BasinName::new("the-audit").unwrap();
    let all = bodies(cell.node(0), &basin, &stream("events"), 0).await;
    let all = all
        .iter()
        .map(|body| serde_json::from_str::<Value>(body).unwrap());
    all.filter(|event| event["operation"] == operation).collect()
}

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
    let cell = Cell::start_with(audited).await;
    let output = cell.command(0, &["cluster", "drain", "3"]).await;
    assert!(output.status.success(), "{output:?}");
    let drained = event(&cell, "cluster-drain").await;
    assert_eq!(drained["arguments"], json!({"node": 3}));
    assert_eq!(drained["outcome"], "done");
    assert!(drained["address"].as_str().unwrap().starts_with("127.0.0.1:"));
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_that_ends_while_its_node_drains_is_recorded_and_only_a_crash_leaves_a_gap() {
    let cell = Cell::start_with(audited).await;
    cell.finalize().await;
    let mut stopping = cell.guest(Role::Frontend).start().await.unwrap();
    let entry = stopping
        .frontend
        .audit()
        .begin(Actor::default(), "late", Subject::default())
        .await;
    stopping.begin_stop();
    let drained = async {
        stopping.lifecycle.drained().await;
        Ok::<(), ()>(())
    };
    entry.around(drained, |()| false).await.unwrap();
    stopping.ended().await;
    assert_eq!(events(&cell, "late").await.len(), 1);

    let crashing = cell.guest(Role::Frontend).start().await.unwrap();
    let node = crashing.meta.node();
    crashing.kill().await;
    let runs = || cell.meta(0).state().at_once(|view| view.audit_runs()).unwrap();
    eventually("its run is known", async || {
        runs().iter().any(|(it, _)| *it == node)
    })
    .await;
    cell.meta(cell.leader().await).remove(node).await.unwrap();
    eventually("only the voters have runs", async || runs().len() == 3).await;
    let gaps = events(&cell, "audit-gap").await;
    assert_eq!(
        Vec::from_iter(gaps.iter().map(|gap| &gap["of_node"])),
        [&json!(node.0)]
    );
    cell.stop_all().await;
}
