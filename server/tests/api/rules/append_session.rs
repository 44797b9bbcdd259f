//! Append sessions.

use super::*;
use crate::http::support::input;
use crate::transport::*;

#[tokio::test]
async fn acks_come_in_order_while_the_session_goes_on_and_after_its_last_input() {
    through(APPEND_SESSIONS, async |api| {
        api.append_session().await.unwrap().close().await;

        let mut session = api.append_session().await.unwrap();
        for seq_num in 0..3 {
            session.submit(input(&[&seq_num.to_string()]));
            assert_eq!(session.ack().await.end.seq_num, seq_num + 1);
        }
        let (mut next, mut ranges) = (3, Vec::new());
        for size in (1..=5).cycle().take(300) {
            session.submit(batch(numbers(next..next + size).into_iter().map(record)));
            ranges.push(next..next + size);
            next += size;
        }
        session.finish();
        for range in ranges {
            let ack = session.ack().await;
            assert_eq!(ack.start.seq_num..ack.end.seq_num, range);
            assert!(ack.tail.seq_num >= range.end);
        }
        session.close().await;
        assert_eq!(api.bodies("seq_num=0").await, numbers(0..next));
    })
    .await;
}

#[tokio::test]
async fn the_first_failure_ends_the_session_after_earlier_acks() {
    through(APPEND_SESSIONS, async |api| {
        let mut session = api.append_session().await.unwrap();
        for (seq_num, body) in [
            (Some(0), "a"),
            (Some(1), "b"),
            (Some(7), "x"),
            (Some(2), "x"),
            (None, "x"),
        ] {
            session.submit(only_if(seq_num, None, record(body)));
        }
        assert_eq!(
            [session.ack().await.end.seq_num, session.ack().await.end.seq_num],
            [1, 2]
        );
        assert_eq!(session.failure().await, Refusal::SeqNumMismatch(2));
        if api.transport.is_sdk() {
            // Both later inputs fail, and so does closing.
            session.finish();
            for _ in 0..3 {
                session.failure().await;
            }
        }
        assert_eq!(session.next().await, None);
        assert_eq!(api.bodies("seq_num=0").await, ["a", "b"]);
    })
    .await;
}

#[tokio::test]
async fn an_invalid_input_ends_the_session_after_earlier_acks() {
    through(&without_sdks(APPEND_SESSIONS), async |api| {
        for invalid in [batch([]), batch([append::with_headers(&[("", "?")], "")])] {
            let mut session = api.append_session().await.unwrap();
            for input in [input(&["before"]), invalid, input(&["after"])] {
                session.submit(input);
            }
            session.ack().await;
            session.failure().await.refused("invalid");
        }
        assert_eq!(api.bodies("seq_num=0").await, ["before"; 2]);
    })
    .await;
}

#[tokio::test]
async fn a_fence_ends_the_session_of_the_former_writer() {
    through(APPEND_SESSIONS, async |api| {
        let mut former = api.append_session().await.unwrap();
        former.submit(batch([fence("former")]));
        former.submit(only_if(None, Some("former"), record("a")));
        former.ack().await;
        former.ack().await;
        api.append(batch([fence("later")])).await.unwrap();
        former.submit(only_if(None, Some("former"), record("late")));
        assert_eq!(
            former.failure().await,
            Refusal::FencingTokenMismatch("later".into())
        );
        assert_eq!(api.bodies("seq_num=0").await, ["former", "a", "later"]);
    })
    .await;
}

#[tokio::test]
async fn large_batches_flow_through_sessions() {
    through(APPEND_SESSIONS, async |api| {
        let mut session = api.append_session().await.unwrap();
        for number in 0..12 {
            session.submit(batch([record(vec![number; BODY_MAX])]));
        }
        for seq_num in 0..12 {
            assert_eq!(session.ack().await.start.seq_num, seq_num);
        }
        session.close().await;
        let records = api.read("seq_num=0").await.unwrap().records;
        let bodies = records.into_iter().map(|it| it.body);
        assert!(bodies.eq((0..12).map(|number| vec![number; BODY_MAX])));
    })
    .await;
}

#[tokio::test]
async fn a_client_that_vanishes_leaves_the_stream_usable() {
    through(APPEND_SESSIONS, async |api| {
        for _ in 0..5 {
            api.append_session().await.unwrap().submit(input(&["x"]));
        }
        assert!(api.write(&["after"]).await.start.seq_num <= 5);
    })
    .await;
}
