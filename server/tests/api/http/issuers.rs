//! Tokens that tokens have issued: who is shown as their issuer, whose limits they use, and revoking with cascade.

use bytesize::ByteSize;
use futures::future::join_all;
use millrace_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::cell::http_get;
use crate::http::access_tokens::{ids, issue, node, operator_of, with};
use crate::http::memory::over_h2;
use crate::http::support::{Api, TestNode};

/// A token for everything but the tokens whose IDs do not start with `prefix`.
fn request(id: &str, prefix: &str) -> Value {
    let (all, rights) = (json!({"prefix": ""}), json!({"read": true, "write": true}));
    json!({"id": id, "scope": {
        "basins": all, "streams": all, "access_tokens": {"prefix": prefix},
        "op_groups": {"account": rights, "basin": rights, "stream": rights},
    }})
}

async fn child(by: &Api, id: &str) -> Api {
    with(by, &issue(by, request(id, "a-")).await)
}

async fn listed(api: &Api) -> Value {
    api.get("/access-tokens").await.expect(200).json()
}

async fn cascade(api: &Api, id: &str) -> Value {
    let reply = api.delete(&format!("/access-tokens/{id}?cascade=true")).await;
    reply.expect(200).json()["revoked"].clone()
}

fn limited(limits: &str) -> (TestNode, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), limits).unwrap();
    (
        node(|settings| settings.limits = Some(file.path().to_owned())),
        file,
    )
}

#[tokio::test]
async fn a_cascade_finds_what_a_revoked_token_has_issued() {
    let node = node(|_| {});
    let root = operator_of(&node).await;
    let link = child(&child(&root, "a-top").await, "a-link").await;
    let leaf = child(&link, "a-leaf").await;
    for id in ["a-link", "a-top"] {
        root.delete(&format!("/access-tokens/{id}")).await.expect(204);
    }
    let issuers = |page: Value| page["access_tokens"][0]["issuers"].clone();
    assert_eq!(issuers(listed(&root).await), json!(["a-link", "a-top", "root"]));
    assert_eq!(issuers(listed(&leaf).await), json!(["a-link", "a-top"]));

    // A new token with the same ID has not issued the leaf.
    child(&child(&root, "a-top").await, "a-new").await;
    assert_eq!(cascade(&root, "a-top").await, 2);
    assert_eq!(ids(&listed(&root).await), ["a-leaf", "root"]);
    assert_eq!(cascade(&root, "a-top").await, 1);
    leaf.get("/basins").await.expect_error(401, "authn");
    let again = root.delete("/access-tokens/a-top?cascade=true").await;
    again.expect_error(404, "access_token_not_found");
}

#[tokio::test]
async fn a_leaked_token_cannot_escape_a_cascade_by_reusing_its_id() {
    let node = node(|_| {});
    let root = operator_of(&node).await;
    let heir = child(&child(&root, "a-leaked").await, "a-heir").await;
    heir.delete("/access-tokens/a-leaked").await.expect(204);
    child(&heir, "a-leaked").await;
    assert_eq!(cascade(&root, "a-leaked").await, 2);
    assert_eq!(ids(&listed(&root).await), ["root"]);
}

#[tokio::test]
async fn a_cascade_stays_within_the_callers_scope() {
    let node = node(|_| {});
    let root = operator_of(&node).await;
    let wide = with(&root, &issue(&root, request("a-wide", "")).await);
    child(&wide, "b-other").await;
    let tenant = child(&root, "a-tenant").await;
    for id in ["a-wide", "root"] {
        let refused = tenant.delete(&format!("/access-tokens/{id}?cascade=true")).await;
        refused.expect_error(403, "permission_denied");
    }
    assert_eq!(
        ids(&listed(&root).await),
        ["a-tenant", "a-wide", "b-other", "root"]
    );
}

#[tokio::test]
async fn issued_tokens_share_the_limits_of_their_issuer() {
    let (node, _file) = limited("[tokens.a-top]\nsessions = 1\nbasins = 2\ntokens = 3");
    let root = operator_of(&node).await;
    let path = root.stream().await;
    let top = child(&root, "a-top").await;
    let link = child(&top, "a-link").await;
    let leaf = child(&link, "a-leaf").await;

    let _session = top.append_session(&path).await;
    let Err(refused) = leaf.try_append_session(&path, None).await else {
        panic!("a second session");
    };
    refused.expect_error(429, "rate_limited");

    let issuing = (0..6).map(|n| leaf.post("/access-tokens", request(&format!("a-{n}"), "a-")));
    let issued = join_all(issuing).await;
    assert_eq!(issued.iter().filter(|reply| reply.status == 201).count(), 1);
    top.delete("/access-tokens/a-link").await.expect(204);
    child(&leaf, "a-last").await;
    let refused = top.post("/access-tokens", request("a-more", "a-")).await;
    refused.expect_error(403, "quota_exhausted");

    top.put("/basins/the-first", json!({})).await.expect(201);
    leaf.post("/basins", json!({"basin": "the-second"}))
        .await
        .expect(201);
    leaf.put("/basins/the-first", json!({})).await.expect(200);
    let refused = leaf.put("/basins/the-third", json!({})).await;
    refused.expect_error(403, "quota_exhausted");
    root.delete("/basins/the-second").await.expect(202);
    leaf.put("/basins/the-third", json!({})).await.expect(201);
}

#[tokio::test]
async fn a_cascade_that_could_miss_descendants_is_refused() {
    let node = node(|_| {});
    let root = operator_of(&node).await;
    // `a-15` is the first with 15 issuers.
    let mut last = root.clone();
    for depth in 1..=17 {
        last = child(&last, &format!("a-{depth}")).await;
    }
    for _while_valid_and_once_revoked in 0..2 {
        let refused = root.delete("/access-tokens/a-15?cascade=true").await;
        refused.expect_error(422, "invalid");
        root.delete("/access-tokens/a-15").await;
    }
    // A distant descendant that reuses an ID does not get the cascade refused.
    root.delete("/access-tokens/a-14").await.expect(204);
    child(&last, "a-14").await;
    assert_eq!(cascade(&root, "a-14").await, 3);
    last.get("/basins").await.expect_error(401, "authn");
}

#[tokio::test]
async fn a_list_passes_over_more_hidden_tokens_than_it_reads_at_a_time() {
    let node = node(|_| {});
    let root = operator_of(&node).await;
    let prefixed = |id: &str, prefix: &str| {
        let mut request = request(id, "a-");
        request["scope"]["streams"] = json!({"prefix": prefix});
        request["auto_prefix_streams"] = json!(true);
        request
    };
    let own = |number: usize| if number % 40 == 39 { "own/" } else { "other/" };
    join_all((0..130).map(|number| issue(&root, prefixed(&format!("a-{number:03}"), own(number))))).await;
    let tenant = with(&root, &issue(&root, prefixed("tenant", "own/")).await);
    for (after, expected, has_more) in [
        ("", ["a-039", "a-079"], true),
        ("a-039", ["a-079", "a-119"], false),
    ] {
        let page = tenant
            .get(&format!("/access-tokens?limit=2&start_after={after}"))
            .await;
        let page = page.expect(200).json();
        assert_eq!(ids(&page), expected);
        assert_eq!(page["has_more"], has_more);
    }
}

#[tokio::test]
async fn readyz_names_a_condition_but_quotes_no_file() {
    let (node, file) = limited("");
    std::fs::write(file.path(), "[basins.secret-tenant]\n[basins.secret-tenant]").unwrap();
    let text = eventually("the condition is shown", async || {
        let (_, text) = http_get(node.addr, "/readyz", None).await;
        text.contains("limits_invalid: ").then_some(text)
    })
    .await;
    assert!(
        !text.contains("secret-tenant") && !text.contains(file.path().to_str().unwrap()),
        "{text}"
    );
}

#[tokio::test]
async fn the_tokens_of_one_issuer_cannot_keep_all_requests_open() {
    let node = node(|settings| settings.memory = Some(ByteSize::mib(80)));
    let root = operator_of(&node).await;
    let tail = format!("{}/tail", root.stream().await);
    let follow = tail.replace("/tail", "?tail_offset=0");
    let (issuer, mut open) = (child(&root, "a-issuer").await, Vec::new());
    let tokens = (0..10).map(|number| issue(&issuer, request(&format!("a-{number}"), "a-")));
    // Each token has a connection, which takes 250 requests.
    for token in join_all(tokens).await {
        let api = over_h2(&root, &token);
        open.extend(join_all((0..200).map(|_| api.read_session(&follow))).await);
    }
    assert!(open.iter().filter(|it| it.is_err()).count() > 500);
    issuer.get(&tail).await.expect_error(502, "hot_server");
    child(&root, "a-other").await.get(&tail).await.expect(200);
    drop(open);
    eventually("they count no more", async || {
        issuer.get(&tail).await.status == 200
    })
    .await;
}
