//! Access tokens: the same as over HTTP, in gRPC's words.

use std::sync::LazyLock;
use std::time::Duration;

use millrace_api::grpc::resource_set::Matching;
use millrace_api::grpc::*;
use millrace_server_node::config::AuthMode;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::grpc::support::{Api, TestNode, expect_code, unique};

const ROOT: &str = "the-root-token-of-the-tests-of-grpc";

fn with<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let bearer: MetadataValue<Ascii> = format!("Bearer {token}").parse().unwrap();
    request.metadata_mut().insert("authorization", bearer);
    request
}

fn all() -> Option<ResourceSet> {
    Some(ResourceSet {
        matching: Some(Matching::Prefix(String::new())),
    })
}

#[tokio::test]
async fn a_call_needs_a_token_that_allows_it() {
    static FILE: LazyLock<tempfile::NamedTempFile> = LazyLock::new(|| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), ROOT).unwrap();
        file
    });
    let node = TestNode::start(|settings| {
        settings.auth = Some(AuthMode::Tokens);
        settings.root_token_file = Some(FILE.path().to_owned());
        // The clients are still there then.
        settings.stop_timeout = Some(Duration::ZERO);
    });
    let mut api = Api::without_basin(node.addr).await;
    let create = CreateBasinRequest {
        basin: api.basin.clone(),
        ..Default::default()
    };
    expect_code(
        api.account.create_basin(create.clone()).await,
        Code::Unauthenticated,
        "authn",
    );
    let made_up = api.account.create_basin(with("made-up", create.clone())).await;
    expect_code(made_up, Code::Unauthenticated, "authn");
    api.account
        .create_basin(with(ROOT, create.clone()))
        .await
        .unwrap();

    let id = unique("reader");
    let token = AccessTokenInfo {
        id: id.clone(),
        scope: Some(AccessTokenScope {
            basins: all(),
            streams: all(),
            ops: vec!["check-tail".into()],
            ..Default::default()
        }),
        ..Default::default()
    };
    let issue = IssueAccessTokenRequest {
        token: Some(token.clone()),
    };
    let issued = api.account.issue_access_token(with(ROOT, issue)).await.unwrap();
    let reader = issued.into_inner().access_token;
    let list = ListAccessTokensRequest {
        prefix: id.clone(),
        ..Default::default()
    };
    let listed = api
        .account
        .list_access_tokens(with(ROOT, list))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        listed.access_tokens[0].scope.as_ref().unwrap().ops,
        ["check-tail"]
    );
    assert_eq!(listed.access_tokens[0].issuers, ["root"]);

    let tail = CheckTailRequest {
        basin: api.basin.clone(),
        stream: "absent".into(),
    };
    expect_code(
        api.records.check_tail(tail.clone()).await,
        Code::Unauthenticated,
        "authn",
    );
    let allowed = api.records.check_tail(with(&reader, tail.clone())).await;
    expect_code(allowed, Code::NotFound, "stream_not_found");
    let create = CreateStreamRequest {
        basin: api.basin.clone(),
        stream: "s".into(),
        ..Default::default()
    };
    let refused = api.streams.create_stream(with(&reader, create)).await;
    expect_code(refused, Code::PermissionDenied, "permission_denied");

    let revoke = RevokeAccessTokenRequest { id, cascade: false };
    api.account
        .revoke_access_token(with(ROOT, revoke.clone()))
        .await
        .unwrap();
    expect_code(
        api.records.check_tail(with(&reader, tail)).await,
        Code::Unauthenticated,
        "authn",
    );
    let again = api.account.revoke_access_token(with(ROOT, revoke)).await;
    expect_code(again, Code::NotFound, "access_token_not_found");

    let mut health = HealthClient::new(api.channel.clone());
    health
        .check(HealthCheckRequest::default())
        .await
        .expect("it needs no token");

    let issue = IssueAccessTokenRequest { token: Some(token) };
    api.account.issue_access_token(with(ROOT, issue)).await.unwrap();
    let all = RevokeAccessTokenRequest {
        id: "root".into(),
        cascade: true,
    };
    let revoked = api.account.revoke_access_token(with(ROOT, all)).await.unwrap();
    assert_eq!(revoked.into_inner().revoked, Some(2));
}
