//! Where reads start and end. A session with a limit and no wait behaves like a unary read.

use std::time::Duration;

use futures::future::join_all;
use millrace_api::limits::UNARY_WAIT_MAX;
use tokio::time::{Instant, timeout};

use super::*;
use crate::transport::*;

/// Appends `a` to `e`, of nine metered bytes each.
pub async fn five(api: &Caller) {
    let records = [(10, "a"), (20, "b"), (20, "c"), (30, "d"), (40, "e")];
    api.append(batch(records.map(|(at, body)| timed(at, body))))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_read_starts_and_ends_where_it_is_told() {
    through(ALL, async |api| {
        five(&api).await;
        for (query, expected) in [
            ("seq_num=0", "abcde"),
            ("seq_num=3", "de"),
            ("tail_offset=3", "cde"),
            ("tail_offset=999", "abcde"),
            ("timestamp=0", "abcde"),
            ("timestamp=11", "bcde"),
            ("timestamp=20", "bcde"),
            ("timestamp=40", "e"),
            ("seq_num=1&count=2", "bc"),
            ("seq_num=0&count=0", ""),
            ("seq_num=0&count=5", "abcde"),
            ("seq_num=0&count=5000", "abcde"),
            ("seq_num=0&count=18446744073709551615", "abcde"),
            ("seq_num=0&bytes=0", ""),
            ("seq_num=0&bytes=8", ""),
            ("seq_num=0&bytes=9", "a"),
            ("seq_num=0&bytes=26", "ab"),
            ("seq_num=0&bytes=27", "abc"),
            ("seq_num=0&bytes=99999999", "abcde"),
            ("seq_num=0&count=1&bytes=27", "a"),
            ("seq_num=0&count=4&bytes=18", "ab"),
            ("seq_num=0&until=0", ""),
            ("seq_num=0&until=20", "a"),
            ("seq_num=0&until=21", "abc"),
            ("seq_num=0&until=31&count=2", "ab"),
            ("timestamp=20&until=30", "bc"),
        ] {
            assert_eq!(api.bodies(query).await.concat(), expected, "{query}");
        }
        let last = api.read("tail_offset=1").await.unwrap();
        assert_eq!(
            (last.records[0].position(), last.tail),
            (at(4, 40), Some(at(5, 40).into()))
        );
    })
    .await;
}

#[tokio::test]
async fn a_read_at_or_past_the_tail_reports_the_tail_unless_it_may_wait_there() {
    through(ALL, async |api| {
        for query in ["seq_num=0", ""] {
            assert_eq!(api.read(query).await, Err(Refusal::PastTail(at(0, 0))), "{query}");
        }
        five(&api).await;
        let past_tail = Refusal::PastTail(at(5, 40));
        for query in [
            "",
            "seq_num=5",
            "tail_offset=0",
            "timestamp=41",
            "seq_num=6&clamp=true",
        ] {
            assert_eq!(api.read(query).await, Err(past_tail.clone()), "{query}");
        }
        for query in ["seq_num=6", "seq_num=6&wait=1", "seq_num=18446744073709551615"] {
            assert_eq!(api.refused_read(query).await, past_tail, "{query}");
        }
        let began = Instant::now();
        assert_eq!(api.bodies("seq_num=99&clamp=true&wait=1").await, [""; 0]);
        assert!(began.elapsed() >= Duration::from_secs(1));
    })
    .await;
}

#[tokio::test]
async fn a_read_must_end_after_it_starts() {
    through(ALL, async |api| {
        for query in ["timestamp=5&until=5", "timestamp=6&until=5"] {
            api.refused_read(query).await.refused("invalid");
        }
    })
    .await;
}

#[tokio::test]
async fn a_waiting_read_returns_with_the_first_record() {
    through(UNARY, async |api| {
        // A read that sits out the longest wait cannot finish before the timeout.
        let query = format!("seq_num=0&wait={}", UNARY_WAIT_MAX.as_secs());
        let read = async || timeout(UNARY_WAIT_MAX, api.bodies(&query)).await.unwrap();
        let append = async {
            // By the time that this read has given up, the other is waiting too.
            assert_eq!(api.bodies("seq_num=0&wait=1").await, [""; 0]);
            api.write(&["late"]).await
        };
        assert_eq!(tokio::join!(read(), append).0, ["late"]);
        assert_eq!(read().await, ["late"], "what is there is not waited for");
    })
    .await;
}

#[tokio::test]
async fn a_batch_has_at_most_one_mebibyte() {
    through(&without_sdks(ALL), async |api| {
        let ten = batch(vec![record(vec![b'x'; 100 * 1024]); 10]);
        for _ in 0..3 {
            api.append(ten.clone()).await.unwrap();
        }
        if UNARY.contains(&api.transport) {
            return assert_eq!(api.bodies("seq_num=0").await.len(), 10);
        }
        let (mut follower, mut all) = (api.follow("seq_num=0").await.unwrap(), Vec::new());
        while all.len() < 30 {
            let records = follower.records(1).await;
            assert!(records.len() <= 10 && records.iter().all(|it| it.body == ten.records[0].body));
            all.extend(seq_nums(&records));
        }
        assert_eq!(all, Vec::from_iter(0..30));
    })
    .await;
}

#[tokio::test]
async fn concurrent_readers_see_what_was_acknowledged() {
    through(ALL, async |api| {
        five(&api).await;
        api.write(&["f"]).await;
        for bodies in join_all((0..32).map(|_| api.bodies("seq_num=0"))).await {
            assert_eq!(bodies.concat(), "abcdef");
        }
    })
    .await;
}
