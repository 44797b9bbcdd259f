//! The ports of a process that waits to start, or has few file descriptors.

use std::net::SocketAddr;

use millrace_client::{Client, RetryPolicy};
use millrace_jepsen::live::ports::Ports;
use millrace_jepsen::live::process::Process;
use millrace_testkit::http_client;
use millrace_testkit::wait::{PATIENCE, eventually};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::support::{Api, Node, Server, files, millrace_after};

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
            "--cluster-plain".to_owned(),
        ];
        let store = format!("file://{}/store", dir.path().display());
        let node = Node {
            http_addr: addr(node).to_string(),
            ..Node::on_store(dir.path(), &format!("node-{node}"), store)
        };
        node.with(flags).spawn().unwrap()
    };
    let first = member(0);
    let url = format!("http://{}", addr(0));
    let api = Api::new(&url);
    eventually("the node is alive", async || api.is_ok("/livez").await).await;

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
    assert!(!first.output().contains("listening http"));

    // Connections from before get the API.
    let _second = member(1);
    let state = timeout(PATIENCE, watch.message()).await.unwrap();
    assert_eq!(state.unwrap().unwrap().status(), ServingStatus::Serving);
    basin.create(Default::default()).await.unwrap();

    // The cluster port closes connections that make no call.
    let (mut silent, mut greeting) = (connect(addr(2)).await, connect(addr(2)).await);
    greeting.write_all(b"PRI * HTTP/2.0\r\n").await.unwrap();
    for stream in [&mut silent, &mut greeting] {
        let closed = timeout(PATIENCE, stream.read_to_end(&mut Vec::new())).await;
        assert!(closed.is_ok(), "the connection stays open");
    }
}

#[tokio::test]
async fn idle_connections_do_not_use_up_the_open_files() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::local(dir.path(), "node").with(["--flush-interval=100ms"]);
    let mut limited = node.server(millrace_after("ulimit -Sn 128 && ulimit -Hn 512"));
    let process = Process::spawn(&mut limited, &node.log).unwrap();
    let server = Server::ready(process).await.unwrap();
    let addr = server.url().trim_start_matches("http://").parse().unwrap();

    let mut idle = Vec::new();
    for _ in 0..600 {
        idle.push(connect(addr).await);
    }
    // Each flush opens files.
    let (api, segments) = (server.api(), dir.path().join("node-store/segments"));
    for _ in 0..5 {
        let before = files(&segments);
        api.write("x").await.unwrap();
        eventually("the record is flushed", async || files(&segments) != before).await;
    }
    let log = server.output();
    assert!(log.contains("open files limit of 512"), "{log}");
    assert!(!log.contains("Too many open files"), "{log}");
}
