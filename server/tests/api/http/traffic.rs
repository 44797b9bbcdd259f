//! Request metrics, the access log and `millrace top`, with real clients.

use millrace_testkit::wait::eventually;
use std::path::Path;
use std::process::Stdio;

use futures::StreamExt;
use millrace_api::proto;
use millrace_testkit::http_client;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::timeout;

use crate::http::access_tokens::{self, issue, operator_of, with};
use crate::http::limits;
use crate::http::support::{Api, PATIENCE, Reply, TestNode, input, open};

/// Waits until `/metrics` has all these lines: a request counts only after its response has left.
pub async fn shows(node: &TestNode, samples: &[&str]) {
    eventually("the metrics have all samples", async || {
        let scraped = http_client::get(node.metrics_url()).await;
        let scraped = scraped.unwrap().text().await.unwrap();
        let absent = samples
            .iter()
            .find(|it| !scraped.contains(&format!("\nmillrace_{it}\n")));
        absent.map_or(Ok(()), |absent| Err((absent, scraped)))
    })
    .await;
}

#[tokio::test]
async fn requests_and_sessions_count_by_operation_protocol_and_code() {
    let node = TestNode::start(|_| {});
    let api = Api::on(&node).await;
    let (h2, path) = (api.h2(), api.stream().await);
    api.append(&path, &["12"]).await;
    h2.append(&path, &["12"]).await;
    let mut session = h2.append_session(&path).await;
    for _ in 0..3 {
        session.submit(&input(&["12"])).await;
        session.ack().await;
    }
    shows(
        &node,
        &[r#"sessions{operation="append_session",protocol="s2s"} 1"#],
    )
    .await;
    let late = proto::AppendInput {
        match_seq_num: Some(0),
        ..input(&["12"])
    };
    session.submit(&late).await;
    assert_eq!(session.terminal().await.0, 412);

    let all = format!("{path}?seq_num=0&count=5");
    api.get(&format!("{all}&wait=1")).await.expect(200);
    let events = api
        .request(Method::GET, &all)
        .header("accept", "text/event-stream");
    Reply::of(events).await.expect(200);
    // The second batch takes the path that all followers share.
    let mut follower = open(&h2, &format!("{path}?seq_num=5")).await;
    for _ in 0..2 {
        api.append(&path, &["12"]).await;
        follower.records().await;
    }
    drop(follower);

    api.get("/streams/absent/records/tail").await.expect(404);
    api.get("/made-up").await.expect(404);
    api.delete("/basins").await.expect(405);
    let mut raw = tokio::net::TcpSocket::new_v4()
        .unwrap()
        .connect(node.addr)
        .await
        .unwrap();
    raw.write_all(b"GET / HTTP/1.1\r\nno colon\r\n\r\n")
        .await
        .unwrap();
    raw.read_to_end(&mut Vec::new()).await.unwrap();

    let samples = [
        r#"requests_total{operation="create_stream",protocol="http1",code="ok",status="200"} 1"#,
        r#"requests_total{operation="append",protocol="http1",code="ok",status="200"} 3"#,
        r#"requests_total{operation="append",protocol="http2",code="ok",status="200"} 1"#,
        r#"requests_total{operation="append",protocol="s2s",code="ok",status="200"} 3"#,
        r#"requests_total{operation="append_session",protocol="s2s",code="seq_num_mismatch",status="412"} 1"#,
        r#"requests_total{operation="read",protocol="http1",code="ok",status="200"} 1"#,
        r#"requests_total{operation="read_session",protocol="sse",code="ok",status="200"} 1"#,
        r#"requests_total{operation="read_session",protocol="s2s",code="ok",status="200"} 1"#,
        r#"requests_total{operation="check_tail",protocol="http1",code="stream_not_found",status="404"} 1"#,
        r#"requests_total{operation="other",protocol="http1",code="unknown_path",status="404"} 1"#,
        r#"requests_total{operation="other",protocol="http1",code="unknown_method",status="405"} 1"#,
        r#"requests_total{operation="other",protocol="http1",code="bad_header",status="400"} 1"#,
        // Scrapes are not among them.
        r#"responses_total{code="ok",status="200"} 12"#,
        r#"append_seconds_count{class="standard"} 8"#,
        r#"sessions{operation="append_session",protocol="s2s"} 0"#,
        "appended_bytes_total 70",
        "read_bytes_total 120",
    ];
    shows(&node, &samples).await;
}

#[tokio::test]
async fn refusals_count_by_limit() {
    let rules = "[basins.'*']\nstreams = 1\nsessions = 1\nappend-batches = 1";
    let (node, _file) = limits::node(rules);
    let api = Api::on(&node).await;
    let path = api.stream().await;
    api.post("/streams", json!({"stream": "second"}))
        .await
        .expect(403);
    let h2 = api.h2();
    let _first = h2.append_session(&path).await;
    assert!(api.read_session(&path).await.is_err());
    while api.post(&path, json!({"records": [{"body": "x"}]})).await.status == 200 {}
    let samples = [
        r#"limit_refusals_total{limit="streams"} 1"#,
        r#"limit_refusals_total{limit="sessions"} 1"#,
        r#"limit_refusals_total{limit="append-batches"} 1"#,
        r#"limit_refusals_total{limit="append-bytes"} 0"#,
        r#"responses_total{code="rate_limited",status="429"} 2"#,
    ];
    shows(&node, &samples).await;
}

#[tokio::test]
async fn refused_tokens_are_counted_and_logged_without_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("access.log");
    let node = access_tokens::node(|settings| settings.access_log = Some(log.clone()));
    let root = operator_of(&node).await;
    let path = root.stream().await;
    let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "ops": ["append"]});
    let secret = issue(&root, json!({"id": "writer", "scope": scope})).await;
    let writer = with(&root, &secret);
    writer.append(&path, &["confidential"]).await;
    writer.get(&path).await.expect(403);
    with(&root, "a-wrong-secret").get(&path).await.expect(401);
    for _ in 0..2 {
        Api::at(node.addr).get("/basins").await.expect(401);
    }
    let samples = [
        r#"auth_refusals_total{reason="missing"} 2"#,
        r#"auth_refusals_total{reason="invalid"} 1"#,
        r#"auth_refusals_total{reason="scope"} 1"#,
        r#"requests_total{operation="list_basins",protocol="http1",code="authn",status="401"} 2"#,
    ];
    shows(&node, &samples).await;
    node.stop().await;

    let text = std::fs::read_to_string(&log).unwrap();
    for hidden in [secret.as_str(), "a-wrong-secret", "confidential"] {
        assert!(!text.contains(hidden), "{text}");
    }
    let summary = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap();
        assert_eq!(line["client"], "127.0.0.1");
        let fields = ["token", "operation", "stream", "status", "appended_bytes"];
        Value::from_iter(fields.map(|field| line[field].clone()))
    };
    let lines: Vec<Value> = text.lines().map(summary).collect();
    assert_eq!(lines.len(), 8, "{text}");
    let stream = path.split('/').nth(2).unwrap();
    for expected in [
        json!(["writer", "append", stream, 200, 20]),
        json!(["writer", "read", stream, 403, 0]),
        json!([null, "read", null, 401, 0]),
    ] {
        assert!(lines.contains(&expected), "{expected} is not in\n{text}");
    }
}

/// The rows of `millrace top`, run while `load` repeats.
async fn top(data_dir: &Path, args: &[&str], load: impl AsyncFn()) -> Vec<Value> {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_millrace"));
    command.arg("top").args(args).arg("--json").kill_on_drop(true);
    command.arg("--data-dir").arg(data_dir);
    load().await;
    let output = tokio::select! {
        output = command.output() => output.unwrap(),
        () = async { loop { load().await; } } => unreachable!(),
    };
    assert!(output.status.success(), "{output:?}");
    let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
    shown["rows"].as_array().unwrap().clone()
}

#[tokio::test]
async fn top_names_the_busy_stream_and_a_stranger_adds_no_names() {
    let dir = tempfile::tempdir().unwrap();
    let node = access_tokens::node(|settings| settings.data_dir = Some(dir.path().to_owned()));
    let root = operator_of(&node).await;
    let (busy, quiet) = (root.stream().await, root.stream().await);
    let (stranger, large) = (Api::at(node.addr), "x".repeat(10_000));
    // More names than there are counters.
    let made_up = futures::stream::iter(0..600).for_each_concurrent(8, async |number| {
        let path = format!("/streams/made-up-{number}/records/tail");
        stranger.get(&path).await.expect(401);
    });
    made_up.await;
    let load = async || {
        root.append(&busy, &[large.as_str()]).await;
        root.append(&quiet, &["x"]).await;
        root.get("/streams/absent/records/tail").await.expect(404);
        stranger.get("/streams/absent/records/tail").await.expect(401);
    };
    let names = |rows: &[Value]| Value::from_iter(rows.iter().map(|row| row["name"].clone()));
    let name = |path: &str| format!("{}/{}", root.basin, path.split('/').nth(2).unwrap());

    let streams = top(dir.path(), &["streams", "--by", "appended"], &load).await;
    assert_eq!(names(&streams), json!([name(&busy), name(&quiet)]));
    assert_eq!(top(dir.path(), &["streams"], &load).await.len(), 2);
    let tokens = top(dir.path(), &["tokens"], &load).await;
    assert_eq!(names(&tokens), json!(["root"]));
    let clients = top(dir.path(), &["clients"], &load).await;
    assert_eq!(names(&clients), json!(["127.0.0.1"]));
}

#[tokio::test]
async fn a_watch_repeats_until_its_reader_leaves() {
    let dir = tempfile::tempdir().unwrap();
    let _node = TestNode::start(|settings| settings.data_dir = Some(dir.path().to_owned()));
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_millrace"));
    command
        .args(["top", "clients", "--watch", "--json", "--data-dir"])
        .arg(dir.path());
    let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let watched = async {
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        for _ in 0..2 {
            let line = lines.next_line().await.unwrap().expect("another line");
            let shown: Value = serde_json::from_str(&line).unwrap();
            assert_eq!(shown["rows"], json!([]), "the command is no client of the API");
        }
        drop(lines);
        child.wait().await.unwrap()
    };
    assert!(timeout(PATIENCE, watched).await.expect("an exit").success());
}
