//! An error that says "not applied" is true, and no node resends an append that may have been applied.

use std::time::Duration;

use bytesize::ByteSize;
use futures::future::join;
use millrace_api::config::{BasinReconfiguration, Named};
use millrace_api::id::ChannelId;
use millrace_api::name::StreamName;
use millrace_server_node::config::Settings;
use millrace_server_service::operations::{AppendSession, PendingAck};
use millrace_wal::fault::{Fault, Op, Rule};
use tokio::time::{sleep, timeout};

use crate::cell::{Cell, PATIENCE, Submit, batch, eventually, internal, stream};

/// A stream with one record, its owner, and a channel of another node.
struct Placed {
    name: StreamName,
    owner: usize,
    target: ChannelId,
    target_owner: usize,
}

impl Placed {
    async fn new(cell: &Cell) -> Self {
        let name = stream("placed");
        cell.create(0, &name).await;
        cell.append(0, &name, "first").await.unwrap();
        let owner = cell.owner(0, &name).expect("it is active");
        let target_owner = (owner + 1) % 3;
        let target = cell.running(target_owner).channels.owned_epochs()[0].0;
        Self {
            name,
            owner,
            target,
            target_owner,
        }
    }
}

fn chunk_writes(fault: Fault) -> Rule {
    Rule::new(fault).op(Op::Create).key(|key| key.starts_with("wal/"))
}

const APPEND_TIMEOUT: Duration = Duration::from_secs(5);

/// A session whose stream has moved, with more inputs to resend than there is room for.
async fn resending_session() -> (Cell, Placed, AppendSession, Vec<PendingAck>) {
    let cell = Cell::start_with(|settings| Settings {
        append_bytes_in_flight: Some(ByteSize::mib(4)),
        append_timeout: Some(APPEND_TIMEOUT),
        ..settings
    })
    .await;
    let placed = Placed::new(&cell).await;
    let node = cell.node(placed.target_owner);
    let session = node.append_session(internal(), &cell.basin, &placed.name);
    let session = session.await.unwrap();
    cell.move_stream(&placed.name, placed.target).await;
    // The old owner refuses each of them, which frees its room.
    let mut pending = Vec::new();
    for n in 0..8 {
        let input = batch(&n.to_string().repeat(700_000));
        pending.push(session.submit(input).await.unwrap());
    }
    (cell, placed, session, pending)
}

#[tokio::test(start_paused = true)]
async fn inputs_that_had_no_room_in_a_resend_are_sent_later() {
    let (cell, placed, session, pending) = resending_session().await;
    let through = placed.target_owner;
    let store = cell.faults(through).stall(chunk_writes(Fault::None), false);
    let acks = async {
        for (seq_num, pending) in (1..).zip(pending) {
            assert_eq!(pending.wait().await.unwrap().start.seq_num, seq_num);
        }
    };
    // Long enough for the wait for room to time out.
    let stalled = async {
        sleep(APPEND_TIMEOUT + Duration::from_millis(500)).await;
        store.open();
    };
    timeout(PATIENCE, join(acks, stalled)).await.unwrap();
    let tail = cell
        .node(through)
        .check_tail(internal(), &cell.basin, &placed.name)
        .await;
    assert_eq!(tail.unwrap().seq_num, 9);
    drop(session);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_session_without_room_to_resend_everything_does_not_deny_what_it_has_resent() {
    let (cell, placed, session, mut pending) = resending_session().await;
    let (name, through) = (&placed.name, placed.target_owner);
    let store = cell.faults(through).stall(chunk_writes(Fault::None), false);
    let first = timeout(PATIENCE, pending.remove(0).wait()).await.unwrap();
    let error = first.expect_err("the store has not confirmed it");
    store.open();

    let tail = async || cell.node(through).check_tail(internal(), &cell.basin, name).await;
    eventually("the input is applied", async || {
        tail().await.is_ok_and(|tail| tail.seq_num > 1)
    })
    .await;
    assert!(error.may_have_happened(), "{error}");
    drop((session, pending));
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_stored_deletion_is_not_denied_because_its_owner_cannot_be_told() {
    let mut cell = Cell::start().await;
    let placed = Placed::new(&cell).await;
    // With a channel's new owner stuck in its takeover, nobody can confirm a change.
    let others: Vec<_> = (0..3).filter(|node| *node != placed.owner).collect();
    let stall = |node: &usize| cell.faults(*node).stall(chunk_writes(Fault::None), false);
    let stores: Vec<_> = others.iter().map(stall).collect();
    cell.stop(placed.owner).await;
    let through = others[0];
    eventually("the other nodes own all channels", async || {
        let channels = cell.meta(through).state().channels().unwrap();
        channels.iter().all(|it| {
            it.owner
                .is_some_and(|owner| owner.node.0 != placed.owner as u64 + 1)
        })
    })
    .await;

    let deleted = cell
        .node(through)
        .delete_stream(internal(), &cell.basin, &placed.name)
        .await;
    let error = deleted.expect_err("no owner has confirmed it");
    let state = cell.meta(through).state();
    let basin = state.basin(&cell.basin).unwrap().unwrap();
    let record = state.stream(basin.id, &placed.name).unwrap();
    assert!(record.is_none_or(|record| record.deletion.is_some()));
    assert!(error.may_have_happened(), "{error}");
    stores.iter().for_each(|store| store.open());
    drop(state);
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_is_not_confirmed_while_a_former_owner_can_acknowledge_appends() {
    let cell = Cell::start().await;
    let placed = Placed::new(&cell).await;
    let others: Vec<_> = (0..3).filter(|node| *node != placed.owner).collect();
    // So that no takeover seals its epoch.
    for node in &others {
        cell.admin(&["drain", &(node + 1).to_string()]).await;
    }
    cell.wire.isolate(placed.owner);
    eventually("it has no owner", async || {
        cell.owner(others[0], &placed.name).is_none()
    })
    .await;
    let deletion = cell
        .node(others[0])
        .delete_stream(internal(), &cell.basin, &placed.name);
    let deleted = timeout(Duration::from_secs(3), deletion).await;
    assert!(!matches!(deleted, Ok(Ok(_))));
    cell.wire.heal();
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn an_append_whose_stream_creation_has_no_answer_is_not_applied() {
    let cell = Cell::start().await;
    let mut change = Named::<BasinReconfiguration>::default();
    change.config.create_stream_on_append = Some(true);
    cell.node(0)
        .reconfigure_basin(internal(), &cell.basin, change)
        .await
        .unwrap();
    let node = (cell.leader().await + 1) % 3;
    cell.meta(node).linearize().await.unwrap();
    // Its command commits, and it never sees that.
    cell.leave_behind(node);
    let name = stream("new");
    let error = cell.append(node, &name, "first").await.unwrap_err();
    assert!(!error.may_have_happened(), "{error}");
    cell.wire.heal();
    assert_eq!(cell.append(node, &name, "again").await.unwrap().start.seq_num, 0);
    cell.stop_all().await;
}
