//! Issuing, listing and revoking tokens, and what their holders see. What they may do is in `permissions`.

use millrace_api::json::Rfc3339;
use millrace_server_base::env::Env;
use millrace_server_node::config::AuthMode;
use millrace_testkit::wait::eventually;
use reqwest::Method;
use serde_json::json;

use super::*;
use crate::http::access_tokens::{ROOT, node};
use crate::http::support::{input, unique};
use crate::node::TestNode;
use crate::transport::Call::*;
use crate::transport::Transport::{Client, Json, S2Sdk};
use crate::transport::*;

/// Like [`through`], as the operator of a node that requires tokens. A deleted stream stays so for the whole test.
async fn as_root(transports: &[Transport], rule: impl AsyncFn(Caller)) {
    let node = node(|settings| settings.deletion_grace = Some(std::time::Duration::from_secs(3600)));
    Caller::at(node.addr)
        .with_token(ROOT)
        .through(transports, rule)
        .await;
}

/// A token with every permission, but for the members of `scope`.
fn token(id: &str, scope: Value) -> Value {
    let mut all = json!(millrace_api::access::Scope::all());
    all.as_object_mut()
        .unwrap()
        .extend(scope.as_object().unwrap().clone());
    json!({"id": id, "scope": all})
}

fn with(mut token: Value, member: &str, value: impl Into<Value>) -> Value {
    token[member] = value.into();
    token
}

async fn find(api: &Caller, id: &str) -> Value {
    api.ok(ListTokens(List::new(id, "", 1))).await["items"][0].clone()
}

/// Issues a token that expires soon, and tries again if it has expired before the node gets to it.
pub async fn short_lived(root: &Caller, token: Value, lifetime_ms: u64) -> Caller {
    let issued = eventually("the token is issued", async || {
        let expiry = Rfc3339(Env::system().now_ms() + lifetime_ms).to_string();
        root.call(IssueToken(with(token.clone(), "expires_at", expiry)))
            .await
    });
    root.with_token(issued.await["access_token"].as_str().unwrap())
}

/// Terraform replaces a token whose scope reads differently.
#[tokio::test]
async fn a_token_is_listed_as_it_was_issued_until_it_is_revoked() {
    as_root(CONTROL, async |root| {
        let (none, read) = (json!({"read": false, "write": false}), json!({"read": true, "write": false}));
        let scope = json!({
            "basins": {"prefix": ""}, "streams": {"prefix": "tenant/"}, "access_tokens": {"exact": ""},
            "op_groups": {"account": none, "basin": none, "stream": read}, "ops": ["list-basins", "append"],
        });
        let groups = json!({"account": {"read": true, "write": true}, "basin": none, "stream": none});
        let expiry = match root.transport {
            Client => "2131-02-03T04:05:06.123Z",
            _ => "2131-02-03T04:05:06.123456789Z",
        };
        for token in [
            json!({"scope": scope, "auto_prefix_streams": true, "expires_at": expiry}),
            json!({"scope": {"streams": {"exact": ""}, "op_groups": groups, "ops": []}, "auto_prefix_streams": false}),
        ] {
            let id = unique("short/lived token");
            let mut token = with(token, "id", id.clone());
            let user = root.issue(token.clone()).await;
            root.refuses(IssueToken(token.clone()), "resource_already_exists").await;
            if root.transport != S2Sdk {
                token["issuers"] = json!(["root"]);
            }
            assert_eq!(find(&root, &id).await, token);

            user.ok(ListBasins(List::default())).await;
            root.ok(RevokeToken(id.clone())).await;
            user.refuses(ListBasins(List::default()), "authn").await;
            assert_eq!(find(&root, &id).await, Value::Null);
            root.refuses(RevokeToken(id), "access_token_not_found").await;
        }
    })
    .await;
}

#[tokio::test]
async fn tokens_are_listed_in_pages_and_revoked_with_what_they_issued() {
    as_root(CONTROL, async |root| {
        let prefix = unique("page") + "-";
        let id = |name: &str| format!("{prefix}{name}");
        let mut issuer = root.clone();
        for name in ["a", "b", "c"] {
            issuer = issuer.issue(token(&id(name), json!({}))).await;
        }
        let page = async |after: &str, limit| {
            let page = root.ok(ListTokens(List::new(&prefix, &id(after), limit))).await;
            listed(page).replace(&prefix, "")
        };
        assert_eq!(
            [page("", 2).await, page("a", 1).await, page("a", 0).await],
            ["a b …", "b …", "b c"]
        );
        if root.transport != S2Sdk {
            assert_eq!(find(&root, &id("b")).await["issuers"], json!([id("a"), "root"]));
            assert_eq!(root.ok(RevokeTokenTree(id("b"))).await["revoked"], 2);
            issuer.refuses(ListLocations, "authn").await;
            assert_eq!(page("", 0).await, "a");
        }
    })
    .await;
}

#[tokio::test]
async fn useless_tokens_are_refused_with_the_messages_that_clients_compare() {
    as_root(CONTROL, async |root| {
        let idle = json!({"op_groups": {"basin": {"read": false}}, "basins": {"prefix": ""}});
        for scope in [json!({}), json!({"ops": []}), json!({"op_groups": {}}), idle] {
            let message = root
                .refuses(IssueToken(json!({"id": "a", "scope": scope})), "invalid")
                .await;
            assert_eq!(message, "Access token permissions cannot be empty");
        }
        for streams in [Value::Null, json!({"exact": "a"}), json!({"exact": ""})] {
            let token = with(
                token("a", json!({"streams": streams})),
                "auto_prefix_streams",
                true,
            );
            let message = root.refuses(IssueToken(token), "invalid").await;
            assert_eq!(
                message,
                "Auto prefixing is only allowed for streams with prefix matching"
            );
        }
        let past = with(token("a", json!({})), "expires_at", "2001-01-01T00:00:00Z");
        root.refuses(IssueToken(past), "invalid").await;
    })
    .await;
}

#[tokio::test]
async fn a_token_issues_none_that_outlives_it() {
    as_root(CONTROL, async |root| {
        let (id, until) = (unique("child"), "2131-01-01T00:00:00Z");
        let issuer = with(token(&unique("issuer"), json!({})), "expires_at", until);
        let issuer = root.issue(issuer).await;
        let later = with(token(&id, json!({})), "expires_at", "2131-01-01T00:00:00.001Z");
        issuer.refuses(IssueToken(later), "permission_denied").await;
        issuer.issue(token(&id, json!({}))).await;
        assert_eq!(find(&root, &id).await["expires_at"], until);
    })
    .await;
}

#[tokio::test]
async fn lists_show_only_what_is_in_scope() {
    as_root(CONTROL, async |root| {
        for stream in ["a", "a/1", "a/2", "b"] {
            root.on(stream).ok(CreateStream(json!({}))).await;
        }
        for (streams, (prefix, after, limit), expected) in [
            (json!({"prefix": "a/"}), ("", "", 1), "a/1 …"),
            (json!({"prefix": "a/"}), ("a", "a/1", 0), "a/2"),
            (json!({"prefix": "a/"}), ("", "", 0), "a/1 a/2"),
            (json!({"prefix": "a/"}), ("b", "", 0), ""),
            (json!({"exact": "a"}), ("", "", 1), "a"),
            (json!({"exact": "a"}), ("", "", 0), "a"),
            (json!({"exact": ""}), ("", "", 0), ""),
            (Value::Null, ("", "", 0), ""),
        ] {
            // The scope has neither the basin nor the token whose names only begin like those in it.
            let (id, missing) = (unique("lister"), format!("{}-missing", root.basin));
            let scope =
                json!({"basins": {"exact": root.basin}, "streams": streams, "access_tokens": {"exact": id}});
            let user = root.issue(token(&id, scope)).await;
            let list = ListStreams(List::new(prefix, after, limit));
            assert_eq!(
                listed(user.ok(list.clone()).await),
                expected,
                "{streams} {list:?}"
            );
            root.in_basin(&format!("{}-more", root.basin))
                .ok(EnsureBasin(json!({})))
                .await;
            let other = root
                .issue(token(&format!("{id}-more"), json!({"streams": streams})))
                .await;
            assert_eq!(listed(user.ok(ListBasins(List::default())).await), root.basin);
            assert_eq!(listed(user.ok(ListTokens(List::default())).await), id);
            other.in_basin(&missing).refuses(list, "basin_not_found").await;

            if root.transport == Json && limit == 0 && prefix.is_empty() {
                let imports = user.ok(Http(Method::GET, "/v1/imports", Value::Null)).await;
                assert_eq!(
                    listed(json!({"items": imports["streams"], "has_more": false})),
                    expected
                );
            }
        }
    })
    .await;
}

#[tokio::test]
async fn a_token_with_an_automatic_prefix_learns_nothing_of_the_rest_of_the_basin() {
    as_root(ALL, async |root| {
        let prefix = "tenant\"é/";
        let scope = json!({"basins": {"exact": root.basin}, "streams": {"prefix": prefix}});
        let tenant = with(token(&unique("tenant"), scope), "auto_prefix_streams", true);
        let tenant = root.issue(tenant).await.on("x");
        // Neighbors in the order of names, and one that is named like the prefix.
        for stream in ["x", "tenant", prefix, "tenant\"é0", "zebra"] {
            root.on(stream).ok(CreateStream(json!({}))).await;
        }
        let list = async |api: &Caller, prefix, after, limit| {
            listed(api.ok(ListStreams(List::new(prefix, after, limit))).await)
        };
        assert_eq!(list(&tenant, "", "", 0).await, "");
        for name in ["x", "y", "z"] {
            assert_eq!(tenant.on(name).ok(CreateStream(json!({}))).await["name"], name);
        }
        assert_eq!(
            tenant
                .ok(EnsureStream(json!({"storage_class": "standard"})))
                .await["name"],
            "x"
        );
        assert_eq!(list(&tenant, "", "x", 1).await, "y …");
        assert_eq!(list(&tenant, "z", "", 1).await, "z", "what follows is not theirs");
        tenant.write(&["mine"]).await;
        assert_eq!(tenant.bodies("seq_num=0").await, ["mine"]);
        assert_eq!(root.on(&format!("{prefix}x")).bodies("seq_num=0").await, ["mine"]);

        let mut messages = vec![
            tenant
                .refuses(CreateStream(json!({})), "resource_already_exists")
                .await,
        ];
        for other in [
            tenant.on("tenant"),
            tenant.on("zebra"),
            tenant.on(&format!("{prefix}x")),
        ] {
            let mut said = Vec::from(other.refuses_records("stream_not_found").await);
            for call in [GetStream, ReconfigureStream(json!({})), DeleteStream, CheckTail] {
                said.push(other.refuses(call, "stream_not_found").await);
            }
            // A message may quote the name that the client has sent.
            messages.extend(
                said.iter()
                    .map(|it| it.replace(&format!("{:?}", other.stream), "")),
            );
        }
        let mut with_config = tenant.on("new");
        with_config.options.stream_config = Some(json!({"storage_class": "standard"}));
        messages.extend(with_config.refuses_records("stream_not_found").await);
        let long = tenant.on(&"n".repeat(510));
        messages.push(long.refuses(CreateStream(json!({})), "bad_path").await);

        // Their tokens stay behind the prefix, and other tokens do not exist for them.
        let (id, scope) = (
            unique("child"),
            json!({"basins": {"exact": root.basin}, "streams": {"prefix": "x"}}),
        );
        let child = tenant.issue(token(&id, scope)).await;
        assert_eq!(child.bodies("seq_num=0").await, ["mine"]);
        assert_eq!(list(&child, "", "", 0).await, "x");
        messages.extend(child.on("y").refuses_records("permission_denied").await);
        assert_eq!(
            find(&tenant, &id).await["scope"]["streams"],
            json!({"prefix": "x"})
        );
        assert_eq!(find(&tenant, "root").await, Value::Null);
        messages.push(tenant.ok(ListTokens(List::default())).await.to_string());
        messages.push(
            tenant
                .refuses(RevokeToken("root".into()), "access_token_not_found")
                .await,
        );

        let mut follower = tenant.follow("").await.unwrap();
        tenant.ok(DeleteStream).await;
        messages.push(follower.failure().await.refused("stream_deletion_pending"));
        messages.push(tenant.refuses(GetStream, "stream_deletion_pending").await);
        for message in messages {
            assert!(!message.contains('é'), "{message}");
        }
    })
    .await;
}

#[tokio::test]
async fn sessions_and_waiting_reads_end_when_their_token_is_revoked() {
    as_root(&without_sdks(ALL), async |root| {
        let id = unique("session");
        let user = root.issue(token(&id, json!({}))).await;
        let mut writer = user.append_session().await.unwrap();
        writer.submit(input(&["before"]));
        writer.ack().await;
        let mut follower = user.follow("seq_num=0").await.unwrap();
        follower.records(1).await;
        let revoke = async {
            // By the time that this read has given up, the other is waiting too.
            user.bodies("seq_num=1&wait=1").await;
            root.ok(RevokeToken(id)).await;
        };
        tokio::join!(user.read("seq_num=1&wait=60"), revoke)
            .0
            .refused("authn");
        writer.failure().await.refused("authn");
        follower.failure().await.refused("authn");
    })
    .await;
}

#[tokio::test]
async fn an_expired_token_ends_its_sessions_and_is_gone() {
    as_root(READ_SESSIONS, async |root| {
        let (id, user, mut follower) = eventually("a session opens before its token expires", async || {
            let id = unique("brief");
            let user = short_lived(&root, token(&id, json!({})), 1000).await;
            user.follow("").await.map(|follower| (id, user, follower))
        })
        .await;
        let in_session = follower.failure().await.refused("authn");
        let while_stored = user.refuses(ListBasins(List::default()), "authn").await;
        assert_eq!(find(&root, &id).await, Value::Null);
        root.refuses(RevokeToken(id.clone()), "access_token_not_found")
            .await;
        root.issue(token(&id, json!({}))).await;
        let once_deleted = user.refuses(ListBasins(List::default()), "authn").await;
        for message in [in_session, while_stored, once_deleted] {
            assert!(message.contains("access token has expired"), "{message}");
        }
    })
    .await;
}

#[tokio::test]
async fn the_generated_root_token_is_listed_like_any_other() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::start_in(dir.path(), |settings| settings.auth = Some(AuthMode::Tokens));
    let secret = std::fs::read_to_string(dir.path().join("root-token")).unwrap();
    let rule = async |root: Caller| {
        assert_eq!(listed(root.ok(ListTokens(List::new("", "", 1))).await), "root");
    };
    let root = Caller::at(node.addr).with_token(secret.trim());
    root.through(CONTROL, rule).await;
}
