//! S2S frames, over both versions of HTTP.

use std::time::Duration;

use bytes::Bytes;
use millrace_api::s2s::{Compression, Reconnect, encode_message, encode_terminal};
use serde_json::{Value, json};

use crate::http::access_tokens::{issue, node, operator_of, with};
use crate::http::durable::{JSON, send};
use crate::http::support::{Api, frame, input};

/// The same client over HTTP/1.1 and HTTP/2.
async fn both() -> [Api; 2] {
    let h1 = Api::new().await;
    let h2 = h1.h2();
    [h1, h2]
}

async fn tail(api: &Api, path: &str) -> Value {
    api.get(&format!("{path}/tail")).await.expect(200).json()["tail"]["seq_num"].clone()
}

#[tokio::test]
async fn api_101_malformed_input_ends_the_session_with_its_reason() {
    let not_proto = encode_message(
        &[Bytes::from_static(b"\x0a\xff")],
        Compression::None,
        Reconnect::NotAdvised,
    );
    let cases: [(Bytes, u16, &str); 3] = [
        (encode_terminal(200, b"{}").unwrap(), 400, "bad_frame"),
        (Bytes::from_static(&[0, 0, 0]), 400, "bad_frame"),
        (not_proto.unwrap().concat().into(), 400, "bad_proto"),
    ];
    for api in both().await {
        for (bytes, status, code) in &cases {
            let path = api.stream().await;
            let mut session = api.append_session(&path).await;
            session.submit(&input(&["before"])).await;
            session.send(bytes.clone()).await;
            session.submit(&input(&["after"])).await;
            assert_eq!(session.ack().await.end.unwrap().seq_num, 1);
            let (got, body) = session.terminal().await;
            assert_eq!((got, body["code"].as_str()), (*status, Some(*code)), "{body}");
            assert_eq!(tail(&api, &path).await, 1);
        }
    }
}

#[tokio::test]
async fn a_body_that_ends_inside_a_frame_is_malformed_and_the_whole_frames_are_applied() {
    let api = Api::new().await;
    let path = api.stream().await;
    let whole = frame(&input(&["whole"]), Compression::None);
    for cut in [1, 3, 4, whole.len() - 1] {
        let mut session = api.append_session(&path).await;
        session
            .send([&whole[..], &whole[..], &whole[..cut]].concat())
            .await;
        session.finish();
        session.ack().await;
        session.ack().await;
        let (status, body) = session.terminal().await;
        assert_eq!((status, &body["code"]), (400, &json!("bad_frame")), "{cut}");
    }
    assert_eq!(api.bodies(&format!("{path}?seq_num=0")).await, ["whole"; 8]);
}

#[tokio::test]
async fn api_102_every_compression_is_accepted_in_one_session() {
    for api in both().await {
        let path = api.stream().await;
        let mut session = api.append_session(&path).await;
        let body = "compressible ".repeat(1000);
        for (n, compression) in [Compression::Zstd, Compression::None, Compression::Gzip]
            .into_iter()
            .enumerate()
        {
            session.send(frame(&input(&[&body]), compression)).await;
            assert_eq!(session.ack().await.end.unwrap().seq_num, n as u64 + 1);
        }
        assert_eq!(api.bodies(&format!("{path}?seq_num=0")).await, [&body[..]; 3]);
    }
}

#[tokio::test]
async fn api_104_impossible_frames_are_errors_and_not_crashes() {
    let api = Api::new().await;
    let bomb = zstd::encode_all(&vec![0u8; 64 * 1024 * 1024][..], 1).unwrap();
    let mut bomb_frame = u32::try_from(bomb.len() + 1).unwrap().to_be_bytes()[1..].to_vec();
    bomb_frame.push(0x20);
    bomb_frame.extend_from_slice(&bomb);
    for bytes in [
        vec![0, 0, 0, 0],
        vec![0x20, 0, 1, 0],
        vec![0xff, 0xff, 0xff, 0],
        vec![0, 0, 2, 0x60, 0],
        vec![0, 0, 3, 0x20, 1, 2],
        bomb_frame,
    ] {
        let path = api.stream().await;
        let mut session = api.append_session(&path).await;
        session.send(bytes).await;
        let (status, body) = session.terminal().await;
        assert_eq!((status, body["code"].as_str()), (400, Some("bad_frame")));
    }
}

#[tokio::test]
async fn api_105_frames_may_be_split_anywhere() {
    let api = Api::new().await;
    let path = api.stream().await;
    let mut session = api.append_session(&path).await;
    let whole = frame(&input(&["split"]), Compression::None);
    for at in 1..whole.len() {
        session.send(whole.slice(..at)).await;
        tokio::time::sleep(Duration::from_millis(2)).await;
        session.send(whole.slice(at..)).await;
        assert_eq!(session.ack().await.end.unwrap().seq_num, at as u64);
    }
}

#[tokio::test]
async fn api_103_frames_are_compressed_when_asked() {
    let api = Api::new().await;
    let path = api.stream().await;
    let body = "compressible ".repeat(2000);
    api.append(&path, &[&body]).await;
    for (accept, flags) in [("zstd, gzip", 0x20), ("gzip", 0x40), ("br", 0)] {
        let request = api
            .request(reqwest::Method::GET, &format!("{path}?seq_num=0&count=1"))
            .header("content-type", "s2s/proto")
            .header("accept-encoding", accept);
        let reply = crate::http::support::Reply::of(request).await.expect(200);
        assert_eq!(reply.header("content-encoding"), None);
        assert_eq!(reply.body[3] & 0x60, flags, "{accept}");
        assert_eq!(reply.body.len() < body.len(), flags != 0);
    }
}

#[tokio::test]
async fn every_input_of_a_group_is_checked_and_none_after_a_refused_one_is_applied() {
    let node = node(|_| {});
    let operator = operator_of(&node).await;
    let scope = json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "ops": ["append"]});
    let writer = with(
        &operator,
        &issue(&operator, json!({"id": "writer", "scope": scope})).await,
    );
    let framed = |input| frame(&input, Compression::None);
    let (mut fence, mut conditional) = (input(&["token"]), input(&["1"]));
    fence.records[0].headers.push(millrace_api::proto::Header {
        name: "".into(),
        value: "fence".into(),
    });
    conditional.match_seq_num = Some(0);
    for (bad, status) in [
        (framed(input(&["not JSON"])), 422),
        (framed(fence), 403),
        (framed(conditional), 412),
        (vec![0; 3].into(), 400),
    ] {
        send(&operator, &format!("PUT s{status}"), &[JSON], "")
            .await
            .expect(201);
        let (path, good) = (
            format!("/streams/s{status}/records"),
            framed(input(&["1"])).repeat(100),
        );
        let mut session = writer.append_session(&path).await;
        session.send([&good[..], &bad, &good].concat()).await;
        for end in 1..=100 {
            assert_eq!(session.ack().await.end.unwrap().seq_num, end);
        }
        assert_eq!(session.terminal().await.0, status);
        assert_eq!(tail(&operator, &path).await, 100);
    }
}
