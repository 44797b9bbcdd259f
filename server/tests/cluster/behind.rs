//! A node whose metadata are far behind the group's, while all else of it works.

use std::pin::pin;
use std::time::Duration;

use bytesize::ByteSize;
use millrace_api::config::{Patch, RetentionPolicy, StreamReconfiguration};
use millrace_api::error::ErrorCode;
use millrace_api::name::StreamName;
use millrace_metadata::command::{ActivateStream, DeleteStream, ReconfigureStream};
use millrace_server_base::error::ServiceError;
use millrace_server_node::config::Settings;
use tokio::time::{Instant, sleep, timeout};

use crate::cell::{Cell, PATIENCE, eventually, from_start, read_once, stream};

/// Longer than an owner takes to notice that a stream is idle, and to ask the group twice whether it may rest.
const LONG: Duration = Duration::from_secs(28);
/// Long enough for an answer that is due at once, if it were given.
const A_WHILE: Duration = Duration::from_secs(1);

/// Who judges the age of the stream's records: the nodes divide the ids among them.
fn keeper(cell: &Cell, node: usize, name: &StreamName) -> usize {
    (cell.record(node, name).id.0 / (u128::MAX / 3)).min(2) as usize
}

/// A stream with one record, in a segment, whose owner is left behind while the stream is still open. What the group does
/// about the stream is up to the other nodes.
async fn owner_left_behind(cell: &Cell) -> (StreamName, usize) {
    for number in 0.. {
        let name = stream(format!("s/{number}"));
        cell.create(0, &name).await;
        cell.append(0, &name, "first").await.unwrap();
        let (leads, owns) = (cell.leader().await, cell.owner(0, &name).expect("it is active"));
        if leads == owns || keeper(cell, 0, &name) == owns {
            continue;
        }
        eventually("the record is in a segment", async || {
            cell.record(owns, &name).tail.seq_num == 1
        })
        .await;
        cell.leave_behind(owns);
        cell.meta(leads).linearize().await.unwrap();
        if cell.record(leads, &name).open.is_some() && cell.record(owns, &name).open.is_some() {
            return (name, owns);
        }
        // It rested just then.
        cell.wire.heal();
    }
    unreachable!("there are names enough")
}

/// The owner asks the group to let the stream rest, and does not learn that it did. Somebody else opens the stream on
/// another channel. What the owner is told then, and what it knows itself, do not fit together.
#[tokio::test(start_paused = true)]
async fn an_owner_that_does_not_see_why_its_stream_may_not_rest_does_not_serve_it_again() {
    let cell = Cell::start_with(|settings| Settings {
        idle_timeout: Some(Duration::from_millis(100)),
        append_timeout: Some(PATIENCE),
        ..settings
    })
    .await;
    let (name, behind) = owner_left_behind(&cell).await;
    let leads = cell.leader().await;
    eventually("the stream rests", async || {
        cell.record(leads, &name).open.is_none()
    })
    .await;
    let opened = cell.record(behind, &name).open.expect("it is not known there");

    let state = cell.meta(leads).state();
    let other = state.channels().unwrap().into_iter().find(|channel| {
        let owner = channel.owner.map(|owner| owner.node.0 as usize - 1);
        channel.channel != opened.channel && owner.is_some_and(|owner| owner != behind)
    });
    let activate = ActivateStream {
        stream: cell.record(leads, &name).id,
        channel: other.expect("another channel").channel,
    };
    cell.meta(leads).propose(activate).await.unwrap();
    let elsewhere = cell.append(leads, &name, "elsewhere").await.unwrap();
    assert_eq!(elsewhere.start.seq_num, 1);

    let here = {
        let mut here = pin!(cell.append(behind, &name, "here"));
        let early = timeout(LONG, here.as_mut()).await;
        cell.wire.heal();
        match early {
            Ok(answered) => answered,
            Err(_) => here.await,
        }
    };
    let mut acknowledged = vec!["first", "elsewhere"];
    acknowledged.extend(here.is_ok().then_some("here"));
    assert_eq!(cell.bodies(leads, &name).await, acknowledged, "{here:?}");
    cell.stop_all().await;
}

/// Whether the read shows the stream's first record; `None` if nobody says what is there.
async fn shows_first(cell: &Cell, node: usize, name: &StreamName) -> Option<bool> {
    match timeout(
        A_WHILE,
        read_once(cell.node(node), &cell.basin, name, from_start()),
    )
    .await
    {
        Ok(Ok(batch)) => Some(batch.count as u64 == batch.end_seq()),
        Ok(Err(ServiceError::ReadPastTail { .. })) => Some(false),
        Ok(Err(error)) if is_deleted(&error) => Some(false),
        Ok(Err(_)) | Err(_) => None,
    }
}

fn is_deleted(error: &ServiceError) -> bool {
    matches!(
        error,
        ServiceError::Code {
            code: ErrorCode::StreamDeletionPending | ErrorCode::StreamNotFound,
            ..
        }
    )
}

/// The group knows that something is gone, and the stream's owner does not. Whoever hears that it is gone hears the same
/// from every node afterwards.
async fn nobody_shows_it_again(cell: &Cell, name: &StreamName, behind: usize) {
    let leads = cell.leader().await;
    let deadline = Instant::now() + A_WHILE * 5;
    while Instant::now() < deadline {
        if shows_first(cell, leads, name).await == Some(false) {
            let again = shows_first(cell, behind, name).await;
            assert_ne!(again, Some(true), "it was gone, and is there again");
        }
        sleep(Duration::from_millis(50)).await;
    }
    cell.wire.heal();
    for node in [leads, behind] {
        eventually("no node shows it", async || {
            shows_first(cell, node, name).await == Some(false)
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn records_that_were_found_to_be_too_old_are_shown_by_no_owner_that_lags_behind() {
    let cell = Cell::start_with(|settings| Settings {
        // What is flushed is read from segments.
        recent_bytes: Some(ByteSize::b(0)),
        ..settings
    })
    .await;
    let (name, behind) = owner_left_behind(&cell).await;
    let leads = cell.leader().await;
    let stream = cell.record(leads, &name).id;
    let age = StreamReconfiguration {
        retention: Patch::Set(RetentionPolicy::Age(1)),
        ..StreamReconfiguration::default()
    };
    // Past the node's service, which would tell the owner.
    let reconfigure = ReconfigureStream {
        basin: cell.basin.clone(),
        name: name.clone(),
        change: age,
        class_name: None,
        now_ms: None,
        max_attempts: None,
    };
    cell.meta(leads).propose(reconfigure).await.unwrap();
    eventually("the record is too old", async || {
        let record = cell.meta(leads).state().stream_by_id(stream).unwrap();
        record.expect("the stream").trim == 1
    })
    .await;
    nobody_shows_it_again(&cell, &name, behind).await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_was_found_to_be_deleted_is_shown_by_no_owner_that_lags_behind() {
    let cell = Cell::start().await;
    let (name, behind) = owner_left_behind(&cell).await;
    let leads = cell.leader().await;
    let delete = DeleteStream {
        basin: cell.basin.clone(),
        name: name.clone(),
        id: None,
        now_ms: 1,
    };
    cell.meta(leads).propose(delete).await.unwrap();
    nobody_shows_it_again(&cell, &name, behind).await;
    cell.stop_all().await;
}
