//! Watches through both HTTP protocols.

use std::time::Duration;

use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::{Value, json};

use crate::http::access_tokens::{issue, node, operator_of, with};
use crate::http::audit;
use crate::http::support::{Api, Reply, TestNode};

async fn create(api: &Api, name: &str, watch: Value) -> Reply {
    api.post("/streams", json!({"stream": name, "watch": watch}))
        .await
}

pub(super) async fn durable(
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

/// A token for the streams with this prefix, which can issue others.
pub(super) async fn scoped(issuer: &Api, prefix: &str) -> Api {
    let ops = [
        "create-stream",
        "delete-stream",
        "list-streams",
        "check-tail",
        "read",
        "append",
        "issue-access-token",
    ];
    let all = json!({"prefix": ""});
    let scope = json!({"basins": all, "streams": {"prefix": prefix}, "access_tokens": all, "ops": ops});
    with(
        issuer,
        &issue(issuer, json!({"id": prefix, "scope": scope})).await,
    )
}

async fn position(api: &Api, watch: &str) -> (Value, Value) {
    let page = api
        .get(&format!("/streams/{watch}/watched?limit=1"))
        .await
        .expect(200)
        .json();
    (page["epoch"].clone(), page["next_seq_num"].clone())
}

#[tokio::test]
async fn a_user_takes_no_place_of_its_backend_with_any_number_of_tokens_and_the_audit_has_the_prefix() {
    let node = audit::audited();
    let api = operator_of(&node).await;
    let all = json!({"prefix": ""});
    let groups = json!({"read": true, "write": true});
    let groups = json!({"account": groups, "basin": groups, "stream": groups});
    let scope = json!({"basins": all, "streams": all, "access_tokens": all, "op_groups": groups});
    let admin = with(&api, &issue(&api, json!({"id": "admin", "scope": scope})).await);
    let (backend, user) = (scoped(&admin, "u").await, scoped(&admin, "u-").await);
    let mut tokens = vec![("u-".to_owned(), user.clone())];
    for len in 1..5 {
        let prefix = format!("u-{}", "x".repeat(len));
        tokens.insert(0, (prefix.clone(), scoped(&user, &prefix).await));
    }
    tokens.push(("u".to_owned(), backend));
    let mut created = Vec::new();
    for (prefix, token) in &tokens {
        let mut count = 0;
        while create(token, &format!("{prefix}w{count}"), json!({"prefix": prefix}))
            .await
            .status
            == 201
        {
            count += 1;
        }
        created.push(count);
    }
    assert_eq!(created, [8, 8, 0, 0, 8, 8]);

    let event = audit::event(&api, "create-stream", "done").await;
    assert_eq!(event["watch"], json!({"prefix": "u-xxxx"}));
    create(&user, "u-w", json!({"prefix": "v"})).await.expect(403);
    let event = audit::event(&api, "create-stream", "permission_denied").await;
    assert_eq!(event["watch"], json!({"prefix": "v"}));
}

#[tokio::test]
async fn a_tenant_cannot_change_the_epoch_of_a_wider_watch_by_an_import() {
    let node = node(|_| {});
    let api = operator_of(&node).await;
    let user = scoped(&api, "u-").await;
    create(&api, "all", json!({"prefix": "u-"})).await.expect(201);
    create(&user, "u-own", json!({"prefix": "u-"})).await.expect(201);
    let epochs = async || [position(&api, "all").await.0, position(&api, "u-own").await.0];
    let first = epochs().await;
    let import = async |api: &Api, name: &str| {
        let (path, zero) = (
            format!("/streams/{name}/import"),
            json!({"seq_num": 0, "timestamp": 0}),
        );
        let begun = api
            .put(&path, json!({"origin": "x", "start": zero}))
            .await
            .expect(201)
            .json();
        let durable = json!({"content_type": "text/plain", "tags": {"own": 0xabc, "inherited": []}});
        let end = api.request(Method::POST, &format!("{path}/end"));
        let end = end.header("millrace-import", begun["import"]["id"].as_str().unwrap());
        Reply::of(end.json(&json!({"tail": zero, "fencing_token": "", "durable": durable})))
            .await
            .expect(200);
    };

    import(&api, "u-1").await;
    event(&api, "all", json!({"stream": "u-1", "tag": "abc"})).await;
    api.delete("/streams/u-1").await.expect(202);
    import(&user, "u-2").await;
    assert_ne!(event(&api, "all", json!({"stream": "u-2"})).await["tag"], "abc");
    assert_eq!(epochs().await, first);
    user.append("/streams/u-2/records", &["x"]).await;
    let offset = event(&api, "all", json!({"stream": "u-2", "tail": 1})).await["offset"].clone();
    assert_eq!(offset, "0000000000000001_0000000002748000");

    import(&api, "u-3").await;
    let last = epochs().await;
    assert!(last[0] != first[0] && last[1] != first[1]);
}

#[tokio::test]
async fn a_basin_at_its_storage_limit_stores_no_events_and_announces_the_loss_when_it_has_room() {
    let (node, limits) = crate::http::limits::node("[basins.'*']\nstorage = '0B'");
    let api = Api::on(&node).await;
    create(&api, "w", json!({"prefix": "s"})).await.expect(201);
    let first = position(&api, "w").await;
    api.put("/streams/s1", json!({})).await.expect(201);
    eventually("the event is dropped", async || {
        position(&api, "w").await.0 != first.0
    })
    .await;
    let (epoch, tail) = position(&api, "w").await;
    assert_eq!(tail, 0);

    std::fs::write(limits.path(), "").unwrap();
    assert_eq!(event(&api, "w", json!({})).await, json!({"epoch": epoch}));
}

#[tokio::test]
async fn the_rates_of_a_token_delay_no_event_and_shorten_its_pages() {
    let limits = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        limits.path(),
        "[tokens.u-]\nappend-bytes = '1B'\nread-bytes = '200B'",
    )
    .unwrap();
    let node = node(|settings| settings.limits = Some(limits.path().to_owned()));
    let api = operator_of(&node).await;
    let user = scoped(&api, "u-").await;
    create(&user, "u-w", json!({"prefix": "u-s"})).await.expect(201);
    for number in 0..3 {
        api.put(&format!("/streams/u-s{number}"), json!({}))
            .await
            .expect(201);
        event(&api, "u-w", json!({"stream": format!("u-s{number}")})).await;
    }

    for (after, next) in [("", json!("u-s1")), ("u-s1", Value::Null)] {
        let page = user
            .get(&format!("/streams/u-w/watched?start_after={after}"))
            .await;
        assert_eq!(page.expect(200).json()["next_start_after"], next);
    }
}
