//! Endpoints that behave unlike Millrace, played by a proxy in front of a node.

use std::convert::Infallible;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use millrace_api::proto::ReadBatch;
use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use prost::Message;
use serde_json::json;
use tokio::net::TcpSocket;

use super::support::{Api, BASIN, Nodes, close, data, ended, failed, fence, spawn, succeeded, trim};

#[derive(Clone, Copy)]
enum Quirk {
    /// Has only S2's routes.
    NoImports,
    /// Says that it has imports, but not the Durable Streams protocol.
    Version3,
    /// Answers as if the creation of the stream `unfinished` were under way.
    Creating,
    /// Has lost records 1 and 2, and ends every read session before its first batch.
    Gap,
    /// Deletes the stream `expiring` when the cut-over asks for its configuration, after it was listed.
    DeletesLate,
    /// Answers as if the token could see only streams that begin with `o`.
    Scoped,
}

/// Returns its URL. It serves until the test ends, and buffers whole bodies, which short sessions allow.
fn proxy(node: &Api, quirk: Quirk) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(64).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let client = http_client::builder().http2_prior_knowledge().build().unwrap();
    let upstream = node.server.url().to_owned();
    let service = service_fn(move |request: Request<Incoming>| {
        let (client, upstream) = (client.clone(), upstream.clone());
        async move {
            let (head, body) = request.into_parts();
            let body = body
                .collect()
                .await
                .map(|body| body.to_bytes())
                .unwrap_or_default();
            let (status, body) = answer(&client, &upstream, quirk, head, body).await;
            Ok::<_, Infallible>(Response::builder().status(status).body(Full::new(body)).unwrap())
        }
    });
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let builder = http2::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(socket), service.clone()));
        }
    });
    url
}

async fn answer(
    client: &reqwest::Client,
    upstream: &str,
    quirk: Quirk,
    head: Parts,
    body: Bytes,
) -> (u16, Bytes) {
    let path = head.uri.path_and_query().unwrap().as_str();
    let mut url = format!("{upstream}{path}");
    let has_gap = matches!(quirk, Quirk::Gap) && path.contains("/records?");
    match quirk {
        Quirk::NoImports if path.contains("/import") => return (404, Bytes::new()),
        Quirk::Version3 if path == "/v1/import" => return (200, r#"{"imports_enabled": true}"#.into()),
        Quirk::Creating => url = url.replace("/unfinished/export", "/missing/export"),
        Quirk::Gap if has_gap && head.headers.contains_key("content-type") => return (200, Bytes::new()),
        // The count would include the lost records.
        Quirk::Gap if has_gap => url.truncate(url.find("&count=").unwrap()),
        Quirk::DeletesLate if path == "/v1/streams/expiring" => {
            client
                .delete(&url)
                .header("s2-basin", BASIN)
                .send()
                .await
                .unwrap();
        }
        Quirk::Scoped if path == "/v1/streams" => url.push_str("?prefix=o"),
        Quirk::Scoped if path == "/v1/streams/hidden" => {
            return (
                403,
                r#"{"code": "permission_denied", "message": "out of scope"}"#.into(),
            );
        }
        _ => {}
    }
    let request = client.request(head.method, url).headers(head.headers).body(body);
    let response = request.send().await.unwrap();
    let (status, body) = (response.status().as_u16(), response.bytes().await.unwrap());
    if !has_gap || status != 200 {
        return (status, body);
    }
    let mut batch = ReadBatch::decode(body).unwrap();
    batch.records.retain(|record| !matches!(record.seq_num, 1 | 2));
    (status, batch.encode_to_vec().into())
}

#[tokio::test]
async fn a_target_without_imports_keeps_numbers_only_from_zero() {
    let nodes = Nodes::start().await;
    let (source, target) = (&nodes.source, &nodes.target);
    let (from, to) = (source.server.url(), proxy(target, Quirk::NoImports));
    let arrival = json!({"timestamping": {"mode": "arrival"}});
    source.ok(Method::PUT, "streams/orders", arrival).await;
    source.append("orders", &[fence("owner"), data("a")]).await;
    source.append("trimmed", &[data("a"), trim(1)]).await;
    failed(spawn(from, &to, &[]), "can only number from 0; pass --renumber").await;
    assert_eq!(target.get("basins").await["basins"], json!([]));

    succeeded(spawn(from, &to, &["--exclude=my-basin/trimmed"])).await;
    source.append("orders", &[data("b"), trim(1)]).await;
    // Record 0 is gone at the source, but was copied before.
    let finished = succeeded(spawn(from, &to, &["--exclude=my-basin/trimmed", "--finish"])).await;
    assert_eq!(finished["records"], 2);
    nodes.assert_same("orders").await;
    assert!(target.import("orders").await.is_null());
}

#[tokio::test]
async fn a_target_without_close_gets_the_records_before_it_and_no_unfinished_stream() {
    for quirk in [Quirk::NoImports, Quirk::Version3] {
        let nodes = Nodes::start().await;
        let (source, target) = (&nodes.source, &nodes.target);
        source.append("ended", &[json!({"timestamp": 1}), close()]).await;
        source.append("ended", &[trim(0)]).await;
        source.append("empty", &[close()]).await;
        source.append("emptied", &[data("a")]).await;
        source.ok(Method::PUT, "streams/unfinished", json!({})).await;
        let (from, to) = (proxy(source, Quirk::Creating), proxy(target, quirk));
        succeeded(spawn(&from, &to, &[])).await;
        source.append("emptied", &[close()]).await;
        source.append("emptied", &[trim(2)]).await;
        let (success, _, said) = ended(spawn(&from, &to, &["--finish"])).await;
        assert!(
            success && said.matches("the copy is not closed").count() == 3,
            "{said}"
        );
        assert_eq!(target.streams().await, ["emptied", "empty", "ended"]);
        assert_eq!(target.records("ended").await, source.records("ended").await[..1]);
        for stream in target.streams().await {
            target.append(&stream, &[data("b")]).await;
        }
    }
}

#[tokio::test]
async fn a_gap_at_the_source_stops_the_stream_until_it_is_trimmed_away() {
    let nodes = Nodes::start().await;
    let (from, to) = (proxy(&nodes.source, Quirk::Gap), nodes.target.server.url());
    nodes
        .source
        .append("orders", &["a", "b", "c", "d"].map(data))
        .await;
    failed(
        spawn(&from, to, &["--finish"]),
        "`s2 trim s2://my-basin/orders 3`",
    )
    .await;
    assert!(nodes.target.is_closed("orders").await);

    nodes.source.append("orders", &[trim(3)]).await;
    succeeded(spawn(&from, to, &["--finish"])).await;
    nodes.assert_same("orders").await;
}

#[tokio::test]
async fn a_stream_that_expires_while_streams_are_opening_is_removed() {
    let nodes = Nodes::start().await;
    for stream in ["expiring", "orders"] {
        nodes.source.append(stream, &[data("a")]).await;
    }
    // Without automatic creation, only the opening step asks for a copied stream's configuration.
    nodes.source.put_basin(json!({})).await;
    nodes.copy(&[]).await;
    let from = proxy(&nodes.source, Quirk::DeletesLate);
    let finished = succeeded(spawn(&from, nodes.target.server.url(), &["--finish"])).await;
    assert_eq!(finished["removed"], 1);
    nodes.assert_same("orders").await;
    eventually("the target has only that stream", async || {
        nodes.target.streams().await == ["orders"]
    })
    .await;
}

#[tokio::test]
async fn a_gap_after_expired_records_is_skipped() {
    let nodes = Nodes::start().await;
    let old = [1, 2, 3].map(|timestamp: u64| json!({"timestamp": timestamp}));
    nodes.source.append("orders", &old).await;
    nodes.source.append("orders", &[data("d")]).await;
    let from = proxy(&nodes.source, Quirk::Gap);
    succeeded(spawn(&from, nodes.target.server.url(), &["--finish"])).await;
    let originals = nodes.source.records("orders").await;
    assert_eq!(nodes.target.records("orders").await, originals[3..]);
}

#[tokio::test]
async fn a_stream_that_the_token_cannot_see_is_not_taken_for_deleted() {
    let nodes = Nodes::start().await;
    for stream in ["hidden", "orders"] {
        nodes.source.append(stream, &[data("a")]).await;
    }
    nodes.copy(&[]).await;
    let from = proxy(&nodes.source, Quirk::Scoped);
    failed(
        spawn(&from, nodes.target.server.url(), &["--finish"]),
        "use a token that can read it",
    )
    .await;
    assert_eq!(nodes.target.import("hidden").await["verified"], 1);
    assert!(nodes.target.is_closed("orders").await);
}
