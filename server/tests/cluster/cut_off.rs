//! Nodes that hear nothing of each other, or of the store, for a while.

use std::time::Duration;

use futures::future::{join_all, select_ok};
use millrace_api::limits::HEARTBEAT_MAX;
use millrace_api::name::StreamName;
use millrace_server_base::error::ServiceError;
use millrace_server_service::operations::ReadSession;
use millrace_server_service::operations::types::ReadEvent;
use tokio::time::{sleep, timeout};

use crate::cell::{Cell, PATIENCE, Submit, batch, eventually, internal, stream};

/// Long enough for an answer that is due at once, if it were given.
const A_WHILE: Duration = Duration::from_millis(300);
/// Longer than the followers wait for a record.
const LONG: Duration = Duration::from_secs(5);
/// Every node owns some of so many streams.
const STREAMS: usize = 12;

async fn streams(cell: &Cell) -> Vec<StreamName> {
    let names: Vec<_> = (0..STREAMS).map(|n| stream(format!("s/{n}"))).collect();
    for name in &names {
        cell.create(0, name).await;
        cell.append(0, name, "first").await.unwrap();
    }
    names
}

/// The tails that the node tells within `A_WHILE`.
async fn tails_in_a_while(cell: &Cell, node: usize, names: &[StreamName]) -> Vec<Option<u64>> {
    let told = names.iter().map(|name| async move {
        let tail = cell.node(node).check_tail(internal(), &cell.basin, name);
        let told = timeout(A_WHILE, tail).await.ok()?;
        Some(told.ok()?.seq_num)
    });
    join_all(told).await
}

fn nobody_knows(error: &ServiceError) -> bool {
    matches!(error, ServiceError::Code { code, .. } if code.may_have_happened())
}

/// Appends until one is acknowledged; what is there then. An append whose fate nobody knows is no failure of the node.
async fn append_for_sure(cell: &Cell, node: usize, name: &StreamName) -> u64 {
    eventually("an append is acknowledged", async || {
        let appended = cell.append(node, name, "meanwhile").await;
        appended.inspect_err(|error| assert!(nobody_knows(error), "{name} through node {node}: {error}"))
    })
    .await
    .end
    .seq_num
}

/// Appends as soon as the owner takes something again.
async fn append_when_there_is_room(cell: &Cell, node: usize, name: &StreamName) {
    eventually("the owner has room", async || {
        let appended = cell.append(node, name, "again").await;
        appended.inspect_err(|error| assert!(is_hot(error) || nobody_knows(error), "{name}: {error}"))
    })
    .await;
}

fn is_hot(error: &ServiceError) -> bool {
    error.kind() == "hot_server"
}

/// A follower through the node that has been told that it stands at the tail.
async fn follower(cell: &Cell, node: usize, name: &StreamName, wait: Option<Duration>) -> ReadSession {
    let mut session = cell.running(node).session(name, wait).await.expect("a session");
    while !matches!(session.next().await, Some(Ok(ReadEvent::Heartbeat { .. }))) {}
    session
}

/// What a follower is told during a time.
async fn told_within(session: &mut ReadSession, time: Duration) -> Vec<ReadEvent> {
    let mut told = Vec::new();
    let listening = async {
        while let Some(event) = session.next().await {
            told.push(event.expect("the session goes on"));
        }
    };
    let over = timeout(time, listening).await;
    assert!(over.is_err(), "the session ended after {told:?}");
    told
}

#[tokio::test(start_paused = true)]
async fn followers_through_a_node_that_is_cut_off_are_not_told_that_they_have_everything() {
    let cell = Cell::start().await;
    let names = cell.stream_per_owner().await;
    let mut followers = join_all(names.iter().map(|name| follower(&cell, 0, name, None))).await;
    cell.wire.isolate(0);
    let mut tails = Vec::new();
    for name in &names {
        tails.push(append_for_sure(&cell, 1, name).await);
    }
    let silence = HEARTBEAT_MAX + Duration::from_secs(1);
    let told = join_all(followers.iter_mut().map(|it| told_within(it, silence))).await;
    for (name, told) in names.iter().zip(&told) {
        let alive = |event: &ReadEvent| matches!(event, ReadEvent::KeepAlive { .. });
        assert!(!told.is_empty() && told.iter().all(alive), "{name}: {told:?}");
    }
    cell.wire.heal();
    for (follower, tail) in followers.iter_mut().zip(tails) {
        let mut end = 0;
        while end < tail {
            let event = timeout(PATIENCE, follower.next()).await.expect("in time");
            if let ReadEvent::Batch(batch) = event.expect("no end").expect("no failure") {
                end = batch.end_seq();
            }
        }
    }
    drop(followers);
    cell.stop_all().await;
}

/// What a reader may wait for is the next record, and not an owner for those that it knows of.
#[tokio::test(start_paused = true)]
async fn a_wait_is_not_over_while_records_are_owed() {
    let cell = Cell::start().await;
    let names = cell.stream_per_owner().await;
    let wait = Some(Duration::from_secs(1));
    let mut followers = join_all(names.iter().map(|name| follower(&cell, 0, name, wait))).await;
    // More than one answer of an owner has.
    let body = "x".repeat(600 * 1024);
    let mut tail = 1;
    for _ in 0..4 {
        for name in &names {
            tail = cell.append(1, name, &body).await.unwrap().end.seq_num;
        }
    }
    let first = join_all(followers.iter_mut().map(ReadSession::next)).await;
    cell.wire.isolate(0);
    let rest = followers.iter_mut().zip(first).map(async |(follower, first)| {
        let mut event = first;
        let mut end = 0;
        let reading = async {
            while let Some(told) = event.take() {
                if let ReadEvent::Batch(batch) = told.expect("the session goes on") {
                    end = batch.end_seq();
                }
                event = follower.next().await;
            }
        };
        let ended = timeout(LONG, reading).await.is_ok();
        (ended, end)
    });
    let rest = join_all(rest).await;
    assert!(rest.iter().any(|(_, end)| *end < tail), "nobody was cut off");
    for (ended, end) in rest {
        assert!(!ended || end == tail, "a session ended at {end} of {tail}");
    }
    drop(followers);
    cell.wire.heal();
    cell.stop_all().await;
}

/// Records that are in segments need nobody but the store, although an owner would have had them in memory.
#[tokio::test(start_paused = true)]
async fn a_reader_that_lags_goes_on_in_segments_while_nobody_serves_its_stream() {
    let cell = Cell::start().await;
    let names = cell.stream_per_owner().await;
    let mut followers = join_all(names.iter().map(|name| follower(&cell, 0, name, None))).await;
    let body = "x".repeat(600 * 1024);
    let mut tail = 1;
    for _ in 0..6 {
        for name in &names {
            tail = cell.append(1, name, &body).await.unwrap().end.seq_num;
        }
    }
    eventually("all is flushed", async || {
        names
            .iter()
            .all(|name| cell.running(0).flushed_records(name) >= tail)
    })
    .await;
    cell.wire.isolate(0);
    let read = followers.iter_mut().map(async |follower| {
        let mut end = 0;
        while end < tail - 1 {
            if let ReadEvent::Batch(batch) = follower.next().await.expect("no end").expect("no failure") {
                end = batch.end_seq();
                assert_eq!(batch.tail.is_some(), end == tail, "{batch:?}");
            }
        }
    });
    let read = timeout(HEARTBEAT_MAX + PATIENCE, join_all(read)).await;
    assert!(read.is_ok(), "readers wait for records that the store has");
    drop(followers);
    cell.wire.heal();
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_owners_acknowledge_until_they_hold_too_much_and_tails_wait_for_it() {
    let cell = Cell::start().await;
    let names = streams(&cell).await;
    for node in 0..3 {
        cell.wire.isolate(node);
    }
    // Until no lease can be valid any more.
    sleep(Duration::from_secs(3)).await;
    let told = join_all((0..3).map(|node| tails_in_a_while(&cell, node, &names))).await;
    assert_eq!(told, [[None; STREAMS]; 3], "tails without a leader");
    // The owner of each stream acknowledges, whoever that is.
    for name in &names {
        let appends = (0..3).map(|node| Box::pin(cell.append(node, name, "alone")));
        let acked = select_ok(appends).await;
        acked.unwrap_or_else(|error| panic!("{name}: owners go on without a leader: {error}"));
    }
    // Nothing can be flushed, so that what the owners hold only grows.
    let (owner, name) = (cell.owner(0, &names[0]).expect("it is active"), &names[0]);
    let mut acked = 0;
    let refusal = loop {
        assert!(acked < 100, "nothing bounds what the owner holds");
        match cell.append(owner, name, &"x".repeat(60_000)).await {
            Ok(_) => acked += 1,
            Err(refusal) => break refusal,
        }
    };
    assert!(is_hot(&refusal), "{refusal}");
    assert!(acked > 0, "it took some");
    cell.wire.heal();
    for name in &names {
        let bodies = cell.bodies(0, name).await;
        // More than these: appends that nobody waited for any more.
        assert!(bodies.len() >= 2, "{name}: {bodies:?}");
        let told = cell
            .node(1)
            .check_tail(internal(), &cell.basin, name)
            .await
            .unwrap();
        assert!(told.seq_num >= bodies.len() as u64);
        append_when_there_is_room(&cell, 2, name).await;
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_without_an_answer_leaves_its_channels_to_others() {
    let mut cell = Cell::start().await;
    let names = streams(&cell).await;
    for leaving in 0..2 {
        // It hears nothing, and is heard.
        for other in (0..3).filter(|other| *other != leaving) {
            cell.wire.cut(other, leaving);
        }
        let others = (leaving + 1) % 3;
        let stopped = timeout(PATIENCE, cell.stop(leaving)).await;
        stopped.expect("it ends without an answer");
        let mut tails = Vec::new();
        for name in &names {
            tails.push(append_for_sure(&cell, others, name).await);
        }
        cell.wire.heal();
        cell.restart(leaving).await;
        for (name, tail) in names.iter().zip(tails) {
            let told = cell
                .node(leaving)
                .check_tail(internal(), &cell.basin, name)
                .await
                .unwrap();
            assert!(told.seq_num >= tail, "{name}");
        }
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_machine_slept_answers_only_after_another_grant() {
    let cell = Cell::start().await;
    let names = streams(&cell).await;
    let mut tails = [1; STREAMS];
    for node in 0..3 {
        // Nothing has reached the others of it meanwhile, and its own timers have not noticed.
        cell.wire.isolate(node);
        cell.world(node).sleep(Duration::from_secs(60));
        let told = tails_in_a_while(&cell, node, &names).await;
        assert_eq!(told, [None; STREAMS], "told without a lease");
        cell.wire.heal();
        for (name, tail) in names.iter().zip(&mut tails) {
            let told = cell
                .node(node)
                .check_tail(internal(), &cell.basin, name)
                .await
                .unwrap();
            assert!(told.seq_num >= *tail, "{name}");
            *tail = append_for_sure(&cell, node, name).await;
        }
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_session_on_an_owner_that_is_not_heard_any_more_goes_on_with_the_next() {
    let cell = Cell::start().await;
    let names = streams(&cell).await;
    for mute in 0..3 {
        let through = (mute + 1) % 3;
        let mut sessions = Vec::new();
        for name in &names {
            let session = cell
                .node(through)
                .append_session(internal(), &cell.basin, name)
                .await
                .unwrap();
            session
                .submit(batch("before"))
                .await
                .unwrap()
                .wait()
                .await
                .unwrap();
            sessions.push(session);
        }
        // It hears everything, and nothing of what it says arrives.
        for other in (0..3).filter(|other| *other != mute) {
            cell.wire.cut(mute, other);
        }
        let acks = sessions.iter().map(|session| async {
            let pending = session
                .submit(batch(&format!("while {mute} is mute")))
                .await
                .unwrap();
            pending.wait().await.expect("the next owner knows the writer")
        });
        let acks = timeout(PATIENCE, join_all(acks)).await;
        acks.expect("the sessions go on");
        cell.wire.heal();
        for name in &names {
            let bodies = cell.bodies(mute, name).await;
            let said = format!("while {mute} is mute");
            assert_eq!(
                bodies.iter().filter(|body| **body == said).count(),
                1,
                "{name}: {bodies:?}"
            );
        }
    }
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn no_answer_is_kept_for_a_follower_that_stalls_at_a_keep_alive() {
    let cell = Cell::start().await;
    let [_, name, _] = cell.stream_per_owner().await;
    let mut follower = follower(&cell, 0, &name, None).await;
    sleep(HEARTBEAT_MAX).await;
    cell.cut_forward_port(1);
    let event = follower.next().await;
    assert!(
        matches!(event, Some(Ok(ReadEvent::KeepAlive { .. }))),
        "{event:?}"
    );
    cell.wire.heal();
    cell.append(1, &name, "second").await.unwrap();
    sleep(LONG).await;
    // From now on, the record could only come from a kept answer.
    cell.running(1).delete(&name).await;
    sleep(LONG).await;
    let event = follower.next().await;
    assert!(matches!(event, Some(Err(_))), "{event:?}");
    drop(follower);
    cell.stop_all().await;
}
