//! The audit cannot be shortened through the API, and says what was trimmed, issued and refused.

use std::time::Duration;

use millrace_api::command::Command;
use millrace_api::proto::AppendInput;
use millrace_server_node::config::Settings;
use serde_json::{Value, json};

use crate::http::access_tokens::{operator_of, user};
use crate::http::audit::{audited, event, of_audit};
use crate::http::support::{Api, Reply, TestNode};

const DAY: u64 = 24 * 3600;

fn audit(settings: &mut Settings) {
    settings.audit = Some("the-audit".parse().expect("a name"));
}

async fn config(api: &Api) -> Value {
    of_audit(api).get("/streams/events").await.expect(200).json()
}

#[tokio::test]
async fn neither_an_init_file_nor_limits_reach_the_audit() {
    let dir = tempfile::tempdir().unwrap();
    let (init, limits) = (dir.path().join("init.toml"), dir.path().join("limits.toml"));
    let entry = "[[basins]]\nname = 'the-audit'\n\
                 [[basins.streams]]\nname = 'events'\nconfig = { retention_policy = '1s' }";
    std::fs::write(&init, entry).unwrap();
    std::fs::write(&limits, "[basins.'*']\nstreams = 0\nstorage = '1B'").unwrap();
    let node = TestNode::start(|settings| {
        audit(settings);
        settings.init_file = Some(init);
        settings.limits = Some(limits);
    });
    let api = Api::on(&node).await;
    event(&api, "create-basin", "done").await;
    assert_eq!(config(&api).await["retention_policy"]["age"], 400 * DAY);
}

#[tokio::test]
async fn a_start_sets_the_retention_and_undoes_what_would_stop_the_audit() {
    let dir = tempfile::tempdir().unwrap();
    TestNode::start_in(dir.path(), audit).stop().await;

    // Without the setting it is a basin like any other.
    let node = TestNode::start_in(dir.path(), |_| {});
    let api = of_audit(&Api::at(node.addr));
    let harmful =
        json!({"timestamping": {"mode": "client-require"}, "delete_on_empty": {"min_age_secs": DAY}});
    api.patch("/streams/events", harmful).await.expect(200);
    let creating = json!({"create_stream_on_read": true});
    api.patch("/basins/the-audit", creating).await.expect(200);
    drop(api);
    node.stop().await;

    for retention in [Some(Duration::from_secs(30 * DAY)), None] {
        let node = TestNode::start_in(dir.path(), |settings| {
            audit(settings);
            settings.audit_retention = retention;
        });
        let api = Api::on(&node).await;
        event(&api, "create-basin", "done").await;
        let config = config(&api).await;
        assert_eq!(config["retention_policy"]["age"], 30 * DAY);
        assert_ne!(config["delete_on_empty"]["min_age_secs"], DAY);
        let other = of_audit(&api).get("/streams/other/records?seq_num=0").await;
        other.expect_error(404, "stream_not_found");
        drop(api);
        node.stop().await;
    }
}

#[tokio::test]
async fn a_trim_is_recorded_from_a_request_and_from_a_session() {
    for in_session in [false, true] {
        let node = audited();
        let root = operator_of(&node).await;
        let path = root.stream().await;
        root.append(&path, &["a", "b"]).await;
        if in_session {
            let mut session = root.append_session(&path).await;
            let input = AppendInput {
                records: vec![Command::Trim(1).to_record()],
                ..AppendInput::default()
            };
            session.submit(&input).await;
            session.ack().await;
        } else {
            let trim = json!({"records": [{"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{1}"}]});
            root.post(&path, trim).await.expect(200);
        }
        let trim = event(&root, "trim", "done").await;
        assert_eq!((&trim["by"], &trim["trim_point"]), (&json!("root"), &json!(1)));
        assert!(path.contains(trim["stream"].as_str().unwrap()), "{trim}");
    }
}

#[tokio::test]
async fn an_issued_token_is_recorded_with_its_scope_and_expiry() {
    let node = audited();
    let root = operator_of(&node).await;
    let scope = json!({"basins": {"prefix": "team-a"}, "ops": ["list-basins"]});
    let token = json!({"id": "t", "scope": scope, "expires_at": "2999-01-01T00:00:00Z"});
    root.post("/access-tokens", token).await.expect(201);
    let issued = event(&root, "issue-access-token", "done").await;
    assert_eq!(issued["scope"]["basins"], scope["basins"]);
    assert_eq!(issued["scope"]["ops"], scope["ops"]);
    assert_eq!(issued["expires_at"], "2999-01-01T00:00:00Z");
}

#[tokio::test]
async fn refusals_have_address_and_operation_and_a_noisy_client_hides_no_other() {
    let node = audited();
    let root = operator_of(&node).await;
    let stranger = Api::at(node.addr);
    let call = format!("http://{}/millrace.v1.BasinService/DeleteStream", node.addr);
    let call = stranger.h2().client.post(call);
    Reply::of(call.header("content-type", "application/grpc")).await;
    for _ in 0..70 {
        stranger.delete("/basins/not-there").await.expect(401);
    }
    let reader = user(&root, &["read"], json!({})).await;
    reader.get("/basins").await.expect(403);
    for (operation, outcome) in [
        ("delete-stream", "authn"),
        ("delete-basin", "authn"),
        ("list-basins", "permission_denied"),
    ] {
        let refused = event(&root, operation, outcome).await;
        let address = refused["address"].as_str().expect("an address");
        assert!(address.starts_with("127.0.0.1:"), "{refused}");
    }
}

#[tokio::test]
async fn a_start_that_installs_the_root_secret_records_that() {
    let node = audited();
    let root = operator_of(&node).await;
    let installed = event(&root, "install-root-token", "done").await;
    assert_eq!(installed["access_token"], "root");
}

#[tokio::test]
async fn a_start_waits_until_a_deleted_audit_basin_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    TestNode::start_in(dir.path(), audit).stop().await;
    let node = TestNode::start_in(dir.path(), |settings| {
        settings.deletion_grace = Some(Duration::from_secs(60));
    });
    let url = format!("http://{}/v1/basins/the-audit", node.addr);
    let deleted = millrace_testkit::http_client::new().delete(url).send().await;
    assert!(deleted.unwrap().status().is_success());
    node.stop().await;

    let node = TestNode::start_in(dir.path(), |settings| {
        audit(settings);
        settings.deletion_grace = Some(Duration::from_millis(10));
    });
    let api = Api::on(&node).await;
    event(&api, "create-basin", "done").await;
}
