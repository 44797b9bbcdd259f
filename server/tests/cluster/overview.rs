//! `/v1/cell` on every node of a cluster, while its nodes stop.

use millrace_testkit::http_client;
use serde_json::Value;

use crate::cell::{Cell, eventually, express, stream};

/// Waits for such a report from `node`, and meanwhile sends requests to node 0.
async fn report(cell: &Cell, node: usize, wanted: impl Fn(&Value) -> bool) -> Value {
    eventually("the report is as expected", async || {
        let request = http_client::new().post(format!("http://{}/v1/streams/s/read-links", cell.http(0)));
        request
            .header("s2-basin", cell.basin.as_str())
            .send()
            .await
            .unwrap();
        let response = http_client::get(format!("http://{}/v1/cell", cell.http(node))).await;
        let report: Value = response.unwrap().json().await.unwrap();
        if wanted(&report) { Ok(report) } else { Err(report) }
    })
    .await
}

fn condition<'a>(report: &'a Value, name: &str) -> Option<&'a Value> {
    report["conditions"]
        .as_array()?
        .iter()
        .find(|it| it["name"] == name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_reports_the_whole_cell_and_what_is_wrong_with_it() {
    let mut cell = Cell::start_with(express).await;
    cell.create(0, &stream("s")).await;
    for node in 0..3 {
        report(&cell, node, |it| {
            it["nodes"][2]["state"] == "alive"
                && it["zones"][2]["state"] == "ok"
                && it["channels"][0]["bytes_per_second"].is_u64()
                && it["top_streams"][0]["stream"] == "s"
        })
        .await;
    }
    cell.stop(2).await;
    let degraded = report(&cell, 1, |it| {
        it["verdict"] == "degraded" && condition(it, "member_silent").is_some_and(|it| it["node"] == "3")
    })
    .await;
    assert!(
        degraded["incomplete"].to_string().contains("node 3"),
        "{degraded:#}"
    );
    cell.stop(1).await;
    let lost = report(&cell, 0, |it| it["verdict"] == "no leader").await;
    assert!(
        condition(&lost, "no_lease").unwrap()["remedy"]
            .to_string()
            .contains("voters")
    );
    cell.stop_all().await;
}
