//! Appends: acknowledgements, limits, conditions, commands and timestamps.

use bytes::Bytes;
use millrace_api::proto::{AppendRecord, Header};
use serde_json::json;

use super::*;
use crate::http::support::input;
use crate::transport::Refusal::{FencingTokenMismatch, SeqNumMismatch};
use crate::transport::*;

pub fn with_headers(headers: &[(&'static str, &'static str)], body: impl Into<Bytes>) -> AppendRecord {
    let header = |&(name, value): &(&'static str, &'static str)| Header {
        name: name.into(),
        value: value.into(),
    };
    AppendRecord {
        headers: headers.iter().map(header).collect(),
        ..record(body)
    }
}

#[tokio::test]
async fn an_ack_has_start_end_and_tail() {
    through(ALL, async |api| {
        assert_eq!(api.tail().await, at(0, 0));
        for (timestamps, start, end) in [
            ([5, 7], at(0, 5), at(2, 7)),
            ([1000, 999], at(2, 1000), at(4, 1000)),
        ] {
            let ack = api
                .append(batch(timestamps.map(|it| timed(it, ""))))
                .await
                .unwrap();
            assert_eq!(
                [ack.start, ack.end, ack.tail, api.tail().await],
                [start, end, end, end]
            );
        }
        let read = api.read("seq_num=0").await.unwrap();
        let positions: Vec<_> = read.records.iter().map(|it| it.position()).collect();
        assert_eq!(positions, [at(0, 5), at(1, 7), at(2, 1000), at(3, 1000)]);
    })
    .await;
}

#[tokio::test]
async fn the_largest_batches_are_taken() {
    through(ALL, async |api| {
        assert_eq!(api.write(&["x"; 1000]).await.end.seq_num, 1000);
        let largest = record(vec![0xff; BODY_MAX]);
        assert_eq!(
            api.append(batch([largest.clone()])).await.unwrap().start.seq_num,
            1000
        );
        assert_eq!(api.bodies("seq_num=0").await.len(), 1000);
        assert!(api.read("seq_num=1000").await.unwrap().records[0].body == largest.body);
    })
    .await;
}

#[tokio::test]
async fn invalid_batches_are_refused() {
    through(&without_sdks(ALL), async |api| {
        let long = "x".repeat(37);
        let command = |name, body: &[u8]| batch([with_headers(&[("", name)], body.to_vec())]);
        for input in [
            batch([]),
            input(&["x"; 1001]),
            batch([record(vec![0; BODY_MAX + 1])]),
            only_if(None, Some(&long), record("x")),
            command("fence", long.as_bytes()),
            command("fence", &[0xff]),
            command("unknown", b""),
            command("trim", b"7 bytes"),
            command("trim", b"9 bytes.."),
            batch([with_headers(&[("", "fence"), ("a", "b")], "t")]),
        ] {
            api.append(input).await.refused("invalid");
        }
        assert_eq!(api.tail().await.seq_num, 0);
    })
    .await;
}

#[tokio::test]
async fn a_sequence_number_matches_or_the_next_is_reported() {
    through(ALL, async |api| {
        let append =
            async |seq_num, body: &'static str| api.append(only_if(Some(seq_num), None, record(body))).await;
        append(0, "a").await.unwrap();
        append(1, "b").await.unwrap();
        for wrong in [0, 1, 3, u64::MAX] {
            assert_eq!(append(wrong, "x").await, Err(SeqNumMismatch(2)));
        }
        append(2, "c").await.unwrap();
        assert_eq!(api.bodies("seq_num=0").await, ["a", "b", "c"]);
    })
    .await;
}

#[tokio::test]
async fn a_fence_applies_after_its_own_batch_and_can_be_lifted() {
    through(ALL, async |api| {
        // The sequence number, the token shown, the record, and the token in force if that is another.
        for (seq_num, token, record, in_force) in [
            (None, Some("a"), record("x"), Some("")),
            (Some(0), Some(""), fence("a"), None),
            (None, None, record("tokenless"), None),
            (None, Some("b"), record("x"), Some("a")),
            (Some(99), Some("b"), record("x"), Some("a")),
            (None, Some("b"), fence("b"), Some("a")),
            (None, Some("a"), fence("b"), None),
            (None, Some("a"), record("x"), Some("b")),
            (Some(3), Some("b"), record("held"), None),
            (None, Some("b"), fence(""), None),
            (None, Some("b"), record("x"), Some("")),
            (None, Some(""), record("free"), None),
            (None, None, record("end"), None),
        ] {
            let refusal = api.append(only_if(seq_num, token, record.clone())).await.err();
            assert_eq!(
                refusal,
                in_force.map(|it| FencingTokenMismatch(it.into())),
                "{token:?} {record:?}"
            );
        }
        let stored = ["a", "tokenless", "b", "held", "", "free", "end"];
        assert_eq!(api.bodies("seq_num=0").await, stored);
    })
    .await;
}

#[tokio::test]
async fn a_trim_hides_what_is_before_it_and_never_moves_back() {
    through(ALL, async |api| {
        api.write(&["0", "1", "2"]).await;
        let mut follower = api.follow("seq_num=0").await.unwrap();
        follower.records(3).await;
        let ack = api.append(batch([trim(2)])).await.unwrap();
        assert_eq!((ack.start.seq_num, ack.end.seq_num), (3, 4));
        let records = api.read("seq_num=0").await.unwrap().records;
        assert_eq!(seq_nums(&records), [2, 3]);
        assert_eq!(
            (&records[1].headers, &records[1].body),
            (&trim(2).headers, &trim(2).body)
        );

        api.append(batch([trim(1)])).await.unwrap();
        assert_eq!(seq_nums(&api.read("seq_num=0").await.unwrap().records), [2, 3, 4]);
        assert_eq!(seq_nums(&follower.records(2).await), [3, 4]);

        api.append(batch([trim(u64::MAX)])).await.unwrap();
        assert_eq!(api.write(&["after"]).await.start.seq_num, 6);
        assert_eq!(api.bodies("seq_num=0").await, ["after"]);
    })
    .await;
}

#[tokio::test]
async fn timestamps_follow_the_mode() {
    through(ALL, async |api| {
        let stream = async |timestamping| api.new_stream(json!({"timestamping": timestamping})).await;
        let last = async |api: Caller, timestamps: &[u64]| {
            let ack = api
                .append(batch(timestamps.iter().map(|it| timed(*it, "x"))))
                .await;
            ack.unwrap().end.timestamp
        };
        let require = stream(json!({"mode": "client-require"})).await;
        require
            .append(batch([timed(1, "x"), record("x")]))
            .await
            .refused("invalid");
        assert_eq!(require.tail().await.seq_num, 0);
        assert_eq!(last(require, &[9, 3]).await, 9, "raised to the one before");

        let far = 99_999_999_999_999;
        let now = last(stream(json!({"mode": "client-prefer"})).await, &[far]).await;
        assert!(now < far && now > 1_600_000_000_000);
        assert_eq!(last(stream(json!({"uncapped": true})).await, &[far]).await, far);
        assert!(last(stream(json!({"mode": "arrival"})).await, &[1]).await >= now);
    })
    .await;
}
