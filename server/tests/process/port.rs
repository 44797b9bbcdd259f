//! The ports of a process that waits to start, or has few file descriptors.

use std::net::SocketAddr;
use std::time::Duration;

use millrace_client::{Client, RetryPolicy};
use millrace_jepsen::live::ports::Ports;
use millrace_jepsen::live::process::Process;
use millrace_server_base::env::Env;
use millrace_testkit::http_client;
use millrace_testkit::wait::{PATIENCE, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::support::{Api, Node, Server, files, millrace_after};

/// Long enough for a reply that must not come.
const A_WHILE: Duration = Duration::from_millis(700);

#[allow(clippy::disallowed_methods)] // The test is the client.
async fn connect(addr: SocketAddr) -> TcpStream {
    TcpStream::connect(addr).await.unwrap()
}

#[tokio::test]
async fn a_node_that_waits_for_its_peer_is_alive_and_holds_requests_until_it_serves_or_stops() {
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
    let mut first = member(0);
    let url = format!("http://{}", addr(0));
    let api = Api::new(&url);
    eventually("the node is alive", async || api.is_ok("/livez").await).await;

    let http = http_client::new();
    for path in ["/health", "/ping", "/readyz", "/metrics"] {
        let answer = http.get(format!("{url}{path}")).send().await.unwrap();
        assert_eq!(answer.status(), 503, "{path}");
    }
    let once = RetryPolicy {
        attempts_max: 1,
        ..RetryPolicy::default()
    };
    let client = || {
        Client::builder()
            .endpoints([url.clone()])
            .retry(once.clone())
            .build()
            .unwrap()
    };
    let early = client().basin("early-basin").unwrap();
    let create = http
        .post(format!("{url}/v1/basins"))
        .json(&json!({"basin": "early-basin"}));
    let events = http
        .get(format!("{url}/v1/streams/s/records"))
        .header("accept", "text/event-stream");
    let stop = async {
        tokio::time::sleep(A_WHILE).await;
        first.terminate().await.unwrap()
    };
    let (refused, events, error, status) = tokio::join!(
        create.send(),
        events.send(),
        early.create(Default::default()),
        stop
    );
    let (refused, events, error) = (refused.unwrap(), events.unwrap(), error.unwrap_err());
    assert!(status.success());
    assert_eq!(refused.status(), 502);
    assert_eq!(refused.json::<Value>().await.unwrap()["code"], "hot_server");
    assert_eq!(events.status(), 200, "a browser gives up after any other status");
    assert!(events.text().await.unwrap().contains("hot_server"));
    assert_eq!(error.code(), Some("unavailable"));
    assert!(error.retryable() && !error.may_have_happened(), "{error}");

    let (began, first) = (tokio::time::Instant::now(), member(0));
    eventually("the node is alive", async || api.is_ok("/livez").await).await;
    let basin = client().basin("early-basin").unwrap();
    let mut held = Box::pin(basin.create(Default::default()));
    let abandoned = http.put(format!("{url}/v1/basins/abandoned-basin"));
    abandoned.timeout(A_WHILE / 2).send().await.unwrap_err();
    timeout(A_WHILE, &mut held).await.unwrap_err();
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
    match held.await {
        // On a slow machine, the start can outlast the hold.
        Err(error) if !error.may_have_happened() && began.elapsed() > 20 * A_WHILE => {}
        held => drop(held.unwrap()),
    }
    assert_eq!(api.get("/v1/basins/abandoned-basin").await.unwrap().0, 404);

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

#[tokio::test]
async fn a_request_that_arrives_while_a_stopping_node_is_paused_is_served() {
    const REQUEST: &[u8] = b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let dir = tempfile::tempdir().unwrap();
    let server = Node::local(dir.path(), "node").start().await.unwrap();
    let addr: SocketAddr = server.url().strip_prefix("http://").unwrap().parse().unwrap();
    let mut idle = connect(addr).await;
    idle.write_all(REQUEST).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"alive\n") {
        response.push(idle.read_u8().await.unwrap());
    }
    server.signal(Signal::TERM).unwrap();
    let began = tokio::time::Instant::now();
    while Env::system().network.connect(&addr.to_string()).await.is_ok() {}
    tokio::time::sleep(A_WHILE / 10).await;
    server.signal(Signal::STOP).unwrap();
    let is_in_time = began.elapsed() < A_WHILE / 2;
    let sent = idle.write_all(REQUEST).await;
    tokio::time::sleep(A_WHILE).await;
    server.signal(Signal::CONT).unwrap();
    let mut response = String::new();
    let received = idle.read_to_string(&mut response).await;
    // A slow test may come after the node has closed its idle connections.
    assert!(
        response.ends_with("alive\n") || !is_in_time,
        "{sent:?} {received:?} {response}"
    );
}
