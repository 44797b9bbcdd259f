//! Read links, as their holders use them: without any header.

use std::time::Duration;

use millrace_testkit::http_client;
use millrace_testkit::wait::eventually;
use reqwest::{Method, Response};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::http::access_tokens::{issue, node, operator_of, with};
use crate::http::support::{Api, PATIENCE, Reply, TestNode, segment};

/// The URL of a link that reads from the start. `records` is the path of the stream's records.
async fn link(api: &Api, records: &str, body: Value) -> String {
    let made = api.post(&records.replace("/records", "/read-links"), body).await;
    format!("{}&seq_num=0", made.expect(201).json()["url"].as_str().unwrap())
}

async fn get(url: &str) -> Reply {
    Reply::of(http_client::new().get(url)).await
}

async fn follow(url: &str) -> Response {
    let request = http_client::new().get(url).header("accept", "text/event-stream");
    request.send().await.unwrap()
}

async fn rest(session: Response) -> String {
    timeout(PATIENCE, session.text())
        .await
        .expect("the session ends")
        .unwrap()
}

async fn reader(api: &Api, id: &str) -> Api {
    let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "ops": ["read"]});
    with(api, &issue(api, json!({"id": id, "scope": scope})).await)
}

#[tokio::test]
async fn a_link_reads_its_stream_and_does_nothing_else_with_or_without_authentication() {
    for node in [node(|_| {}), TestNode::start(|_| {})] {
        let api = operator_of(&node).await;
        let stream = format!("/streams/{}", segment("a/b ?&#%+é"));
        api.put(&stream, json!({})).await.expect(201);
        let (records, other) = (format!("{stream}/records"), api.stream().await);
        api.append(&records, &["one"]).await;
        let url = link(&api, &records, Value::Null).await;
        assert_eq!(get(&url).await.expect(200).json()["records"][0]["body"], "one");

        let elsewhere = operator_of(&node).await;
        elsewhere.put(&stream, json!({})).await.expect(201);
        elsewhere.append(&records, &["private"]).await;
        let redirected = Reply::of(http_client::new().get(&url).header("s2-basin", &elsewhere.basin));
        assert_eq!(redirected.await.json()["records"][0]["body"], "one");

        let query = url.split_once('?').unwrap().1;
        get(&format!("{}{other}?{query}", api.base))
            .await
            .expect_error(401, "authn");
        // The third character is part of the expiry.
        get(&url.replace("link=AQA", "link=AQB"))
            .await
            .expect_error(401, "authn");
        get(&url.replace("link=", "link=&x="))
            .await
            .expect_error(401, "authn");

        let holder = Api {
            client: http_client::new(),
            ..api.clone()
        };
        for (method, path) in [
            (Method::POST, records.clone()),
            (Method::POST, format!("{stream}/read-links")),
            (Method::DELETE, stream.clone()),
            (Method::GET, "/streams".into()),
        ] {
            let request = holder.request(method, &format!("{path}?{query}"));
            let reply = Reply::of(request.json(&json!({"records": [{"body": "x"}]}))).await;
            reply.expect_error(403, "permission_denied");
        }
        let configuring = Reply::of(http_client::new().get(&url).header("s2-stream-config", "{}"));
        configuring.await.expect_error(403, "permission_denied");
        assert_eq!(api.bodies(&format!("{records}?seq_num=0")).await, ["one"]);
    }
}

#[tokio::test]
async fn expiry_ends_sessions_and_waiting_reads_and_refuses_new_ones() {
    for node in [node(|_| {}), TestNode::start(|_| {})] {
        let api = operator_of(&node).await;
        let url = link(&api, &api.stream().await, json!({"expires_in_secs": 2})).await;
        let session = follow(&url).await;
        get(&format!("{url}&wait=55")).await.expect_error(401, "authn");
        assert!(rest(session).await.contains("link has expired"));
        assert_eq!(
            follow(&url).await.status(),
            401,
            "a browser must stop reconnecting"
        );
    }
}

#[tokio::test]
async fn a_link_dies_with_its_token_even_if_the_id_is_reissued() {
    let node = node(|_| {});
    let api = operator_of(&node).await;
    let url = link(&reader(&api, "web").await, &api.stream().await, Value::Null).await;
    let session = follow(&url).await.error_for_status().unwrap();
    api.delete("/access-tokens/web").await.expect(204);
    get(&url).await.expect_error(401, "authn");
    assert!(rest(session).await.contains("\"authn\""));
    reader(&api, "web").await;
    get(&url).await.expect_error(401, "authn");
}

#[tokio::test]
async fn a_link_hides_an_automatic_prefix() {
    let node = node(|_| {});
    let api = operator_of(&node).await;
    for name in ["s", "tenant-s"] {
        api.put(&format!("/streams/{name}"), json!({})).await.expect(201);
        api.append(&format!("/streams/{name}/records"), &[name]).await;
    }
    let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": "tenant-"}, "ops": ["read"]});
    let tenant = issue(
        &api,
        json!({"id": "t", "scope": scope, "auto_prefix_streams": true}),
    )
    .await;
    let url = link(&with(&api, &tenant), "/streams/s/records", Value::Null).await;
    assert!(url.contains("/streams/s/records?"));
    assert_eq!(get(&url).await.json()["records"][0]["body"], "tenant-s");
}

#[tokio::test]
async fn a_link_made_without_authentication_is_worthless_where_tokens_are_required() {
    let (open, guarded) = (TestNode::start(|_| {}), node(|_| {}));
    let url = link(&Api::at(open.addr), "/streams/s/records", Value::Null).await;
    get(&url.replace(&open.url(), &guarded.url()))
        .await
        .expect_error(401, "authn");
}

#[tokio::test]
async fn links_count_against_their_tokens_limits_and_a_limited_browser_may_reconnect() {
    let limits = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(limits.path(), "[tokens.web]\nsessions = 1").unwrap();
    let node = node(|settings| settings.limits = Some(limits.path().into()));
    let api = operator_of(&node).await;
    let (web, records) = (reader(&api, "web").await, api.stream().await);
    let url = link(&web, &records, Value::Null).await;
    let _first = follow(&url).await.error_for_status().unwrap();
    let own = web
        .request(Method::GET, &records)
        .header("accept", "text/event-stream");
    assert_eq!(own.send().await.unwrap().status(), 429);
    let second = rest(follow(&url).await.error_for_status().unwrap()).await;
    assert!(
        second.contains("event: error") && second.contains("rate_limited"),
        "{second}"
    );
}

#[tokio::test]
async fn the_expiry_is_checked_and_the_url_follows_the_request() {
    let api = Api::without_basin();
    let (route, at) = ("/streams/s/read-links", "2999-01-01T00:00:00Z");
    for (body, status) in [
        (json!({"expires_in_secs": 0}), 422),
        (json!({"expires_in_secs": u64::MAX}), 422),
        (json!({"expires_at": "2001-01-01T00:00:00Z"}), 422),
        (json!({"expires_at": at, "expires_in_secs": 5}), 422),
        (json!({"expires_in": 5}), 400),
        (json!({"expires_at": "soon"}), 400),
    ] {
        api.post(route, body).await.expect(status);
    }
    let proxied = api
        .request(Method::POST, route)
        .header("host", "streams.localhost")
        .header("x-forwarded-proto", "https");
    let made = Reply::of(proxied.json(&json!({"expires_at": at})))
        .await
        .expect(201)
        .json();
    assert_eq!(
        made["url"],
        format!("https://streams.localhost{}", made["path"].as_str().unwrap())
    );
    assert_eq!(made["expires_at"], at);
}

#[tokio::test]
async fn links_can_be_disabled() {
    let (disabled, enabled) = (node(|settings| settings.read_links = Some(false)), node(|_| {}));
    let made = operator_of(&disabled)
        .await
        .post("/streams/s/read-links", json!({}))
        .await;
    made.expect_error(501, "not_implemented");
    // Both have the same root token.
    let url = link(&operator_of(&enabled).await, "/streams/s/records", Value::Null).await;
    get(&url.replace(&enabled.url(), &disabled.url()))
        .await
        .expect_error(501, "not_implemented");
}

/// The events of a session that ends at the tail, and the ID of the last one.
async fn events_after(url: &str, id: &str) -> (String, String) {
    let events = rest(follow(&format!("{url}&wait=0&lastEventId={}", segment(id))).await).await;
    let id = events
        .lines()
        .filter_map(|line| line.strip_prefix("id: "))
        .next_back()
        .unwrap_or_default()
        .to_owned();
    (events, id)
}

#[tokio::test]
async fn a_reader_that_started_at_the_tail_resumes_there() {
    let api = Api::new().await;
    for start in [
        "tail_offset=0",
        "seq_num=99&clamp=true",
        "timestamp=9999999999999&clamp=true",
    ] {
        let records = api.stream().await;
        api.append(&records, &["before"]).await;
        let link = link(&api, &records, Value::Null).await;
        let url = format!("{}&{start}", link.replace("&seq_num=0", ""));
        let (_, id) = events_after(&url, "").await;
        api.append(&records, &["meanwhile"]).await;
        let (events, _) = events_after(&url, &id).await;
        assert!(
            events.contains("meanwhile") && !events.contains("before"),
            "{start}: {events}"
        );
    }
}

#[tokio::test]
async fn a_reader_resumes_after_its_event_unless_the_stream_was_recreated() {
    let node = TestNode::start(|settings| {
        settings.deletion_grace = Some(Duration::from_millis(1));
        settings.housekeeping_interval = Some(Duration::from_millis(100));
    });
    let (api, records) = (Api::on(&node).await, "/streams/s/records");
    api.put("/streams/s", json!({})).await.expect(201);
    let url = link(&api, records, Value::Null).await;
    api.append(records, &["one", "two"]).await;
    let (_, id) = events_after(&url, "").await;
    api.append(records, &["three"]).await;
    let (events, _) = events_after(&url, &id).await;
    assert!(
        events.contains("three") && !events.contains("two") && !events.contains("reset"),
        "{events}"
    );
    for beyond in [&format!("9{id}"), "9,9,9"] {
        assert_eq!(
            follow(&format!("{url}&clamp=true&evs_last_event_id={beyond}"))
                .await
                .status(),
            416
        );
    }

    api.delete("/streams/s").await.expect(202);
    eventually("the name is free", async || {
        api.put("/streams/s", json!({})).await.status == 201
    })
    .await;
    // The new stream is shorter than the reader's position, then as long, then longer.
    for body in ["first", "second", "third"] {
        api.append(records, &[body]).await;
        let (events, new_id) = events_after(&url, &id).await;
        assert!(
            events.starts_with("event: reset\n") && events.contains("first"),
            "{events}"
        );
        assert!(!events_after(&url, &new_id).await.0.contains("reset"));
    }
}

#[tokio::test]
async fn a_decoded_slash_is_explained_and_the_root_leads_a_browser_to_the_console() {
    let root = Api::without_basin().base.replace("/v1", "/");
    let decoded = get(&format!("{root}v1/streams/chats/42/records"))
        .await
        .expect_error(404, "bad_path");
    assert!(decoded.json()["message"].as_str().unwrap().contains("%2F"));
    get(&root).await.expect_error(404, "bad_path");
    let page = http_client::new()
        .get(&root)
        .header("accept", "text/html,*/*")
        .send();
    assert_eq!(page.await.unwrap().url().path(), "/console/");
}

#[tokio::test]
async fn the_durable_url_of_a_link_works_with_only_an_offset() {
    let node = node(|_| {});
    let api = operator_of(&node).await;
    let stream = format!("/streams/{}", segment("a/../b ?#%"));
    api.put(&stream, json!({})).await;
    api.append(&format!("{stream}/records"), &["text"]).await;
    let made = api
        .post(&format!("{stream}/read-links"), Value::Null)
        .await
        .json();
    let url = made["durable_url"].as_str().unwrap();
    assert!(url.ends_with(made["durable_path"].as_str().unwrap()));
    assert_eq!(
        &get(&format!("{url}&offset=-1")).await.expect(200).body[..],
        b"text"
    );
}
