//! `/v1/cell` and the console's setting, on a standalone node.

use std::time::Duration;

use millrace_testkit::http_client;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::http::access_tokens::{node, operator_of, user};
use crate::http::support::{Api, PATIENCE, TestNode};

#[tokio::test]
async fn only_operators_see_the_cell() {
    let node = node(|_| {});
    let api = operator_of(&node).await;
    Api::at(node.addr).get("/cell").await.expect_error(401, "authn");
    for (operation, scope, status) in [
        ("account-metrics", json!({}), 200),
        ("read", json!({}), 403),
        ("account-metrics", json!({"basins": {"prefix": "a"}}), 403),
        ("account-metrics", json!({"streams": {"prefix": "a"}}), 403),
        ("account-metrics", json!({"access_tokens": {"prefix": "a"}}), 403),
    ] {
        user(&api, &[operation], scope)
            .await
            .get("/cell")
            .await
            .expect(status);
    }
}

#[tokio::test]
async fn a_standalone_node_shows_its_load_and_its_backups() {
    let (data, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let node = TestNode::start_in(data.path(), |settings| {
        settings.backup = Some(format!("file://{}", target.path().display()));
        settings.backup_every = Some(Duration::from_secs(1));
    });
    let api = Api::on(&node).await;
    let (records, deadline) = (api.stream().await, Instant::now() + PATIENCE);
    let cell = loop {
        api.append(&records, &["load"]).await;
        let cell = api.get("/cell").await.expect(200).json();
        if cell["nodes"][0]["bytes_per_second"].as_u64() > Some(0)
            && cell["backups"]["recent"][0]["streams"] == 1
        {
            break cell;
        }
        assert!(Instant::now() < deadline, "{cell:#}");
        sleep(Duration::from_millis(100)).await;
    };
    assert!(cell["cluster"].is_null());
    assert_eq!(cell["channels"][0]["state"], "active");
    assert_eq!(cell["top_streams"][0]["basin"], api.basin);
}

#[tokio::test]
async fn the_console_is_off_by_default_and_its_files_need_no_token() {
    for (console, status) in [(None, 404), (Some(true), 200)] {
        let node = node(|settings| settings.console = console);
        let page = http_client::get(format!("{}/console", node.url())).await;
        assert_eq!(page.unwrap().status(), status);
    }
}
