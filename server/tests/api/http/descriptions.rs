//! A stream's expiry, content type and fork source in lists, in `millrace show` and in the audit log.

use millrace_api::s2s::Compression;
use millrace_api::s2s::decode::decompress;
use millrace_client::{BasinConfig, Client, ListOptions, StreamConfig};
use serde_json::json;

use crate::http::access_tokens::{issue, operator_of, with};
use crate::http::audit::{audited, of_audit};
use crate::http::support::{Api, Reply};

/// `a/source` with a fixed expiry, and `a/fork` with a TTL.
async fn create_fork(api: &Api) {
    let source = [
        ("content-type", "text/plain"),
        ("stream-expires-at", "2099-01-02T00:00:00Z"),
    ];
    let fork = [
        ("stream-forked-from", "/v1/stream/a/source"),
        ("stream-ttl", "7200"),
    ];
    for (name, [a, b]) in [("source", source), ("fork", fork)] {
        let url = api
            .base
            .replace("/v1", &format!("/b/{}/v1/stream/a/{name}", api.basin));
        Reply::of(api.client.put(url).header(a.0, a.1).header(b.0, b.1))
            .await
            .expect(201);
    }
}

#[tokio::test]
async fn the_client_and_show_give_expiry_type_and_source() {
    let api = Api::new().await;
    create_fork(&api).await;
    let url = api.base.trim_end_matches("/v1");
    let client = Client::builder().endpoints([url]).build().unwrap();
    let basin = client.basin(&api.basin).unwrap();
    assert!(!basin.create_if_missing(BasinConfig::default()).await.unwrap());
    for (name, is_new) in [("a/fork", false), ("plain", true)] {
        let stream = basin.stream(name).unwrap();
        assert_eq!(
            stream.create_if_missing(StreamConfig::default()).await.unwrap(),
            is_new
        );
    }
    let page = basin.streams_page(ListOptions::default()).await.unwrap();
    let [fork, source, plain] = &page.items[..] else {
        panic!("{page:?}")
    };
    assert_eq!(
        (fork.ttl_secs, fork.forked_from.as_deref()),
        (Some(7200), Some("a/source"))
    );
    assert!(fork.expires_at_ms >= Some(fork.created_at_ms + 7_200_000));
    assert_eq!(source.content_type.as_deref(), Some("text/plain"));
    assert_eq!(
        (source.ttl_secs, source.expires_at_ms),
        (None, Some(4_070_995_200_000))
    );
    assert_eq!((&plain.content_type, plain.expires_at_ms), (&None, None));

    let shown = std::process::Command::new(env!("CARGO_BIN_EXE_millrace"))
        .args(["show", &format!("{}/a/fork", api.basin), "--url", url])
        .output()
        .unwrap();
    for text in [
        "infinite",
        "after 2h idle",
        "earliest expiry",
        "text/plain",
        "a/source",
    ] {
        assert!(String::from_utf8_lossy(&shown.stdout).contains(text), "{shown:?}");
    }
}

#[tokio::test]
async fn a_forks_source_is_audited_and_listed_only_within_the_scope() {
    let node = audited();
    let api = operator_of(&node).await;
    create_fork(&api).await;
    for (id, streams, source) in [
        ("all", json!({"prefix": ""}), json!("a/source")),
        ("prefixed", json!({"prefix": "a/"}), json!("source")),
        ("exact", json!({"exact": "a/fork"}), json!(null)),
    ] {
        let scope = json!({"basins": {"prefix": ""}, "streams": streams, "ops": ["list-streams"]});
        let token = json!({"id": id, "scope": scope, "auto_prefix_streams": id == "prefixed"});
        let page = with(&api, &issue(&api, token).await).get("/streams").await.json();
        assert_eq!(page["streams"][0]["ttl_secs"], 7200);
        assert_eq!(page["streams"][0]["forked_from"], source);
    }
    millrace_testkit::wait::eventually("the source is audited", async || {
        let events = of_audit(&api).bodies("/streams/events/records?seq_num=0").await;
        events
            .iter()
            .any(|it| it.contains(r#""stream":"a/fork","forked_from":"a/source""#))
    })
    .await;
}

#[tokio::test]
async fn the_openapi_file_is_the_same_in_every_encoding() {
    let url = format!("http://{}/openapi.yaml", crate::http::support::shared_addr());
    let get = async |accepted, expected| {
        let request = millrace_testkit::http_client::new()
            .get(&url)
            .header("accept-encoding", accepted);
        let reply = crate::http::support::Reply::of(request).await.expect(200);
        assert_eq!(reply.header("content-encoding"), expected);
        reply.body
    };
    let plain = get("identity", None).await;
    for (name, coding) in [("gzip", Compression::Gzip), ("zstd", Compression::Zstd)] {
        assert_eq!(decompress(coding, get(name, Some(name)).await).unwrap(), plain);
    }
}
