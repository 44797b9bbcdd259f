//! The key of an encrypted stream comes with the metadata of each call that has records.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use millrace_api::grpc::append_session_request::Message as SessionRequest;
use millrace_api::grpc::*;
use prost::Message;
use tonic::{Code, Request};

use crate::grpc::support::{Api, detail, expect_code, input, texts, unique};

fn keyed<M>(message: M, byte: u8) -> Request<M> {
    let mut request = Request::new(message);
    let key = STANDARD.encode([byte; 32]).parse().unwrap();
    request.metadata_mut().insert("s2-encryption-key", key);
    request
}

#[tokio::test]
async fn calls_with_records_carry_the_key() {
    let mut api = Api::new().await;
    api.basin = unique("encrypted");
    let create = CreateBasinRequest {
        basin: api.basin.clone(),
        config: Some(BasinConfig {
            stream_cipher: Some(Cipher::Aegis256.into()),
            ..Default::default()
        }),
        ..Default::default()
    };
    api.account.create_basin(create).await.unwrap();
    let stream = api.stream().await;
    let append = AppendRequest {
        basin: api.basin.clone(),
        stream: stream.clone(),
        input: input(&["a", "b"]).encode_to_vec().into(),
    };
    let refused = api.records.append(append.clone()).await.unwrap_err();
    assert_eq!(detail(&refused, Code::InvalidArgument).code, "bad_header");
    assert!(refused.message().contains("aegis-256"), "{refused:?}");
    expect_code(
        api.append_session(&stream, None).await.map(drop),
        Code::InvalidArgument,
        "bad_header",
    );
    expect_code(
        api.read_session(api.whole(&stream)).await.map(drop),
        Code::InvalidArgument,
        "bad_header",
    );

    api.records.append(keyed(append, 1)).await.unwrap();
    let open = AppendSessionRequest {
        message: Some(SessionRequest::Open(OpenAppendSession {
            basin: api.basin.clone(),
            stream: stream.clone(),
            writer: None,
        })),
    };
    let one = AppendSessionRequest {
        message: Some(SessionRequest::Input(AppendSessionInput {
            number: 1,
            acked_through: 0,
            input: input(&["c"]).encode_to_vec().into(),
        })),
    };
    let session = keyed(futures::stream::iter([open, one]), 1);
    let mut replies = api.records.append_session(session).await.unwrap().into_inner();
    while replies.message().await.unwrap().is_some() {}
    assert_eq!(api.tail(&stream).await.unwrap().seq_num, 3, "it needs no key");

    let whole = api.whole(&stream);
    let read = api
        .records
        .read(keyed(whole.clone(), 1))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(texts(&read.decode_batch().unwrap().records), ["a", "b", "c"]);
    let read = api.records.read(keyed(whole.clone(), 2)).await.map(drop);
    expect_code(read, Code::InvalidArgument, "decryption_failed");
    let mut read = api
        .records
        .read_session(keyed(whole.clone(), 1))
        .await
        .unwrap()
        .into_inner();
    let first = read.message().await.unwrap().unwrap().decode_batch().unwrap();
    assert_eq!(texts(&first.records), ["a", "b", "c"]);
    let mut read = api
        .records
        .read_session(keyed(whole, 2))
        .await
        .unwrap()
        .into_inner();
    expect_code(
        read.message().await.map(drop),
        Code::InvalidArgument,
        "decryption_failed",
    );
}
