//! Two nodes, requests to them, and the command between them.

use std::process::Stdio;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use millrace_testkit::http_client;
use millrace_testkit::wait::{PATIENCE, eventually};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::support::{Node, Scratch, Server, millrace};

pub const BASIN: &str = "my-basin";
pub const KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

pub struct Api {
    pub server: Server,
    pub client: reqwest::Client,
}

impl Api {
    /// `path` follows `/v1/`. Records are in base64, and the streams `secret` and `missing` have [`KEY`].
    pub fn request(&self, method: Method, path: &str) -> reqwest::RequestBuilder {
        let request = self
            .client
            .request(method, format!("{}/v1/{path}", self.server.url()));
        let request = request.header("s2-basin", BASIN).header("s2-format", "base64");
        if ["streams/secret/", "streams/missing/"]
            .iter()
            .any(|it| path.starts_with(it))
        {
            request.header("s2-encryption-key", KEY)
        } else {
            request
        }
    }

    /// Sends no body if it is null.
    pub async fn send(&self, method: Method, path: &str, body: Value) -> (u16, Value) {
        let request = self.request(method, path);
        let request = if body.is_null() {
            request
        } else {
            request.json(&body)
        };
        let response = request.send().await.unwrap();
        (
            response.status().as_u16(),
            response.json().await.unwrap_or_default(),
        )
    }

    pub async fn ok(&self, method: Method, path: &str, body: Value) -> Value {
        let (status, reply) = self.send(method, path, body).await;
        assert!(status < 300, "{path}: {status} {reply}");
        reply
    }

    pub async fn get(&self, path: &str) -> Value {
        self.ok(Method::GET, path, Value::Null).await
    }

    pub async fn put_basin(&self, config: Value) {
        self.ok(Method::PUT, &format!("basins/{BASIN}"), json!({"config": config}))
            .await;
    }

    pub async fn append(&self, stream: &str, records: &[Value]) {
        self.ok(
            Method::POST,
            &format!("streams/{stream}/records"),
            json!({"records": records}),
        )
        .await;
    }

    /// Deletes the stream and waits until its name is free.
    pub async fn delete(&self, stream: &str) {
        self.ok(Method::DELETE, &format!("streams/{stream}"), Value::Null)
            .await;
        eventually("the name is free", async || {
            !self.streams().await.iter().any(|name| name == stream)
        })
        .await;
    }

    pub async fn streams(&self) -> Vec<String> {
        let listed = self.get("streams").await;
        let streams = listed["streams"].as_array().unwrap().iter();
        streams
            .map(|stream| stream["name"].as_str().unwrap().to_owned())
            .collect()
    }

    pub async fn records(&self, stream: &str) -> Vec<Value> {
        let mut records: Vec<Value> = Vec::new();
        loop {
            let next = records
                .last()
                .map_or(0, |last| last["seq_num"].as_u64().unwrap() + 1);
            let path = format!("streams/{stream}/records?seq_num={next}");
            let (status, batch) = self.send(Method::GET, &path, Value::Null).await;
            assert!(matches!(status, 200 | 416), "{path}: {status} {batch}");
            match batch["records"].as_array() {
                Some(batch) if !batch.is_empty() => records.extend_from_slice(batch),
                _ => return records,
            }
        }
    }

    /// Everything that clients can see of a stream.
    pub async fn view(&self, stream: &str) -> Value {
        let probe = json!({"records": [{"timestamp": 0}], "fencing_token": "wrong"});
        json!({
            "records": self.records(stream).await,
            "tail": self.get(&format!("streams/{stream}/records/tail")).await,
            "config": self.get(&format!("streams/{stream}")).await,
            "cipher": self.get(&format!("streams?prefix={stream}")).await["streams"][0]["cipher"],
            "token": self.send(Method::POST, &format!("streams/{stream}/records"), probe).await.1,
        })
    }

    /// Null if the stream has none.
    pub async fn import(&self, stream: &str) -> Value {
        let (_, state) = self
            .send(Method::GET, &format!("streams/{stream}/import"), Value::Null)
            .await;
        state["import"].clone()
    }

    pub async fn is_closed(&self, stream: &str) -> bool {
        let (_, reply) = self
            .send(
                Method::GET,
                &format!("streams/{stream}/records/tail"),
                Value::Null,
            )
            .await;
        reply["code"] == "hot_server"
    }
}

pub struct Nodes {
    pub source: Api,
    pub target: Api,
    pub scratch: Scratch,
}

impl Nodes {
    /// The source has a basin that creates streams on append and on read.
    pub async fn start() -> Self {
        let scratch = Scratch::new("copy").unwrap();
        let (source, target) = tokio::join!(start(&scratch, "source"), start(&scratch, "target"));
        source
            .put_basin(json!({"create_stream_on_append": true, "create_stream_on_read": true}))
            .await;
        Self {
            source,
            target,
            scratch,
        }
    }

    /// The path of a new file with this text.
    pub fn file(&self, name: &str, text: &str) -> String {
        let path = self.scratch.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    pub fn spawn(&self, args: &[&str]) -> Child {
        spawn(self.source.server.url(), self.target.server.url(), args)
    }

    /// The report of a run that succeeds.
    pub async fn copy(&self, args: &[&str]) -> Value {
        succeeded(self.spawn(args)).await
    }

    /// Checks that a run fails with this text in its messages.
    pub async fn refused(&self, args: &[&str], expected: &str) {
        failed(self.spawn(args), expected).await;
    }

    pub async fn assert_same(&self, stream: &str) {
        let (source, target) = (self.source.view(stream).await, self.target.view(stream).await);
        let (source, target) = (source.to_string(), target.to_string());
        assert!(source == target, "{stream}:\n{source:.2000}\n{target:.2000}");
    }
}

async fn start(scratch: &Scratch, name: &str) -> Api {
    let mut node = Node::local(scratch.path(), name);
    node.args = vec!["--deletion-grace=100ms".into(), "--trim-grace=0s".into()];
    Api {
        server: node.start().await.unwrap(),
        client: http_client::new(),
    }
}

pub fn spawn(from: &str, to: &str, args: &[&str]) -> Child {
    command(from, to, args).spawn().unwrap()
}

pub fn command(from: &str, to: &str, args: &[&str]) -> Command {
    let is_given = args.iter().any(|arg| arg.starts_with("--quiet-for"));
    let mut command = millrace(&["copy", from, to, "--json"]);
    command
        .args((!is_given).then_some("--quiet-for=0s"))
        .args(args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Whether it succeeded, its standard output and its standard error.
pub async fn ended(child: Child) -> (bool, String, String) {
    let output = tokio::time::timeout(PATIENCE, child.wait_with_output()).await;
    let output = output.expect("the copy ends").unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (
        output.status.success(),
        text(&output.stdout),
        text(&output.stderr),
    )
}

/// Its last report.
pub async fn succeeded(child: Child) -> Value {
    let (success, stdout, stderr) = ended(child).await;
    assert!(success, "{stdout}{stderr}");
    serde_json::from_str(stdout.lines().last().unwrap()).unwrap()
}

pub async fn failed(child: Child, expected: &str) {
    let (success, stdout, stderr) = ended(child).await;
    assert!(
        !success && stderr.contains(expected),
        "expected {expected:?}:\n{stdout}{stderr}"
    );
}

pub fn data(body: impl AsRef<[u8]>) -> Value {
    json!({"body": STANDARD.encode(body)})
}

pub fn with_header(name: &[u8], value: &[u8], body: &[u8]) -> Value {
    json!({"headers": [[STANDARD.encode(name), STANDARD.encode(value)]], "body": STANDARD.encode(body)})
}

pub fn fence(token: &str) -> Value {
    with_header(b"", b"fence", token.as_bytes())
}

pub fn close() -> Value {
    with_header(b"", b"close", b"")
}

pub fn trim(point: u64) -> Value {
    with_header(b"", b"trim", &point.to_be_bytes())
}
