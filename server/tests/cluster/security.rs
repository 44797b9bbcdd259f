//! `auth`, `auth-metrics` and `audit` belong to the cluster: no node is weaker than the others.

use std::net::SocketAddr;
use std::time::Duration;

use millrace_api::name::BasinName;
use millrace_metadata::command::RaiseSecurity;
use millrace_metadata::record::Security;
use millrace_server_node::config::{AuthMode, Role, Settings};
use millrace_testkit::http_client;
use reqwest::Method;
use serde_json::json;
use tokio::time::timeout;

use crate::access_tokens::{ROOT, tokens};
use crate::cell::{Cell, PATIENCE, Running, env, eventually, http_get, stream};

const AUDIT: &str = "the-audit-log";

fn strict(settings: Settings) -> Settings {
    Settings {
        auth_metrics: Some(true),
        audit: Some(BasinName::new(AUDIT).unwrap()),
        ..tokens(settings)
    }
}

fn open(settings: Settings) -> Settings {
    Settings {
        auth: Some(AuthMode::None),
        auth_metrics: None,
        audit: None,
        ..settings
    }
}

/// The status of a request without a token.
async fn get(node: SocketAddr, path: &str) -> u16 {
    http_get(node, path, None).await.0
}

/// Whether the node lets a page of another site call it, and answers under that site's name.
async fn lets_other_sites_in(node: SocketAddr) -> bool {
    let request = |method| http_client::new().request(method, format!("http://{node}/v1/basins"));
    let preflight = request(Method::OPTIONS).header("origin", "https://site.example");
    let preflight = preflight.send().await.unwrap();
    let rebound = request(Method::GET)
        .header("host", "site.example")
        .bearer_auth(ROOT);
    let is_served = rebound.send().await.unwrap().status() == 200;
    assert_eq!(
        preflight.headers().contains_key("access-control-allow-origin"),
        is_served
    );
    is_served
}

async fn until_all_answer(cell: &Cell, path: &str, status: u16) {
    for node in 0..3 {
        eventually(path, async || get(cell.http(node), path).await == status).await;
    }
}

async fn restart(cell: &mut Cell, node: usize, change: fn(Settings) -> Settings) {
    cell.stop(node).await;
    cell.configure(node, change);
    cell.restart(node).await;
}

/// What a new frontend answers first to a request without a token.
async fn through_frontend(cell: &Cell, change: fn(Settings) -> Settings) -> u16 {
    let mut guest = cell.guest(Role::Frontend);
    guest.settings = change(guest.settings);
    let node = guest.start().await.expect("it starts");
    let status = get(node.http, "/v1/basins").await;
    node.stop().await;
    status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_the_settings_adopt_them_before_they_serve() {
    let only_first = |settings: Settings| match settings.node_id {
        Some(1) => strict(settings),
        _ => settings,
    };
    let mut cell = Cell::start_with(only_first).await;
    assert_eq!(get(cell.http(1), "/v1/basins").await, 401);
    assert_eq!(through_frontend(&cell, open).await, 401);
    restart(&mut cell, 2, open).await;
    assert_eq!(get(cell.http(2), "/v1/basins").await, 401);
    assert_eq!(get(cell.http(2), "/metrics").await, 401);

    let client = http_client::new();
    let url = |path: &str| format!("http://{}/v1/{path}", cell.http(2));
    let created = client
        .put(url("basins/through-node-3"))
        .bearer_auth(ROOT)
        .json(&json!({}));
    created.send().await.unwrap().error_for_status().unwrap();
    eventually("node 3 writes the audit log", async || {
        let read = client.get(url("streams/events/records?seq_num=0"));
        let read = read.header("s2-basin", AUDIT).bearer_auth(ROOT).send().await;
        read.unwrap().text().await.unwrap().contains("through-node-3")
    })
    .await;

    let status = cell.healthy().await;
    let recorded = json!({"auth": "tokens", "auth_metrics": true, "audit": AUDIT});
    assert_eq!(status["security"], recorded);
    assert!(
        status["reasons"]
            .to_string()
            .contains("differ from the cluster's"),
        "{status}"
    );
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_turns_authentication_on_and_only_an_operator_turns_it_off() {
    let mut cell = Cell::start().await;
    assert_eq!(through_frontend(&cell, strict).await, 401);
    assert_eq!(
        cell.meta(0).state().security().unwrap(),
        None,
        "a frontend changes nothing"
    );

    cell.create(1, &stream("s")).await;
    let url = format!(
        "http://{}/v1/streams/s/records?seq_num=0&clamp=true",
        cell.http(1)
    );
    let session = http_client::new()
        .get(url)
        .header("s2-basin", cell.basin.as_str());
    let session = session
        .header("accept", "text/event-stream")
        .send()
        .await
        .unwrap();
    assert_eq!(session.status(), 200);
    assert!(!lets_other_sites_in(cell.http(1)).await);
    restart(&mut cell, 0, strict).await;
    until_all_answer(&cell, "/v1/basins", 401).await;
    assert!(lets_other_sites_in(cell.http(1)).await);
    let events = timeout(PATIENCE, session.text()).await.expect("it ends").unwrap();
    assert!(events.contains("authentication was turned on"), "{events}");
    eventually("the audit log is on", async || cell.node(1).audit().is_in(AUDIT)).await;

    let refused = cell.command(1, &["cluster", "security", "apply"]).await;
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("differ"),
        "{refused:?}"
    );
    restart(&mut cell, 0, open).await;
    assert_eq!(get(cell.http(0), "/v1/basins").await, 401);
    let applied = cell.command(1, &["cluster", "security", "apply"]).await;
    assert!(applied.status.success(), "{applied:?}");
    until_all_answer(&cell, "/v1/basins", 200).await;
    until_all_answer(&cell, "/metrics", 200).await;
    assert!(!lets_other_sites_in(cell.http(1)).await);
    eventually("the audit log is off", async || {
        !cell.node(1).audit().is_in(AUDIT)
    })
    .await;
    assert_eq!(through_frontend(&cell, open).await, 200);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_replica_is_behind_hears_it_from_the_leader() {
    let cell = Cell::start().await;
    let leader = cell.leader().await;
    let behind = (leader + 1) % 3;
    cell.leave_behind(behind);
    let security = Security {
        tokens: true,
        ..Security::default()
    };
    cell.meta(leader).propose(RaiseSecurity(security)).await.unwrap();
    eventually("it requires tokens", async || {
        get(cell.http(behind), "/v1/locations").await == 401
    })
    .await;
    assert_eq!(cell.meta(behind).state().security().unwrap(), None);
    cell.wire.heal();
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_whose_start_fails_records_nothing() {
    let mut cell = Cell::start().await;
    cell.stop(0).await;
    let settings = Settings {
        // A client's basin.
        audit: Some(cell.basin.clone()),
        ..tokens(cell.settings())
    };
    let why = Running::refusal(settings, env()).await;
    assert!(why.contains("not an audit basin"), "{why}");
    eventually("the replica is current", async || {
        cell.meta(1).linearize().await.is_ok()
    })
    .await;
    assert_eq!(cell.meta(1).state().security().unwrap(), None);
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frontend_neither_shortens_the_audit_log_nor_creates_another() {
    let cell = Cell::start_with(strict).await;
    let stray = |settings: Settings| Settings {
        audit: Some(BasinName::new("a-stray-audit").unwrap()),
        audit_retention: Some(Duration::from_secs(3600)),
        ..settings
    };
    assert_eq!(through_frontend(&cell, stray).await, 401);
    let shorter = |settings: Settings| Settings {
        audit_retention: Some(Duration::from_secs(3600)),
        ..settings
    };
    assert_eq!(through_frontend(&cell, shorter).await, 401);
    let ask = |path: &str| {
        let request = http_client::new().get(format!("http://{}/v1/{path}", cell.http(0)));
        request.header("s2-basin", AUDIT).bearer_auth(ROOT).send()
    };
    let basins = ask("basins").await.unwrap().text().await.unwrap();
    assert!(
        basins.contains(AUDIT) && !basins.contains("a-stray-audit"),
        "{basins}"
    );
    let config: serde_json::Value = ask("streams/events").await.unwrap().json().await.unwrap();
    assert_eq!(config["retention_policy"]["age"], 400 * 24 * 3600);
    cell.stop_all().await;
}
