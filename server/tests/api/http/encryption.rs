//! Malformed, missing and unexpected values of `s2-encryption-key`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use serde_json::json;

use crate::http::durable::{CLOSE, FORK, JSON, KEY, get, send};
use crate::http::support::{Api, Reply};

/// Appends and reads with this key, in every form that HTTP has.
async fn replies(api: &Api, path: &str, key: &str) -> Vec<Reply> {
    let append = || api.request(Method::POST, path);
    let read = || api.request(Method::GET, &format!("{path}?seq_num=0&count=1"));
    let records = json!({"records": [{"body": "clear"}]});
    let mut replies = Vec::new();
    for request in [
        append().json(&records),
        append().header("s2-stream-config", "{}").json(&records),
        append().header("content-type", "s2s/proto"),
        read(),
        read().header("content-type", "s2s/proto"),
        read().header("accept", "text/event-stream"),
    ] {
        replies.push(Reply::of(request.header("s2-encryption-key", key)).await);
    }
    replies
}

#[tokio::test]
async fn an_encrypted_stream_refuses_what_is_no_key_before_anything_happens() {
    for cipher in ["aegis-256", "aes-256-gcm"] {
        let config =
            json!({"stream_cipher": cipher, "create_stream_on_append": true, "create_stream_on_read": true});
        let api = Api::with_config(config).await;
        for path in [&api.stream().await, "/streams/new/records"] {
            for key in ["x", "AAAA", &STANDARD.encode([7; 31])] {
                for reply in replies(&api, path, key).await {
                    let error = reply.expect_error(400, "bad_header").json();
                    assert!(error["message"].as_str().unwrap().contains(cipher), "{error}");
                    assert_eq!(error["reason"], "encryption_key");
                }
            }
        }
        api.get("/streams/new").await.expect(404);
    }
}

#[tokio::test]
async fn a_plain_stream_refuses_appends_with_any_key_and_reads_with_a_malformed_header() {
    let api = Api::new().await;
    let path = api.stream().await;
    api.append(&path, &["first"]).await;
    let too_long = "A".repeat(45);
    for (key, status) in [
        ("x", 200),
        ("not a key", 200),
        ("AAAA", 200),
        ("", 400),
        (" ", 400),
        (&too_long, 400),
    ] {
        for (reply, status) in replies(&api, &path, key)
            .await
            .into_iter()
            .zip([400, 400, 400, status, status, status])
        {
            assert!(status == 200 || reply.json()["code"] == "bad_header", "{reply:?}");
            reply.expect(status);
        }
    }
    assert_eq!(api.bodies(&format!("{path}?seq_num=0")).await, ["first"]);
}

#[tokio::test]
async fn durable_streams_refuse_a_key_without_a_cipher_and_a_wrong_key() {
    let api = Api::new().await;
    send(&api, "PUT s", &[JSON], "1").await.expect(201);
    for (line, header, body) in [
        ("POST s", JSON, "2"),
        ("PUT new", JSON, "2"),
        ("PUT new", FORK, ""),
    ] {
        send(&api, line, &[header, KEY], body)
            .await
            .expect_error(400, "bad_header");
    }
    get(&api, "new").await.expect(404);
    send(&api, "POST s", &[CLOSE, KEY], "").await.expect(204);

    let api = Api::with_config(json!({"stream_cipher": "aegis-256"})).await;
    send(&api, "PUT s", &[JSON, KEY], "1").await.expect(201);
    send(&api, "PUT fork", &[FORK, KEY], "").await.expect(201);
    let wrong = (KEY.0, &*STANDARD.encode([8; 32]));
    for line in ["POST s", "POST fork"] {
        send(&api, line, &[JSON, wrong], "2")
            .await
            .expect_error(400, "bad_header");
        send(&api, line, &[JSON, KEY], "2").await.expect(204);
    }
}

#[tokio::test]
async fn commands_need_no_key_even_when_they_create_the_stream() {
    let api = Api::with_config(json!({"stream_cipher": "aegis-256", "create_stream_on_append": true})).await;
    let fence = json!({"records": [{"headers": [["", "fence"]], "body": "mine"}]});
    let append = api.request(Method::POST, "/streams/new/records").json(&fence);
    Reply::of(append.header("s2-stream-config", "{}"))
        .await
        .expect(200);
}
