//! Sessions that follow a stream for a slow consumer.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use bytesize::ByteSize;
use futures::{Stream, StreamExt, poll};
use millrace_api::read::{ReadRequest, ReadStart};
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::output::written_by;
use millrace_server_service::operations::types::{ReadEvent, RecordBatch};
use millrace_server_service::operations::{Form, ReadSession, Rendering};
use millrace_server_service::session::read::{self, Encode};
use tokio::time::{Instant, sleep, timeout};

use crate::cell::{PATIENCE, Running, env, from_start, stream};
use crate::in_process::durable::{access, limited};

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

#[tokio::test(start_paused = true)]
async fn the_wait_goes_on_across_heartbeats_but_not_while_the_consumer_is_busy() {
    let (node, name, wait) = (
        Running::in_memory(env(), |_| {}).await,
        stream("live"),
        Duration::from_secs(20),
    );
    node.create(&name).await.unwrap();
    let mut session = node.session(&name, Some(wait)).await.unwrap();
    for _ in 0..2 {
        assert!(matches!(
            next(&mut session).await,
            Some(ReadEvent::Heartbeat { .. })
        ));
    }
    node.append(&name, &[b"x"]).await.unwrap();
    sleep(wait).await;
    assert!(matches!(next(&mut session).await, Some(ReadEvent::Batch(_))));
    let began = Instant::now();
    while next(&mut session).await.is_some() && began.elapsed() < 2 * wait {}
    assert_eq!(began.elapsed().as_secs(), wait.as_secs());
}

/// Writes each event as the number of its records.
#[derive(Clone, Copy)]
struct Counts;

impl Encode for Counts {
    const RENDERING: Rendering = Rendering::Protobuf;

    fn form(&self) -> Form {
        Form::S2s
    }

    fn encode(&mut self, event: ReadEvent) -> Result<Vec<Bytes>, ServiceError> {
        Ok(vec![match event {
            ReadEvent::Batch(batch) => batch.count.to_string().into(),
            _ => "0".into(),
        }])
    }
}

async fn response(node: &Running, session: ReadSession) -> impl Stream<Item = Bytes> + Unpin + use<> {
    let access = access(node).await;
    let body = written_by(|output| async move {
        read::run(&access, Box::new(session), &output, Counts)
            .await
            .map(drop)
    });
    body.into_data_stream().map(Result::unwrap)
}

/// A session that kept an answer would deliver the two last appends separately.
#[tokio::test(start_paused = true)]
async fn a_session_keeps_no_answer_whichever_event_its_client_stops_at() {
    let node = Running::in_memory(env(), |_| {}).await;
    // Catching up, reaching the tail, a later heartbeat, and following.
    let events = ["1", "0", "0", "1"];
    for wait in [None, Some(Duration::from_secs(3600))] {
        for last in 0..events.len() {
            let name = stream(format!("{wait:?}, event {last}"));
            let append = async || node.append(&name, &[b"x"]).await.unwrap();
            node.create(&name).await.unwrap();
            append().await;
            let mut response = response(&node, node.session(&name, wait).await.unwrap()).await;
            for (number, expected) in events[..=last].iter().enumerate() {
                if number == 3 {
                    append().await;
                }
                assert_eq!(response.next().await.unwrap(), *expected, "{name}");
            }
            append().await;
            append().await;
            assert_eq!(response.next().await.unwrap(), "2", "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn records_that_wait_behind_an_unsent_batch_are_counted() {
    let (node, name) = (Running::in_memory(env(), |_| {}).await, stream("live"));
    node.create(&name).await.unwrap();
    for len in [60_000, 1_000_000] {
        node.append(&name, &[&vec![b'x'; len]]).await.unwrap();
    }
    let mut response = response(&node, node.session(&name, None).await.unwrap()).await;
    let unsent = response.next().await.unwrap();
    assert_eq!(unsent, "1");
    assert!(access(&node).await.memory().responses.used() > 1_000_000);
}

#[tokio::test(start_paused = true)]
async fn a_session_keeps_no_answer_while_it_waits_for_its_rate() {
    let ((node, _file), name) = (limited("[basins.'*']\nread-bytes = 1").await, stream("live"));
    node.create(&name).await.unwrap();
    node.append(&name, &[b"x"]).await.unwrap();
    let access = access(&node).await;
    let open = async || {
        access
            .read_session(&node.basin, &name, from_start())
            .await
            .unwrap()
    };
    next(&mut *open().await).await;
    // In about half of the rounds a heartbeat becomes due during the wait.
    for count in 2..12 {
        let mut session = open().await;
        let (event, appended) = tokio::join!(next(&mut session), node.append(&name, &[b"x"]));
        appended.unwrap();
        assert!(
            matches!(&event, Some(ReadEvent::Batch(batch)) if batch.count == count),
            "{event:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_throttled_reader_of_the_tail_gets_its_position_at_once_but_no_records() {
    let ((node, _file), name) = (limited("[basins.'*']\nread-bytes = 1").await, stream("live"));
    node.create(&name).await.unwrap();
    node.append(&name, &[&[b'x'; 1000]]).await.unwrap();
    let access = access(&node).await;
    let open = async |start| {
        let request = ReadRequest {
            start,
            ..from_start()
        };
        access.read_session(&node.basin, &name, request).await.unwrap()
    };
    next(&mut *open(ReadStart::SeqNum(0)).await).await;
    let mut session = open(ReadStart::TailOffset(0)).await;
    node.append(&name, &[b"x"]).await.unwrap();

    let began = Instant::now();
    let event = next(&mut session).await;
    assert!(
        matches!(&event, Some(ReadEvent::Heartbeat { tail, .. }) if tail.seq_num == 1),
        "{event:?}"
    );
    assert!(began.elapsed() < WAIT);
    assert!(matches!(next(&mut session).await, Some(ReadEvent::Batch(_))));
    assert!(began.elapsed() > WAIT);
}

/// The records remain for a while, but only for readers that began before the trim.
#[tokio::test(start_paused = true)]
async fn a_new_follower_of_a_fully_trimmed_stream_gets_no_trimmed_records() {
    let (node, name) = (Running::in_memory(env(), |_| {}).await, stream("live"));
    node.create(&name).await.unwrap();
    node.append(&name, &[b"trimmed"]).await.unwrap();
    node.trim(&name, u64::MAX).await;
    let mut response = response(&node, node.session(&name, None).await.unwrap()).await;
    for _heartbeat in 0..2 {
        assert_eq!(response.next().await.unwrap(), "0");
    }
    node.append(&name, &[b"new"]).await.unwrap();
    assert_eq!(response.next().await.unwrap(), "1");
}

#[tokio::test(start_paused = true)]
async fn a_live_session_activates_a_dormant_stream_only_at_its_tail() {
    let (node, name) = (Running::in_memory(env(), |_| {}).await, stream("s"));
    node.create(&name).await.unwrap();
    node.append(&name, &[b"stored"]).await.unwrap();
    while node.record(&name).open.is_some() {
        sleep(Duration::from_secs(10)).await;
    }
    let mut session = node.session(&name, Some(PATIENCE)).await.unwrap();
    assert!(matches!(next(&mut session).await, Some(ReadEvent::Batch(_))));
    assert!(node.record(&name).open.is_none());
    node.append(&name, &[b"new"]).await.unwrap();
    assert!(matches!(next(&mut session).await, Some(ReadEvent::Batch(it)) if it.end_seq() == 2));
    drop(session);
    node.stop().await;
}
