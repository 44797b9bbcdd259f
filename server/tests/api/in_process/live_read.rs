//! Sessions that follow a stream for a slow consumer.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use bytesize::ByteSize;
use futures::poll;
use millrace_server_service::operations::types::{ReadEvent, RecordBatch};
use millrace_server_service::operations::{Form, ReadSession};
use tokio::time::{Instant, sleep, timeout};

use crate::cell::{PATIENCE, Running, env, stream};

const WAIT: Duration = Duration::from_millis(200);
/// Longer than the session waits for records.
const PAUSE: Duration = Duration::from_millis(350);

async fn next(session: &mut ReadSession) -> Option<ReadEvent> {
    let event = timeout(PATIENCE, session.next()).await;
    event
        .expect("the session is stuck")
        .transpose()
        .expect("no error")
}

/// Reads to the end, with a pause after every batch. How many records came in how many batches, and how long the
/// session waited before it ended.
async fn read_slowly(session: &mut ReadSession) -> (usize, usize, Duration) {
    let (mut records, mut batches) = (0, 0);
    let mut waits_since = Instant::now();
    while let Some(event) = next(session).await {
        assert!(waits_since.elapsed() < PATIENCE, "the session does not end");
        if let ReadEvent::Batch(batch) = event {
            records += batch.count;
            batches += 1;
            sleep(PAUSE).await;
            waits_since = Instant::now();
        }
    }
    (records, batches, waits_since.elapsed())
}

#[tokio::test(start_paused = true)]
async fn a_slow_consumer_of_a_live_session_gets_what_is_there_and_then_the_end() {
    // From memory, and from chunks that are walked again.
    for recent_bytes in [ByteSize::mib(64), ByteSize::b(0)] {
        let node = Running::in_memory(env(), |settings| {
            settings.recent_bytes = Some(recent_bytes);
        })
        .await;
        let name = stream("live");
        node.create(&name).await.unwrap();
        let mut session = node.session(&name, Some(WAIT)).await.unwrap();
        assert!(
            matches!(next(&mut session).await, Some(ReadEvent::Heartbeat { .. })),
            "it is at the tail"
        );
        let body = vec![b'x'; 300 * 1024];
        for _ in 0..6 {
            node.append(&name, &[&body, &body]).await.unwrap();
        }
        let (records, batches, waited) = read_slowly(&mut session).await;
        assert_eq!(records, 12, "recent_bytes: {recent_bytes}");
        assert!(batches >= 4, "a batch holds 1 MiB at most: {batches}");
        assert!(waited >= WAIT, "it ended after {waited:?} of silence");
        assert!(next(&mut session).await.is_none(), "an end is an end");
        node.stop().await;
    }
}

/// Adds what comes next to what a follower is sent, and counts the batches that were written down for it.
fn pass_on(
    (session, out): &mut (ReadSession, VecDeque<Bytes>),
    written: &mut usize,
    cx: &mut Context<'_>,
) -> Poll<bool> {
    let encode = |batch: RecordBatch| {
        *written += 1;
        Some(batch.parts)
    };
    session.poll_at_tail(cx, Form::S2s, encode, |batch| out.extend(batch.chunks.clone()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_comes_is_written_down_once_for_all_who_follow() {
    let node = Running::in_memory(env(), |_| {}).await;
    let name = stream("live");
    node.create(&name).await.unwrap();
    let (mut written, mut followers) = (0, Vec::new());
    for _ in 0..3 {
        let mut session = node.session(&name, None).await.unwrap();
        while !session.is_at_tail() {
            next(&mut session).await;
        }
        followers.push((session, VecDeque::new()));
    }
    // All of them wait before it comes.
    for follower in &mut followers {
        while poll!(poll_fn(|cx| pass_on(follower, &mut written, cx))).is_ready() {}
    }
    node.append(&name, &[b"x"]).await.unwrap();
    for follower in &mut followers {
        while follower.1.is_empty() {
            let passed_on = poll_fn(|cx| pass_on(follower, &mut written, cx));
            assert!(timeout(PATIENCE, passed_on).await.expect("the session is stuck"));
        }
    }
    assert_eq!(written, 1);
    drop(followers);
    node.stop().await;
}

/// Records that come one by one, each within the wait after the one before was taken.
#[tokio::test(start_paused = true)]
async fn records_within_the_wait_keep_a_session_open() {
    let node = Running::in_memory(env(), |_| {}).await;
    let name = stream("live");
    node.create(&name).await.unwrap();
    let mut session = node.session(&name, Some(Duration::from_secs(1))).await.unwrap();
    assert!(matches!(
        next(&mut session).await,
        Some(ReadEvent::Heartbeat { .. })
    ));
    for turn in 0..5 {
        let (event, ()) = tokio::join!(next(&mut session), async {
            sleep(Duration::from_millis(300)).await;
            node.append(&name, &[b"x"]).await.unwrap();
        });
        let Some(ReadEvent::Batch(batch)) = event else {
            panic!("in turn {turn}: {event:?}")
        };
        assert_eq!((batch.count, batch.last_seq_num), (1, turn));
    }
    let began = Instant::now();
    while next(&mut session).await.is_some() {}
    assert!(
        began.elapsed() >= Duration::from_millis(990),
        "{:?}",
        began.elapsed()
    );
    node.stop().await;
}

/// The silence that ends a session is the stream's, not its consumer's: what was appended while the consumer was
/// busy with a heartbeat comes.
#[tokio::test(start_paused = true)]
async fn records_that_came_while_the_consumer_was_busy_with_a_heartbeat_are_delivered() {
    let node = Running::in_memory(env(), |_| {}).await;
    let name = stream("live");
    node.create(&name).await.unwrap();
    let mut session = node.session(&name, Some(WAIT)).await.unwrap();
    assert!(matches!(
        next(&mut session).await,
        Some(ReadEvent::Heartbeat { .. })
    ));
    node.append(&name, &[b"well within the wait"]).await.unwrap();
    sleep(PAUSE).await;
    let event = next(&mut session).await;
    assert!(matches!(event, Some(ReadEvent::Batch(_))), "{event:?}");
}
