//! Request metrics of gRPC calls, whose outcome is in their headers or their trailers.

use millrace_api::proto;

use crate::grpc::support::{Api, TestNode, input};
use crate::http::traffic::shows;

#[tokio::test]
async fn calls_and_sessions_count_with_the_code_of_their_status() {
    let node = TestNode::start(|_| {});
    let mut api = Api::on(node.addr).await;
    let stream = api.stream().await;
    api.append(&stream, &input(&["a"])).await.unwrap();
    api.tail("absent").await.unwrap_err();
    let mut session = api.append_session(&stream, None).await.unwrap();
    session.submit(1, &input(&["b"])).await;
    let late = proto::AppendInput {
        match_seq_num: Some(0),
        ..input(&["c"])
    };
    session.submit(2, &late).await;
    assert_eq!(session.failure().await.0, 1);
    let mut reader = api.read_session(api.whole(&stream)).await.unwrap();
    reader.records().await;
    let samples = [
        r#"requests_total{operation="create_stream",protocol="grpc",code="ok",status="200"} 1"#,
        r#"requests_total{operation="append",protocol="grpc",code="ok",status="200"} 2"#,
        r#"requests_total{operation="check_tail",protocol="grpc",code="stream_not_found",status="404"} 1"#,
        r#"requests_total{operation="append_session",protocol="grpc",code="seq_num_mismatch",status="412"} 1"#,
        r#"request_seconds_count{operation="append",protocol="grpc"} 3"#,
        r#"sessions{operation="read_session",protocol="grpc"} 1"#,
    ];
    shows(&node, &samples).await;
}
