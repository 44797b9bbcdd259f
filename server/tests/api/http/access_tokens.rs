//! Access tokens: what they are issued, shown and refused as, and what each lets its user do.

use std::sync::LazyLock;
use std::time::Duration;

use axum::http::header::AUTHORIZATION;
use millrace_api::proto;
use millrace_testkit::http_client;
use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderValue};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::http::support::{Api, Reply, TestNode, input, open, segment, unique};

/// Of the operator, who made it up.
pub const ROOT: &str = "the-root-token-of-the-tests-of-tokens";

pub fn node(change: impl FnOnce(&mut millrace_server_node::config::Settings)) -> TestNode {
    static FILE: LazyLock<tempfile::NamedTempFile> = LazyLock::new(|| {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), format!("{ROOT}\n")).expect("it is written");
        file
    });
    TestNode::start(|settings| {
        settings.auth = Some(millrace_server_node::config::AuthMode::Tokens);
        settings.root_token_file = Some(FILE.path().to_owned());
        change(settings);
    })
}

static NODE: LazyLock<TestNode> = LazyLock::new(|| node(|_| {}));

/// The path of a stream that cannot be.
fn too_long() -> String {
    format!("/streams/{}", "x".repeat(513))
}

/// The same node and basin with another token.
pub fn with(api: &Api, token: &str) -> Api {
    let bearer = HeaderValue::from_str(&format!("Bearer {token}")).expect("a header");
    let headers = HeaderMap::from_iter([(AUTHORIZATION, bearer)]);
    let client = http_client::builder().http1_only().default_headers(headers);
    Api {
        client: client.build().expect("a client"),
        ..api.clone()
    }
}

/// The operator, with a basin of the test's own.
async fn operator() -> Api {
    operator_of(&NODE).await
}

pub async fn operator_of(node: &TestNode) -> Api {
    let api = with(&Api::at(node.addr), ROOT);
    api.post("/basins", json!({"basin": api.basin})).await.expect(201);
    api
}

pub async fn issue(api: &Api, body: Value) -> String {
    let reply = api.post("/access-tokens", body).await.expect(201).json();
    let members = reply.as_object().expect("an object");
    assert_eq!(members.len(), 1, "{reply}");
    reply["access_token"].as_str().expect("a secret").to_owned()
}

/// Somebody who may do these operations on all that there is, but for what `scope` narrows.
pub async fn user(api: &Api, ops: &[&str], scope: Value) -> Api {
    let mut all = json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "access_tokens": {"prefix": ""}, "ops": ops});
    for (kind, names) in scope.as_object().expect("an object") {
        all[kind] = names.clone();
    }
    with(
        api,
        &issue(api, json!({"id": unique("user"), "scope": all})).await,
    )
}

async fn listed(api: &Api, id: &str) -> Value {
    let page = api.get(&format!("/access-tokens?prefix={id}&limit=1")).await;
    page.expect(200).json()["access_tokens"][0].clone()
}

pub fn ids(page: &Value) -> Vec<&str> {
    let tokens = page["access_tokens"].as_array().expect("tokens");
    tokens
        .iter()
        .map(|token| token["id"].as_str().expect("an id"))
        .collect()
}

#[tokio::test]
async fn api_143_a_credential_that_is_none_gets_401_before_anything_else_is_looked_at() {
    let api = Api::at(NODE.addr);
    for token in ["made-up", &"x".repeat(47), ""] {
        let reply = with(&api, token).get("/basins").await.expect_error(401, "authn");
        assert_eq!(reply.header("www-authenticate"), Some("Bearer"));
    }
    for path in [
        "/basins",
        "/basins?limit=x",
        &too_long(),
        "/access-tokens",
        "/metrics?set=x",
        "/locations",
    ] {
        api.get(path).await.expect_error(401, "authn");
    }
    let basic = api
        .request(Method::GET, "/basins")
        .header("authorization", format!("Basic {ROOT}"));
    Reply::of(basic).await.expect_error(401, "authn");
    api.get(&format!("/basins?access_token={ROOT}"))
        .await
        .expect_error(401, "authn");
    let lower = api
        .request(Method::GET, "/basins")
        .header("authorization", format!("bearer {ROOT}"));
    Reply::of(lower).await.expect(200);
}

#[tokio::test]
async fn a_malformed_head_is_told_first_then_what_is_forbidden_then_a_malformed_body() {
    let api = operator().await;
    let idle = user(&api, &["list-basins"], json!({})).await;
    idle.get(&too_long()).await.expect_error(400, "bad_path");
    for (path, body) in [
        ("/basins", json!({"basin": 7})),
        ("/access-tokens", json!({"id": "", "scope": {}})),
    ] {
        let refused = idle.post(path, body.clone()).await;
        refused.expect_error(403, "permission_denied");
        api.post(path, body).await.expect_error(400, "bad_json");
    }
    idle.delete("/basins/not-there")
        .await
        .expect_error(403, "permission_denied");
    // What is wrong beyond its form is told to those alone who may do it.
    let empty = json!({"records": []});
    idle.post("/streams/x/records", empty.clone())
        .await
        .expect_error(403, "permission_denied");
    idle.get("/streams/x/records?seq_num=0&timestamp=0")
        .await
        .expect_error(403, "permission_denied");
    idle.get("/streams/x/records?seq_num=x")
        .await
        .expect_error(400, "bad_query");
    api.post("/streams/x/records", empty)
        .await
        .expect_error(422, "invalid");
}

#[tokio::test]
async fn a_fresh_node_has_the_token_of_its_operator_and_no_other() {
    let node = node(|_| {});
    let api = with(&Api::at(node.addr), ROOT);
    let page = api.get("/access-tokens?limit=1").await.expect(200).json();
    assert_eq!((ids(&page), &page["has_more"]), (vec!["root"], &json!(false)));
    assert_eq!(page["access_tokens"][0]["expires_at"], json!(null));
    assert!(!page.to_string().contains(ROOT));
}

#[tokio::test]
async fn api_141_a_token_is_listed_as_it_was_issued_and_without_its_secret() {
    let api = operator().await;
    let none = json!({"read": false, "write": false});
    for (id, asked, shown) in [
        (
            unique("whole"),
            json!({"scope": {
                "basins": {"prefix": ""}, "streams": {"prefix": "tenant/"}, "access_tokens": {"exact": ""},
                "op_groups": {"stream": {"read": true}}, "ops": ["trim", "append", "read"],
            }, "auto_prefix_streams": true, "expires_at": "2031-02-03T04:05:06.123456789Z"}),
            json!({"scope": {
                "basins": {"prefix": ""}, "streams": {"prefix": "tenant/"}, "access_tokens": {"exact": ""},
                "op_groups": {"account": none, "basin": none, "stream": {"read": true, "write": false}},
                "ops": ["trim", "append", "read"],
            }, "auto_prefix_streams": true, "expires_at": "2031-02-03T04:05:06.123456789Z"}),
        ),
        (
            unique("little"),
            json!({"scope": {"op_groups": {"account": {"read": true, "write": true}}}, "expires_at": null,
                   "auto_prefix_streams": null}),
            json!({"scope": {
                "op_groups": {"account": {"read": true, "write": true}, "basin": none, "stream": none}, "ops": [],
            }, "auto_prefix_streams": false, "expires_at": null}),
        ),
    ] {
        let with_id = |mut token: Value| {
            token["id"] = json!(id);
            token
        };
        let secret = issue(&api, with_id(asked)).await;
        let page = api.get(&format!("/access-tokens?prefix={id}")).await.expect(200);
        let mut shown = with_id(shown);
        shown["issuers"] = json!(["root"]);
        assert_eq!(page.json()["access_tokens"], json!([shown]));
        assert!(!String::from_utf8_lossy(&page.body).contains(&secret));
    }
}

#[tokio::test]
async fn api_142_tokens_that_make_no_sense_are_refused_in_the_words_that_clients_compare() {
    let api = operator().await;
    let text = |reply: Reply| reply.json()["message"].as_str().expect("a text").to_owned();
    for scope in [
        json!({}),
        json!({"ops": []}),
        json!({"op_groups": {"basin": {"read": false}}, "basins": {"prefix": ""}}),
    ] {
        let reply = api
            .post("/access-tokens", json!({"id": unique("idle"), "scope": scope}))
            .await;
        assert_eq!(
            text(reply.expect_error(422, "invalid")),
            "Access token permissions cannot be empty"
        );
    }
    for streams in [json!(null), json!({"exact": "a"}), json!({"exact": ""})] {
        let scope = json!({"ops": ["append"], "streams": streams});
        let asked = json!({"id": unique("auto"), "scope": scope, "auto_prefix_streams": true});
        let reply = api
            .post("/access-tokens", asked)
            .await
            .expect_error(422, "invalid");
        assert_eq!(
            text(reply),
            "Auto prefixing is only allowed for streams with prefix matching"
        );
    }
    let ops = json!({"ops": ["append"]});
    for bad in [
        json!({"scope": ops}),
        json!({"id": "a"}),
        json!({"id": "..", "scope": ops}),
        json!({"id": "x".repeat(97), "scope": ops}),
        json!({"id": "a", "scope": {"ops": ["fly"]}}),
        json!({"id": "a", "scope": {"basins": {"exact": "Nobody"}, "ops": ["append"]}}),
        json!({"id": "a", "scope": ops, "expires_at": 1}),
        json!({"id": "a", "scope": ops, "expires_at": "tomorrow"}),
        json!({"id": "a", "scope": ops, "auto_prefix_streams": "yes"}),
    ] {
        api.post("/access-tokens", bad)
            .await
            .expect_error(400, "bad_json");
    }
    let past = json!({"id": "a", "scope": ops, "expires_at": "2001-01-01T00:00:00Z"});
    api.post("/access-tokens", past)
        .await
        .expect_error(422, "invalid");
    let (id, again) = (unique("twice"), unique("twice"));
    issue(&api, json!({"id": id, "scope": ops})).await;
    assert_ne!(id, again);
    api.post("/access-tokens", json!({"id": id, "scope": ops}))
        .await
        .expect_error(409, "resource_already_exists");
}

#[tokio::test]
async fn api_141_a_revoked_token_fails_its_next_request() {
    let api = operator().await;
    let id = unique("short/lived token");
    let secret = issue(&api, json!({"id": id, "scope": {"ops": ["list-basins"]}})).await;
    let user = with(&api, &secret);
    user.get("/basins").await.expect(200);
    let path = format!("/access-tokens/{}", segment(&id));
    assert!(api.delete(&path).await.expect(204).body.is_empty());
    user.get("/basins").await.expect_error(401, "authn");
    api.delete(&path)
        .await
        .expect_error(404, "access_token_not_found");
    api.delete(&format!("/access-tokens/{}", "x".repeat(97)))
        .await
        .expect_error(400, "bad_path");
}

#[tokio::test]
async fn api_147_lists_of_tokens_have_pages() {
    let api = operator().await;
    let prefix = unique("page");
    for n in 0..5 {
        issue(
            &api,
            json!({"id": format!("{prefix}-{n}"), "scope": {"ops": ["list-basins"]}}),
        )
        .await;
    }
    let page = async |query: String| {
        api.get(&format!("/access-tokens?{query}"))
            .await
            .expect(200)
            .json()
    };
    let first = page(format!("prefix={prefix}&limit=2")).await;
    assert_eq!(
        (ids(&first), &first["has_more"]),
        (
            vec![&*format!("{prefix}-0"), &format!("{prefix}-1")],
            &json!(true)
        )
    );
    let rest = page(format!("prefix={prefix}&start_after={prefix}-1&limit=0")).await;
    assert_eq!((ids(&rest).len(), &rest["has_more"]), (3, &json!(false)));
    api.get(&format!("/access-tokens?prefix={}", "x".repeat(97)))
        .await
        .expect_error(400, "bad_query");
}

#[tokio::test]
async fn api_143_a_token_does_what_it_is_granted_where_it_is_granted() {
    let api = operator().await;
    let stream = unique("stream");
    let records = format!("/streams/{stream}/records");
    api.post("/streams", json!({"stream": stream})).await.expect(201);
    let body = json!({"records": [{"body": "x"}]});

    let writer = user(
        &api,
        &["append"],
        json!({"basins": {"exact": api.basin}, "streams": {"exact": stream}}),
    )
    .await;
    writer.post(&records, body.clone()).await.expect(200);
    writer
        .get(&format!("{records}?seq_num=0"))
        .await
        .expect_error(403, "permission_denied");
    writer
        .post("/streams/another/records", body.clone())
        .await
        .expect_error(403, "permission_denied");
    let elsewhere = Api {
        basin: operator().await.basin,
        ..writer.clone()
    };
    elsewhere
        .post(&records, body.clone())
        .await
        .expect_error(403, "permission_denied");

    // The scope governs the names of basins that do not exist, too.
    let prefix = unique("mine");
    let maker = user(&api, &["create-basin"], json!({"basins": {"prefix": prefix}})).await;
    maker
        .post("/basins", json!({"basin": format!("{prefix}-1")}))
        .await
        .expect(201);
    maker
        .post("/basins", json!({"basin": unique("theirs")}))
        .await
        .expect_error(403, "permission_denied");

    // Without names of a kind, and without the operation, nothing of it is allowed.
    let blind = user(&api, &["append", "read"], json!({"streams": null})).await;
    blind
        .post(&records, body)
        .await
        .expect_error(403, "permission_denied");
    let reader = user(&api, &["read"], json!({})).await;
    reader.get(&format!("{records}?seq_num=0")).await.expect(200);
    reader
        .get(&format!("{records}/tail"))
        .await
        .expect_error(403, "permission_denied");
    reader
        .delete(&format!("/streams/{stream}"))
        .await
        .expect_error(403, "permission_denied");
}

#[tokio::test]
async fn a_put_needs_the_right_to_create_and_to_reconfigure() {
    let api = operator().await;
    for (kind, path) in [
        ("stream", format!("/streams/{}", unique("s"))),
        ("basin", format!("/basins/{}", unique("put"))),
    ] {
        let (create, reconfigure) = (format!("create-{kind}"), format!("reconfigure-{kind}"));
        for one in [&create, &reconfigure] {
            let half = user(&api, &[one], json!({})).await;
            half.put(&path, json!({}))
                .await
                .expect_error(403, "permission_denied");
        }
        user(&api, &[&create, &reconfigure], json!({}))
            .await
            .put(&path, json!({}))
            .await
            .expect(201);
    }
}

/// One with a single command.
fn command(name: &str, body: &[u8]) -> proto::AppendInput {
    let header = proto::Header {
        name: Default::default(),
        value: name.as_bytes().to_vec().into(),
    };
    let record = proto::AppendRecord {
        headers: vec![header],
        body: body.to_vec().into(),
        ..Default::default()
    };
    proto::AppendInput {
        records: vec![record],
        ..Default::default()
    }
}

#[tokio::test]
async fn api_144_commands_need_operations_of_their_own() {
    let api = operator().await;
    let records = api.stream().await;
    let fence = json!({"records": [{"headers": [["", "fence"]], "body": "me"}]});
    let writer = user(&api, &["append"], json!({})).await;
    writer
        .post(&records, fence.clone())
        .await
        .expect_error(403, "permission_denied");
    let fencer = user(&api, &["append", "fence"], json!({})).await;
    fencer.post(&records, fence).await.expect(200);
    for (name, body, status) in [
        ("fence", &b"you"[..], None),
        ("trim", &1u64.to_be_bytes(), Some(403)),
    ] {
        let mut session = fencer.append_session(&records).await;
        session.submit(&input(&["x"])).await;
        session.submit(&command(name, body)).await;
        session.ack().await;
        match status {
            None => drop(session.ack().await),
            Some(status) => {
                let (told, why) = session.terminal().await;
                assert_eq!((told, &why["code"]), (status, &json!("permission_denied")));
            }
        }
    }
}

#[tokio::test]
async fn api_145_a_token_issues_none_that_may_do_more() {
    let api = operator().await;
    let prefix = unique("of-issuer");
    let scope = json!({
        "basins": {"prefix": ""}, "access_tokens": {"prefix": prefix}, "ops": ["issue-access-token", "list-basins"]
    });
    let until = "2031-01-01T00:00:00Z";
    let asked = json!({"id": unique("issuer"), "scope": scope, "expires_at": until});
    let issuer = with(&api, &issue(&api, asked).await);
    let id = format!("{prefix}-child");
    let child = |id: &str, ops: Value, expires: Value| json!({"id": id, "scope": {"ops": ops}, "expires_at": expires});
    for refused in [
        child("elsewhere", json!(["list-basins"]), json!(null)),
        child(&id, json!(["create-basin"]), json!(null)),
        child(
            &id,
            json!(["list-basins"]),
            json!("2031-01-01T00:00:00.000000001Z"),
        ),
        json!({"id": id, "scope": {"ops": ["list-basins"], "streams": {"prefix": ""}}}),
    ] {
        issuer
            .post("/access-tokens", refused)
            .await
            .expect_error(403, "permission_denied");
    }
    issue(&issuer, child(&id, json!(["list-basins"]), json!(null))).await;
    assert_eq!(
        listed(&api, &id).await["expires_at"],
        json!(until),
        "that of its issuer"
    );
}

#[tokio::test]
async fn lists_show_what_a_token_may_use() {
    let api = operator().await;
    for stream in ["a", "a/1", "a/2", "b"] {
        api.post("/streams", json!({"stream": stream})).await.expect(201);
    }
    let names = |page: Value, kind: &str| {
        let items = page[kind].as_array().expect("items").clone();
        let name = |item: &Value| item["name"].as_str().expect("a name").to_owned();
        (
            items.iter().map(name).collect::<Vec<_>>(),
            page["has_more"] == json!(true),
        )
    };
    let ops = ["list-streams", "list-basins"];
    for (scope, query, shown, more) in [
        (json!({"prefix": "a/"}), "limit=1", vec!["a/1"], true),
        (
            json!({"prefix": "a/"}),
            "prefix=a&start_after=a/1",
            vec!["a/2"],
            false,
        ),
        (json!({"exact": "a"}), "limit=1", vec!["a"], false),
        (json!({"prefix": "a/"}), "prefix=b", vec![], false),
        (json!({"exact": ""}), "", vec![], false),
    ] {
        let user = user(
            &api,
            &ops,
            json!({"basins": {"exact": api.basin}, "streams": scope}),
        )
        .await;
        let page = user.get(&format!("/streams?{query}")).await.expect(200).json();
        assert_eq!(
            names(page, "streams"),
            (shown.iter().map(ToString::to_string).collect(), more),
            "{scope} {query}"
        );
        let basins = user.get("/basins").await.expect(200).json();
        assert_eq!(names(basins, "basins"), (vec![api.basin.clone()], false));
    }
}

/// What a tenant hears of the rest of the basin: nothing, whatever they try.
#[tokio::test]
async fn api_146_a_token_with_automatic_prefixes_lives_in_a_world_of_its_own() {
    let api = operator().await;
    let all = json!({"account": {"read": true, "write": true}, "basin": {"read": true, "write": true}, "stream": {"read": true, "write": true}});
    let scope = json!({
        "basins": {"exact": api.basin}, "streams": {"prefix": "tenant\"é/"}, "access_tokens": {"prefix": ""}, "op_groups": all
    });
    let tenant = issue(
        &api,
        json!({"id": unique("tenant"), "scope": scope, "auto_prefix_streams": true}),
    )
    .await;
    let tenant = with(&api, &tenant);
    // Neighbours in the order of names, and one that is named like the prefix.
    for stream in ["x", "tenant", "tenant\"é/", "tenant\"é0", "zebra"] {
        api.post("/streams", json!({"stream": stream})).await.expect(201);
    }
    let mut heard = Vec::new();
    let record = json!({"records": [{"body": "mine"}]});
    heard.push(tenant.get("/streams").await.expect(200));
    assert_eq!(heard[0].json(), json!({"streams": [], "has_more": false}));
    for name in ["x", "y", "z"] {
        let made = tenant.post("/streams", json!({"stream": name})).await.expect(201);
        assert_eq!(made.json()["name"], name);
        heard.push(made);
    }
    heard.push(
        tenant
            .put("/streams/x", json!({"retention_policy": {"age": 60}}))
            .await
            .expect(200),
    );
    heard.push(
        tenant
            .post("/streams", json!({"stream": "x"}))
            .await
            .expect_error(409, "resource_already_exists"),
    );
    heard.push(tenant.get("/streams?limit=1&start_after=x").await.expect(200));
    assert_eq!(heard.last().unwrap().json()["streams"][0]["name"], "y");
    heard.push(tenant.get("/streams?limit=1&prefix=z").await.expect(200));
    assert_eq!(
        heard.last().unwrap().json()["has_more"],
        false,
        "what follows is not theirs"
    );
    for other in ["tenant", "zebra", "tenant%22%C3%A9%2Fx"] {
        heard.push(
            tenant
                .get(&format!("/streams/{other}"))
                .await
                .expect_error(404, "stream_not_found"),
        );
        heard.push(
            tenant
                .post(&format!("/streams/{other}/records"), record.clone())
                .await
                .expect_error(404, "stream_not_found"),
        );
        heard.push(
            tenant
                .get(&format!("/streams/{other}/records?seq_num=0"))
                .await
                .expect_error(404, "stream_not_found"),
        );
        heard.push(
            tenant
                .delete(&format!("/streams/{other}"))
                .await
                .expect_error(404, "stream_not_found"),
        );
    }
    heard.push(
        tenant
            .post("/streams/x/records", record.clone())
            .await
            .expect(200),
    );
    heard.push(
        tenant
            .post("/streams", json!({"stream": "n".repeat(510)}))
            .await
            .expect_error(400, "bad_path"),
    );

    // Their tokens stay there, and those of others do not concern them.
    let child = json!({"id": unique("child"), "scope": {"streams": {"prefix": "x"}, "basins": {"exact": api.basin}, "ops": ["read", "list-streams"]}});
    let child_id = child["id"].clone();
    let reader = with(&api, &issue(&tenant, child).await);
    assert_eq!(reader.bodies("/streams/x/records?seq_num=0").await, ["mine"]);
    heard.push(reader.get("/streams").await.expect(200));
    assert_eq!(
        heard.last().unwrap().json()["streams"].as_array().unwrap().len(),
        1
    );
    heard.push(
        reader
            .get("/streams/y/records?seq_num=0")
            .await
            .expect_error(403, "permission_denied"),
    );
    heard.push(tenant.get("/access-tokens").await.expect(200));
    let seen = heard.last().unwrap().json();
    assert!(
        ids(&seen).contains(&child_id.as_str().unwrap()) && !ids(&seen).contains(&"root"),
        "{seen}"
    );
    heard.push(
        tenant
            .delete("/access-tokens/root")
            .await
            .expect_error(404, "access_token_not_found"),
    );

    heard.push(tenant.delete("/streams/z").await.expect(202));
    heard.push(
        tenant
            .get("/streams/z")
            .await
            .expect_error(409, "stream_deletion_pending"),
    );
    let mut session = open(&tenant, "/streams/y/records?seq_num=0&clamp=true").await;
    session.batch().await;
    tenant.delete("/streams/y").await.expect(202);
    let (_, why) = loop {
        if let Some(millrace_api::s2s::Frame::Terminal { status, body }) = session.next().await {
            break (status, body);
        }
    };
    let bodies = heard.iter().map(|reply| reply.body.clone()).chain([why]);
    for body in bodies {
        // A text of the client's own may have it: they have asked for such a name.
        let text = String::from_utf8_lossy(&body).replace("\"tenant\\\\\\\"é/x\\\"", "");
        assert!(!text.contains("é") && !text.contains("\"zebra\""), "{text}");
    }
    let whole = api
        .get("/streams?prefix=tenant%22%C3%A9%2Fx")
        .await
        .expect(200)
        .json();
    assert_eq!(whole["streams"][0]["name"], "tenant\"é/x");
}

#[tokio::test]
async fn sessions_end_with_their_token() {
    let api = operator().await;
    let records = api.stream().await;
    let id = unique("session");
    let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "op_groups": {"stream": {"read": true, "write": true}}});
    let user = with(&api, &issue(&api, json!({"id": id, "scope": scope})).await);
    let mut writer = user.append_session(&records).await;
    writer.submit(&input(&["before"])).await;
    writer.ack().await;
    let mut reader = open(&user, &format!("{records}?seq_num=0")).await;
    assert_eq!(reader.records().await.len(), 1);
    // At the tail, where others write for the session.
    reader.batch().await;
    let events = user
        .request(Method::GET, &format!("{records}?seq_num=0"))
        .header("accept", "text/event-stream");
    let events = tokio::spawn(Reply::of(events));
    let waits = user.request(Method::GET, &format!("{records}?seq_num=1&wait=60"));
    let waits = tokio::spawn(Reply::of(waits));
    sleep(Duration::from_millis(300)).await;

    api.delete(&format!("/access-tokens/{id}")).await.expect(204);
    for session in [&mut writer, &mut reader] {
        let (status, why) = session.terminal().await;
        assert_eq!((status, &why["code"]), (401, &json!("authn")));
    }
    waits.await.unwrap().expect_error(401, "authn");
    let events = events.await.unwrap().expect(200);
    let events = String::from_utf8_lossy(&events.body).into_owned();
    assert!(
        events.contains("event: error") && events.contains("\"authn\"") && !events.contains("[DONE]"),
        "{events}"
    );
}

#[tokio::test]
async fn an_expired_token_is_gone() {
    let api = operator().await;
    let records = api.stream().await;
    let id = unique("brief");
    let now = time::OffsetDateTime::now_utc() + Duration::from_secs(2);
    let expires = now
        .format(&time::format_description::well_known::Rfc3339)
        .unwrap();
    let asked = json!({"id": id, "expires_at": expires, "scope": {
        "basins": {"prefix": ""}, "streams": {"prefix": ""}, "ops": ["read", "list-basins"]
    }});
    let user = with(&api, &issue(&api, asked.clone()).await);
    let mut session = open(&user, &format!("{records}?seq_num=0&clamp=true")).await;
    session.batch().await;
    assert_eq!(session.terminal().await.0, 401);
    user.get("/basins").await.expect_error(401, "authn");
    assert_eq!(listed(&api, &id).await, json!(null));
    api.delete(&format!("/access-tokens/{id}"))
        .await
        .expect_error(404, "access_token_not_found");
    let mut again = asked;
    again["expires_at"] = json!(null);
    issue(&api, again).await;
}

#[tokio::test]
async fn what_load_balancers_and_browsers_ask_first_needs_no_token() {
    let at = |path: &str| format!("http://{}{path}", NODE.addr);
    for path in ["/health", "/ping", "/readyz", "/livez", "/metrics"] {
        assert_eq!(http_client::get(at(path)).await.unwrap().status(), 200, "{path}");
    }
    let preflight = http_client::new()
        .request(Method::OPTIONS, at("/v1/basins"))
        .header("origin", "https://app.example")
        .header("access-control-request-method", "GET")
        .header("access-control-request-headers", "authorization");
    let allowed = Reply::of(preflight).await.expect(200);
    assert_eq!(
        allowed.header("access-control-allow-headers"),
        Some("authorization")
    );
    let from_page = Api::at(NODE.addr)
        .request(Method::GET, "/basins")
        .header("origin", "https://app.example");
    let refused = Reply::of(from_page).await.expect_error(401, "authn");
    assert_eq!(
        refused.header("access-control-allow-origin"),
        Some("*"),
        "the page may read why"
    );
}

#[tokio::test]
async fn metrics_need_a_token_where_the_operator_says_so() {
    let node = node(|settings| settings.auth_metrics = Some(true));
    let api = operator_of(&node).await;
    let metrics = |api: &Api| Reply::of(api.client.get(format!("http://{}/metrics", node.addr)));
    metrics(&Api::at(node.addr)).await.expect_error(401, "authn");
    metrics(&user(&api, &["append"], json!({})).await)
        .await
        .expect_error(403, "permission_denied");
    metrics(&user(&api, &["account-metrics"], json!({})).await)
        .await
        .expect(200);
}

#[tokio::test]
async fn a_node_that_asks_for_no_tokens_issues_them_all_the_same() {
    let api = Api::new().await;
    let id = unique("unused");
    let secret = issue(&api, json!({"id": id, "scope": {"ops": ["list-basins"]}})).await;
    assert_eq!(listed(&api, &id).await["id"], json!(id));
    let with_less = with(&api, &secret);
    with_less.get("/streams").await.expect(200);
    with(&api, "whatever")
        .delete(&format!("/access-tokens/{id}"))
        .await
        .expect(204);
}

#[tokio::test]
async fn an_expiry_is_listed_in_strict_rfc_3339() {
    let api = operator().await;
    let id = unique("spaced");
    let asked = json!({"id": id, "scope": {"ops": ["read"]}, "expires_at": "2131-02-03 04:05:06+00:00"});
    issue(&api, asked).await;
    assert_eq!(listed(&api, &id).await["expires_at"], "2131-02-03T04:05:06Z");
}

#[tokio::test]
async fn listing_an_unknown_basin_fails_even_if_the_scope_matches_no_stream() {
    let api = operator().await;
    for streams in [json!({"prefix": "mine/"}), json!({"exact": ""})] {
        let known = user(&api, &["list-streams"], json!({"streams": streams})).await;
        let page = known.get("/streams?prefix=other/").await.expect(200).json();
        assert_eq!(page["streams"], json!([]));
        let unknown = Api {
            basin: unique("missing"),
            ..known
        };
        unknown
            .get("/streams?prefix=other/")
            .await
            .expect_error(404, "basin_not_found");
    }
}

#[tokio::test]
async fn no_response_may_be_cached() {
    let api = operator().await;
    let records = api.stream().await;
    let appended = api.post(&records, json!({"records": [{"body": "x"}]})).await;
    for reply in [
        appended.expect(200),
        api.get(&format!("{records}?seq_num=0")).await.expect(200),
        api.get(&format!("{records}?seq_num=9")).await.expect(416),
        api.get(&format!("{records}/tail")).await.expect(200),
        api.get("/basins").await.expect(200),
        api.get("/streams/missing").await.expect(404),
        api.get("/no-such-path").await.expect(404),
        api.delete("/locations/default").await.expect(405),
        with(&api, "made-up").get("/basins").await.expect(401),
    ] {
        assert_eq!(
            reply.header("cache-control"),
            Some("private, no-store"),
            "{reply:?}"
        );
    }
}
