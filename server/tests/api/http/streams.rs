//! Streams: names in paths, and malformed configurations.

use serde_json::json;

use crate::http::support::Api;

#[tokio::test]
async fn a_path_with_an_impossible_name_is_refused() {
    let api = Api::new().await;
    for path in [
        "/streams/%2E",
        "/streams/%2E%2E",
        "/streams/%FF",
        &format!("/streams/{}", "x".repeat(513)),
    ] {
        let url = format!("{}{path}", api.base);
        // An URL parser would take the dots away.
        let request = raw_get(&url, &api.basin).await;
        assert!(request.starts_with("HTTP/1.1 400"), "{path}: {request}");
        assert!(request.contains("bad_path"), "{path}: {request}");
    }
}

#[allow(clippy::disallowed_methods)] // The test is the client.
async fn raw_get(url: &str, basin: &str) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let rest = url.strip_prefix("http://").unwrap();
    let (host, path) = rest.split_at(rest.find('/').unwrap());
    let mut stream = tokio::net::TcpStream::connect(host).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\ns2-basin: {basin}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
async fn a_config_may_be_null_but_not_malformed() {
    let api = Api::new().await;
    api.put("/streams/s", json!(null)).await.expect(201);
    let retentions = [json!({"age": -1}), json!({"age": "x"}), json!("forever")];
    let classes = [json!(""), json!("x".repeat(65)), json!(1)];
    for (member, values) in [("retention_policy", retentions), ("storage_class", classes)] {
        for value in values {
            let reply = api.patch("/streams/s", json!({member: value})).await;
            reply.expect_error(400, "bad_json");
        }
    }
    let basin = format!("/basins/{}", api.basin);
    let reply = api.patch(&basin, json!({"stream_cipher": "rot13"})).await;
    reply.expect_error(400, "bad_json");
}
