//! What proxies, caches, browsers and the protocol's clients rely on in Durable Streams.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use reqwest::Version;
use serde_json::json;

use crate::http::durable::{CLOSE, FORK, JSON, get, offset, producer, send};
use crate::http::support::{Api, Reply, TestNode, events_through};

const RECORD_BYTES_MAX: usize = (1 << 20) - 8;
const BYTES: (&str, &str) = ("content-type", "application/octet-stream");

/// The name, data and ID of each event.
fn events(reply: &Reply) -> Vec<[String; 3]> {
    let text = std::str::from_utf8(&reply.body).unwrap();
    let parse = |event: &str| {
        ["event: ", "data:", "id: "].map(|field| {
            event
                .lines()
                .filter_map(|line| line.strip_prefix(field))
                .collect()
        })
    };
    text.split_terminator("\n\n").map(parse).collect()
}

fn url(api: &Api, name: &str) -> String {
    api.base
        .replace("/v1", &format!("/b/{}/v1/stream/{name}", api.basin))
}

#[tokio::test]
async fn a_read_of_several_pages_has_a_length_where_a_proxy_could_hide_a_cut() {
    let api = Api::new().await;
    let (messages, bytes) = (json!(vec![7; 2500]).to_string(), "x".repeat(2_500_000));
    send(&api, "PUT json", &[JSON], &messages).await.expect(201);
    send(&api, "PUT bytes", &[], &bytes).await.expect(201);
    for (name, body) in [
        ("json", &messages),
        ("bytes", &bytes),
        ("bytes?offset=-1&live=long-poll", &bytes),
    ] {
        let reply = Reply::of(api.client.get(url(&api, name)).version(Version::HTTP_10)).await;
        assert_eq!(
            reply.header("content-length"),
            Some(&*body.len().to_string()),
            "{name}"
        );
        assert!(reply.body == *body, "{name}");
        let (kept, forwarded) = (("connection", "keep-alive"), ("x-forwarded-for", "192.0.2.1"));
        // HAProxy adds no header by default.
        for (headers, is_direct) in [(&[][..], false), (&[kept, forwarded], false), (&[kept], true)] {
            let reply = send(&api, &format!("GET {name}"), headers, "").await;
            let has_length = reply.header("content-length").is_some();
            assert_eq!(has_length, name != "json" && !is_direct, "{name} {headers:?}");
        }
    }
}

#[tokio::test]
async fn a_binary_append_is_one_event_also_after_appends_of_the_largest_record_size() {
    let api = Api::new().await;
    let sizes = [RECORD_BYTES_MAX, RECORD_BYTES_MAX, 4_000_000];
    send(&api, "PUT s", &[], "").await.expect(201);
    for size in sizes {
        send(
            &api,
            "POST s",
            &[("content-type", "application/octet-stream")],
            &"x".repeat(size),
        )
        .await
        .expect(204);
        // Appends with the same timestamp may share an event.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    send(&api, "POST s", &[CLOSE], "").await.expect(204);
    let events = events(&get(&api, "s?offset=-1&live=sse").await);
    let data = events.iter().filter(|[name, ..]| name == "data");
    let lengths: Vec<_> = data
        .map(|[_, data, _]| BASE64_STANDARD.decode(data).unwrap().len())
        .collect();
    assert_eq!(lengths, sizes);
}

#[tokio::test]
async fn an_event_source_resumes_after_any_event_and_stops_after_the_last() {
    let (api, line) = (Api::new().await, "GET s?offset=-1&live=sse");
    send(&api, "PUT s", &[JSON, CLOSE], &json!(vec![7; 1500]).to_string())
        .await
        .expect(201);
    let all = events(&send(&api, line, &[], "").await);
    let data = |events: &[[String; 3]]| {
        events
            .iter()
            .filter(|it| it[0] == "data")
            .cloned()
            .collect::<Vec<_>>()
    };
    assert_eq!(data(&all).len(), 2);
    for (at, [.., id]) in all.iter().enumerate() {
        for reply in [
            send(&api, line, &[("last-event-id", id)], "").await,
            send(&api, &format!("{line}&lastEventId={id}"), &[], "").await,
        ] {
            let rest = &all[at + 1..];
            let resumed = events(&reply.expect(if rest.is_empty() { 204 } else { 200 }));
            assert_eq!((data(&resumed), resumed.last()), (data(rest), rest.last()));
        }
    }
    send(&api, line, &[("last-event-id", "7")], "").await.expect(400);
}

#[tokio::test]
async fn a_page_at_an_offset_that_another_fork_could_have_must_be_revalidated() {
    let api = Api::new().await;
    send(&api, "PUT s", &[JSON], "1").await.expect(201);
    let mut at = offset(send(&api, "PUT f", &[FORK], "").await);
    for caching in ["no-cache", "public, max-age=60"] {
        send(&api, "POST f", &[JSON], "2").await.expect(204);
        let page = get(&api, &format!("f?live=long-poll&offset={at}")).await;
        assert_eq!(page.header("cache-control"), Some(caching));
        at = offset(page);
    }
}

#[tokio::test]
async fn a_conflict_that_is_no_gap_does_not_make_a_producer_wait() {
    let api = Api::new().await;
    send(&api, "PUT bytes", &[], "").await.expect(201);
    send(&api, "PUT closed", &[JSON, CLOSE], "").await.expect(201);
    for line in ["POST bytes", "POST closed"] {
        let reply = send(&api, line, &producer("3"), "1").await.expect(409);
        assert_eq!(reply.header("producer-expected-seq"), Some("3"), "{line}");
    }
}

#[tokio::test]
async fn a_source_in_the_default_basin_is_not_taken_for_a_local_stream() {
    let node = TestNode::start(|settings| settings.default_basin = Some("the-default".into()));
    let api = Api::on(&node).await;
    let default = Api {
        basin: "the-default".into(),
        ..api.clone()
    };
    send(&api, "PUT s", &[JSON], "1").await.expect(201);
    send(&api, "PUT unambiguous", &[FORK], "").await.expect(201);
    send(&default, "PUT s", &[JSON], "2").await.expect(201);
    send(&api, "PUT f", &[FORK], "").await.expect(400);
    let source = format!("/b/{}/v1/stream/s", api.basin);
    send(&api, "PUT f", &[(FORK.0, &source)], "").await.expect(201);
    assert_eq!(get(&api, "f").await.json(), json!([1]));
}

#[tokio::test]
async fn every_request_for_a_name_that_forks_hold_says_so() {
    let api = Api::new().await;
    send(&api, "PUT s", &[JSON], "1").await.expect(201);
    send(&api, "PUT f", &[FORK], "").await.expect(201);
    send(&api, "DELETE s", &[], "").await.expect(204);
    let import = json!({"origin": "o", "start": {"seq_num": 0, "timestamp": 0}});
    for reply in [
        get(&api, "s").await,
        send(&api, "PUT s", &[], "").await,
        send(&api, "POST s", &[JSON], "2").await,
        api.post("/streams", json!({"stream": "s"})).await,
        api.put("/streams/s", json!({})).await,
        api.patch("/streams/s", json!({})).await,
        api.get("/streams/s").await,
        api.put("/streams/s/import", import).await,
        api.get("/streams/s/records?seq_num=0").await,
        api.get("/streams/s/records/tail").await,
        api.post("/streams/s/records", json!({"records": [{"body": "2"}]}))
            .await,
    ] {
        assert!(
            reply.json()["message"].as_str().unwrap().contains("forks"),
            "{reply:?}"
        );
    }
}

#[tokio::test]
async fn a_follower_at_the_tail_gets_the_same_events_as_a_reader_that_comes_later() {
    let api = Api::new().await;
    let follow = async |name: &str, offset: &str| {
        let url = url(&api, &format!("{name}?offset={offset}&live=sse"));
        api.client.get(url).send().await.unwrap()
    };
    let next = async |response: &mut reqwest::Response| {
        let text = events_through(response, "event: control").await;
        // Each response has its own cursor.
        let parts = text
            .trim_start_matches(":\n\n")
            .trim_end_matches(":\n\n")
            .split(',')
            .filter(|it| !it.contains("streamCursor"));
        parts.collect::<String>()
    };
    for name in ["application/json", "text/plain", "image/png"] {
        let (kind, post) = (("content-type", name), format!("POST {name}"));
        let mut at = offset(send(&api, &format!("PUT {name}"), &[kind], "").await.expect(201));
        let mut followers = [follow(name, &at).await, follow(name, &at).await];
        for follower in &mut followers {
            next(follower).await;
        }
        for (headers, body) in [
            (&[kind][..], "1"),
            (&[kind], " [2,\r\n{\n}]"),
            (&[kind, CLOSE], "3"),
        ] {
            let end = offset(send(&api, &post, headers, body).await.expect(204));
            let expected = next(&mut follow(name, &std::mem::replace(&mut at, end)).await).await;
            for follower in &mut followers {
                assert_eq!(next(follower).await, expected);
            }
        }
    }
}

#[tokio::test]
async fn the_paths_after_a_bare_origin_mean_the_default_basin_unless_a_basin_is_named() {
    let node = TestNode::start(|it| {
        (it.default_basin, it.basin_domain) = (Some("the-default".into()), Some("b.example".into()));
    });
    let api = Api::on(&node).await;
    let alias = |method: &str| {
        let request = api
            .client
            .request(method.parse().unwrap(), format!("{}/streams/a%2Fb", api.base));
        request.header(BYTES.0, BYTES.1)
    };
    Reply::of(alias("PUT").header("stream-ttl", "86400"))
        .await
        .expect(201);
    Reply::of(alias("POST").body("[1]")).await.expect(204);
    assert_eq!(Reply::of(alias("GET")).await.json(), json!([1]));
    let default = Api {
        basin: "the-default".into(),
        ..api.clone()
    };
    assert_eq!(get(&default, "a/b").await.json(), json!([1]));
    for (name, value) in [
        ("s2-basin", api.basin.clone()),
        ("host", format!("{}.b.example", api.basin)),
    ] {
        Reply::of(alias("GET").header(name, value))
            .await
            .expect_error(404, "stream_not_found");
    }
    let bare = api.client.get(api.base.replace("/v1", "/streams/a/b?offset=-1"));
    assert_eq!(Reply::of(bare).await.json(), json!([1]));
    for source in ["/streams/a/b", "/v1/streams/a%2Fb"] {
        let fork = send(&default, "PUT fork", &[("stream-forked-from", source)], "").await;
        fork.expect(201);
        assert_eq!(get(&default, "fork").await.json(), json!([1]));
        send(&default, "DELETE fork", &[], "").await.expect(204);
    }
    let from_sdk = alias("DELETE").header("user-agent", "s2-sdk-rust/0.35.3");
    Reply::of(from_sdk).await.expect(400);
    Reply::of(alias("DELETE")).await.expect(204);
}

#[tokio::test]
async fn a_request_of_s2_without_its_basin_leaves_the_default_basin_alone() {
    let node = TestNode::start(|it| it.default_basin = Some("the-default".into()));
    let api = Api::on(&node).await;
    let request = |method: &str, path: String| {
        let url = format!("{}/{path}", api.base);
        api.client.request(method.parse().unwrap(), url)
    };
    let bytes = request("PUT", "stream/bytes".into());
    let json = request("PUT", "stream/json".into()).header(JSON.0, JSON.1);
    for create in [bytes, json.header("stream-ttl", "86400")] {
        Reply::of(create).await.expect(201);
    }
    for (name, status) in [("bytes", 200), ("json", 200), ("missing", 404)] {
        for method in ["GET", "DELETE", "PUT"] {
            let reply = Reply::of(request(method, format!("streams/{name}"))).await;
            reply.expect_error(400, "bad_header");
        }
        Reply::of(request("HEAD", format!("stream/{name}")))
            .await
            .expect(status);
    }
}

#[tokio::test]
async fn a_client_with_another_root_is_told_the_right_one() {
    let api = Api::new().await;
    for path in ["/streams/runs%2Fr1", "/v1/streams/id", "/other/root"] {
        let refused = Reply::of(api.client.put(api.base.replace("/v1", path))).await;
        assert!(
            refused.json()["message"]
                .as_str()
                .unwrap()
                .contains("/b/BASIN/v1/stream"),
            "{path}"
        );
    }
}

#[tokio::test]
async fn events_forbid_a_proxy_to_compress_them() {
    let api = Api::new().await;
    send(&api, "PUT s", &[JSON, CLOSE], "1").await.expect(201);
    let events = get(&api, "s?offset=-1&live=sse").await;
    assert_eq!(events.header("cache-control"), Some("no-cache, no-transform"));
}

#[tokio::test]
async fn a_log_shipper_creates_its_stream_and_gets_one_message_per_line_only_if_it_asks() {
    let (api, ndjson) = (
        Api::new().await,
        [("content-type", "application/x-ndjson"), ("stream-ttl", "600")],
    );
    let (line, body) = (
        "POST s?create-stream=true&json-lines=true",
        "{\"a\":1}\r\n\n[2]\n",
    );
    for invalid in ["{", "[]"] {
        send(&api, "POST s?create-stream=true", &[JSON], invalid)
            .await
            .expect(400);
    }
    send(&api, line, &ndjson, "\n").await.expect(400);
    for line in ["POST s", "POST s?json-lines=true", "POST s?create-stream=false"] {
        send(&api, line, &ndjson, body).await.expect(404);
    }
    send(&api, "POST s?create-stream=yes", &ndjson, body)
        .await
        .expect(400);
    for reply in futures::future::join_all([(); 3].map(|()| send(&api, line, &ndjson, body))).await {
        reply.expect(204);
    }
    send(&api, "POST s", &ndjson, body).await.expect(409);
    let refused = send(&api, line, &ndjson, "3\nfour\n").await.expect(400);
    assert!(refused.json()["message"].as_str().unwrap().contains("line 2"));
    assert_eq!(
        api.bodies("/streams/s/records?seq_num=0").await,
        ["{\"a\":1}", "[2]"].repeat(3)
    );
    assert_eq!(
        send(&api, "HEAD s", &[], "").await.header("stream-ttl"),
        Some("600")
    );
}

#[tokio::test]
async fn a_post_creates_no_stream_without_the_permission() {
    let node = crate::http::access_tokens::node(|_| {});
    let root = crate::locations::root(&node).new_basin(json!({})).await;
    let all = json!({"prefix": ""});
    let scope = json!({"basins": all, "streams": all, "ops": ["append"]});
    let issue = crate::transport::Call::Http(
        reqwest::Method::POST,
        "/v1/access-tokens",
        json!({"id": "shipper", "scope": scope}),
    );
    let token = format!(
        "Bearer {}",
        root.ok(issue).await["access_token"].as_str().unwrap()
    );
    let api = Api {
        basin: root.basin.clone(),
        ..Api::at(node.addr)
    };
    send(
        &api,
        "POST s?create-stream=true",
        &[JSON, ("authorization", &token)],
        "1",
    )
    .await
    .expect(403);
}

#[tokio::test]
async fn errors_that_share_a_code_have_a_reason() {
    let api = Api::new().await;
    let append = async |body| {
        api.post("/streams/s/records", json!({"records": [{"body": body}]}))
            .await
    };
    let reason = |reply: Reply| reply.json()["reason"].clone();
    send(&api, "PUT s", &[JSON], "").await.expect(201);
    assert_eq!(
        reason(send(&api, "PUT s", &[], "").await.expect(409)),
        "stream_differs"
    );
    assert_eq!(reason(append("text").await), "not_json");
    send(&api, "POST s", &[CLOSE], "").await.expect(204);
    assert_eq!(reason(append("1").await), "stream_closed");
    send(&api, "PUT fork", &[FORK], "").await.expect(201);
    send(&api, "DELETE s", &[], "").await.expect(204);
    assert_eq!(
        reason(api.post("/streams", json!({"stream": "s"})).await),
        "held_by_forks"
    );
    assert_eq!(api.get("/streams/missing").await.json().get("reason"), None);
}

#[tokio::test]
async fn a_character_that_is_split_between_appends_arrives_whole_in_one_event() {
    let (api, text) = (Api::new().await, ("content-type", "text/plain"));
    send(&api, "PUT s", &[text], "").await.expect(201);
    let follow = api.client.get(url(&api, "s?offset=-1&live=sse"));
    let mut response = follow.send().await.unwrap();
    events_through(&mut response, "upToDate").await;
    let mut data = Vec::new();
    for part in [&b"a\xe2"[..], b"\x82", b"\xacb", b"c"] {
        let append = api.client.post(url(&api, "s")).header(text.0, text.1);
        Reply::of(append.body(part)).await.expect(204);
        let received = events_through(&mut response, "upToDate").await;
        data.extend(
            received
                .lines()
                .find_map(|line| line.strip_prefix("data:").map(str::to_owned)),
        );
    }
    assert_eq!(data, ["a", "", "€b", "c"]);
}
