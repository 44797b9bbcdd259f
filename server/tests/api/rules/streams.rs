//! Creating and listing streams.

use futures::future::join_all;
use serde_json::json;

use super::{at, batch, listed, stream_item};
use crate::http::support::input;
use crate::transport::Call::*;
use crate::transport::*;

#[tokio::test]
async fn a_stream_is_missing_until_it_is_created_once() {
    through(ALL, async |api| {
        let api = api.on("new");
        // A configuration does not make a request create a stream.
        for api in [
            api.clone(),
            api.with(|it| it.options.stream_config = Some(json!({}))),
        ] {
            api.refuses_records("stream_not_found").await;
        }
        for call in [GetStream, ReconfigureStream(json!({})), DeleteStream, CheckTail] {
            api.refuses(call, "stream_not_found").await;
        }
        let created = api.ok(CreateStream(json!({}))).await;
        assert_eq!([&created["name"], &created["outcome"]], ["new", "created"]);
        api.refuses(CreateStream(json!({})), "resource_already_exists")
            .await;
    })
    .await;
}

#[tokio::test]
async fn stream_names_are_bounded() {
    through(&without_sdks(CONTROL), async |api| {
        for name in ["", ".", "..", &"x".repeat(513), &"é".repeat(257)] {
            api.on(name)
                .refuses(CreateStream(json!({})), api.malformed("bad_json"))
                .await;
        }
        for name in ["x", &"x".repeat(512), "..."] {
            api.on(name).ok(CreateStream(json!({}))).await;
        }
    })
    .await;
}

#[tokio::test]
async fn any_stream_name_works_in_every_call() {
    through(ALL, async |api| {
        for name in ["a/b", "with space", "100%", "%2F", "😀", "a?b#c&d=e+f", "é/../x"] {
            let api = api.on(name);
            for call in [CreateStream(json!({})), GetStream, ReconfigureStream(json!({}))] {
                api.ok(call).await;
            }
            assert_eq!(api.ok(EnsureStream(json!({}))).await["name"], name);
            api.write(&[name]).await;
            assert_eq!(api.bodies("seq_num=0").await, [name]);
            assert_eq!(api.tail().await.seq_num, 1);
            assert_eq!(stream_item(&api).await["name"], name);
            api.ok(DeleteStream).await;
        }
    })
    .await;
}

#[tokio::test]
async fn streams_are_listed_in_pages_in_byte_order() {
    through(CONTROL, async |api| {
        for name in ["ü", "c%", "b/2", "b/10", "b/1", "a"] {
            api.on(name).ok(CreateStream(json!({}))).await;
        }
        for (prefix, after, limit, expected) in [
            ("", "", 0, "a b/1 b/10 b/2 c% s ü"),
            ("", "", 3, "a b/1 b/10 …"),
            ("", "b/10", 3, "b/2 c% s …"),
            ("", "s", 3, "ü"),
            ("", "üü", 0, ""),
            ("c", "", 0, "c%"),
            ("b/", "", 1, "b/1 …"),
            ("b/", "b/1", 1, "b/10 …"),
            ("b/", "b/10", 1, "b/2"),
            ("b/", "b/1", u32::MAX, "b/10 b/2"),
        ] {
            let page = api.ok(ListStreams(List::new(prefix, after, limit))).await;
            assert_eq!(listed(page), expected, "{prefix} {after} {limit}");
        }
    })
    .await;
}

#[tokio::test]
async fn appends_and_reads_create_streams_where_the_basin_says_so() {
    through(ALL, async |api| {
        let retention = |age: u64| json!({"retention_policy": {"age": age}});
        let config = json!({
            "create_stream_on_append": true, "create_stream_on_read": true,
            "default_stream_config": retention(42),
        });
        let plain = api.new_basin(config.clone()).await;
        let configured = api.new_basin(config).await;
        let configured = configured.with(|it| it.options.stream_config = Some(retention(77)));
        for (api, age) in [(&plain, 42), (&configured, 77)] {
            let appended = api.on("append");
            let acks = join_all((0..20).map(|_| appended.write(&["x"]))).await;
            let mut starts: Vec<_> = acks.iter().map(|ack| ack.start.seq_num).collect();
            starts.sort_unstable();
            assert_eq!(
                starts,
                Vec::from_iter(0..20),
                "the first appends create one stream"
            );
            assert_eq!(
                api.on("read").read("seq_num=0").await,
                Err(Refusal::PastTail(at(0, 0)))
            );
            api.on("follow").follow("seq_num=0").await.unwrap();
            api.on("follow-tail").follow("").await.unwrap();
            for name in ["append", "read", "follow", "follow-tail"] {
                assert_eq!(
                    api.on(name).ok(GetStream).await["retention_policy"]["age"],
                    age,
                    "{name}"
                );
            }
        }
        assert_eq!(plain.on("tail").tail().await, at(0, 0));
        let page = plain.ok(ListStreams(List::default())).await;
        assert_eq!(listed(page), "append follow follow-tail read tail");

        configured.ok(CreateStream(json!({}))).await;
        configured.append(input(&["x"])).await.unwrap();
        let existing = configured.ok(GetStream).await;
        assert_eq!(
            existing["retention_policy"]["age"], 42,
            "an existing stream keeps its own"
        );
    })
    .await;
}

#[tokio::test]
async fn an_invalid_request_creates_no_stream() {
    through(&without_sdks(UNARY), async |api| {
        let config = json!({"create_stream_on_append": true, "create_stream_on_read": true});
        let api = api.new_basin(config).await;
        api.append(batch([])).await.refused("invalid");
        api.read("timestamp=5&until=5").await.refused("invalid");
        api.refuses(GetStream, "stream_not_found").await;
    })
    .await;
}
