//! `millrace top` over several nodes.

use millrace_testkit::http_client;
use serde_json::{Value, json};

use crate::cell::{Cell, stream};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_adds_up_the_nodes_and_names_one_that_is_down() {
    let mut cell = Cell::start().await;
    let names = ["through-0", "through-1"];
    for name in names {
        cell.create(0, &stream(name)).await;
    }
    cell.stop(2).await;
    let http = http_client::new();
    let load = async || {
        for (node, name) in names.iter().enumerate() {
            let url = format!("http://{}/v1/streams/{name}", cell.http(node));
            let request = http.get(url).header("s2-basin", cell.basin.as_str());
            request.send().await.unwrap().bytes().await.unwrap();
        }
    };
    load().await;
    let output = tokio::select! {
        output = cell.command(0, &["top", "streams", "--json", "--timeout", "60s"]) => output,
        () = async { loop { load().await; } } => unreachable!(),
    };
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
    let all = |list: &str, field: &str| {
        let items = shown[list].as_array().unwrap().iter();
        items.map(|item| item[field].clone()).collect::<Vec<_>>()
    };
    assert_eq!(all("nodes", "node"), [1, 2]);
    assert_eq!(all("missing", "node"), [3]);
    for name in names {
        let name = json!(format!("{}/{name}", cell.basin));
        assert!(all("rows", "name").contains(&name), "{shown}");
    }
    cell.stop_all().await;
}
