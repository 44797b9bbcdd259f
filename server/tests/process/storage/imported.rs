//! Compaction, manifests and `storage verify` on an imported stream, which starts late and skips.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::{Value, json};

use super::{BASIN, lines, segments};
use crate::support::{Node, Scratch, Server};

const START: u64 = 1 << 62;
const SKIPPED_TO: u64 = START + (1 << 40);

struct Import {
    /// `None` before it has begun.
    id: Option<String>,
    first: u64,
    tail: u64,
}

fn at(seq_num: u64) -> Value {
    json!({"seq_num": seq_num, "timestamp": 5})
}

impl Import {
    async fn ask(&self, server: &Server, method: Method, path: &str, body: Option<Value>) -> Result<Value> {
        let url = format!("{}/v1/streams/s/{path}", server.url());
        let mut request = http_client::new().request(method, url).header("s2-basin", BASIN);
        if let Some(id) = &self.id {
            request = request.header("millrace-import", id);
        }
        if let Some(body) = body {
            request = request.json(&body);
        }
        let response = request.send().await?;
        let (status, text) = (response.status(), response.text().await?);
        ensure!(status.is_success(), "{path}: {status} {text}");
        Ok(serde_json::from_str(&text)?)
    }

    /// Appends until the store has two new objects whose names begin with `kind`, so the first of them is committed.
    async fn append_until(&mut self, node: &Node, server: &Server, kind: char) {
        let before = segments(node);
        let is_new = |path: &&PathBuf| {
            let name = path.file_name().unwrap().to_string_lossy();
            !before.contains(path) && name.starts_with(kind)
        };
        eventually("two objects are written", async || {
            let (last, tail) = (segments(node), self.tail);
            let record = json!({"timestamp": 5, "body": tail.to_string().repeat(20)});
            let batch = json!({"records": [record], "match_seq_num": tail});
            self.ask(server, Method::POST, "records", Some(batch))
                .await
                .unwrap();
            self.tail += 1;
            eventually("the record is flushed", async || segments(node) != last).await;
            segments(node).iter().filter(is_new).count() >= 2
        })
        .await;
    }

    async fn assert_readable(&self, server: &Server) -> Result<()> {
        for start in ["seq_num=0", "timestamp=0"] {
            let read = self
                .ask(server, Method::GET, &format!("records?{start}"), None)
                .await?;
            let records = read["records"].as_array().expect("records");
            let seen: Vec<_> = records
                .iter()
                .map(|it| json!([it["seq_num"], it["body"]]))
                .collect();
            let expected = (self.first..self.tail).map(|it| json!([it, it.to_string().repeat(20)]));
            assert_eq!(seen, expected.collect::<Vec<_>>(), "from {start}");
        }
        Ok(())
    }
}

/// A node that flushes each append by itself.
fn flushing(scratch: &Scratch, chain_rows: &str) -> Node {
    let mut node = Node::local(scratch.path(), "node");
    let args = [
        ["--flush-interval", "20ms"],
        ["--reader-grace", "200ms"],
        ["--housekeeping-interval", "100ms"],
        ["--chain-rows", chain_rows],
    ];
    node.args.extend(args.into_iter().flatten().map(Into::into));
    node
}

async fn stop_and_verify(node: &Node, server: Server) -> Result<()> {
    server.stop().await?;
    let verified = node.storage(&["verify", "--json"]).await.assert_ok();
    let said = lines(&verified);
    let checked = said.last().expect("a summary");
    assert_eq!(checked["promises_broken"], 0, "{checked}");
    assert!(checked["segments"].as_u64() >= Some(1), "{checked}");
    Ok(())
}

#[tokio::test]
async fn an_imported_stream_is_packed_skipped_compacted_and_verified() -> Result<()> {
    let scratch = Scratch::new("imported")?;
    let packing = flushing(&scratch, "4");
    let server = packing.start().await?;
    let basin = http_client::new().put(format!("{}/v1/basins/{BASIN}", server.url()));
    basin.json(&json!({})).send().await?.error_for_status()?;
    let mut import = Import {
        id: None,
        first: START,
        tail: START,
    };
    let begin = json!({"origin": "source", "start": at(START)});
    let begun = import.ask(&server, Method::PUT, "import", Some(begin)).await?;
    import.id = begun["import"]["id"].as_str().map(str::to_owned);
    import.append_until(&packing, &server, 'i').await;
    stop_and_verify(&packing, server).await?;

    // The skip has to get past the manifests.
    let merging = flushing(&scratch, "1024");
    let server = merging.start().await?;
    import.assert_readable(&server).await?;
    let skip = json!({"to": at(SKIPPED_TO)});
    import
        .ask(&server, Method::POST, "import/skip", Some(skip))
        .await?;
    (import.first, import.tail) = (SKIPPED_TO, SKIPPED_TO);
    import.append_until(&merging, &server, 'm').await;
    let end = json!({"tail": at(import.tail), "fencing_token": ""});
    import.ask(&server, Method::POST, "import/end", Some(end)).await?;
    stop_and_verify(&merging, server).await?;

    let server = merging.start().await?;
    import.id = None;
    import.assert_readable(&server).await?;
    server.stop().await?;
    Ok(())
}
