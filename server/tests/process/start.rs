//! A process that is started with files and variables as people's programs leave them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Stdio;

use millrace_testkit::collector::Collector;
use millrace_testkit::http_client;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};

/// As Notepad and PowerShell save text.
fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn node(settings: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_millrace"));
    command.arg("server").arg("--config").arg(settings);
    command.stdout(Stdio::piped()).kill_on_drop(true);
    command
}

/// The URL that it serves, once it does.
async fn url(node: &mut Child) -> String {
    let mut lines = BufReader::new(node.stdout.take().unwrap()).lines();
    let line = lines.next_line().await.unwrap();
    // It says more, and ends if nobody takes that.
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    let line = line.expect("it says where it listens");
    line.strip_prefix("listening ").expect("a URL").to_owned()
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

    let mut node = node(&settings)
        .env("MILLRACE_HTTP_ADDR", "127.0.0.1:0\r")
        .env("MILLRACE_NODE_ID", "")
        .env("MILLRACE_PEERS", "")
        .env("MILLRACE_TLS_CERT", "")
        .env("SOMEBODY", OsStr::from_bytes(b"Z\xfcrich"))
        .spawn()
        .unwrap();
    let basins = http_client::get(format!("{}/v1/basins", url(&mut node).await))
        .await
        .unwrap();
    let basins = basins.text().await.unwrap();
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
    node.env("MILLRACE_TRACE_RATIO", "1").stderr(Stdio::piped());
    node
}

/// One record, in a trace of its client.
async fn append(url: &str, traceparent: &str) {
    let client = http_client::new();
    let basin = client.put(format!("{url}/v1/basins/some-basin"));
    let config = serde_json::json!({"config": {"create_stream_on_append": true}});
    basin
        .json(&config)
        .send()
        .await
        .unwrap()
        .error_for_status()
        .unwrap();
    let append = client.post(format!("{url}/v1/streams/s/records"));
    let append = append
        .header("s2-basin", "some-basin")
        .header("traceparent", traceparent);
    let records = serde_json::json!({"records": [{"body": "x"}]});
    append
        .json(&records)
        .send()
        .await
        .unwrap()
        .error_for_status()
        .unwrap();
}

/// Stops the node gracefully, and returns its log.
async fn stopped(mut node: Child) -> String {
    let pid = node.id().unwrap().to_string();
    let told = Command::new("kill").args(["-TERM", &pid]).status().await.unwrap();
    assert!(told.success());
    let mut log = String::new();
    node.stderr
        .take()
        .unwrap()
        .read_to_string(&mut log)
        .await
        .unwrap();
    assert!(node.wait().await.unwrap().success(), "{log}");
    log
}

#[tokio::test]
async fn traces_go_where_opentelemetry_is_told_and_the_last_ones_come_with_the_stop() {
    let (dir, collector) = (tempfile::tempdir().unwrap(), Collector::start());
    let mut node = tracing_node(dir.path())
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", collector.url())
        .env(
            "OTEL_RESOURCE_ATTRIBUTES",
            "service.instance.id=this-one,service.name=other",
        )
        .env("OTEL_SERVICE_NAME", "streams")
        .spawn()
        .unwrap();
    append(
        &url(&mut node).await,
        "00-00000000000000000000000000000007-0000000000000008-01",
    )
    .await;
    let log = stopped(node).await;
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
    let mut node = tracing_node(dir.path())
        .env("MILLRACE_OTLP", collector)
        .spawn()
        .unwrap();
    let url = url(&mut node).await;
    let lost = async || {
        let metrics = http_client::get(format!("{url}/metrics")).await.unwrap();
        let metrics = metrics.text().await.unwrap();
        let mut lines = metrics.lines();
        let count = lines.find_map(|line| line.strip_prefix("millrace_trace_spans_dropped_total "));
        count.expect("a counter").parse::<u64>().unwrap()
    };
    for _ in 0..2 {
        let before = lost().await;
        append(&url, "").await;
        while lost().await == before {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    }
    let log = stopped(node).await;
    assert_eq!(log.matches("failed to export traces").count(), 1, "{log}");
}

async fn millrace(data_dir: &Path, args: &[&str]) -> std::process::Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_millrace"));
    command
        .args(args)
        .arg("--data-dir")
        .arg(data_dir)
        .env_remove("MILLRACE_CONFIG");
    command.output().await.unwrap()
}

fn text(output: &[u8]) -> String {
    String::from_utf8(output.to_vec()).unwrap()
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
    let log = std::fs::File::create(dir.path().join("log")).unwrap();
    let mut node = node(&settings).stderr(log).spawn().unwrap();
    let url = url(&mut node).await;
    let status = async |token: &str| {
        let request = http_client::new()
            .get(format!("{url}/v1/basins"))
            .bearer_auth(token.trim());
        request.send().await.unwrap().status().as_u16()
    };

    let root = std::fs::read_to_string(data_dir.join("root-token")).unwrap();
    assert_eq!(status(&root).await, 200);
    let log = std::fs::read_to_string(dir.path().join("log")).unwrap();
    assert!(log.contains("root-token") && !log.contains(root.trim()), "{log}");
    assert!(
        millrace(&data_dir, &["token", "revoke", "root"])
            .await
            .status
            .success()
    );
    assert_eq!(status(&root).await, 401);

    let issued = millrace(
        &data_dir,
        &[
            "token",
            "issue",
            "again",
            "--ops",
            "list-basins",
            "--expires-in",
            "1h",
        ],
    )
    .await;
    let again = text(&issued.stdout);
    assert_eq!((again.lines().count(), status(&again).await), (1, 200));
    let listed = text(&millrace(&data_dir, &["token", "list"]).await.stdout);
    assert!(
        listed.contains("again") && listed.contains("list-basins") && !listed.contains("root"),
        "{listed}"
    );
    let json = text(&millrace(&data_dir, &["token", "list", "--json"]).await.stdout);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["access_tokens"][0]["id"], "again");

    let team = millrace(&data_dir, &["token", "issue", "team", "--basins", "=team-aaaa"]).await;
    let revoke = http_client::new().delete(format!("{url}/v1/access-tokens/again"));
    let refused = revoke
        .bearer_auth(text(&team.stdout).trim())
        .send()
        .await
        .unwrap();
    assert_eq!(refused.status(), 403);
    let revoked = millrace(&data_dir, &["token", "revoke", "team", "--cascade"]).await;
    assert_eq!(text(&revoked.stdout), "tokens revoked: 1\n");

    let missing = millrace(&data_dir, &["token", "revoke", "root"]).await;
    assert_eq!(missing.status.code(), Some(1));
    assert!(text(&missing.stderr).contains("does not exist"));
    let elsewhere = millrace(dir.path(), &["token", "list"]).await;
    assert!(text(&elsewhere.stderr).contains("--data-dir"), "{elsewhere:?}");
}

#[tokio::test]
async fn a_node_that_others_reach_warns_that_it_asks_for_no_tokens() {
    let dir = tempfile::tempdir().unwrap();
    for (addr, warns) in [("0.0.0.0:0", true), ("127.0.0.1:0", false)] {
        let (settings, log) = (dir.path().join("millrace.toml"), dir.path().join("log"));
        let data_dir = dir.path().join("data");
        let lines = format!(
            "data-dir = '{}'\nhttp-addr = '{addr}'\nlog = 'warn'",
            data_dir.display()
        );
        std::fs::write(&settings, lines).unwrap();
        let mut node = node(&settings)
            .stderr(std::fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        url(&mut node).await;
        node.kill().await.unwrap();
        let log = std::fs::read_to_string(&log).unwrap();
        assert_eq!(log.contains("anyone who can reach"), warns, "{log}");
    }
}
