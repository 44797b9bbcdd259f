//! Watches through both HTTP protocols.

use std::time::Duration;

use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::{Value, json};

use crate::http::access_tokens::{issue, node, operator_of, with};
use crate::http::support::{Api, Reply, TestNode};

async fn create(api: &Api, name: &str, watch: Value) -> Reply {
    api.post("/streams", json!({"stream": name, "watch": watch}))
        .await
}

async fn durable(
    api: &Api,
    method: Method,
    name: &str,
    headers: &[(&str, &str)],
    body: &'static str,
) -> Reply {
    let url = format!(
        "{}/b/{}/v1/stream/{name}",
        api.base.trim_end_matches("/v1"),
        api.basin
    );
    let request = api
        .client
        .request(method, url)
        .header("content-type", "application/json");
    Reply::of(
        headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, *value))
            .body(body),
    )
    .await
}

/// Waits for an event with these fields.
async fn event(api: &Api, watch: &str, fields: Value) -> Value {
    let find = async || {
        let events = durable(api, Method::GET, watch, &[], "").await.expect(200).json();
        let matches = |it: &&Value| {
            fields
                .as_object()
                .unwrap()
                .iter()
                .all(|(key, value)| it[key] == *value)
        };
        events.as_array().unwrap().iter().find(matches).cloned()
    };
    eventually(&format!("{fields} is reported"), async || find().await.is_some()).await;
    find().await.unwrap()
}

#[tokio::test]
async fn a_streams_life_is_reported_without_a_flush() {
    let node = TestNode::start(|settings| settings.flush_interval = Some(Duration::from_secs(3600)));
    let api = Api::on(&node).await;
    // The stream's channel finds it unwatched at first.
    create(&api, "other", json!({"prefix": "x"})).await.expect(201);
    durable(&api, Method::PUT, "s1", &[], "1").await.expect(201);
    create(&api, "w", json!({"prefix": "s"})).await.expect(201);
    let page = api.get("/streams/w/watched").await.expect(200).json();
    let tag = &page["streams"][0]["tag"];
    assert_eq!(page["streams"][0]["tail"], 1);
    assert_eq!(
        api.get("/streams?prefix=s").await.json()["streams"][0]["tag"],
        *tag
    );

    for (headers, tail) in [(&[][..], 2), (&[("stream-closed", "true")], 4)] {
        let reply = durable(&api, Method::POST, "s1", headers, "2").await.expect(204);
        let expected = json!({
            "epoch": page["epoch"], "stream": "s1", "tag": tag, "tail": tail,
            "offset": reply.header("stream-next-offset"), "closed": tail == 4, "deleted": false,
        });
        assert_eq!(event(&api, "w", json!({"tail": tail})).await, expected);
    }
    api.delete("/streams/s1").await.expect(202);
    event(&api, "w", json!({"tag": tag, "deleted": true})).await;
    durable(&api, Method::PUT, "s1", &[], "").await.expect(201);
    assert_ne!(
        event(&api, "w", json!({"tail": 0, "deleted": false})).await["tag"],
        *tag
    );
    event(&api, "other", json!({})).await;
    assert_eq!(api.bodies("/streams/other/records?seq_num=0").await.len(), 1);
}

#[tokio::test]
async fn clients_cannot_write_a_watch_and_basin_defaults_do_not_apply() {
    let defaults =
        json!({"timestamping": {"mode": "client-require"}, "delete_on_empty": {"min_age_secs": 1}});
    let api =
        Api::with_config(json!({"stream_cipher": "aegis-256", "default_stream_config": defaults})).await;
    create(&api, "w", json!({"prefix": ""})).await.expect(201);
    event(&api, "w", json!({})).await;
    for reply in [
        api.post("/streams/w/records", json!({"records": [{"body": "1"}]}))
            .await,
        api.post(
            "/streams/w/records",
            json!({"records": [{"headers": [["", "fence"]], "body": "a"}]}),
        )
        .await,
        durable(&api, Method::POST, "w", &[], "1").await,
        durable(&api, Method::POST, "w", &[("stream-closed", "true")], "").await,
        durable(
            &api,
            Method::PUT,
            "f",
            &[("stream-forked-from", "/v1/stream/w")],
            "",
        )
        .await,
    ] {
        assert!(reply.json()["message"].as_str().unwrap().contains("is a watch"));
    }
    assert!(api.try_append_session("/streams/w/records", None).await.is_err());
    assert_eq!(api.bodies("/streams/w/records?seq_num=0").await.len(), 1);
}

#[tokio::test]
async fn bad_requests_name_their_cause_and_the_prefix_is_part_of_the_idempotency_key() {
    let api = Api::new().await;
    let watch = json!({"prefix": "s"});
    for (mut body, cause) in [
        (json!({"watch": {}}), "`prefix`"),
        (json!({"watch": "s"}), "`prefix`"),
        (json!({"watch": {"prefix": "s", "suffix": "x"}}), "`suffix`"),
        (json!({"watch": {"prefix": "s".repeat(513)}}), "512"),
        (
            json!({"watch": {"prefix": "s", "strip_prefix": "t"}}),
            "strip_prefix",
        ),
        (json!({"config": {"watch": watch}}), "misplaced"),
        (
            json!({"watch": watch, "config": {"delete_on_empty": {"min_age_secs": 1}}}),
            "delete-on-empty",
        ),
    ] {
        body["stream"] = "w".into();
        let reply = api.post("/streams", body).await.json();
        assert!(reply["message"].as_str().unwrap().contains(cause), "{reply}");
    }
    api.put("/streams/w", json!({"watch": watch})).await.expect(400);
    for (watch, status) in [
        (&watch, 201),
        (&watch, 201),
        (&json!({"prefix": "t"}), 409),
        (&Value::Null, 409),
    ] {
        let request = api
            .request(Method::POST, "/streams")
            .header("s2-request-token", "once");
        Reply::of(request.json(&json!({"stream": "w", "watch": watch})))
            .await
            .expect(status);
    }
    api.get(&api.stream().await.replace("/records", "/watched"))
        .await
        .expect_error(422, "invalid");
}

#[tokio::test]
async fn a_tenant_watches_only_its_own_streams_under_its_own_names() {
    let node = node(|_| {});
    let api = operator_of(&node).await;
    let tenant = async |id: &str, auto: bool| {
        let ops = ["create-stream", "list-streams", "check-tail", "read"];
        let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": "alice-"}, "ops": ops});
        with(
            &api,
            &issue(
                &api,
                json!({"id": id, "scope": scope, "auto_prefix_streams": auto}),
            )
            .await,
        )
    };
    let (alice, plain) = (tenant("auto", true).await, tenant("plain", false).await);
    create(&plain, "alice-w", json!({"prefix": "alice"}))
        .await
        .expect_error(403, "permission_denied");
    for number in 0..8 {
        let created = create(&alice, &format!("w{number}"), json!({"prefix": "s"}))
            .await
            .expect(201);
        assert_eq!(created.json()["watch"], json!({"prefix": "s"}));
    }
    create(&alice, "w8", json!({"prefix": ""}))
        .await
        .expect_error(403, "quota_exhausted");
    create(&api, "all", json!({"prefix": ""})).await.expect(201);
    for name in ["s0", "alice-a", "alice-s1", "alice-s2", "alice-t"] {
        api.put(&format!("/streams/{name}"), json!({})).await.expect(201);
    }
    event(&alice, "w0", json!({"stream": "s1"})).await;
    event(&api, "all", json!({"stream": "alice-s1"})).await;
    for (query, names, next) in [
        ("limit=1", vec!["s1"], json!("s1")),
        ("start_after=s1", vec!["s2"], Value::Null),
        ("prefix=s2", vec!["s2"], Value::Null),
        ("prefix=t", vec![], Value::Null),
    ] {
        let page = alice.get(&format!("/streams/w0/watched?{query}")).await.json();
        let listed: Vec<_> = page["streams"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| &it["stream"])
            .collect();
        assert_eq!(
            (json!(listed), &page["next_start_after"]),
            (json!(names), &next),
            "{query}"
        );
    }
}
