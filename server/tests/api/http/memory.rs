//! What a client can make a node hold, and when its token is looked at.

use millrace_testkit::wait::eventually;
use std::time::Duration;

use futures::future::join_all;
use millrace_api::proto;
use millrace_testkit::http_client;
use prost::Message;
use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Method, StatusCode};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::http::access_tokens::{node, operator_of};
use crate::http::support::{Api, PATIENCE, Reply, TestNode, events_through, open};

const MIB: u64 = 1024 * 1024;

/// The secret of a token with this ID, which may do these operations everywhere.
async fn issue(operator: &Api, id: &str, ops: &[&str]) -> String {
    let all = json!({"prefix": ""});
    let scope = json!({"basins": all, "streams": all, "access_tokens": all, "ops": ops});
    let issued = operator
        .post("/access-tokens", json!({"id": id, "scope": scope}))
        .await;
    issued.expect(201).json()["access_token"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Over one HTTP/2 connection, on which the node can send little that is not read.
pub fn over_h2(api: &Api, token: &str) -> Api {
    let headers = HeaderMap::from_iter([(AUTHORIZATION, format!("Bearer {token}").parse().unwrap())]);
    let client = http_client::builder()
        .http2_prior_knowledge()
        .http2_initial_stream_window_size(64 * 1024)
        .http2_initial_connection_window_size(64 << 20)
        .default_headers(headers);
    Api {
        client: client.build().unwrap(),
        ..api.clone()
    }
}

/// A connection on which the head of a request with a JSON body of this length was sent.
#[allow(clippy::disallowed_methods)] // A client, not the node.
async fn begin(node: &TestNode, api: &Api, token: &str, request: &str, len: usize) -> TcpStream {
    let head = format!(
        "{request} HTTP/1.1\r\nhost: test\r\nauthorization: Bearer {token}\r\ns2-basin: {}\r\n\
         content-type: application/json\r\ncontent-length: {len}\r\nexpect: 100-continue\r\n\r\n",
        api.basin
    );
    let mut socket = TcpStream::connect(node.addr).await.unwrap();
    socket.write_all(head.as_bytes()).await.unwrap();
    socket
}

/// The status of the next response. It is 100 once the node has begun to read the body.
async fn status(socket: &mut TcpStream) -> u16 {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(timeout(PATIENCE, socket.read_u8()).await.unwrap().unwrap());
    }
    String::from_utf8_lossy(&head[9..12]).parse().unwrap()
}

async fn held(node: &TestNode, operator: &Api, budget: &str) -> u64 {
    let metrics = Reply::of(operator.client.get(node.metrics_url())).await;
    let text = String::from_utf8_lossy(&metrics.expect(200).body).into_owned();
    let name = format!("millrace_client_memory_bytes{{budget=\"{budget}\"}} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&name));
    value.expect("the metric").parse().unwrap()
}

async fn until_held(node: &TestNode, operator: &Api, budget: &str, is_reached: impl Fn(u64) -> bool) {
    eventually(budget, async || is_reached(held(node, operator, budget).await)).await;
}

#[tokio::test]
async fn a_token_that_is_revoked_while_the_body_arrives_changes_nothing() {
    let node = node(|_| {});
    let operator = operator_of(&node).await;
    let records = operator.stream().await;
    let token = issue(
        &operator,
        "leaked",
        &["append", "issue-access-token", "create-stream"],
    )
    .await;
    let mut begun = Vec::new();
    for (path, body) in [
        (
            "/access-tokens",
            json!({"id": "heir", "scope": {"ops": ["append"]}}),
        ),
        ("/streams", json!({"stream": "late"})),
        (records.as_str(), json!({"records": [{"body": "late"}]})),
    ] {
        let body = body.to_string();
        let mut socket = begin(&node, &operator, &token, &format!("POST /v1{path}"), body.len()).await;
        assert_eq!(status(&mut socket).await, 100);
        begun.push((socket, body));
    }
    operator.delete("/access-tokens/leaked").await.expect(204);
    sleep(Duration::from_millis(2)).await;
    for (mut socket, body) in begun {
        socket.write_all(body.as_bytes()).await.unwrap();
        assert_eq!(status(&mut socket).await, 401, "{body}");
    }
    let tail = operator.get(&format!("{records}/tail")).await.expect(200).json();
    assert_eq!(tail["tail"]["seq_num"], 0);
}

#[tokio::test]
async fn stalled_uploads_hold_what_they_sent_and_not_what_they_announced() {
    let node = node(|_| {});
    let operator = operator_of(&node).await;
    let records = operator.stream().await;
    let token = issue(&operator, "writer", &["append"]).await;
    let mut stalled = Vec::new();
    for _ in 0..100 {
        let mut socket = begin(&node, &operator, &token, &format!("POST /v1{records}"), 6_000_000).await;
        assert_eq!(status(&mut socket).await, 100);
        socket.write_all(&[b' '; 2000]).await.unwrap();
        stalled.push(socket);
    }
    until_held(&node, &operator, "requests", |bytes| bytes > 0).await;
    assert!(held(&node, &operator, "requests").await < MIB);
    operator.append(&records, &[&"x".repeat(500_000)]).await;
    drop(stalled);
    until_held(&node, &operator, "requests", |bytes| bytes == 0).await;
}

/// More is asked for than the client's share holds. What had to wait is read again, and is the same.
#[tokio::test]
async fn responses_that_are_not_read_fill_their_clients_share_and_no_more() {
    const READS: usize = 160;
    let node = node(|_| {});
    let operator = operator_of(&node).await;
    let (records, body) = (operator.stream().await, "x".repeat(1_000_000));
    operator.append(&records, &[&body]).await;
    let reader = over_h2(&operator, &issue(&operator, "reader", &["read"]).await);
    let path = format!("{records}?seq_num=0&count=1");
    let is_share_full = tokio_util::sync::CancellationToken::new();
    let read = async |number: usize| {
        let batch = if number.is_multiple_of(2) {
            let mut session = open(&reader, &path).await;
            is_share_full.cancelled().await;
            session.batch().await
        } else {
            let request = reader.request(Method::GET, &path);
            let response = request
                .header("accept", "application/protobuf")
                .send()
                .await
                .unwrap();
            is_share_full.cancelled().await;
            if response.status() == StatusCode::BAD_GATEWAY {
                // It may be refused, if this machine is slow enough.
                return;
            }
            proto::ReadBatch::decode(response.bytes().await.unwrap()).unwrap()
        };
        assert!(batch.records.len() == 1 && batch.records[0].body == body);
    };
    let others = async {
        until_held(&node, &operator, "responses", |bytes| bytes > 120 * MIB).await;
        assert!(operator.bodies(&path).await == [body.clone()]);
        assert!(held(&node, &operator, "responses").await < 140 * MIB);
        is_share_full.cancel();
    };
    tokio::join!(join_all((0..READS).map(read)), others);
    until_held(&node, &operator, "responses", |bytes| bytes == 0).await;
}

#[tokio::test]
async fn followers_hold_nothing_at_the_tail_and_a_shared_batch_once() {
    let node = node(|_| {});
    let operator = operator_of(&node).await;
    let records = operator.stream().await;
    let reader = over_h2(&operator, &issue(&operator, "reader", &["read"]).await);
    let mut followers = Vec::new();
    for _ in 0..50 {
        let mut follower = open(&reader, &format!("{records}?seq_num=0")).await;
        assert!(follower.batch().await.records.is_empty());
        followers.push(follower);
    }
    until_held(&node, &operator, "responses", |bytes| bytes == 0).await;
    operator.append(&records, &[&"x".repeat(1_000_000)]).await;
    until_held(&node, &operator, "responses", |bytes| bytes > MIB / 2).await;
    // One that was just sending a heartbeat reads by itself.
    assert!(held(&node, &operator, "responses").await < 25 * MIB);
    for follower in &mut followers {
        assert_eq!(follower.records().await.len(), 1);
    }
    until_held(&node, &operator, "responses", |bytes| bytes == 0).await;
}

#[tokio::test]
async fn followers_of_server_sent_events_share_their_encoding_in_both_protocols() {
    let node = node(|_| {});
    let operator = operator_of(&node).await;
    let records = operator.stream().await;
    let reader = over_h2(&operator, &issue(&operator, "reader", &["read"]).await);
    let name = records
        .trim_start_matches("/streams/")
        .trim_end_matches("/records");
    let durable = format!(
        "{}/b/{}/v1/stream/{name}?offset=now&live=sse",
        node.url(),
        reader.basin
    );
    let s2 = format!("{}{records}?tail_offset=0", reader.base);
    for (url, at_tail, data) in [
        (s2, "event: ping", "event: batch"),
        (durable, "event: control", "event: data"),
    ] {
        let mut followers = Vec::new();
        for _ in 0..50 {
            let request = reader.client.get(&url).header("s2-basin", &reader.basin);
            let mut follower = request
                .header("accept", "text/event-stream")
                .send()
                .await
                .unwrap();
            events_through(&mut follower, at_tail).await;
            followers.push(follower);
        }
        operator.append(&records, &[&"x".repeat(1_000_000)]).await;
        for follower in &mut followers {
            while !follower
                .chunk()
                .await
                .unwrap()
                .unwrap()
                .starts_with(data.as_bytes())
            {}
        }
        // One that was just sending a heartbeat reads by itself.
        assert!(held(&node, &operator, "responses").await < 40 * MIB, "{url}");
        drop(followers);
        until_held(&node, &operator, "responses", |bytes| bytes == 0).await;
    }
}
