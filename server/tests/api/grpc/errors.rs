//! Failures that every call may end with.

use bytes::Bytes;
use millrace_api::grpc::*;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};

use crate::grpc::support::{Api, detail, expect_code, input};
use crate::transport::grpc::RawCodec;

#[tokio::test]
async fn a_message_that_is_too_long_is_refused_with_a_detail() {
    let mut api = Api::new().await;
    let stream = api.stream().await;
    let long = AppendRequest {
        basin: api.basin.clone(),
        stream: stream.clone(),
        input: Bytes::from(vec![0; 3 * 1024 * 1024]),
    };
    let refused = api.records.append(long).await;
    let status = refused.unwrap_err();
    let told = detail(&status, Code::InvalidArgument);
    assert_eq!((told.code.as_str(), told.may_have_happened), ("bad_proto", false));
    assert!(status.message().contains("too large"), "{status:?}");
    let long = GetBasinConfigRequest {
        basin: "x".repeat(20_000),
    };
    let refused = api.account.get_basin_config(long).await;
    expect_code(refused, Code::InvalidArgument, "bad_proto");
    api.append(&stream, &input(&["the connection goes on"]))
        .await
        .unwrap();
}

/// Sends `message` as the request of `path`, whatever it is.
async fn call(api: &Api, path: PathAndQuery, message: Bytes) -> Result<(), Status> {
    let mut grpc = tonic::client::Grpc::new(api.channel.clone());
    grpc.ready().await.unwrap();
    grpc.unary(Request::new(message), path, RawCodec).await.map(drop)
}

#[tokio::test]
async fn bytes_that_are_no_message_are_bad_proto() {
    let api = Api::new().await;
    for path in [
        "/millrace.v1.StreamService/Append",
        "/millrace.v1.StreamService/ReadSession",
        "/millrace.v1.StreamService/AppendSession",
        "/millrace.v1.BasinService/CreateStream",
    ] {
        let refused = call(
            &api,
            PathAndQuery::from_static(path),
            Bytes::from_static(&[0xff; 9]),
        )
        .await;
        expect_code(refused, Code::InvalidArgument, "bad_proto");
    }
}

#[tokio::test]
async fn what_no_service_has_is_not_implemented() {
    let api = Api::new().await;
    for path in [
        "/millrace.v1.StreamService/Nothing",
        "/millrace.v1.AccountService/Nothing",
        "/millrace.v1.NoService/Nothing",
    ] {
        let refused = call(&api, PathAndQuery::from_static(path), Bytes::new()).await;
        expect_code(refused, Code::Unimplemented, "not_implemented");
    }
}
