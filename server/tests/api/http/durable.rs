//! The Durable Streams protocol where its conformance suite does not look: beside S2's API, with tokens, keys and limits,
//! and across restarts.

use std::process::Command;
use std::time::Duration;

use bytesize::ByteSize;
use millrace_server_node::config::{MetadataMode, Settings};
use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::{Value, json};

use crate::cell::Running;
use crate::http::access_tokens::{issue, node, operator_of, with};
use crate::http::limits;
use crate::http::support::{Api, Reply, TestNode, input, open};
use crate::in_process::durable::leave_unfinished;

type Header<'a> = (&'a str, &'a str);

pub const JSON: Header = ("content-type", "application/json");
pub const CLOSE: Header = ("stream-closed", "true");
pub const FORK: Header = ("stream-forked-from", "/v1/stream/s");
pub const KEY: Header = (
    "s2-encryption-key",
    "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=",
);

/// `line` is a method and a stream's name.
pub async fn send(api: &Api, line: &str, headers: &[Header<'_>], body: &str) -> Reply {
    let (method, name) = line.split_once(' ').unwrap();
    let url = api
        .base
        .replace("/v1", &format!("/b/{}/v1/stream/{name}", api.basin));
    let request = api
        .client
        .request(method.parse().unwrap(), url)
        .body(body.to_owned());
    Reply::of(
        headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, *value)),
    )
    .await
}

pub async fn get(api: &Api, name: &str) -> Reply {
    send(api, &format!("GET {name}"), &[], "").await
}

pub fn producer(seq: &str) -> [Header<'_>; 4] {
    [
        JSON,
        ("producer-id", "p"),
        ("producer-epoch", "0"),
        ("producer-seq", seq),
    ]
}

pub fn offset(reply: Reply) -> String {
    reply.header("stream-next-offset").unwrap().to_owned()
}

async fn trim(api: &Api, point: char) {
    let record = json!({"headers": [["", "trim"]], "body": format!("\0\0\0\0\0\0\0{point}")});
    api.post("/streams/s/records", json!({"records": [record]}))
        .await
        .expect(200);
}

#[tokio::test]
async fn both_apis_share_one_order_one_type_and_one_end() {
    let (api, records) = (Api::new().await.h2(), "/streams/s/records");
    let first = offset(send(&api, "PUT s", &[JSON], "[0]").await.expect(201));
    api.append(records, &["1", "2"]).await;
    api.post(records, json!({"records": [{"body": "1,2"}]}))
        .await
        .expect_error(422, "invalid");
    let mut session = api.append_session(records).await;
    session.submit(&input(&[""])).await;
    assert_eq!(session.terminal().await.0, 422);

    trim(&api, '\x02').await;
    get(&api, &format!("s?offset={first}")).await.expect(410);
    send(&api, "PUT f", &[FORK, ("stream-fork-offset", &first)], "")
        .await
        .expect(410);
    let end = offset(send(&api, "POST s", &[JSON, CLOSE], "4").await.expect(204));
    assert_eq!(get(&api, "s").await.json(), json!([2, 4]));
    send(&api, "PUT f", &[FORK], "5").await.expect(201);
    assert_eq!(get(&api, "f").await.json(), json!([2, 4, 5]));
    assert_eq!(api.bodies("/streams/f/records?seq_num=4").await, ["4", "5"]);

    api.post(records, json!({"records": [{"body": "1"}]}))
        .await
        .expect_error(422, "invalid");
    trim(&api, '\x7f').await;
    let last = get(&api, &format!("s?offset={end}")).await.expect(200);
    assert_eq!(
        (last.header("stream-closed"), last.json()),
        (Some("true"), json!([]))
    );
}

#[tokio::test]
async fn a_recreated_stream_refuses_old_offsets_and_etags_and_only_put_creates() {
    let node = TestNode::start(|settings| settings.deletion_grace = Some(Duration::from_secs(3600)));
    let api = Api::on(&node).await;
    let config = json!({"create_stream_on_append": true, "create_stream_on_read": true});
    api.patch(&format!("/basins/{}", api.basin), config)
        .await
        .expect(200);
    send(&api, "POST s", &[JSON], "1").await.expect(404);
    get(&api, "s").await.expect(404);
    send(
        &api,
        "PUT s",
        &[("stream-expires-at", "2020-01-01T00:00:00Z")],
        "x",
    )
    .await
    .expect(400);
    send(&api, "PUT s", &[JSON], "[1,").await.expect(400);
    api.get("/streams/s").await.expect(404);
    send(&api, "PUT s", &[JSON], "1").await.expect(201);
    let old = get(&api, "s").await;
    assert_eq!(old.header("content-security-policy"), Some("sandbox"));
    send(&api, "DELETE s", &[], "").await.expect(204);
    eventually("its owner has let go", async || {
        !api.get("/streams/s/import").await.json()["tail"].is_null()
    })
    .await;
    send(&api, "PUT s", &[JSON], "2").await.expect(201);
    send(
        &api,
        "GET s",
        &[("if-none-match", old.header("etag").unwrap())],
        "",
    )
    .await
    .expect(200);
    get(&api, &format!("s?offset={}", offset(old))).await.expect(410);
}

#[tokio::test]
async fn a_creation_whose_append_failed_is_missing_until_another_finishes_or_replaces_it() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(dir.path(), |_| {}).await;
    leave_unfinished(&node, "s").await;
    let api = Api {
        basin: node.basin.to_string(),
        ..Api::at(node.http)
    };
    api.get("/streams/s").await.expect(200);
    for line in ["GET s", "HEAD s", "DELETE s", "PUT f"] {
        send(&api, line, &[FORK], "").await.expect(404);
    }
    // A waiting reader would keep the stream active, and so keep its name taken.
    api.get("/streams/s/records?seq_num=0&wait=20").await.expect(404);
    let follower = api.h2().read_session("/streams/s/records").await;
    follower.err().unwrap().expect(404);
    send(&api, "PUT s", &[], "").await.expect(201);
    assert_eq!(get(&api, "s").await.expect(200).body, "");

    let api = Api::new().await;
    let puts = futures::future::join_all((0..8).map(|_| send(&api, "PUT s", &[JSON], "1"))).await;
    assert_eq!(puts.iter().map(|put| put.status.as_u16() - 200).sum::<u16>(), 1);
    assert_eq!(get(&api, "s").await.json(), json!([1]));
}

#[tokio::test]
async fn producers_closing_and_forks_survive_restarts_from_chunks_and_from_segments() {
    for (flush_ms, metadata) in [(3_600_000, None), (20, Some(MetadataMode::Store))] {
        let dir = tempfile::tempdir().unwrap();
        let start = || {
            TestNode::start_in(&dir.path().join("data"), |settings: &mut Settings| {
                (settings.flush_interval, settings.metadata) =
                    (Some(Duration::from_millis(flush_ms)), metadata);
                settings.store = Some(format!("file://{}/store", dir.path().display()));
                settings.idle_timeout = Some(Duration::from_millis(100));
            })
        };
        let node = start();
        let api = Api::on(&node).await;
        send(&api, "PUT s", &[JSON], "0").await.expect(201);
        send(&api, "PUT f", &[FORK], "").await.expect(201);
        send(&api, "POST f", &[CLOSE], "").await.expect(204);
        send(&api, "POST s", &[JSON, ("stream-seq", "m")], "1")
            .await
            .expect(204);
        send(&api, "POST s", &producer("0"), "2").await.expect(200);
        eventually("the stream is dormant", async || {
            metadata.is_none() || !api.get("/streams/s/import").await.json()["tail"].is_null()
        })
        .await;
        node.stop().await;

        let node = start();
        let api = Api {
            basin: api.basin,
            ..Api::at(node.addr)
        };
        send(&api, "POST s", &producer("0"), "2").await.expect(204);
        send(&api, "POST s", &[JSON, ("stream-seq", "m")], "1")
            .await
            .expect(409);
        send(&api, "POST s", &producer("1"), "3").await.expect(200);
        assert_eq!(get(&api, "s").await.json(), json!([0, 1, 2, 3]));
        send(&api, "POST f", &[JSON], "1").await.expect(409);
        send(&api, "DELETE s", &[], "").await.expect(204);
        get(&api, "s").await.expect(410);
    }
}

#[tokio::test]
async fn open_s2_sessions_renew_a_ttl_and_tail_checks_do_not() {
    let api = Api::new().await.h2();
    let ttl = [("stream-ttl", "3")];
    send(&api, "PUT read", &ttl, "").await.expect(201);
    let reading = open(&api, "/streams/read/records").await;
    send(&api, "PUT written", &ttl, "").await.expect(201);
    let writing = api.append_session("/streams/written/records").await;
    send(&api, "PUT idle", &ttl, "").await.expect(201);
    let is_gone = async |name: &str| api.get(&format!("/streams/{name}/records/tail")).await.status != 200;
    eventually("it expires", async || is_gone("idle").await).await;
    assert!(!is_gone("read").await && !is_gone("written").await);
    drop((reading, writing));
    eventually("they expire", async || {
        is_gone("read").await && is_gone("written").await
    })
    .await;
}

#[tokio::test]
async fn an_encrypted_stream_needs_its_key_and_its_forks_stay_encrypted() {
    let api = Api::with_config(json!({"stream_cipher": "aegis-256"})).await;
    send(&api, "PUT s", &[JSON], "1").await.expect(400);
    send(&api, "PUT s", &[JSON, KEY], "1").await.expect(201);
    send(&api, "POST s", &[JSON, KEY], &json!(vec![1; 150_000]).to_string())
        .await
        .expect(413);
    send(&api, "POST s", &[CLOSE], "").await.expect(204);
    api.patch(&format!("/basins/{}", api.basin), json!({"stream_cipher": null}))
        .await
        .expect(200);
    send(&api, "PUT f", &[FORK, KEY, CLOSE], "2").await.expect(201);
    get(&api, "f").await.expect(400);
    let read = send(&api, "GET f", &[KEY], "").await;
    assert_eq!(
        (read.header("cache-control"), read.json()),
        (Some("no-store"), json!([1, 2]))
    );
}

#[tokio::test]
async fn the_largest_append_fits_the_smallest_memory_and_a_fork_beyond_its_limit_leaves_nothing() {
    let node = TestNode::start(|settings| {
        settings.memory = Some(ByteSize::mib(80));
        settings.fork_bytes = Some(ByteSize::mib(1));
    });
    let api = Api::on(&node).await;
    let body = json!(vec!["x".repeat(17); 200_000]).to_string();
    send(&api, "PUT s", &[JSON], "").await.expect(201);
    send(&api, "POST s", &producer("0"), &body).await.expect(200);
    assert!(get(&api, "s").await.body == body);
    send(&api, "PUT f", &[FORK], "").await.expect(413);
    get(&api, "f").await.expect(404);
    send(&api, "PUT f", &[], "").await.expect(201);
}

#[tokio::test]
async fn each_request_needs_exactly_its_rights_and_a_prefix_applies_to_sources() {
    let node = node(|_| {});
    let operator = operator_of(&node).await;
    let mut tokens = 0;
    let mut holder = async |ops: Vec<&str>| {
        tokens += 1;
        let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": "own/"}, "ops": ops});
        let token = json!({"id": format!("t{tokens}"), "scope": scope, "auto_prefix_streams": true});
        with(&operator, &issue(&operator, token).await)
    };
    send(&operator, "PUT s", &[JSON], "\"foreign\"").await.expect(201);
    let all = [
        "create-stream",
        "append",
        "fence",
        "read",
        "check-tail",
        "delete-stream",
    ];
    let anonymous = Api {
        client: http_client::new(),
        ..operator.clone()
    };
    let rows: [(&str, &[Header], &str, &[&str]); 9] = [
        ("PUT empty", &[], "", &["create-stream"]),
        ("PUT s", &[JSON], "1", &["create-stream", "append"]),
        ("PUT closed", &[CLOSE], "", &["create-stream", "append", "fence"]),
        ("PUT f", &[FORK], "", &["create-stream", "read"]),
        ("POST s", &[JSON], "2", &["append"]),
        ("POST s", &[CLOSE], "", &["append", "fence"]),
        ("GET s", &[], "", &["read"]),
        ("HEAD s", &[], "", &["check-tail"]),
        ("DELETE s", &[], "", &["delete-stream"]),
    ];
    for (line, headers, body, needed) in rows {
        send(&anonymous, line, headers, body).await.expect(401);
        for missing in needed {
            let api = holder(all.into_iter().filter(|it| it != missing).collect()).await;
            send(&api, line, headers, body).await.expect(403);
        }
        let reply = send(&holder(needed.to_vec()).await, line, headers, body).await;
        assert!(reply.status.is_success(), "{line}: {reply:?}");
    }
    let close = json!({"records": [{"headers": [["", "close"]]}]});
    holder(vec!["append"])
        .await
        .post("/streams/f/records", close)
        .await
        .expect(403);
    send(&holder(vec!["read"]).await, "POST f", &producer("0"), "1")
        .await
        .expect(401);

    let made = holder(all.to_vec())
        .await
        .post("/streams/f/read-links", Value::Null)
        .await
        .json();
    let link = made["path"].as_str().unwrap().split_once('?').unwrap().1;
    assert_eq!(get(&anonymous, &format!("f?{link}")).await.json(), json!([1]));
    get(&anonymous, &format!("empty?{link}")).await.expect(401);
    for method in [Method::PUT, Method::POST, Method::DELETE] {
        send(&anonymous, &format!("{method} f?{link}"), &[JSON], "1")
            .await
            .expect(403);
    }
}

#[tokio::test]
async fn a_producer_waits_for_its_rate_and_keeps_the_stream_alive_meanwhile() {
    let (node, _file) = limits::node("[basins.'*']\nappend-bytes = '1KiB'");
    let api = Api::on(&node).await;
    send(&api, "PUT s", &[JSON, ("stream-ttl", "3")], &"1".repeat(7000))
        .await
        .expect(201);
    send(&api, "POST s", &producer("0"), "2").await.expect(200);
    send(&api, "HEAD s", &[], "").await.expect(200);
}

#[tokio::test]
async fn foreign_pages_cannot_append_and_no_page_runs_a_stream() {
    let node = TestNode::start(|settings| settings.cors_origins = Some("https://app.example".into()));
    let (api, text) = (Api::on(&node).await, ("content-type", "text/plain"));
    send(&api, "PUT s", &[text], "").await.expect(201);
    for (origin, status) in [
        ("https://app.example", 204),
        (&node.url(), 204),
        ("https://other.example", 403),
        ("null", 403),
    ] {
        send(&api, "POST s", &[text, ("origin", origin)], "x")
            .await
            .expect(status);
    }
    send(&api, "GET s", &[("sec-fetch-dest", "script")], "")
        .await
        .expect(400);
}

#[tokio::test]
async fn a_fork_does_not_hold_the_name_of_a_stream_that_s2_created() {
    let api = Api::new().await;
    api.put("/streams/s", json!({})).await.expect(201);
    send(&api, "PUT f", &[FORK], "").await.expect(201);
    api.delete("/streams/s").await.expect(202);
    eventually("the name is free", async || {
        api.put("/streams/s", json!({})).await.status == 201
    })
    .await;
}

#[tokio::test]
async fn a_stream_over_its_quota_still_recognizes_a_retry_and_can_be_closed() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "[streams.'*']\nstorage = '1KiB'").unwrap();
    let node = TestNode::start(|settings| {
        settings.limits = Some(file.path().to_owned());
        settings.flush_interval = Some(Duration::from_millis(50));
        settings.housekeeping_interval = Some(Duration::from_millis(100));
    });
    let api = Api::on(&node).await;
    send(&api, "PUT s", &[JSON], "").await.expect(201);
    let end = offset(
        send(&api, "POST s", &producer("0"), &"1".repeat(2000))
            .await
            .expect(200),
    );
    eventually("it is full", async || {
        send(&api, "POST s", &producer("9"), "2").await.status == 507
    })
    .await;
    send(&api, "POST s", &producer("1"), "2").await.expect(507);
    send(&api, "POST s", &producer("0"), "1").await.expect(204);
    let unparsed = "[".repeat(10_000);
    send(&api, "POST s", &producer("1"), &unparsed).await.expect(507);
    send(&api, "POST s", &producer("0"), &unparsed).await.expect(204);
    assert_eq!(offset(send(&api, "POST s", &[CLOSE], "").await.expect(204)), end);
}

#[tokio::test]
async fn shared_caches_may_keep_a_long_poll_only_without_credentials() {
    let node = node(|_| {});
    let operator = operator_of(&node).await;
    let poll = async |api: &Api| {
        let first = offset(send(api, "PUT s", &[JSON], "1").await);
        send(api, "POST s", &[JSON], "2").await.expect(204);
        format!("s?live=long-poll&offset={first}")
    };
    let url = poll(&operator).await;
    let made = operator.post("/streams/s/read-links", Value::Null).await.json();
    let link = made["path"].as_str().unwrap().split_once('?').unwrap().1;
    let anonymous = Api {
        client: http_client::new(),
        ..operator.clone()
    };
    for reply in [
        get(&operator, &url).await,
        get(&anonymous, &format!("{url}&{link}")).await,
    ] {
        assert_eq!(reply.header("cache-control"), Some("private, max-age=60"));
    }
    let api = Api::new().await;
    let url = poll(&api).await;
    let public = get(&api, &url).await;
    assert_eq!(public.header("cache-control"), Some("public, max-age=60"));
    let varies = public.header("vary").unwrap().to_ascii_lowercase();
    assert!(varies.contains("authorization"), "{varies}");
    let gated = send(
        &api,
        &format!("GET {url}"),
        &[("authorization", "Basic eDp5")],
        "",
    )
    .await;
    assert_eq!(gated.header("cache-control"), Some("private, max-age=60"));
}

#[tokio::test]
async fn other_records_at_the_same_offsets_have_another_etag() {
    let dir = tempfile::tempdir().unwrap();
    let copies = ["a", "b"].map(|name| dir.path().join(name));
    let node = TestNode::start_in(&copies[0], |_| {});
    let api = Api::on(&node).await;
    send(&api, "PUT s", &[JSON], "").await.expect(201);
    node.stop().await;
    assert!(
        Command::new("cp")
            .arg("-a")
            .args(&copies)
            .status()
            .unwrap()
            .success()
    );
    let mut etags = Vec::new();
    for (copy, body) in copies.iter().zip(["1", "2"]) {
        let node = TestNode::start_in(copy, |_| {});
        let api = Api {
            basin: api.basin.clone(),
            ..Api::at(node.addr)
        };
        send(&api, "POST s", &[JSON], body).await.expect(204);
        etags.push(get(&api, "s").await.header("etag").unwrap().to_owned());
    }
    assert_ne!(etags[0], etags[1]);
}

#[tokio::test]
async fn the_audit_log_names_the_cause_of_an_automatic_deletion() {
    use crate::http::{access_tokens, audit};
    let deleted_by = async |cause: &str| {
        let node = access_tokens::node(|settings| {
            settings.audit = Some("the-audit".parse().unwrap());
            settings.housekeeping_interval = Some(std::time::Duration::from_millis(200));
        });
        let api = access_tokens::operator_of(&node).await;
        let created = match cause {
            "ttl" => send(&api, "PUT s", &[("stream-ttl", "0")], "").await,
            "expires-at" => {
                send(
                    &api,
                    "PUT s",
                    &[("stream-expires-at", "2020-01-01T00:00:00Z")],
                    "",
                )
                .await
            }
            _ => {
                api.put("/streams/s", json!({"delete_on_empty": {"min_age_secs": 1}}))
                    .await
            }
        };
        created.expect(201);
        let event = audit::event(&api, "delete-stream", "done").await;
        assert_eq!(
            ["basin", "stream", "cause", "by"].map(|key| event[key].as_str()),
            [Some(&*api.basin), Some("s"), Some(cause), None]
        );
    };
    futures::future::join_all(["ttl", "expires-at", "empty"].map(deleted_by)).await;
}
