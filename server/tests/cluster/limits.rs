//! Limits that hold for the cluster as a whole, whichever nodes the clients talk to.

use std::time::Duration;

use millrace_server_node::config::Settings;
use millrace_testkit::http_client;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cell::{Cell, stream};

/// Appends a second.
const ALLOWED: u64 = 50;

/// Appends through this node until then, as often as it may. How often that was from `counted` on.
async fn appended(cell: &Cell, node: usize, counted: Instant, until: Instant) -> u64 {
    let client = http_client::new();
    let url = format!("http://{}/v1/streams/busy/records", cell.http(node));
    let mut appended = 0;
    while Instant::now() < until {
        let request = client.post(&url).header("s2-basin", cell.basin.as_str());
        let answer = request
            .json(&json!({"records": [{"body": "x"}]}))
            .send()
            .await
            .unwrap();
        match answer.status().as_u16() {
            200 => appended += u64::from(Instant::now() >= counted),
            429 => sleep(Duration::from_millis(5)).await,
            other => panic!("{other}"),
        }
    }
    appended
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rate_is_shared_by_the_nodes() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), format!("[basins.'*']\nappend-batches = {ALLOWED}")).unwrap();
    let path = file.path().to_owned();
    let cell = Cell::start_with(move |settings| Settings {
        limits: Some(path.clone()),
        ..settings
    })
    .await;
    cell.create(0, &stream("busy")).await;
    // The nodes have heard of each other by then.
    let counted = Instant::now() + Duration::from_secs(4);
    let seconds = 4;
    let until = counted + Duration::from_secs(seconds);
    let (first, second) = tokio::join!(
        appended(&cell, 0, counted, until),
        appended(&cell, 1, counted, until)
    );
    let allowed = ALLOWED * seconds;
    assert!(
        first + second < allowed * 3 / 2,
        "{first} and {second} of {allowed}"
    );
    assert!(first.min(second) > 0);
    cell.stop_all().await;
}
