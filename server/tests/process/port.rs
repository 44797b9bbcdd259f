//! The ports of a process that waits to start, or has few file descriptors.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use millrace_client::{Client, RetryPolicy};
use millrace_jepsen::live::ports::Ports;
use millrace_testkit::http_client;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::support::READY_WITHIN;

/// Starts a node after the shell command `before`. Its output goes to `dir/NAME.log`.
fn spawn(before: &str, dir: &Path, name: &str, http: SocketAddr, more: &[String]) -> Child {
    let log = std::fs::File::create(dir.join(format!("{name}.log"))).unwrap();
    Command::new("sh")
        .args(["-c", &format!(r#"{before} && exec "$0" "$@""#)])
        .args([env!("CARGO_BIN_EXE_millrace"), "server", "--data-dir"])
        .arg(dir.join(name))
        .args(["--http-addr", &http.to_string()])
        .args(more)
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

fn log(dir: &Path, name: &str) -> String {
    std::fs::read_to_string(dir.join(format!("{name}.log"))).unwrap()
}

async fn until_ok(url: String) {
    let answered = async {
        while !http_client::get(&url)
            .await
            .is_ok_and(|answer| answer.status() == 200)
        {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(READY_WITHIN, answered).await.expect("200 in time");
}

#[allow(clippy::disallowed_methods)] // The test is the client.
async fn connect(addr: SocketAddr) -> TcpStream {
    TcpStream::connect(addr).await.unwrap()
}

#[tokio::test]
async fn a_node_that_waits_for_its_peer_is_alive_and_refuses_requests_until_it_serves() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::reserve(4).unwrap());
    let addr = |number: usize| SocketAddr::from(([127, 0, 0, 1], ports[number]));
    let member = |node: usize| {
        let flags = [
            format!("--node-id={}", node + 1),
            format!("--cluster-addr={}", addr(2 + node)),
            format!("--peers=1={},2={}", addr(2), addr(3)),
            format!("--store=file://{}/store", dir.path().display()),
            "--cluster-plain".to_owned(),
        ];
        spawn("true", dir.path(), &format!("node-{node}"), addr(node), &flags)
    };
    let _first = member(0);
    let url = format!("http://{}", addr(0));
    until_ok(format!("{url}/livez")).await;

    let http = http_client::new();
    for path in ["/health", "/ping", "/readyz", "/metrics"] {
        let answer = http.get(format!("{url}{path}")).send().await.unwrap();
        assert_eq!(answer.status(), 503, "{path}");
    }
    let create = http.post(format!("{url}/v1/basins"));
    let refused = create
        .json(&json!({"basin": "early-basin"}))
        .send()
        .await
        .unwrap();
    assert_eq!(refused.status(), 502);
    assert_eq!(refused.json::<Value>().await.unwrap()["code"], "hot_server");
    let events = http.get(format!("{url}/v1/streams/s/records"));
    let events = events.header("accept", "text/event-stream").send().await.unwrap();
    assert_eq!(events.status(), 200, "a browser gives up after any other status");
    assert!(events.text().await.unwrap().contains("hot_server"));

    let once = RetryPolicy {
        attempts_max: 1,
        ..RetryPolicy::default()
    };
    let client = Client::builder()
        .endpoints([url.clone()])
        .retry(once)
        .build()
        .unwrap();
    let basin = client.basin("early-basin").unwrap();
    let error = basin.create(Default::default()).await.unwrap_err();
    assert_eq!(error.code(), Some("unavailable"));
    assert!(error.retryable() && !error.may_have_happened(), "{error}");
    let channel = Endpoint::from_shared(url.clone())
        .unwrap()
        .connect()
        .await
        .unwrap();
    let mut health = HealthClient::new(channel);
    let mut watch = health
        .watch(HealthCheckRequest::default())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        watch.message().await.unwrap().unwrap().status(),
        ServingStatus::NotServing
    );
    assert!(!log(dir.path(), "node-0").contains("listening http"));

    // Connections from before get the API.
    let _second = member(1);
    let state = timeout(READY_WITHIN, watch.message()).await.unwrap();
    assert_eq!(state.unwrap().unwrap().status(), ServingStatus::Serving);
    basin.create(Default::default()).await.unwrap();

    // The cluster port closes connections that make no call.
    let (mut silent, mut greeting) = (connect(addr(2)).await, connect(addr(2)).await);
    greeting.write_all(b"PRI * HTTP/2.0\r\n").await.unwrap();
    for stream in [&mut silent, &mut greeting] {
        let closed = timeout(READY_WITHIN, stream.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok(), "the connection stays open");
    }
}

#[tokio::test]
async fn idle_connections_do_not_use_up_the_open_files() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::reserve(1).unwrap());
    let addr = |number: usize| SocketAddr::from(([127, 0, 0, 1], ports[number]));
    let limit = "ulimit -Sn 128 && ulimit -Hn 512";
    let flags = ["--flush-interval=100ms".to_owned()];
    let _node = spawn(limit, dir.path(), "node", addr(0), &flags);
    let url = format!("http://{}", addr(0));
    until_ok(format!("{url}/health")).await;

    let mut idle = Vec::new();
    for _ in 0..600 {
        idle.push(connect(addr(0)).await);
    }
    let http = http_client::new();
    let basin = json!({"basin": "some-basin", "config": {"create_stream_on_append": true}});
    let created = http.post(format!("{url}/v1/basins")).json(&basin).send();
    assert_eq!(
        timeout(READY_WITHIN, created).await.unwrap().unwrap().status(),
        201
    );
    for _ in 0..5 {
        let append = http.post(format!("{url}/v1/streams/s/records"));
        let append = append.header("s2-basin", "some-basin");
        let appended = append.json(&json!({"records": [{"body": "x"}]})).send().await;
        assert_eq!(appended.unwrap().status(), 200);
        sleep(Duration::from_millis(100)).await;
    }
    let log = log(dir.path(), "node");
    assert!(log.contains("open files limit of 512"), "{log}");
    assert!(!log.contains("Too many open files"), "{log}");
}
