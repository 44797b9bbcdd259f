//! Append sessions: writers, input numbers and the open message.

use millrace_api::grpc::append_session_request::Message as SessionRequest;
use millrace_api::grpc::append_session_response::Message as SessionReply;
use millrace_api::grpc::error_detail::Reason;
use millrace_api::grpc::{AppendSessionInput, OpenAppendSession, Writer};
use millrace_testkit::wait::eventually;
use prost::Message;
use tonic::Code;

use crate::grpc::support::{Api, detail, expect_code, input, texts};

#[tokio::test]
async fn a_writer_goes_on_after_a_break_and_nothing_is_applied_twice() {
    let mut api = Api::new().await;
    let stream = api.stream().await;
    let mut session = api.append_session(&stream, None).await.unwrap();
    let writer = session.writer.clone();
    assert!(writer.id != 0 && writer.stream_id.len() == 16 && session.window >= 100);
    for number in 1..=5u64 {
        session.submit(number, &input(&[&number.to_string()])).await;
    }
    let first = session.ack().await.1;
    drop(session);

    let mut session = api.append_session(&stream, Some(writer.clone())).await.unwrap();
    assert_eq!(session.writer, writer);
    for number in 1..=7u64 {
        session.submit(number, &input(&[&number.to_string()])).await;
    }
    let (number, again) = session.ack().await;
    assert_eq!((number, again.start, again.end), (1, first.start, first.end));
    for number in 2..=7 {
        assert_eq!(session.ack().await.0, number);
    }
    let batch = api.read(api.whole(&stream)).await.unwrap();
    assert_eq!(texts(&batch.records), ["1", "2", "3", "4", "5", "6", "7"]);
}

#[tokio::test]
async fn a_gap_in_the_numbers_is_refused() {
    let mut api = Api::new().await;
    let stream = api.stream().await;
    let mut session = api.append_session(&stream, None).await.unwrap();
    session.submit(1, &input(&["1"])).await;
    session.submit(3, &input(&["3"])).await;
    let (acks, status) = session.failure().await;
    assert_eq!(
        (acks, detail(&status, Code::InvalidArgument).code.as_str()),
        (1, "invalid")
    );
    assert_eq!(api.tail(&stream).await.unwrap().seq_num, 1);
}

#[tokio::test]
async fn a_writer_of_another_stream_is_unknown() {
    let mut api = Api::new().await;
    let (one, other) = (api.stream().await, api.stream().await);
    let writer = api.append_session(&one, None).await.unwrap().writer;
    let refused = api.append_session(&other, Some(writer)).await.map(drop);
    let told = detail(&refused.unwrap_err(), Code::Unknown);
    assert_eq!(told.reason, Some(Reason::WriterUnknown(true)));
    assert_eq!((told.code.as_str(), told.may_have_happened), ("other", true));
}

#[tokio::test]
async fn sessions_begin_with_their_open_message_and_have_one() {
    let mut api = Api::new().await;
    let stream = api.stream().await;
    let first = SessionRequest::Input(AppendSessionInput {
        number: 1,
        acked_through: 0,
        input: input(&["x"]).encode_to_vec().into(),
    });
    let unnamed = api.append_session("", None).await.map(drop);
    expect_code(unnamed, Code::InvalidArgument, "invalid");
    let refused = api.session_with(first).await.map(drop);
    expect_code(refused, Code::InvalidArgument, "invalid");

    for writer in [
        Writer::default(),
        Writer {
            id: 1,
            opened_at: 0,
            stream_id: vec![0; 15].into(),
        },
    ] {
        let refused = api.append_session(&stream, Some(writer)).await.map(drop);
        expect_code(refused, Code::InvalidArgument, "invalid");
    }

    let mut session = api.append_session(&stream, None).await.unwrap();
    session.submit(1, &input(&["x"])).await;
    session
        .send(SessionRequest::Open(OpenAppendSession {
            basin: api.basin.clone(),
            stream: stream.clone(),
            writer: None,
        }))
        .await;
    let (acks, status) = session.failure().await;
    assert_eq!(
        (acks, detail(&status, Code::InvalidArgument).code.as_str()),
        (1, "invalid")
    );
}

#[tokio::test]
async fn inputs_that_are_none_end_the_session_after_earlier_acks() {
    let mut api = Api::new().await;
    let stream = api.stream().await;
    for (bytes, code) in [
        (vec![0xff, 0xff], "bad_proto"),
        (Vec::new(), "invalid"),
        (vec![b'x'; 3 * 1024 * 1024], "bad_proto"),
    ] {
        let mut session = api.append_session(&stream, None).await.unwrap();
        session.submit(1, &input(&["good"])).await;
        session.submit_bytes(2, bytes).await;
        session.submit(3, &input(&["late"])).await;
        let (acks, status) = session.failure().await;
        assert_eq!(
            (acks, detail(&status, Code::InvalidArgument).code.as_str()),
            (1, code)
        );
    }
    let batch = api.read(api.whole(&stream)).await.unwrap();
    assert_eq!(texts(&batch.records), ["good"; 3]);
}

/// More than the server holds of one session: it stops reading, and goes on as acknowledgements leave.
#[tokio::test]
async fn a_client_that_does_not_read_its_acks_is_held_back_and_loses_nothing() {
    let mut api = Api::new().await;
    let stream = api.stream().await;
    let mut session = api.append_session(&stream, None).await.unwrap();
    let window = u64::from(session.window);
    for number in 1..=window {
        session.submit(number, &input(&[&"x".repeat(10_000)])).await;
    }
    for number in 1..=window {
        let Some(SessionReply::Ack(ack)) = session.next().await.unwrap() else {
            panic!("not an acknowledgement");
        };
        assert_eq!(ack.number, number);
    }
    assert_eq!(api.tail(&stream).await.unwrap().seq_num, window);
}

#[tokio::test]
async fn a_resumed_session_counts_against_the_limits() {
    let (node, _file) = crate::http::limits::node("[streams.'*']\nsessions = 1");
    let mut api = Api::on(node.addr).await;
    let stream = api.stream().await;
    let writer = api.append_session(&stream, None).await.unwrap().writer;
    let _resumed = eventually("the first session has ended", async || {
        api.append_session(&stream, Some(writer.clone())).await
    })
    .await;
    let second = api.append_session(&stream, None).await.map(drop);
    expect_code(second, Code::ResourceExhausted, "rate_limited");
}
