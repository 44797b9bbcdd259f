//! Streams that are encrypted with the client's key.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use millrace_api::proto::{AppendInput, AppendRecord, Header, ReadBatch};
use millrace_testkit::http_client;
use prost::Message;
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use crate::http::support::{Api, PATIENCE, Reply, Session, input, texts, unique};

const CIPHERS: [&str; 2] = ["aegis-256", "aes-256-gcm"];
const PROTOBUF: &str = "application/protobuf";

fn key(byte: u8) -> String {
    STANDARD.encode([byte; 32])
}

/// The same client with a key in each request, and without one for `None`.
fn with_key(api: &Api, key: Option<&str>) -> Api {
    let keys = key.map(|key| ("s2-encryption-key", HeaderValue::from_str(key).unwrap()));
    let headers = keys.map(|(name, key)| (name.parse().unwrap(), key));
    let client = http_client::builder()
        .http1_only()
        .default_headers(HeaderMap::from_iter(headers))
        .build()
        .unwrap();
    Api {
        client,
        ..api.clone()
    }
}

async fn encrypted(cipher: &str) -> Api {
    Api::with_config(
        json!({"stream_cipher": cipher, "create_stream_on_append": true, "create_stream_on_read": true}),
    )
    .await
}

async fn events(api: &Api, path: &str) -> String {
    let request = api
        .request(Method::GET, path)
        .header("accept", "text/event-stream");
    let reply = tokio::time::timeout(PATIENCE, Reply::of(request)).await;
    String::from_utf8(reply.expect("an end").expect(200).body.to_vec()).unwrap()
}

fn binary(request: RequestBuilder, message: &AppendInput) -> RequestBuilder {
    request
        .header("content-type", PROTOBUF)
        .header("accept", PROTOBUF)
        .body(message.encode_to_vec())
}

#[tokio::test]
async fn every_protocol_gives_back_what_was_appended_with_the_same_key() {
    for cipher in CIPHERS {
        let api = with_key(&encrypted(cipher).await, Some(&key(1)));
        let path = api.stream().await;
        let name = path.split('/').nth(2).unwrap();
        let listed = api.get(&format!("/streams?prefix={name}")).await.json();
        assert_eq!(listed["streams"][0]["cipher"], cipher);

        let record = json!({"headers": [["n", "v"], ["n", ""]], "body": "json", "timestamp": 5});
        let ack = api.post(&path, json!({"records": [record]})).await.expect(200);
        assert_eq!(ack.json()["end"]["seq_num"], 1);
        let protobuf = binary(api.request(Method::POST, &path), &input(&["protobuf", ""]));
        Reply::of(protobuf).await.expect(200);
        let mut session = api.append_session(&path).await;
        session.submit(&input(&["s2s"])).await;
        session.submit(&input(&["again"])).await;
        assert_eq!(session.ack().await.end.unwrap().seq_num, 4);
        assert_eq!(session.ack().await.end.unwrap().seq_num, 5);
        session.finish();

        let bodies = ["json", "protobuf", "", "s2s", "again"];
        let read = api.get(&format!("{path}?seq_num=0")).await.expect(200).json();
        let first = &read["records"][0];
        assert_eq!(first["headers"], json!([["n", "v"], ["n", ""]]));
        assert_eq!((&first["seq_num"], &first["timestamp"]), (&json!(0), &json!(5)));
        assert_eq!(api.bodies(&format!("{path}?seq_num=0")).await, bodies);
        let protobuf = api
            .request(Method::GET, &format!("{path}?seq_num=0"))
            .header("accept", PROTOBUF);
        let batch = ReadBatch::decode(Reply::of(protobuf).await.expect(200).body).unwrap();
        assert_eq!(texts(&batch.records), bodies);
        let mut following = api
            .read_session(&format!("{path}?seq_num=0"))
            .await
            .expect("a session");
        assert_eq!(texts(&following.records().await), bodies);
        api.append(&path, &["follows"]).await;
        assert_eq!(texts(&following.records().await), ["follows"]);
        let events = events(&api, &format!("{path}?seq_num=0&count=2")).await;
        assert!(events.contains("json") && events.contains("protobuf"), "{events}");
    }
}

#[tokio::test]
async fn another_key_appends_and_does_not_read() {
    for cipher in CIPHERS {
        let api = encrypted(cipher).await;
        let [right, wrong] = [1, 2].map(|byte| with_key(&api, Some(&key(byte))));
        let path = api.stream().await;
        right.append(&path, &["first", "second"]).await;
        let from = |seq_num: u64| format!("{path}?seq_num={seq_num}");
        wrong.get(&from(0)).await.expect_error(400, "decryption_failed");
        let mut session = wrong.read_session(&from(0)).await.expect("a session");
        let (status, body) = session.terminal().await;
        assert_eq!((status, &body["code"]), (400, &json!("decryption_failed")));
        let said = events(&wrong, &from(0)).await;
        assert!(
            said.contains("event: error") && said.contains("decryption_failed"),
            "{said}"
        );

        // Every record stands alone, whoever shares its frame.
        wrong.append(&path, &["third"]).await;
        right.append(&path, &["fourth"]).await;
        assert_eq!(
            right.bodies(&format!("{}&count=2", from(0))).await,
            ["first", "second"]
        );
        assert_eq!(right.bodies(&from(3)).await, ["fourth"]);
        assert_eq!(wrong.bodies(&format!("{}&count=1", from(2))).await, ["third"]);
        // What does not fit is not looked at.
        assert_eq!(
            right.bodies(&format!("{}&bytes=30", from(0))).await,
            ["first", "second"]
        );
        right.get(&from(0)).await.expect_error(400, "decryption_failed");
        let mut session = right.read_session(&from(0)).await.expect("a session");
        assert_eq!(texts(&session.records().await), ["first", "second"]);
        assert_eq!(session.terminal().await.0, 400);
    }
}

#[tokio::test]
async fn followers_with_different_keys_do_not_disturb_each_other() {
    let api = encrypted("aegis-256").await;
    let [right, also_right, wrong] = [1, 1, 2].map(|byte| with_key(&api, Some(&key(byte))));
    let path = api.stream().await;
    let follow = async |api: &Api| -> Session {
        let mut session = api.read_session(&path).await.expect("a session");
        assert!(session.batch().await.records.is_empty(), "it is at the tail");
        session
    };
    let (mut first, mut second) = (follow(&right).await, follow(&also_right).await);
    let mut third = follow(&wrong).await;
    for body in ["a", "b"] {
        right.append(&path, &[body]).await;
        assert_eq!(texts(&first.records().await), [body]);
        assert_eq!(texts(&second.records().await), [body]);
    }
    assert_eq!(third.terminal().await.0, 400);
}

#[tokio::test]
async fn a_key_that_is_missing_or_none_is_refused_before_anything_happens() {
    for cipher in CIPHERS {
        let api = encrypted(cipher).await;
        let existing = api.stream().await;
        let short = STANDARD.encode([7; 31]);
        for key in [None, Some("x"), Some("AAAA"), Some(&short[..])] {
            let api = with_key(&api, key);
            let fresh = format!("/streams/{}/records", unique("fresh"));
            for path in [&existing, &fresh] {
                let refused = |reply: Reply| {
                    let message = reply.expect_error(400, "bad_header").json()["message"].clone();
                    assert!(message.as_str().unwrap().contains(cipher), "{message}");
                };
                refused(api.post(path, json!({"records": [{"body": "x"}]})).await);
                refused(api.get(&format!("{path}?seq_num=0")).await);
                refused(
                    api.try_append_session(path, None)
                        .await
                        .err()
                        .expect("no session"),
                );
                refused(api.read_session(path).await.err().expect("no session"));
                let events = api
                    .request(Method::GET, path)
                    .header("accept", "text/event-stream");
                refused(Reply::of(events).await);
                let configured = api
                    .request(Method::POST, path)
                    .header("s2-stream-config", "{}")
                    .json(&json!({"records": [{"body": "x"}]}));
                refused(Reply::of(configured).await);
            }
        }
        let streams = api.get("/streams?prefix=fresh").await.json();
        assert_eq!(streams["streams"], json!([]), "none was made by the way");
        // Of a stream that goes, the key is asked first.
        let stream = existing.strip_suffix("/records").unwrap();
        api.delete(stream).await.expect(202);
        api.get(&format!("{existing}?seq_num=0"))
            .await
            .expect_error(400, "bad_header");
        let keyed = with_key(&api, Some(&key(1)));
        let late = keyed.get(&format!("{existing}?seq_num=0")).await;
        assert_ne!(late.json()["code"], "bad_header");
    }
}

#[tokio::test]
async fn a_plain_stream_takes_any_key_that_a_header_may_hold() {
    let api = Api::new().await;
    let path = api.stream().await;
    for good in ["x", &key(1)] {
        with_key(&api, Some(good)).append(&path, &["clear"]).await;
    }
    assert_eq!(api.bodies(&format!("{path}?seq_num=0")).await, ["clear"; 2]);
    for bad in ["", " ", &"A".repeat(45)] {
        let api = with_key(&api, Some(bad));
        api.post(&path, json!({"records": [{"body": "x"}]}))
            .await
            .expect_error(400, "bad_header");
        api.get(&format!("{path}?seq_num=0"))
            .await
            .expect_error(400, "bad_header");
    }
}

#[tokio::test]
async fn commands_stay_clear_and_need_no_key() {
    let api = encrypted("aes-256-gcm").await;
    let path = api.stream().await;
    let fence = json!({"records": [{"headers": [["", "fence"]], "body": "mine"}]});
    api.post(&path, fence).await.expect(200);
    assert_eq!(
        api.get(&format!("{path}/tail")).await.json()["tail"]["seq_num"],
        1
    );
    let keyed = with_key(&api, Some(&key(1)));
    let both = json!({"fencing_token": "mine", "match_seq_num": 1, "records": [
        {"headers": [["", "trim"]], "body": "\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}"}, {"body": "data"},
    ]});
    keyed.post(&path, both.clone()).await.expect(200);
    keyed.post(&path, both).await.expect(412);
    assert_eq!(keyed.bodies(&format!("{path}?seq_num=0")).await[0], "mine");
    // Another key reads commands, too.
    let other = with_key(&api, Some(&key(2)));
    assert_eq!(
        other.bodies(&format!("{path}?seq_num=0&count=2")).await[0],
        "mine"
    );
}

#[tokio::test]
async fn limits_are_those_of_what_the_client_sees() {
    let api = with_key(&encrypted("aegis-256").await, Some(&key(1)));
    let path = api.stream().await;
    let record = |len: usize| AppendRecord {
        body: vec![b'x'; len].into(),
        ..AppendRecord::default()
    };
    let send = async |records: Vec<AppendRecord>| {
        let message = AppendInput {
            records,
            ..AppendInput::default()
        };
        Reply::of(binary(api.request(Method::POST, &path), &message)).await
    };
    let most = (1 << 20) - 8;
    send(vec![record(most)]).await.expect(200);
    send(vec![record(most + 1)]).await.expect(422);
    send(vec![record((1 << 20) / 1000 - 8); 1000]).await.expect(200);
    // Twice as long as it is metered.
    let header = Header {
        name: Bytes::from_static(b"n"),
        value: Bytes::from_static(b"v"),
    };
    let headers = AppendRecord {
        headers: vec![header; 260_000],
        ..AppendRecord::default()
    };
    send(vec![headers.clone()]).await.expect(200);
    send(vec![record(2), record(3), record(4)]).await.expect(200);

    let mut session = api
        .read_session(&format!("{path}?seq_num=0&count=1002"))
        .await
        .expect("a session");
    assert_eq!(session.records().await[0].body.len(), most);
    assert_eq!(session.records().await.len(), 1000);
    assert_eq!(session.records().await[0].headers.len(), headers.headers.len());
    for (query, count) in [
        ("bytes=21", 2),
        ("bytes=20", 1),
        ("bytes=9", 0),
        ("count=1", 1),
        ("count=9", 3),
    ] {
        let read = api.bodies(&format!("{path}?seq_num=1002&{query}")).await;
        assert_eq!(read.len(), count, "{query}");
    }
}

#[tokio::test]
async fn a_stream_keeps_the_cipher_of_its_creation() {
    let api = encrypted("aegis-256").await;
    let basin = format!("/basins/{}", api.basin);
    let keyed = with_key(&api, Some(&key(1)));
    let (first, cipher) = (api.stream().await, |path: &str| {
        let prefix = path.split('/').nth(2).unwrap().to_owned();
        let api = api.clone();
        async move { api.get(&format!("/streams?prefix={prefix}")).await.json()["streams"][0]["cipher"].clone() }
    });
    keyed.append(&first, &["a"]).await;
    for (change, expected) in [
        (json!({"stream_cipher": "aes-256-gcm"}), json!("aes-256-gcm")),
        (json!({"create_stream_on_read": false}), json!("aes-256-gcm")),
        (json!({"stream_cipher": null}), Value::Null),
    ] {
        let config = api.patch(&basin, change).await.expect(200).json();
        assert_eq!(config["stream_cipher"], expected);
        assert_eq!(cipher(&api.stream().await).await, expected);
        assert_eq!(cipher(&first).await, "aegis-256");
    }
    api.put(&basin, json!({"config": {"stream_cipher": "aegis-256"}}))
        .await
        .expect(200);
    api.put(&basin, json!({"config": {}})).await.expect(200);
    assert_eq!(api.get(&basin).await.json()["stream_cipher"], Value::Null);
    api.patch(&basin, json!({"stream_cipher": "rot13"}))
        .await
        .expect_error(400, "bad_json");
    assert_eq!(keyed.bodies(&format!("{first}?seq_num=0")).await, ["a"]);
}
