//! Records in JSON and protobuf bodies.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use millrace_api::proto;
use prost::Message;
use reqwest::Method;
use serde_json::json;

use crate::http::support::{Api, Reply};

async fn append_proto(api: &Api, path: &str, input: &proto::AppendInput) -> Reply {
    let request = api
        .request(Method::POST, path)
        .header("content-type", "application/protobuf")
        .header("accept", "application/protobuf")
        .body(input.encode_to_vec());
    Reply::of(request).await
}

#[tokio::test]
async fn acks_tails_and_batches_have_exactly_these_members() {
    let api = Api::new().await;
    let path = api.stream().await;
    let headers = json!([["b", "1"], ["a", ""], ["b", "2"]]);
    let records = json!([{"timestamp": 5, "headers": headers, "body": ""}, {"timestamp": 7, "body": "b"}]);
    let ack = api
        .post(&path, json!({"records": records}))
        .await
        .expect(200)
        .json();
    let tail = json!({"seq_num": 2, "timestamp": 7});
    assert_eq!(
        ack,
        json!({"start": {"seq_num": 0, "timestamp": 5}, "end": tail, "tail": tail})
    );
    assert_eq!(
        api.get(&format!("{path}/tail")).await.json(),
        json!({"tail": tail})
    );
    let records = json!([
        {"seq_num": 0, "timestamp": 5, "headers": headers}, {"seq_num": 1, "timestamp": 7, "body": "b"},
    ]);
    let batch = api.get(&format!("{path}?seq_num=0")).await.json();
    assert_eq!(batch, json!({"records": records, "tail": tail}));
}

/// JSON may write each byte of a record as six.
#[tokio::test]
async fn api_065_a_record_is_as_long_as_what_it_says_and_not_as_its_json() {
    let api = Api::new().await;
    let path = api.stream().await;
    let max = 1024 * 1024;
    let escaped = |text: &str| -> String {
        let units = text.encode_utf16();
        units.map(|unit| format!("\\u{unit:04x}")).collect()
    };
    let (control, cyrillic) = (
        escaped(&"\u{1}".repeat(max - 8)),
        escaped(&"ж".repeat((max - 8) / 2)),
    );
    // A name of one byte and a value of none take three metered bytes.
    let headers = format!(r#"["{}",""],"#, escaped("\u{1}")).repeat((max - 8) / 3);
    for (record, status) in [
        (format!(r#"{{"body": "{control}"}}"#), 200),
        (format!(r#"{{"body": "{cyrillic}"}}"#), 200),
        (format!(r#"{{"headers": [["{control}",""]]}}"#), 422),
        (format!(r#"{{"headers": [["{}",""]]}}"#, &control[12..]), 200),
        (format!(r#"{{"body": "{control}{}"}}"#, escaped("x")), 422),
    ] {
        let body = format!(r#"{{"records": [{record}]}}"#);
        for gzip in [false, true] {
            let request = api
                .request(Method::POST, &path)
                .header("content-type", "application/json");
            let request = if gzip {
                request
                    .header("content-encoding", "gzip")
                    .body(crate::http::transport::gzip(body.as_bytes()))
            } else {
                request.body(body.clone())
            };
            Reply::of(request).await.expect(status);
        }
    }
    let many = format!(
        r#"{{"records": [{{"headers": [{}]}}]}}"#,
        headers.trim_end_matches(',')
    );
    let request = api
        .request(Method::POST, &path)
        .header("content-type", "application/json")
        .body(many);
    Reply::of(request).await.expect(200);
    let too_long = json!({"records": [{"body": "x".repeat(7 * max)}]});
    api.post(&path, too_long).await.expect_error(400, "bad_json");
}

/// Whoever cuts text at any UTF-16 unit, as streams of tokens are, sends half of an emoji now and then.
#[tokio::test]
async fn half_a_character_is_replaced_in_records_and_refused_in_names() {
    let api = Api::new().await;
    let path = api.stream().await;
    let send = async |method: Method, path: &str, body: &'static str| {
        let request = api
            .request(method, path)
            .header("content-type", "application/json")
            .body(body);
        Reply::of(request).await
    };
    let halves = r#"{"records": [
        {"body": "one \ud83d"}, {"body": "\ude00 other"}, {"body": "\ud83d\ud83d\ude00\\ud83d"},
        {"headers": [["n\udfff", "\ud800v"]], "body": "\ud83d\n"}]}"#;
    send(Method::POST, &path, halves).await.expect(200);
    let batch = api.get(&format!("{path}?seq_num=0")).await.expect(200).json();
    let bodies: Vec<_> = (0..4)
        .map(|n| batch["records"][n]["body"].as_str().unwrap())
        .collect();
    assert_eq!(
        bodies,
        [
            "one \u{fffd}",
            "\u{fffd} other",
            "\u{fffd}😀\\ud83d",
            "\u{fffd}\n"
        ]
    );
    assert_eq!(
        batch["records"][3]["headers"],
        json!([["n\u{fffd}", "\u{fffd}v"]])
    );
    let half = "unpaired surrogate";
    for (path, body, why) in [
        ("/streams", r#"{"stream": "\ud83d"}"#, half),
        ("/basins", r#"{"basin": "half-\ud83d-basin"}"#, "a-z"),
        (
            "/basins",
            r#"{"basin": "basin-half", "location": "\ude00"}"#,
            "A-Z",
        ),
        (
            path.as_str(),
            r#"{"records": [{"body": "x"}], "fencing_token": "\ud83d"}"#,
            half,
        ),
    ] {
        let refused = send(Method::POST, path, body).await.expect_error(400, "bad_json");
        let message = refused.json()["message"].as_str().unwrap().to_owned();
        assert!(message.contains(why), "{message}");
    }
}

#[tokio::test]
async fn api_082_083_json_base64_and_protobuf_are_one() {
    let api = Api::new().await;
    let path = api.stream().await;
    let bytes = [0u8, 0xff, b'"', b'\n'];
    for format in ["base64", "json-binsafe"] {
        let record = json!({"headers": [[STANDARD.encode("n"), STANDARD.encode("v")]], "body": STANDARD.encode(bytes)});
        let request = api
            .request(Method::POST, &path)
            .header("s2-format", format)
            .json(&json!({"records": [record]}));
        Reply::of(request).await.expect(200);
    }
    let header = proto::Header {
        name: Bytes::from_static(b"n"),
        value: Bytes::from_static(b"v"),
    };
    let record = proto::AppendRecord {
        timestamp: None,
        headers: vec![header.clone()],
        body: Bytes::copy_from_slice(&bytes),
    };
    let batch = proto::AppendInput {
        records: vec![record],
        ..Default::default()
    };
    let reply = append_proto(&api, &path, &batch).await.expect(200);
    assert_eq!(reply.header("content-type"), Some("application/protobuf"));
    let ack = proto::AppendAck::decode(reply.body).unwrap();
    assert_eq!(ack.end.unwrap().seq_num, 3);

    for accept in ["application/protobuf", "application/x-protobuf"] {
        let request = api
            .request(Method::GET, &format!("{path}?seq_num=0"))
            .header("accept", accept);
        let reply = Reply::of(request).await.expect(200);
        assert_eq!(reply.header("content-type"), Some("application/protobuf"));
        let batch = proto::ReadBatch::decode(reply.body).unwrap();
        assert_eq!(batch.records.len(), 3);
        for record in batch.records {
            assert_eq!(record.body, &bytes[..]);
            assert_eq!(record.headers, std::slice::from_ref(&header));
        }
    }
    let request = api
        .request(Method::GET, &format!("{path}?seq_num=0"))
        .header("s2-format", "base64");
    let batch = Reply::of(request).await.expect(200).json();
    assert_eq!(batch["records"][2]["body"], STANDARD.encode(bytes));
    let raw = api.get(&format!("{path}?seq_num=0")).await.json();
    assert_eq!(raw["records"][0]["body"], "\0\u{fffd}\"\n");

    let bad = api.request(Method::POST, &path).header("s2-format", "base64");
    Reply::of(bad.json(&json!({"records": [{"body": "***"}]})))
        .await
        .expect_error(422, "invalid");
    let unknown = api.request(Method::POST, &path).header("s2-format", "hex");
    Reply::of(unknown.json(&json!({"records": [{"body": "x"}]})))
        .await
        .expect_error(400, "bad_header");
    let garbage = api
        .request(Method::POST, &path)
        .header("content-type", "application/protobuf");
    Reply::of(garbage.body("\u{1}garbage"))
        .await
        .expect_error(400, "bad_proto");
}
