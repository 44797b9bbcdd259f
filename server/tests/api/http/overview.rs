//! `/v1/cell` and the console's setting, on a standalone node.

use millrace_testkit::wait::eventually;
use std::time::Duration;

use millrace_testkit::http_client;

use crate::http::access_tokens::node;
use crate::http::support::{Api, TestNode};

#[tokio::test]
async fn a_standalone_node_shows_its_load_and_its_backups() {
    let (data, target) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let node = TestNode::start_in(data.path(), |settings| {
        settings.backup = Some(format!("file://{}", target.path().display()));
        settings.backup_every = Some(Duration::from_secs(1));
    });
    let api = Api::on(&node).await;
    let records = api.stream().await;
    let cell = eventually("load and a backup are shown", async || {
        api.append(&records, &["load"]).await;
        let cell = api.get("/cell").await.expect(200).json();
        let has_load = cell["nodes"][0]["bytes_per_second"].as_u64() > Some(0);
        (has_load && cell["backups"]["recent"][0]["streams"] == 1).then_some(cell)
    })
    .await;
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
