//! A process that is started with files and variables as people's programs leave them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Stdio;

use millrace_jepsen::live::process::Process;
use millrace_testkit::collector::Collector;
use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use reqwest::Method;
use tokio::process::Command;

use crate::support::{Server, millrace, run};

/// As Notepad and PowerShell save text.
fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn node(settings: &Path) -> Command {
    let mut command = millrace(&["server", "--config"]);
    command.arg(settings);
    command
}

async fn start(node: &mut Command, dir: &Path) -> Server {
    let process = Process::spawn(node, &dir.join("log")).unwrap();
    Server::ready(process).await.unwrap()
}

#[tokio::test]
async fn a_node_reads_what_windows_saves_and_passes_over_what_is_empty() {
    let dir = tempfile::tempdir().unwrap();
    let (settings, declared) = (dir.path().join("millrace.toml"), dir.path().join("INIT.JSON"));
    let text = format!(
        "# Zürich\ndata-dir = '{}'\nstore = 'memory://'\ninit-file = '{}'\n",
        dir.path().join("data").display(),
        declared.display()
    );
    std::fs::write(&settings, utf16(&text)).unwrap();
    let text = r#"{"$schema": "https://example.com/schema.json", "basins": [{"name": "declared-basin", "config": null}]}"#;
    std::fs::write(&declared, format!("\u{feff}{text}\r\n")).unwrap();

    let mut node = node(&settings);
    node.env("MILLRACE_HTTP_ADDR", "127.0.0.1:0\r")
        .env("MILLRACE_NODE_ID", "")
        .env("MILLRACE_PEERS", "")
        .env("MILLRACE_TLS_CERT", "")
        .env("SOMEBODY", OsStr::from_bytes(b"Z\xfcrich"));
    let node = Process::spawn_with(&mut node, &dir.path().join("stdout"), |it| {
        it.stderr(Stdio::inherit())
    });
    let server = Server::ready(node.unwrap()).await.unwrap();
    assert!(
        server.output().starts_with("listening "),
        "scripts read the first line"
    );
    let (_, basins) = server.api().get("/v1/basins").await.unwrap();
    assert!(basins.contains("declared-basin"), "{basins}");
}

/// A node that is alone, traces everything and stores nothing.
fn tracing_node(dir: &Path) -> Command {
    let settings = dir.join("millrace.toml");
    let data = dir.join("data");
    let text = format!(
        "data-dir = '{}'\nstore = 'memory://'\nhttp-addr = '127.0.0.1:0'\n",
        data.display()
    );
    std::fs::write(&settings, text).unwrap();
    let mut node = node(&settings);
    node.env("MILLRACE_TRACE_RATIO", "1");
    node
}

/// One record, in a trace of its client.
async fn append(server: &Server, traceparent: &str) {
    let api = server.api();
    api.create_basin().await.unwrap();
    let append = api.request(Method::POST, "streams/s/records");
    let records = serde_json::json!({"records": [{"body": "x"}]});
    let sent = append.header("traceparent", traceparent).json(&records).send();
    assert_eq!(sent.await.unwrap().status(), 200);
}

#[tokio::test]
async fn traces_go_where_opentelemetry_is_told_and_the_last_ones_come_with_the_stop() {
    let (dir, collector) = (tempfile::tempdir().unwrap(), Collector::start());
    let mut node = tracing_node(dir.path());
    node.env("OTEL_EXPORTER_OTLP_ENDPOINT", collector.url())
        .env(
            "OTEL_RESOURCE_ATTRIBUTES",
            "service.instance.id=this-one,service.name=other",
        )
        .env("OTEL_SERVICE_NAME", "streams");
    let server = start(&mut node, dir.path()).await;
    append(&server, "00-00000000000000000000000000000007-0000000000000008-01").await;
    let log = server.stop().await.unwrap();
    let trace = collector.trace(7);
    let below = |names: &str| format!("append@this-one{names}");
    let expected = [
        "",
        "/acknowledgement@this-one",
        "/chunk@this-one",
        "/chunk@this-one/put@this-one",
        "/queue@this-one",
        "/room@this-one",
    ];
    assert_eq!(trace.paths(), expected.map(below), "{log}");
    assert_eq!(trace.services(), ["streams".to_owned()].into());
}

#[tokio::test]
async fn a_collector_that_is_not_there_is_told_of_once() {
    let dir = tempfile::tempdir().unwrap();
    // Nobody listens there any more.
    let collector = Collector::start().url();
    let server = start(
        tracing_node(dir.path()).env("MILLRACE_OTLP", collector),
        dir.path(),
    )
    .await;
    let lost = async || {
        server
            .api()
            .metric("trace_spans_dropped_total ")
            .await
            .expect("a counter")
    };
    for _ in 0..2 {
        let before = lost().await;
        append(&server, "").await;
        eventually("spans are dropped", async || lost().await > before).await;
    }
    let log = server.stop().await.unwrap();
    assert_eq!(log.matches("failed to export traces").count(), 1, "{log}");
}

#[tokio::test]
async fn an_operator_who_has_lost_every_token_gets_another_from_the_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let (settings, data_dir) = (dir.path().join("millrace.toml"), dir.path().join("data"));
    let lines = format!(
        "data-dir = '{}'\nhttp-addr = '127.0.0.1:0'\nauth = 'tokens'",
        data_dir.display()
    );
    std::fs::write(&settings, lines).unwrap();
    let server = start(&mut node(&settings), dir.path()).await;
    let url = server.url();
    let token = async |args: &str| {
        let mut command = millrace(&["token"]);
        run(command.args(args.split(' ')).arg("--data-dir").arg(&data_dir)).await
    };
    let status = async |token: &str| {
        let request = http_client::new()
            .get(format!("{url}/v1/basins"))
            .bearer_auth(token.trim());
        request.send().await.unwrap().status().as_u16()
    };

    let root = std::fs::read_to_string(data_dir.join("root-token")).unwrap();
    assert_eq!(status(&root).await, 200);
    let log = server.output();
    assert!(log.contains("root-token") && !log.contains(root.trim()), "{log}");
    token("revoke root").await.assert_ok();
    assert_eq!(status(&root).await, 401);

    let again = token("issue again --ops list-basins --expires-in 1h")
        .await
        .stdout;
    assert_eq!((again.lines().count(), status(&again).await), (1, 200));
    let listed = token("list").await.stdout;
    assert!(
        listed.contains("again") && listed.contains("list-basins") && !listed.contains("root"),
        "{listed}"
    );
    let json = token("list --json").await.json();
    assert_eq!(json["access_tokens"][0]["id"], "again");

    let team = token("issue team --basins =team-aaaa").await;
    let revoke = http_client::new().delete(format!("{url}/v1/access-tokens/again"));
    let refused = revoke.bearer_auth(team.stdout.trim()).send().await.unwrap();
    assert_eq!(refused.status(), 403);
    assert_eq!(token("revoke team --cascade").await.stdout, "tokens revoked: 1\n");

    assert_eq!(
        token("revoke root").await.assert_fails("does not exist").code,
        Some(1)
    );
    let elsewhere = run(millrace(&["token", "list", "--data-dir"]).arg(dir.path())).await;
    elsewhere.assert_fails("--data-dir");
}

#[tokio::test]
async fn a_node_that_others_reach_warns_that_it_asks_for_no_tokens() {
    let dir = tempfile::tempdir().unwrap();
    for (addr, warns) in [("0.0.0.0:0", true), ("127.0.0.1:0", false)] {
        let settings = dir.path().join("millrace.toml");
        let data_dir = dir.path().join("data");
        let lines = format!(
            "data-dir = '{}'\nhttp-addr = '{addr}'\nauth = 'none'\nlog = 'warn'",
            data_dir.display()
        );
        std::fs::write(&settings, lines).unwrap();
        let log = start(&mut node(&settings), dir.path())
            .await
            .stop()
            .await
            .unwrap();
        assert_eq!(log.contains("anyone who can reach"), warns, "{log}");
    }
}

#[tokio::test]
async fn a_node_exits_if_its_data_directory_or_store_is_replaced_or_emptied() {
    for script in [
        "mv data saved; mkdir data; touch data/lock",
        "rm -rf data/*",
        "rm -rf store",
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut node = millrace(&["server", "--http-addr=127.0.0.1:0", "--data-dir"]);
        node.arg(dir.path().join("data"));
        node.arg(format!("--store=file://{}/store", dir.path().display()));
        let server = start(&mut node, dir.path()).await;
        let mut shell = Command::new("sh");
        shell
            .args(["-c", script])
            .current_dir(&dir)
            .status()
            .await
            .unwrap();
        eventually("it exits", async || server.output().contains("so the node exits")).await;
    }
}
