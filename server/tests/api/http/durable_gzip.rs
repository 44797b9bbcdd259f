//! Compressed reads of the Durable Streams protocol.

use std::io::Read;

use flate2::read::GzDecoder;
use serde_json::json;

use crate::http::durable::{JSON, KEY, get, send};
use crate::http::support::{Api, Reply};

const GZIP: (&str, &str) = ("accept-encoding", "gzip, deflate, br, zstd");
const TEXT: (&str, &str) = ("content-type", "text/plain");
const PROXIED: (&str, &str) = ("x-forwarded-for", "192.0.2.1");

/// The content, if the reply is compressed.
fn decompressed(reply: &Reply) -> Option<Vec<u8>> {
    assert_eq!(reply.header("content-encoding")?, "gzip");
    let mut plain = Vec::new();
    GzDecoder::new(&reply.body[..]).read_to_end(&mut plain).unwrap();
    Some(plain)
}

fn tokens(count: usize) -> String {
    let token = |n| json!({"type": "text-delta", "delta": format!(" word{}", n % 50)});
    json!(Vec::from_iter((0..count).map(token))).to_string()
}

#[tokio::test]
async fn reads_of_one_page_and_of_several_are_compressed_only_for_clients_that_accept_it() {
    let api = Api::new().await;
    for (name, count) in [("short", 200), ("long", 2500)] {
        send(&api, &format!("PUT {name}"), &[JSON], &tokens(count))
            .await
            .expect(201);
        for query in ["", "?offset=-1&live=long-poll"] {
            let line = format!("GET {name}{query}");
            let plain = send(&api, &line, &[("accept-encoding", "br, gzip;q=0")], "").await;
            let small = send(&api, &line, &[GZIP], "").await;
            assert_eq!(decompressed(&plain), None);
            assert!(decompressed(&small).unwrap() == plain.body && small.body.len() < plain.body.len() / 10);
            let etag = small.header("etag").unwrap();
            assert_eq!(etag.strip_prefix("W/"), plain.header("etag"));
            let unchanged = send(&api, &line, &[GZIP, ("if-none-match", etag)], "")
                .await
                .expect(304);
            assert_eq!(unchanged.header("etag"), Some(etag));
            let refusing = send(
                &api,
                &line,
                &[("accept-encoding", "identity"), ("if-none-match", etag)],
                "",
            )
            .await;
            assert_eq!(refusing.expect(304).header("etag"), plain.header("etag"));
            for reply in [&plain, &small, &unchanged] {
                assert_eq!(reply.header("cache-control"), Some("no-cache"));
                assert_eq!(reply.headers.get_all("vary").iter().count(), 1);
                assert!(
                    reply
                        .header("vary")
                        .unwrap()
                        .starts_with("authorization, accept-encoding")
                );
            }
        }
    }
}

#[tokio::test]
async fn short_binary_and_encrypted_responses_are_not_compressed() {
    let (api, body) = (Api::new().await, tokens(2500));
    send(&api, "PUT short", &[JSON], &tokens(10)).await.expect(201);
    send(&api, "PUT binary", &[], &body).await.expect(201);
    for line in ["GET short", "GET binary"] {
        assert_eq!(
            decompressed(&send(&api, line, &[GZIP], "").await.expect(200)),
            None
        );
    }
    let api = Api::with_config(json!({"stream_cipher": "aegis-256"})).await;
    send(&api, "PUT s", &[JSON, KEY], &body).await.expect(201);
    assert!(send(&api, "GET s", &[KEY, GZIP], "").await.body == body);
}

#[tokio::test]
async fn a_response_that_needs_its_length_is_compressed_only_if_it_can_be_kept_whole() {
    let api = Api::new().await;
    for (name, line_len, is_compressed) in [("kept", 100, true), ("read-twice", 900, false)] {
        send(&api, &format!("PUT {name}"), &[TEXT], "").await.expect(201);
        let records = json!({"records": vec![json!({"body": "x".repeat(line_len)}); 1000]});
        for _ in 0..3 {
            api.post(&format!("/streams/{name}/records"), records.clone())
                .await
                .expect(200);
        }
        let reply = send(&api, &format!("GET {name}"), &[GZIP, PROXIED], "").await;
        assert_eq!(
            reply.header("content-length"),
            Some(&*reply.body.len().to_string())
        );
        let plain = decompressed(&reply);
        assert_eq!(plain.is_some(), is_compressed);
        assert!(plain.unwrap_or(reply.body.into()) == get(&api, name).await.body);
    }
}
