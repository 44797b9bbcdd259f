//! What the audit says of clients' requests, and who may see it.

use millrace_testkit::wait::eventually;

use millrace_server_base::env::Env;
use millrace_server_node::config::{NodeConfig, Settings};
use millrace_server_node::node::Node;
use serde_json::{Value, json};

use crate::cell::{Running, env, settings, stream};
use crate::http::access_tokens::{node, operator_of, user};
use crate::http::support::{Api, TestNode};

const EVENTS: &str = "/streams/events/records";

pub fn audited() -> TestNode {
    node(|settings| settings.audit = Some("the-audit".parse().expect("a name")))
}

pub fn of_audit(api: &Api) -> Api {
    Api {
        basin: "the-audit".into(),
        ..api.clone()
    }
}

async fn events(operator: &Api) -> Option<Vec<Value>> {
    let batch = of_audit(operator)
        .get(&format!("{EVENTS}?seq_num=0"))
        .await
        .json();
    let records = batch["records"].as_array()?.iter();
    Some(
        records
            .map(|it| it["body"].as_str().unwrap().parse().unwrap())
            .collect(),
    )
}

/// The first event of this operation, as soon as it is written.
pub async fn event(operator: &Api, operation: &str, outcome: &str) -> Value {
    eventually(&format!("{operation} is audited as {outcome}"), async || {
        let mut events = events(operator).await?.into_iter();
        // The nodes write down that they have made the audit itself, too.
        events
            .find(|it| it["operation"] == operation && it["outcome"] == outcome && it["basin"] != "the-audit")
    })
    .await
}

#[tokio::test]
async fn what_was_created_changed_and_refused_is_written_down_with_who_did_it() {
    let node = audited();
    let operator = operator_of(&node).await;
    let made = event(&operator, "create-basin", "done").await;
    assert_eq!(
        (&made["by"], &made["basin"]),
        (&json!("root"), &json!(operator.basin))
    );

    let config = json!({"create_stream_on_append": true});
    operator
        .patch(&format!("/basins/{}", operator.basin), config)
        .await
        .expect(200);
    event(&operator, "reconfigure-basin", "done").await;
    let writer = user(&operator, &["append"], json!({})).await;
    let issued = event(&operator, "issue-access-token", "done").await;
    writer.append("/streams/born/records", &["x"]).await;
    let born = event(&operator, "create-stream", "done").await;
    assert_eq!(
        (&born["stream"], &born["by"]),
        (&json!("born"), &issued["access_token"])
    );

    writer
        .delete("/streams/born")
        .await
        .expect_error(403, "permission_denied");
    let refused = event(&operator, "delete-stream", "permission_denied").await;
    assert_eq!(refused["by"], issued["access_token"]);
    operator.delete("/streams/born").await.expect(202);
    event(&operator, "delete-stream", "done").await;

    let refused = of_audit(&operator).delete("/streams/events").await;
    let error = refused.expect_error(403, "permission_denied").json();
    assert_eq!(error["reason"], "audit_read_only");
}

#[tokio::test]
async fn only_operators_find_the_audit_in_lists() {
    let node = audited();
    let operator = operator_of(&node).await;
    let lists = ["list-basins", "read", "append", "list-streams"];
    let tenant = user(&operator, &lists, json!({"access_tokens": null})).await;
    let names = async |api: &Api, query: &str| {
        let page = api.get(&format!("/basins{query}")).await.expect(200).json();
        let basins = page["basins"].as_array().expect("basins").clone();
        basins
            .iter()
            .map(|basin| basin["name"].clone())
            .collect::<Vec<_>>()
    };
    assert!(names(&operator, "").await.contains(&json!("the-audit")));
    assert!(!names(&tenant, "").await.contains(&json!("the-audit")));
    // The page that has nothing but the audit is not the last one.
    let last = json!({"basin": "the-last-one"});
    operator.post("/basins", last).await.expect(201);
    assert_eq!(names(&tenant, "?prefix=the-&limit=1").await, ["the-last-one"]);
}

#[tokio::test]
async fn a_basin_that_somebody_else_has_made_does_not_become_the_audit() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start_in(dir.path(), |_| {});
    let somebody = Api::at(node.addr);
    somebody
        .post("/basins", json!({"basin": "the-audit"}))
        .await
        .expect(201);
    node.stop().await;
    let settings = Settings {
        data_dir: Some(dir.path().to_owned()),
        http_addr: Some(([127, 0, 0, 1], 0).into()),
        audit: Some("the-audit".parse().expect("a name")),
        ..Settings::default()
    };
    let config = NodeConfig::resolve(settings).unwrap();
    let refused = Node::start(config, Env::system()).await.err().expect("no start");
    assert!(
        refused.to_string().contains("the-audit already exists"),
        "{refused}"
    );
}

#[tokio::test]
async fn a_graceful_stop_writes_the_queued_events() {
    let dir = tempfile::tempdir().unwrap();
    let settings = |settings: &mut Settings| {
        settings.audit = Some("the-audit".parse().unwrap());
        // Later events queue while the first waits for its chunk.
        settings.linger = Some(std::time::Duration::from_millis(200));
        settings.strict_linger = Some(true);
    };
    let node = TestNode::start_in(dir.path(), settings);
    let api = Api::on(&node).await;
    api.put("/streams/s", json!({})).await.expect(201);
    api.delete("/streams/s").await.expect(202);
    node.stop().await;
    let node = TestNode::start_in(dir.path(), settings);
    event(&Api::at(node.addr), "delete-stream", "done").await;
}

#[tokio::test]
async fn every_stream_of_a_batched_deletion_has_one_event() {
    let node = node(|settings| {
        settings.audit = Some("the-audit".parse().unwrap());
        settings.housekeeping_interval = Some(std::time::Duration::from_secs(1));
    });
    let api = operator_of(&node).await;
    let names: Vec<_> = (10..30).map(|number| format!("s{number}")).collect();
    for name in &names {
        let config = json!({"delete_on_empty": {"min_age_secs": 1}});
        api.put(&format!("/streams/{name}"), config).await.expect(201);
    }
    let mut deleted = eventually("all deletions are audited", async || {
        let events = events(&api).await?.into_iter();
        let deleted: Vec<_> = events
            .filter(|it| it["operation"] == "delete-stream")
            .map(|it| it["stream"].as_str().unwrap().to_owned())
            .collect();
        (deleted.len() >= names.len()).then_some(deleted)
    })
    .await;
    deleted.sort();
    assert_eq!(deleted, names);
}

#[tokio::test]
async fn the_start_after_a_crash_reports_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    let settings = |settings: &mut Settings| settings.audit = Some("the-audit".parse().unwrap());
    drop(TestNode::start_in(dir.path(), settings));
    let node = TestNode::start_in(dir.path(), settings);
    let gap = event(&Api::at(node.addr), "audit-gap", "other").await;
    assert_eq!((&gap["left_out"], &gap["of_node"]), (&json!(1), &gap["node"]));
}

#[tokio::test]
async fn a_start_that_fails_before_any_change_leaves_no_gap() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let audited = |settings: &mut Settings| {
        settings.audit = Some("the-audit".parse().unwrap());
        settings.store = Some(format!("file://{}/store", dir.path().display()));
    };
    Running::start(dir.path(), audited).await.stop().await;
    let mut wrong = settings(dir.path(), audited);
    wrong.store = Some(format!("file://{}", other.path().display()));
    Running::refusal(wrong, env()).await;

    let failed_ms = env().now_ms();
    let mut node = Running::start(dir.path(), audited).await;
    eventually("the open run is this start's", async || {
        let runs = node.meta.state().at_once(|view| view.audit_runs()).unwrap();
        runs[0].1.since_ms >= failed_ms
    })
    .await;
    node.basin = "the-audit".parse().unwrap();
    let events = node.all_bodies(&stream("events")).await;
    assert!(!events.concat().contains("audit-gap"), "{events:?}");
    node.stop().await;
}
