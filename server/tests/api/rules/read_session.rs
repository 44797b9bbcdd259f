//! Read sessions: stored records, heartbeats, and then new records.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use millrace_api::proto::ReadBatch;
use tokio::time::Instant;

use super::read::five;
use super::*;
use crate::http::support::texts;
use crate::transport::Transport::Json;
use crate::transport::*;

fn heartbeat(tail: StreamPosition) -> ReadBatch {
    ReadBatch {
        records: Vec::new(),
        tail: Some(tail.into()),
    }
}

#[tokio::test]
async fn a_session_catches_up_reports_the_tail_and_follows_from_any_start() {
    through(READ_SESSIONS, async |api| {
        five(&api).await;
        let mut followers = Vec::new();
        for (query, stored) in [
            ("seq_num=0", "abcde"),
            ("seq_num=2", "cde"),
            ("tail_offset=2", "de"),
            ("timestamp=15", "bcde"),
            ("", ""),
            ("tail_offset=0", ""),
            ("seq_num=9&clamp=true", ""),
        ] {
            let mut follower = api.follow(query).await.unwrap();
            assert_eq!(follower.bodies(stored.len()).await.concat(), stored, "{query}");
            if !api.transport.is_sdk() {
                assert_eq!(follower.batch().await, heartbeat(at(5, 40)), "{query}");
            }
            followers.push(follower);
        }
        for seq_num in 5..9 {
            let ack = api.write(&[&seq_num.to_string()]).await;
            for follower in &mut followers {
                let batch = follower.batch_with_records().await;
                assert_eq!(
                    (seq_nums(&batch.records), batch.tail),
                    (vec![seq_num], Some(ack.tail.into()))
                );
                assert_eq!(texts(&batch.records), [seq_num.to_string()]);
            }
        }
    })
    .await;
}

#[tokio::test]
async fn followers_miss_nothing_that_is_appended_while_they_catch_up() {
    through(READ_SESSIONS, async |api| {
        let write = async |range: std::ops::Range<u64>| {
            for first in range.step_by(2) {
                let pair = batch(numbers(first..first + 2).into_iter().map(record));
                api.over(Json).append(pair).await.unwrap();
            }
        };
        let early = try_join_all((0..4).map(|_| api.follow("seq_num=0")))
            .await
            .unwrap();
        write(0..40).await;
        let late = try_join_all((0..4).map(|_| api.follow("seq_num=0")))
            .await
            .unwrap();
        let read = |mut follower: Follower| async move { follower.records(120).await };
        let reads = join_all(early.into_iter().chain(late).map(read));
        for records in tokio::join!(reads, write(40..120)).0 {
            assert_eq!(
                (seq_nums(&records), texts(&records)),
                (Vec::from_iter(0..120), numbers(0..120))
            );
        }
    })
    .await;
}

#[tokio::test]
async fn a_silent_session_has_a_heartbeat_at_once_and_ends_after_its_wait() {
    through(READ_SESSIONS, async |api| {
        let began = Instant::now();
        // The session ends before a periodic heartbeat is due.
        let mut follower = api.follow("wait=1").await.unwrap();
        if !api.transport.is_sdk() {
            assert_eq!(follower.batch().await, heartbeat(at(0, 0)));
        }
        assert_eq!(follower.rest().await.unwrap().records, []);
        assert!(began.elapsed() >= Duration::from_secs(1));

        api.write(&["a"]).await;
        let mut follower = api.follow("seq_num=0&wait=1").await.unwrap();
        assert_eq!(texts(&follower.rest().await.unwrap().records), ["a"]);
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn heartbeats_go_on_in_silence() {
    through(&without_sdks(READ_SESSIONS), async |api| {
        let began = Instant::now();
        let mut follower = api.follow("").await.unwrap();
        for _ in 0..2 {
            assert_eq!(follower.batch().await, heartbeat(at(0, 0)));
        }
        assert!(began.elapsed() >= Duration::from_secs(4));
    })
    .await;
}

#[tokio::test]
async fn limits_end_a_session_across_stored_and_new_records() {
    through(READ_SESSIONS, async |api| {
        five(&api).await;
        let mut followers = Vec::new();
        for (query, expected) in [
            ("seq_num=0&bytes=18", "ab"),
            ("seq_num=0&until=30", "abc"),
            ("seq_num=4&count=3&wait=3600", "efg"),
            ("bytes=40&wait=3600", "fgh"),
        ] {
            followers.push((api.follow(query).await.unwrap(), query, expected));
        }
        for bodies in [&["f"][..], &["g", "h"], &["much too long for what is left"]] {
            api.write(bodies).await;
        }
        for (mut follower, query, expected) in followers {
            assert_eq!(
                texts(&follower.rest().await.unwrap().records).concat(),
                expected,
                "{query}"
            );
        }
    })
    .await;
}

#[tokio::test]
async fn a_slow_reader_loses_nothing() {
    through(READ_SESSIONS, async |api| {
        let mut follower = api.follow("").await.unwrap();
        let body = |number| vec![number; 256 * 1024];
        for number in 0..60 {
            api.over(Transport::Protobuf)
                .append(batch([record(body(number))]))
                .await
                .unwrap();
        }
        let records = follower.records(60).await;
        assert_eq!(seq_nums(&records), Vec::from_iter(0..60));
        assert!(records.into_iter().map(|it| it.body).eq((0..60).map(body)));
    })
    .await;
}
