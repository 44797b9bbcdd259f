//! Everything that a node shows to clients, in the form in which it is noted down when data are kept:
//!
//! ```json
//! {"BASIN": {"config": {}, "state": "active", "streams": {"STREAM": {
//!   "config": {}, "created_at": "", "tail": {"seq_num": 9, "timestamp": 0}, "first": 2, "count": 7, "hash": ""}}}}
//! ```
//!
//! The hash is SHA-256 over `[seq_num, timestamp, [[name, value]], body]` of each record, with a space behind each comma,
//! names, values and bodies in base64. Of a stream that is being deleted there are the errors, with the status before that
//! of the tail.

use std::fmt::Write;
use std::time::Duration;

use futures::future::join_all;
use millrace_testkit::http_client;
use reqwest::{Client, Url};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use tokio::time::sleep;

pub async fn everything(node: &str) -> Value {
    let api = Api {
        client: http_client::new(),
        root: format!("{node}/v1/"),
    };
    let mut basins = Map::new();
    for basin in api.list("basins", "").await {
        let name = basin["name"].as_str().expect("a name");
        let (status, config) = api.get(&["basins", name], "", "").await;
        // These have checks of their own, with a key or in the other protocol.
        if config["stream_cipher"].is_string() || name == super::kept_durable::BASIN {
            continue;
        }
        let is_deleting = basin["state"] == "deleting";
        let mut streams = Map::new();
        // Of a basin that is being deleted nobody is told more.
        if status == 200 {
            let listed = api.list("streams", name).await;
            let shown = listed.iter().map(async |stream| {
                let created = &stream["created_at"];
                let stream = stream["name"].as_str().expect("a name");
                (
                    stream.to_owned(),
                    api.stream(name, stream, created, is_deleting).await,
                )
            });
            streams.extend(join_all(shown).await);
        }
        let shown = json!({"config": config, "state": basin["state"], "streams": streams});
        basins.insert(name.to_owned(), shown);
    }
    basins.into()
}

struct Api {
    client: Client,
    root: String,
}

impl Api {
    async fn get(&self, path: &[&str], query: &str, basin: &str) -> (u16, Value) {
        let mut url = Url::parse(&self.root).expect("an address");
        url.path_segments_mut()
            .expect("a path")
            .pop_if_empty()
            .extend(path);
        url.set_query(Some(query));
        let request = self.client.get(url).header("s2-format", "base64");
        let request = if basin.is_empty() {
            request
        } else {
            request.header("s2-basin", basin)
        };
        // As any client, it asks again where a server says that it cannot answer at the moment.
        let mut attempts = 1..=5;
        loop {
            let request = request.try_clone().expect("it has no body");
            let answer = request.send().await.expect("an answer");
            let status = answer.status();
            let said = answer.json().await.expect("JSON");
            if !status.is_server_error() || attempts.next().is_none() {
                return (status.as_u16(), said);
            }
            eprintln!("{path:?}: {status}, {said}");
            sleep(Duration::from_millis(200)).await;
        }
    }

    async fn list(&self, what: &str, basin: &str) -> Vec<Value> {
        let (status, mut page) = self.get(&[what], "limit=1000", basin).await;
        assert_eq!((status, &page["has_more"]), (200, &Value::Bool(false)), "{page}");
        match page[what].take() {
            Value::Array(listed) => listed,
            other => panic!("{other}"),
        }
    }

    async fn stream(&self, basin: &str, stream: &str, created: &Value, basin_is_deleting: bool) -> Value {
        let records = ["streams", stream, "records"];
        let (_, config) = self.get(&records[..2], "", basin).await;
        let (status, tail) = self.get(&[&records[..], &["tail"]].concat(), "", basin).await;
        if status != 200 {
            return json!({"config": config, "created_at": created, "tail": [status, tail]});
        }
        let end = tail["tail"]["seq_num"].as_u64().expect("a number");
        let (mut at, mut first, mut count, mut hash) = (0, Value::Null, 0, Sha256::new());
        while at < end {
            let query = format!("seq_num={at}&count=1000");
            let (status, batch) = self.get(&records, &query, basin).await;
            // The deletion of its basin may reach the stream after the tail was checked.
            if basin_is_deleting && status == 409 && batch["code"] == "stream_deletion_pending" {
                return json!({"config": config, "created_at": created, "tail": [status, batch]});
            }
            assert_eq!(status, 200, "{basin}/{stream} from {at}: {batch}");
            // A trim is the last record of some streams, and hides all others.
            let Some(last) = batch["records"].as_array().and_then(|batch| batch.last()) else {
                break;
            };
            at = last["seq_num"].as_u64().expect("a number") + 1;
            for record in batch["records"].as_array().into_iter().flatten() {
                if first.is_null() {
                    first = record["seq_num"].clone();
                }
                count += 1;
                hash.update(line(record));
            }
        }
        let hash = hash.finalize().iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").expect("text takes it");
            text
        });
        json!({
            "config": config, "created_at": created, "tail": tail["tail"], "first": first, "count": count, "hash": hash,
        })
    }
}

fn line(record: &Value) -> String {
    let headers = record["headers"].as_array().into_iter().flatten();
    let headers: Vec<_> = headers
        .map(|header| format!("[{}, {}]", header[0], header[1]))
        .collect();
    let body = record["body"].as_str().unwrap_or_default();
    let (seq_num, timestamp) = (&record["seq_num"], &record["timestamp"]);
    format!("[{seq_num}, {timestamp}, [{}], \"{body}\"]", headers.join(", "))
}
