//! All of a node's protocols and requests share one budget for compression.

use std::time::Duration;

use millrace_api::grpc::{ReadRequest, read_request::Start};
use prost::Message;
use reqwest::Method;

use crate::cell::Running;
use crate::http::durable::{JSON, KEY, send};
use crate::http::support::{Api, Reply};

const GZIP: (&str, &str) = ("accept-encoding", "gzip");
const LEN: usize = 30_000;

/// Reads the stream `s` in each way that can compress.
async fn response_lengths(api: &Api, key: Option<(&str, &str)>) -> Vec<usize> {
    let read = |coding| {
        let request = api.request(Method::GET, "/streams/s/records?seq_num=0&count=1");
        request.header("accept-encoding", coding)
    };
    let grpc = |method: &str, coding| {
        let message = ReadRequest {
            basin: api.basin.clone(),
            stream: "s".into(),
            start: Some(Start::SeqNum(0)),
            count: Some(1),
            ..ReadRequest::default()
        };
        let head = [0, 0, 0, 0, message.encoded_len() as u8];
        let url = api.base.replace("/v1", "/millrace.v1.StreamService/") + method;
        (api.h2().client.post(url))
            .header("content-type", "application/grpc")
            .header("grpc-encoding", coding)
            .body([&head, &message.encode_to_vec()[..]].concat())
    };
    let mut replies = Vec::new();
    for coding in ["gzip", "zstd"] {
        let session = read(coding).header("content-type", "s2s/proto");
        for request in [
            read(coding),
            session,
            grpc("Read", coding),
            grpc("ReadSession", coding),
        ] {
            let request = key
                .into_iter()
                .fold(request, |it, (name, key)| it.header(name, key));
            replies.push(Reply::of(request).await);
        }
    }
    for line in ["GET s", "GET long"] {
        replies.push(send(api, line, &[&[GZIP], key.as_slice()].concat(), "").await);
    }
    replies.into_iter().map(|it| it.expect(200).body.len()).collect()
}

#[tokio::test]
async fn no_protocol_compresses_once_the_nodes_budget_is_used_up() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(dir.path(), |_| {}).await;
    let api = Api {
        basin: node.basin.to_string(),
        ..Api::at(node.http)
    };
    let text = [("content-type", "text/plain")];
    send(&api, "PUT s", &text, &"x".repeat(LEN)).await.expect(201);
    // Several pages.
    let values = format!("[{}0]", "1234567890,".repeat(LEN / 10));
    let json = [("content-type", "application/json")];
    send(&api, "PUT long", &json, &values).await.expect(201);

    let lengths = response_lengths(&api, None).await;
    assert!(lengths.iter().all(|it| *it < LEN / 10), "{lengths:?}");
    node.frontend.compression_budget.charge(Duration::from_secs(3600));
    let lengths = response_lengths(&api, None).await;
    assert!(lengths.iter().all(|it| *it >= LEN), "{lengths:?}");
    node.stop().await;
}

#[tokio::test]
async fn no_protocol_compresses_an_encrypted_stream() {
    let api = Api::with_config(serde_json::json!({"stream_cipher": "aegis-256"})).await;
    let value = format!("\"{}\"", "x".repeat(LEN));
    for line in ["PUT s", "PUT long"] {
        send(&api, line, &[JSON, KEY], &value).await.expect(201);
    }
    let lengths = response_lengths(&api, Some(KEY)).await;
    assert!(lengths.iter().all(|it| *it > LEN), "{lengths:?}");
}
