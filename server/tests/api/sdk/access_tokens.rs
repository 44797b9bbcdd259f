//! Access tokens as S2's client issues, shows and uses them.

use std::sync::LazyLock;
use std::time::Duration;

use millrace_server_node::config::AuthMode;
use s2_sdk::S2;
use s2_sdk::types::{
    AccessTokenId, AccessTokenScopeInput, BasinMatcher, CreateBasinInput, CreateStreamInput,
    IssueAccessTokenInput, ListAccessTokensInput, ListBasinsInput, ListStreamsInput, Operation,
    OperationGroupPermissions, ReadWritePermissions, S2DateTime, StreamMatcher,
};
use time::OffsetDateTime;

use crate::node::TestNode;
use crate::sdk::fixture::{Refused, append, basin_name, config_with, from_seq, input, read, stream_name};

const ROOT: &str = "the-root-token-of-the-tests-with-clients";

static NODE: LazyLock<TestNode> = LazyLock::new(|| {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), ROOT).expect("it is written");
    TestNode::start(|settings| {
        settings.auth = Some(AuthMode::Tokens);
        settings.root_token_file = Some(file.path().to_owned());
    })
});

fn client(token: &str) -> S2 {
    S2::new(config_with(NODE.addr, token)).expect("a client")
}

/// An id that no other test uses.
fn id() -> AccessTokenId {
    basin_name().to_string().parse().expect("an id")
}

async fn find(s2: &S2, id: &AccessTokenId) -> Option<s2_sdk::types::AccessTokenInfo> {
    let asked = ListAccessTokensInput::new().with_prefix(id.clone().into());
    let page = s2.list_access_tokens(asked).await.expect("a page");
    page.values.into_iter().find(|token| token.id == *id)
}

#[tokio::test]
async fn a_token_is_issued_listed_at_once_and_revoked() {
    let (s2, id) = (client(ROOT), id());
    let everything = AccessTokenScopeInput::from_op_group_perms(OperationGroupPermissions::read_write_all());
    let expires_at: S2DateTime = (OffsetDateTime::now_utc() + Duration::from_secs(3600))
        .try_into()
        .unwrap();
    let asked = IssueAccessTokenInput::new(
        id.clone(),
        everything.with_streams(StreamMatcher::Prefix("namespace".parse().unwrap())),
    );
    let asked = asked.with_expires_at(expires_at).with_auto_prefix_streams(true);
    let secret = s2.issue_access_token(asked).await.unwrap();
    assert!(!secret.is_empty());
    let token = find(&s2, &id).await.expect("it is listed");
    assert_eq!(token.expires_at, Some(expires_at), "to the nanosecond");
    assert!(token.auto_prefix_streams);
    s2.revoke_access_token(id.clone()).await.unwrap();
    assert!(find(&s2, &id).await.is_none());
    let again = s2.revoke_access_token(id).await.unwrap_err();
    assert_eq!(again.refusal(), (404, "access_token_not_found"));
    let refused = client(&secret).list_basins(ListBasinsInput::new()).await;
    assert_eq!(refused.unwrap_err().refusal(), (401, "authn"));
}

#[tokio::test]
async fn refusals_have_the_texts_that_the_client_compares() {
    let s2 = client(ROOT);
    let refused = async |scope, auto| {
        let asked = IssueAccessTokenInput::new(id(), scope).with_auto_prefix_streams(auto);
        let error = s2.issue_access_token(asked).await.unwrap_err();
        let server = error.server_error().expect("a refusal").clone();
        (server.code, server.message)
    };
    let everything = AccessTokenScopeInput::from_op_group_perms(OperationGroupPermissions::read_write_all());
    let auto = "Auto prefixing is only allowed for streams with prefix matching";
    assert_eq!(
        refused(everything, true).await,
        ("invalid".to_owned(), auto.to_owned())
    );
    let empty = "Access token permissions cannot be empty";
    for nothing in [
        AccessTokenScopeInput::from_op_group_perms(OperationGroupPermissions::new()),
        AccessTokenScopeInput::from_ops([]),
    ] {
        assert_eq!(
            refused(nothing, false).await,
            ("invalid".to_owned(), empty.to_owned())
        );
    }
    let made_up = client("made-up").list_basins(ListBasinsInput::new()).await;
    assert_eq!(made_up.unwrap_err().refusal(), (401, "authn"));
}

#[tokio::test]
async fn a_tenant_works_behind_a_prefix_that_they_never_see() {
    let s2 = client(ROOT);
    let [place, elsewhere] = [basin_name(), basin_name()];
    for name in [&place, &elsewhere] {
        s2.create_basin(CreateBasinInput::new(name.clone()))
            .await
            .unwrap();
    }
    let basin = s2.basin(place.clone());
    let (name, whole) = (stream_name(), |name: &str| format!("tenant/{name}"));
    let ops = [
        Operation::CreateStream,
        Operation::ListStreams,
        Operation::Append,
        Operation::Read,
    ];
    let scope = AccessTokenScopeInput::from_ops(ops)
        .with_basins(BasinMatcher::Exact(place.clone()))
        .with_streams(StreamMatcher::Prefix("tenant/".parse().unwrap()));
    let asked = IssueAccessTokenInput::new(id(), scope).with_auto_prefix_streams(true);
    let tenant = client(&s2.issue_access_token(asked).await.unwrap());

    let theirs = tenant.basin(place);
    theirs
        .create_stream(CreateStreamInput::new(name.clone()))
        .await
        .unwrap();
    let stream = theirs.stream(name.clone());
    append(&stream, &["one"]).await;
    assert_eq!(read(&stream, from_seq(0)).await, ["one"]);
    let seen = theirs.list_streams(ListStreamsInput::new()).await.unwrap().values;
    assert_eq!(
        seen.iter().map(|stream| &stream.name).collect::<Vec<_>>(),
        [&name]
    );
    let all = basin.list_streams(ListStreamsInput::new()).await.unwrap().values;
    assert_eq!(all[0].name.to_string(), whole(&name));

    let refused = tenant.basin(elsewhere).stream(name).append(input(&["x"])).await;
    assert_eq!(refused.unwrap_err().refusal(), (403, "permission_denied"));
}

#[tokio::test]
async fn a_token_for_one_stream_does_nothing_else() {
    let s2 = client(ROOT);
    let place = basin_name();
    s2.create_basin(CreateBasinInput::new(place.clone()))
        .await
        .unwrap();
    let [own, other] = [stream_name(), stream_name()];
    let basin = s2.basin(place.clone());
    for name in [&own, &other] {
        basin
            .create_stream(CreateStreamInput::new(name.clone()))
            .await
            .unwrap();
    }
    let scope = AccessTokenScopeInput::from_ops([Operation::Append])
        .with_basins(BasinMatcher::Exact(place.clone()))
        .with_streams(StreamMatcher::Exact(own.clone()));
    let writer = client(
        &s2.issue_access_token(IssueAccessTokenInput::new(id(), scope))
            .await
            .unwrap(),
    );
    let writer = writer.basin(place);
    append(&writer.stream(own.clone()), &["x"]).await;
    let appended = writer.stream(other).append(input(&["x"])).await;
    assert_eq!(appended.unwrap_err().refusal(), (403, "permission_denied"));
    let read = writer.stream(own).read(from_seq(0)).await;
    assert_eq!(read.unwrap_err().refusal(), (403, "permission_denied"));
}

/// Terraform replaces a token whose scope reads differently.
#[tokio::test]
async fn a_scope_reads_as_it_was_issued() {
    let (s2, id) = (client(ROOT), id());
    let mut groups = OperationGroupPermissions::new();
    groups.stream = Some(ReadWritePermissions::read_only());
    let scope = AccessTokenScopeInput::from_op_group_perms(groups)
        .with_ops([Operation::Append, Operation::ListBasins])
        .with_basins(BasinMatcher::Prefix("".parse().unwrap()))
        .with_streams(StreamMatcher::None);
    s2.issue_access_token(IssueAccessTokenInput::new(id.clone(), scope))
        .await
        .unwrap();
    let token = find(&s2, &id).await.expect("it is listed");
    assert!(!token.auto_prefix_streams && token.expires_at.is_none());
    let scope = token.scope;
    assert!(matches!(scope.basins, Some(BasinMatcher::Prefix(prefix)) if prefix.is_empty()));
    assert!(matches!(scope.streams, Some(StreamMatcher::None)));
    assert!(scope.access_tokens.is_none());
    assert_eq!(scope.ops, [Operation::Append, Operation::ListBasins].into());
    let groups = scope.op_group_perms.expect("all three");
    let rights = [groups.account, groups.basin, groups.stream];
    let rights = rights.map(|rights| rights.map(|rights| (rights.read, rights.write)));
    assert_eq!(
        rights,
        [Some((false, false)), Some((false, false)), Some((true, false))]
    );
}

#[tokio::test]
async fn the_first_token_is_listed_like_any_other() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = TestNode::start_in(dir.path(), |settings| settings.auth = Some(AuthMode::Tokens));
    let root = std::fs::read_to_string(dir.path().join("root-token")).expect("the first token");
    let s2 = S2::new(config_with(node.addr, root.trim())).expect("a client");
    let page = s2
        .list_access_tokens(ListAccessTokensInput::new().with_limit(1))
        .await;
    let page = page.expect("a page");
    assert_eq!((page.values.len(), page.has_more), (1, false));
}
