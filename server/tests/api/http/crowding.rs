//! Clients that hold connections and sessions without using them, beside one that behaves.

use std::io::Write;
use std::time::Duration;

use futures::future::select_all;
use millrace_testkit::http_client;
use reqwest::Method;
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::http::access_tokens::{node, operator_of};
use crate::http::support::{Api, PATIENCE, TestNode, input};

const HTTP2_OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

#[allow(clippy::disallowed_methods)] // The test is the client.
async fn send(node: &TestNode, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(node.addr).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream
}

/// Issues a token that may only read, and returns a request for server-sent events with it.
async fn events_request(api: &Api, id: &str, path: &str) -> Vec<u8> {
    let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "ops": ["read"]});
    let issued = api
        .post("/access-tokens", json!({"id": id, "scope": scope}))
        .await;
    let issued = issued.expect(201).json();
    let (token, basin) = (issued["access_token"].as_str().unwrap(), &api.basin);
    let head = format!(
        "GET /v1{path}?seq_num=0 HTTP/1.1\r\nhost: x\r\ns2-basin: {basin}\r\n\
         authorization: Bearer {token}\r\naccept: text/event-stream\r\n\r\n"
    );
    head.into_bytes()
}

async fn session(node: &TestNode, request: &[u8]) -> TcpStream {
    let mut stream = send(node, request).await;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

/// Resolves when the node has closed the connection.
async fn closed(mut stream: TcpStream) {
    // A reset is as good as a close.
    let _ = stream.read_to_end(&mut Vec::new()).await;
}

fn node_with_one_session() -> (TestNode, NamedTempFile) {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(b"[basins.'*']\nsessions = 1").unwrap();
    let path = file.path().to_owned();
    (node(|settings| settings.limits = Some(path)), file)
}

/// Counts tries, not time: a slow machine only gives the node longer. Together they take less than the first heartbeat
/// that could fail, or the deadline for a stalled reader.
async fn session_is_free_soon(api: &Api, path: &str) {
    for _ in 0..40 {
        match api.read_session(&format!("{path}?tail_offset=0")).await {
            Ok(_) => return,
            Err(refused) => drop(refused.expect_error(429, "rate_limited")),
        }
        sleep(Duration::from_millis(100)).await;
    }
    panic!("the session still counts");
}

#[tokio::test]
#[ignore = "slow"]
async fn probes_and_other_tenants_get_past_idle_connections_and_sessions() {
    let node = node(|settings| settings.connections_max = Some(8));
    let api = operator_of(&node).await;
    let path = api.stream().await;
    let mut appends = api.append_session(&path).await;

    let request = events_request(&api, "greedy", &path).await;
    let (mut sessions, mut idle) = (Vec::new(), Vec::new());
    for _ in 0..12 {
        sessions.push(Box::pin(closed(session(&node, &request).await)));
        idle.push(closed(send(&node, HTTP2_OPENING).await));
        idle.push(closed(send(&node, b"").await));
    }
    let probe = http_client::get(format!("{}/livez", node.url())).await;
    assert_eq!(probe.unwrap().status(), 200);

    let evicted = async {
        futures::future::join_all(idle).await;
        while sessions.len() > 7 {
            sessions = select_all(sessions).await.2;
        }
    };
    timeout(PATIENCE, evicted).await.expect("the node makes room");
    appends.submit(&input(&["still here"])).await;
    assert_eq!(appends.ack().await.end.unwrap().seq_num, 1);
}

#[tokio::test]
async fn an_http2_connection_without_requests_is_closed() {
    let node = TestNode::start(|settings| settings.http_idle_timeout = Some(Duration::from_secs(1)));
    let mut stream = send(&node, HTTP2_OPENING).await;
    let goaway = async {
        loop {
            let mut head = [0; 9];
            stream.read_exact(&mut head).await.expect("GOAWAY comes first");
            let len = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; len as usize];
            stream.read_exact(&mut payload).await.unwrap();
            if head[3] == 7 {
                return payload;
            }
        }
    };
    let goaway = timeout(PATIENCE, goaway).await.unwrap();
    assert_eq!(goaway[4..], [0; 4], "NO_ERROR");
}

#[tokio::test]
async fn a_closed_session_is_free_before_its_next_heartbeat() {
    let (node, _limits) = node_with_one_session();
    let api = operator_of(&node).await;
    let path = api.stream().await;
    let mut stream = session(&node, &events_request(&api, "page", &path).await).await;
    // Closing with unread input would reset the connection, which is easier to notice.
    let mut received = Vec::new();
    while !received.ends_with(b"\n\n\r\n") {
        assert_ne!(stream.read_buf(&mut received).await.unwrap(), 0);
    }
    drop(stream);
    session_is_free_soon(&api, &path).await;
}

#[tokio::test]
async fn a_revoked_session_is_free_although_its_client_does_not_read() {
    let (node, _limits) = node_with_one_session();
    let api = operator_of(&node).await;
    let path = api.stream().await;
    let body = "x".repeat(1_000_000);
    // More than the buffers of both sides hold.
    for _ in 0..32 {
        api.append(&path, &[&body]).await;
    }
    let _stream = session(&node, &events_request(&api, "deaf", &path).await).await;
    sleep(Duration::from_secs(1)).await;
    let revoked = api.request(Method::DELETE, "/access-tokens/deaf").send().await;
    assert_eq!(revoked.unwrap().status(), 204);
    session_is_free_soon(&api, &path).await;
}
