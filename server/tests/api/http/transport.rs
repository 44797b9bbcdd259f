//! Behaviours 4 to 15: what holds for every call.

use std::io::Write;

use millrace_testkit::http_client;
use reqwest::{Method, StatusCode, Version};
use serde_json::{Value, json};

use crate::http::support::{Api, DOMAIN, Reply, TestNode, shared_addr};

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(2));
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).unwrap()
}

#[tokio::test]
async fn api_004_streams_need_a_basin() {
    let api = Api::new().await;
    let get = async |basin: Option<&str>| {
        let mut request = api.client.get(format!("{}/streams", api.base));
        if let Some(basin) = basin {
            request = request.header("s2-basin", basin);
        }
        Reply::of(request).await
    };
    get(None).await.expect_error(400, "bad_header");
    for bad in ["", "UPPER-case", "short"] {
        get(Some(bad)).await.expect_error(400, "bad_header");
    }
    get(Some(&api.basin)).await.expect(200);
}

#[tokio::test]
async fn api_004_the_host_may_name_the_basin() {
    let api = Api::new().await;
    let stream = api.stream().await;
    let host = format!("{}.{DOMAIN}", api.basin);
    for h1_only in [true, false] {
        let builder = http_client::builder().resolve(&host, shared_addr());
        let builder = if h1_only {
            builder.http1_only()
        } else {
            builder.http2_prior_knowledge()
        };
        let client = builder.build().unwrap();
        let base = format!("http://{host}:{}/v1", shared_addr().port());
        Reply::of(client.get(format!("{base}{stream}/tail")))
            .await
            .expect(200);
        let contradicting = client
            .get(format!("{base}/streams"))
            .header("s2-basin", "another-basin");
        Reply::of(contradicting).await.expect_error(400, "bad_header");
        let agreeing = client
            .get(format!("{base}/streams"))
            .header("s2-basin", &api.basin);
        Reply::of(agreeing).await.expect(200);
    }
}

#[tokio::test]
async fn api_006_json_is_what_it_says() {
    let api = Api::new().await;
    let path = api.stream().await;
    for url in ["/streams", "/basins", &path] {
        for body in [
            "",
            "{",
            "[]",
            "null",
            "{\"stream\": 1, \"basin\": 1, \"records\": 1}",
        ] {
            let request = api
                .request(Method::POST, url)
                .header("content-type", "application/json")
                .body(body);
            Reply::of(request).await.expect_error(400, "bad_json");
        }
        let untyped = api.request(Method::POST, url).body("{}");
        Reply::of(untyped).await.expect_error(400, "bad_json");
        let mistyped = api
            .request(Method::POST, url)
            .header("content-type", "text/plain")
            .body("{}");
        Reply::of(mistyped).await.expect_error(400, "bad_json");
    }
    let deep = "[".repeat(10_000);
    let request = api
        .request(Method::POST, &path)
        .header("content-type", "application/json")
        .body(deep);
    Reply::of(request).await.expect_error(400, "bad_json");
}

#[tokio::test]
async fn api_008_unknown_paths_and_methods_are_told_as_errors() {
    let api = Api::new().await;
    for path in [
        "/",
        "/nothing",
        "/streams/a/b",
        "/streams/a/records/head",
        "/basins/",
    ] {
        api.get(path).await.expect_error(404, "bad_path");
    }
    let root = api.base.strip_suffix("/v1").unwrap();
    Reply::of(api.client.get(format!("{root}/v2/basins")))
        .await
        .expect_error(404, "bad_path");
    api.delete("/streams").await.expect_error(405, "bad_path");
}

#[tokio::test]
async fn api_009_compressed_requests_are_accepted() {
    let api = Api::new().await;
    let path = api.stream().await;
    let json = serde_json::to_vec(&json!({"records": [{"body": "x".repeat(5000)}]})).unwrap();
    for (encoding, body) in [
        ("gzip", gzip(&json)),
        ("zstd", zstd(&json)),
        ("identity", json.clone()),
    ] {
        let request = api
            .request(Method::POST, &path)
            .header("content-type", "application/json")
            .header("content-encoding", encoding)
            .body(body);
        Reply::of(request).await.expect(200);
    }
    let wrong = api
        .request(Method::POST, &path)
        .header("content-type", "application/json")
        .header("content-encoding", "gzip")
        .body(json.clone());
    Reply::of(wrong).await.expect_error(400, "bad_json");
    let unknown = api
        .request(Method::POST, &path)
        .header("content-type", "application/json")
        .header("content-encoding", "br")
        .body(json);
    Reply::of(unknown).await.expect_error(400, "bad_header");
}

#[tokio::test]
async fn api_010_large_replies_are_compressed_when_asked() {
    let api = Api::new().await;
    let path = api.stream().await;
    api.append(&path, &[&"x".repeat(5000)]).await;
    let url = format!("{path}?seq_num=0");
    let get = async |path: &str, accept: Option<&str>| {
        let request = api.request(Method::GET, path);
        Reply::of(match accept {
            Some(accept) => request.header("accept-encoding", accept),
            None => request,
        })
        .await
        .expect(200)
    };
    let plain = get(&url, None).await;
    assert_eq!(plain.header("content-encoding"), None);
    let gzipped = get(&url, Some("gzip")).await;
    assert_eq!(gzipped.header("content-encoding"), Some("gzip"));
    let mut text = String::new();
    std::io::Read::read_to_string(&mut flate2::read::GzDecoder::new(&gzipped.body[..]), &mut text).unwrap();
    assert_eq!(text.as_bytes(), plain.body);
    let zstandard = get(&url, Some("zstd")).await;
    assert_eq!(zstandard.header("content-encoding"), Some("zstd"));
    assert_eq!(zstd::decode_all(&zstandard.body[..]).unwrap(), plain.body);
    let small = get(&format!("{path}/tail"), Some("gzip, zstd")).await;
    assert_eq!(small.header("content-encoding"), None);
}

#[tokio::test]
async fn api_011_bodies_are_bounded_before_and_after_decompression() {
    let api = Api::new().await;
    let path = api.stream().await;
    let big = vec![b' '; 512 * 1024 * 1024];
    let (gzip, zstd) = (gzip(&big), zstd(&big));
    drop(big);
    assert!(gzip.len() < 4 * 1024 * 1024 && zstd.len() < 1024 * 1024);
    for (encoding, body) in [
        ("gzip", gzip),
        ("zstd", zstd),
        ("identity", vec![b' '; 2 * 1024 * 1024 + 1]),
    ] {
        for (content_type, code) in [
            ("application/json", "bad_json"),
            ("application/protobuf", "bad_proto"),
        ] {
            let request = api
                .request(Method::POST, &path)
                .header("content-type", content_type)
                .header("content-encoding", encoding)
                .body(body.clone());
            Reply::of(request).await.expect_error(400, code);
        }
    }
    // A length that is not announced.
    let chunks = futures::stream::iter((0..40).map(|_| Ok::<_, std::io::Error>(vec![b' '; 64 * 1024])));
    let request = api
        .request(Method::POST, &path)
        .header("content-type", "application/json")
        .body(reqwest::Body::wrap_stream(chunks));
    Reply::of(request).await.expect_error(400, "bad_json");
}

#[tokio::test]
async fn api_013_health_metrics_and_ping() {
    let api = Api::new().await;
    let root = api.base.strip_suffix("/v1").unwrap();
    for path in ["/health", "/ping"] {
        let reply = Reply::of(api.client.get(format!("{root}{path}")))
            .await
            .expect(200);
        assert_eq!(reply.body, "OK");
    }
    let metrics = Reply::of(api.client.get(format!("{root}/metrics")))
        .await
        .expect(200);
    assert!(
        metrics
            .header("content-type")
            .unwrap()
            .starts_with("text/plain; version=0.0.4")
    );
}

#[tokio::test]
async fn api_014_every_call_works_over_http_2() {
    let api = Api::new().await.h2();
    let path = api.stream().await;
    api.append(&path, &["over h2"]).await;
    let response = api
        .request(Method::GET, &format!("{path}?seq_num=0"))
        .send()
        .await
        .unwrap();
    assert_eq!(response.version(), Version::HTTP_2);
    assert_eq!(
        response.json::<Value>().await.unwrap()["records"][0]["body"],
        "over h2"
    );
}

#[tokio::test]
async fn api_014_tls_offers_both_versions() {
    let node = TestNode::start(|settings| settings.tls_self = Some(true));
    for (h1_only, version) in [(true, Version::HTTP_11), (false, Version::HTTP_2)] {
        let builder = http_client::builder().danger_accept_invalid_certs(true);
        let builder = if h1_only { builder.http1_only() } else { builder };
        let url = format!("https://localhost:{}/v1/basins", node.addr.port());
        let response = builder.build().unwrap().get(url).send().await.unwrap();
        assert_eq!((response.status(), response.version()), (StatusCode::OK, version));
    }
}

/// What stands between client and node adds headers that are there already.
#[tokio::test]
async fn of_a_header_that_is_given_twice_the_first_counts() {
    let api = Api::with_config(json!({"create_stream_on_append": true})).await;
    let path = api.stream().await;
    let record = json!({"records": [{"body": "eA=="}]}).to_string();
    let append = api
        .request(Method::POST, &path)
        .header("s2-basin", "another-basin")
        .header("content-type", "application/json")
        .header("content-type", "text/plain")
        .header("content-encoding", "gzip")
        .header("content-encoding", "gzip")
        .header("s2-format", "base64")
        .header("s2-format", "raw")
        .body(gzip(record.as_bytes()));
    Reply::of(append).await.expect(200);
    assert_eq!(api.bodies(&format!("{path}?seq_num=0")).await, ["x"]);

    let create = |token: &'static str| {
        let request = api
            .request(Method::POST, "/streams")
            .json(&json!({"stream": "s"}));
        request
            .header("s2-request-token", token)
            .header("s2-request-token", "second")
    };
    Reply::of(create("first")).await.expect(201);
    Reply::of(create("first")).await.expect(201);
    Reply::of(create("other")).await.expect(409);

    let configured = api
        .request(Method::POST, "/streams/t/records")
        .header("s2-stream-config", r#"{"retention_policy": {"age": 5}}"#)
        .header("s2-stream-config", r#"{"retention_policy": {"age": 6}}"#);
    Reply::of(configured.json(&json!({"records": [{"body": "x"}]})))
        .await
        .expect(200);
    let config = api.get("/streams/t").await.expect(200).json();
    assert_eq!(config["retention_policy"]["age"], 5);

    let resumed = api
        .request(Method::GET, &format!("{path}?seq_num=0&count=1"))
        .header("accept", "text/event-stream")
        .header("last-event-id", "0,1,9")
        .header("last-event-id", "x");
    Reply::of(resumed).await.expect(204);
}

#[tokio::test]
async fn a_reply_is_in_the_first_type_that_we_serve() {
    let api = Api::new().await;
    let path = api.stream().await;
    api.append(&path, &["x"]).await;
    let (json, events, protobuf) = ("application/json", "text/event-stream", "application/protobuf");
    for (accept, expected) in [
        ("application/json, text/event-stream", json),
        ("text/event-stream, application/json", events),
        ("application/json;q=0.1, text/event-stream", events),
        ("text/event-stream;q=0.5, application/json;q=0.9", json),
        ("text/html, application/protobuf, application/json", protobuf),
        ("application/json, application/protobuf", json),
        ("*/*, text/event-stream", events),
    ] {
        let request = api
            .request(Method::GET, &format!("{path}?seq_num=0&count=1"))
            .header("accept", accept);
        let reply = Reply::of(request).await.expect(200);
        assert_eq!(reply.header("content-type"), Some(expected), "{accept}");
    }
}

#[tokio::test]
async fn scripts_of_loopback_origins_may_call_and_others_only_with_a_star() {
    let (local, foreign) = ("http://localhost:3000", "https://app.example");
    let open = TestNode::start(|settings| settings.cors_origins = Some("*".into()));
    for (addr, origin, allowed) in [
        (shared_addr(), local, Some(local)),
        (shared_addr(), foreign, None),
        (shared_addr(), "null", None),
        (open.addr, foreign, Some("*")),
    ] {
        let request = |method| Api::at(addr).request(method, "/basins").header("origin", origin);
        let preflight = request(Method::OPTIONS)
            .header("access-control-request-method", "PATCH")
            .header("access-control-request-headers", "authorization,s2-basin");
        let reply = Reply::of(preflight).await.expect(200);
        assert_eq!(reply.header("access-control-allow-origin"), allowed);
        assert_eq!(reply.header("access-control-allow-methods"), Some("PATCH"));
        assert_eq!(
            reply.header("access-control-allow-headers"),
            Some("authorization,s2-basin")
        );
        assert_eq!(reply.header("access-control-allow-credentials"), None);
        let reply = Reply::of(request(Method::GET)).await;
        assert_eq!(reply.header("access-control-allow-origin"), allowed);
        if allowed.is_none() {
            reply.expect_error(403, "permission_denied");
            continue;
        }
        let exposed = reply.header("access-control-expose-headers").unwrap();
        assert!(exposed.contains("s2-provision-result") && exposed.contains("retry-after-ms"));
    }
    let rebound = Api::at(open.addr).request(Method::GET, "/basins");
    Reply::of(rebound.header("host", "rebound.example"))
        .await
        .expect(200);
}

/// Over TLS a browser speaks HTTP/2, and it sends plain text without a preflight.
#[tokio::test]
async fn a_foreign_page_cannot_call_grpc() {
    let client = http_client::builder().http2_prior_knowledge().build().unwrap();
    let url = format!("http://{}/millrace.v1.AccountService/ListBasins", shared_addr());
    for (origin, status) in [("http://localhost:3000", 200), ("https://app.example", 403)] {
        let request = client.post(&url).header("content-type", "text/plain");
        let response = request.header("origin", origin).body(vec![0; 5]).send().await;
        assert_eq!(response.unwrap().status(), status);
    }
}

#[tokio::test]
async fn listed_origins_may_send_credentials_and_no_others() {
    let node = TestNode::start(|settings| {
        settings.cors_origins = Some("https://app.example,http://localhost:3000".into());
    });
    let api = Api::at(node.addr);
    for (origin, listed) in [
        ("https://app.example", true),
        ("http://localhost:3000", true),
        ("http://app.example", false),
        ("null", false),
    ] {
        for method in [Method::GET, Method::OPTIONS] {
            let status = if listed || method == Method::OPTIONS {
                200
            } else {
                403
            };
            let request = api
                .request(method, "/basins")
                .header("origin", origin)
                .header("access-control-request-method", "POST");
            let reply = Reply::of(request).await.expect(status);
            let allowed = reply.header("access-control-allow-origin");
            assert_eq!(allowed, listed.then_some(origin));
            let credentials = reply.header("access-control-allow-credentials");
            assert!(allowed.is_none() || credentials == Some("true"), "{origin}");
        }
    }
}

#[tokio::test]
async fn cors_can_be_switched_off() {
    let node = TestNode::start(|settings| settings.no_cors = Some(true));
    let api = Api::at(node.addr);
    let request = api
        .request(Method::GET, "/basins")
        .header("origin", "http://localhost:3000");
    assert_eq!(
        Reply::of(request)
            .await
            .expect(403)
            .header("access-control-allow-origin"),
        None
    );
}

#[tokio::test]
async fn a_node_without_tokens_answers_only_under_its_own_names() {
    let node = TestNode::start(|settings| settings.cors_origins = Some("https://app.example".into()));
    for (host, path, status) in [
        ("localhost:1", "/v1/basins", 200),
        ("app.example", "/v1/basins", 200),
        ("host.docker.internal:8080", "/v1/basins", 200),
        ("rebound.example", "/v1/basins", 403),
        ("rebound.example", "/metrics", 403),
        ("rebound.example", "/readyz", 200),
    ] {
        let request = Api::at(node.addr).client.get(format!("{}{path}", node.url()));
        Reply::of(request.header("host", host)).await.expect(status);
    }
    let api = Api::new().await;
    let posing = api
        .request(Method::GET, "/basins")
        .header("host", "rebound.example");
    let posing = posing.header("millrace-account-key", "A".repeat(43));
    Reply::of(posing).await.expect_error(502, "hot_server");
    let records = api.stream().await;
    let durable = format!("http://{}/b/{}/v1/stream/s", shared_addr(), api.basin);
    for request in [api.request(Method::POST, &records), api.client.post(durable)] {
        let request = request.json(&json!({"records": [{"body": "a"}]}));
        let reply = Reply::of(request.header("host", "rebound.example")).await;
        reply.expect_error(403, "permission_denied");
    }
}

/// An append with an `Origin` goes through the router, and one without takes the shortcut.
#[tokio::test]
async fn appends_get_the_same_response_with_and_without_an_origin() {
    let api = Api::new().await;
    api.post("/streams", json!({"stream": "a/ü"})).await.expect(201);
    let durable = format!("/b/{}/v1/stream/", api.basin);
    for (path, status, takes_shortcut) in [
        ("/v1/streams/a%2F%C3%BC/records", 412, true),
        ("/v1/streams/a%2F%C3%BC/records?x=1", 412, true),
        ("/v1/streams/a/%C3%BC/records", 404, false),
        ("/v1/streams/missing/records", 404, true),
        ("/v1/streams/%FF/records", 400, false),
        (&format!("{durable}missing"), 404, true),
        (&format!("{durable}%FF"), 400, true),
        (&durable, 404, false),
    ] {
        let request = || {
            let request = api.client.post(format!("http://{}{path}", shared_addr()));
            let batch = json!({"records": [{"body": "a"}], "match_seq_num": 7});
            request.header("s2-basin", &api.basin).json(&batch)
        };
        let plain = Reply::of(request()).await.expect(status);
        let routed = Reply::of(request().header("origin", "http://localhost")).await;
        assert_eq!(
            routed.header("access-control-allow-origin"),
            Some("http://localhost"),
            "{path}"
        );
        let has_cors = plain.header("access-control-expose-headers").is_some();
        assert_eq!(has_cors, !takes_shortcut, "{path}");
        assert_eq!(
            (plain.status, &plain.body),
            (routed.status, &routed.body),
            "{path}"
        );
        for (name, value) in &routed.headers {
            let name = name.as_str();
            if !name.starts_with("access-control-")
                && !["date", "vary", "connection", "keep-alive"].contains(&name)
            {
                assert_eq!(plain.headers.get(name), Some(value), "{path}: {name}");
            }
        }
    }
}
