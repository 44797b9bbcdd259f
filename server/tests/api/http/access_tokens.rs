//! Access tokens in HTTP: credentials, the order of refusals, and the JSON of a token.

use std::sync::LazyLock;

use axum::http::header::AUTHORIZATION;
use millrace_testkit::http_client;
use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderValue};
use serde_json::{Value, json};

use crate::http::support::{Api, Reply, TestNode, unique};

/// Of the operator, who made it up.
pub const ROOT: &str = "the-root-token-of-the-tests-of-tokens";

pub fn node(change: impl FnOnce(&mut millrace_server_node::config::Settings)) -> TestNode {
    TestNode::start(|settings| {
        require_tokens(settings);
        change(settings);
    })
}

pub fn require_tokens(settings: &mut millrace_server_node::config::Settings) {
    static FILE: LazyLock<tempfile::NamedTempFile> = LazyLock::new(|| {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), format!("{ROOT}\n")).expect("it is written");
        file
    });
    settings.auth = Some(millrace_server_node::config::AuthMode::Tokens);
    settings.root_token_file = Some(FILE.path().to_owned());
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
async fn malformed_tokens_and_ids_are_refused() {
    let api = operator().await;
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
    let long = "x".repeat(97);
    let reply = api.delete(&format!("/access-tokens/{long}")).await;
    reply.expect_error(400, "bad_path");
    let reply = api.get(&format!("/access-tokens?prefix={long}")).await;
    reply.expect_error(400, "bad_query");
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

#[tokio::test]
async fn permissions_follow_the_scope_and_the_audit_basins_rule() {
    let node = super::audit::audited();
    let operator = operator_of(&node).await;
    let scope = json!({"basins": {"prefix": "the-"}, "streams": {"prefix": "a/"}});
    let user = user(&operator, &["list-basins", "list-streams", "append"], scope).await;
    let of = async |api: &Api, query| {
        api.get(&format!("/permissions?{query}")).await.expect(200).json()["operations"].clone()
    };
    for (query, count) in [
        ("", 3),
        ("basin=the-basin&stream=a/1", 3),
        ("basin=the-basin&stream=b/1", 2),
        ("basin=other-basin", 1),
        ("basin=the-audit", 1),
    ] {
        assert_eq!(
            of(&user, query).await,
            json!(["list-basins", "list-streams", "append"][..count]),
            "{query}"
        );
    }
    let in_audit = of(&operator, "basin=the-audit&stream=events").await.to_string();
    assert!(
        in_audit.contains("\"read\"") && !in_audit.contains("append"),
        "{in_audit}"
    );
}
