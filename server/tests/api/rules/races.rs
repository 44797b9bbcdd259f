//! Appends that race with each other, with reads, with changes and with deletion.

use futures::future::join_all;
use millrace_testkit::wait::{PATIENCE, eventually};
use serde_json::json;
use tokio::time::timeout;

use super::deletion::slow_to_delete;
use super::*;
use crate::http::support::input;
use crate::transport::Call::*;
use crate::transport::*;

#[tokio::test]
async fn concurrent_writers_get_ranges_of_their_own() {
    through(ALL, async |api| {
        let api = &api;
        let in_session = |writer| async move {
            let bodies: Vec<_> = (0..50).map(|number| format!("{writer}/{number}")).collect();
            let (mut session, mut acks) = (api.append_session().await.unwrap(), Vec::new());
            bodies
                .iter()
                .for_each(|body| session.submit(input(&[body, body])));
            for body in bodies {
                acks.push((session.ack().await, body));
            }
            session.close().await;
            assert!(
                acks.is_sorted_by_key(|(ack, _)| ack.start),
                "a session keeps its order"
            );
            acks
        };
        let single = |body: String| async move { (api.write(&[&body, &body]).await, body) };
        let singles = join_all(numbers(0..20).into_iter().map(single));
        let (mut acks, sessions) = tokio::join!(singles, join_all((0..4).map(in_session)));
        acks.extend(sessions.concat());
        acks.sort_by_key(|(ack, _)| ack.start);
        let bodies = api.bodies("seq_num=0").await;
        assert_eq!(bodies.len(), 440);
        for (start, (ack, body)) in (0..).step_by(2).zip(acks) {
            assert_eq!((ack.start.seq_num, ack.end.seq_num), (start, start + 2));
            assert_eq!(bodies[start as usize..][..2], [body.clone(), body]);
        }
    })
    .await;
}

#[tokio::test]
async fn an_acknowledged_record_is_read_at_once_on_another_connection() {
    through(UNARY, async |api| {
        let other = api.over(if api.transport.is_grpc() {
            Transport::Json
        } else {
            Transport::Grpc
        });
        let (api, other) = (&api, &other);
        let writer = |writer| async move {
            for number in 0..10 {
                let body = format!("{writer}/{number}");
                let ack = api.write(&[&body]).await;
                let query = format!("seq_num={}&count=1", ack.start.seq_num);
                assert_eq!(other.bodies(&query).await, [body]);
                assert!(other.tail().await.seq_num >= ack.tail.seq_num.max(ack.end.seq_num));
            }
        };
        join_all((0..6).map(writer)).await;
    })
    .await;
}

#[tokio::test]
async fn changes_of_config_lose_no_append() {
    through(APPEND_SESSIONS, async |api| {
        let changes = async {
            for (age, mode) in (3601..=3640).zip(["arrival", "client-prefer"].iter().cycle()) {
                let change = json!({"retention_policy": {"age": age}, "timestamping": {"mode": mode}});
                api.ok(ReconfigureStream(change)).await;
            }
        };
        let appends = async {
            let mut session = api.append_session().await.unwrap();
            for first in (0..400).step_by(8) {
                numbers(first..first + 8)
                    .iter()
                    .for_each(|body| session.submit(input(&[body])));
                for seq_num in first..first + 8 {
                    assert_eq!(session.ack().await.start.seq_num, seq_num);
                }
            }
            session.close().await;
        };
        tokio::join!(changes, appends);
        assert_eq!(api.bodies("seq_num=0").await, numbers(0..400));
        assert_eq!(api.ok(GetStream).await["retention_policy"]["age"], 3640);
    })
    .await;
}

#[tokio::test]
async fn an_append_that_races_with_a_deletion_is_before_it_or_refused() {
    let (node, pending) = (slow_to_delete(), "stream_deletion_pending");
    let rule = async |api: Caller| {
        // Without a pause, so that an append is under way at the deletion.
        let until_refused = async || loop {
            if let Err(refusal) = api.append(input(&["x"])).await {
                break refusal;
            }
        };
        let single = |_| async { timeout(PATIENCE, until_refused()).await.expect("a refusal") };
        let mut session = api.append_session().await.unwrap();
        let pipelined = async {
            (0..20).for_each(|_| session.submit(input(&["x"])));
            loop {
                match session.next().await.expect("no clean end") {
                    Ok(_) => session.submit(input(&["x"])),
                    Err(refusal) => break refusal,
                }
            }
        };
        let delete = async {
            eventually("appends are under way", async || api.tail().await.seq_num > 40).await;
            api.ok(DeleteStream).await;
            api.append(input(&["late"])).await.unwrap_err()
        };
        let (singles, pipelined, late) = tokio::join!(join_all((0..4).map(single)), pipelined, delete);
        for refusal in singles.into_iter().chain([pipelined, late]) {
            refusal.refused(pending);
        }
    };
    Caller::at(node.addr).through(ALL, rule).await;
}
