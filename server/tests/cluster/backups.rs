//! Backups of a cluster while streams move, owners and leaders change, and replicas lag.

use std::time::Duration;

use millrace_api::id::{ChannelId, StreamId};
use millrace_api::name::StreamName;
use millrace_server_backup::Backups;
use millrace_server_node::config::{Balance, Settings};
use millrace_wal::fault::{Fault, Gate, Op, Rule};
use tokio::time::sleep;

use crate::cell::{Cell, Target, eventually, internal, stream};

/// Only a backup causes a flush, and only the test moves streams.
fn quiet(settings: Settings) -> Settings {
    Settings {
        flush_interval: Some(Duration::from_secs(3600)),
        housekeeping_interval: Some(Duration::from_secs(3600)),
        balance: Some(Balance::Off),
        ..settings
    }
}

fn backups(cell: &Cell, node: usize) -> &Backups {
    &cell.running(node).backups
}

/// A new stream with one record, which is its name.
async fn with_a_record(cell: &Cell, name: &str) -> StreamName {
    cell.create(0, &stream(name)).await;
    cell.append(0, &stream(name), name).await.unwrap();
    stream(name)
}

async fn place(cell: &Cell, name: &StreamName) -> (StreamId, ChannelId) {
    cell.meta(0).linearize().await.unwrap();
    let record = cell.record(0, name);
    (record.id, record.open.expect("it is active").channel)
}

async fn move_to(cell: &Cell, name: &StreamName, to: ChannelId) {
    let channels = &cell.running(0).channels;
    eventually("the stream has moved", async || {
        let (id, from) = place(cell, name).await;
        if from != to
            && let Some(owner) = channels.get(from).unwrap()
        {
            // A move is refused while the target channel changes owners.
            let _ = owner.hand_over(id, to).await;
        }
        from == to
    })
    .await;
}

fn other_than(cell: &Cell, channel: ChannelId) -> ChannelId {
    let channels = cell.meta(0).state().channels().unwrap();
    let other = channels.iter().find(|it| it.channel != channel);
    other.expect("several channels").channel
}

fn stall_segments(cell: &Cell, node: usize, op: Op) -> Gate {
    let rule = Rule::new(Fault::None).op(op);
    cell.faults(node)
        .stall(rule.key(|key| key.starts_with("segments/")), false)
}

#[tokio::test(start_paused = true)]
async fn a_backup_has_records_that_moved_to_another_channel() {
    let (cell, target) = (Cell::start_with(quiet).await, Target::new());
    let before = with_a_record(&cell, "before").await;
    let (_, channel) = place(&cell, &before).await;
    move_to(&cell, &before, other_than(&cell, channel)).await;
    let created = backups(&cell, 1).create(&target.url).await.unwrap();
    let restored = target.bodies(&created.manifest, &cell.basin, &before).await;
    assert_eq!(restored, ["before"]);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_has_records_that_a_new_owner_has_only_replayed() {
    let (mut cell, target) = (Cell::start_with(quiet).await, Target::new());
    let name = with_a_record(&cell, "replayed").await;
    let owner = eventually("the stream has an owner", async || cell.owner(0, &name)).await;
    cell.stop(owner).await;
    let created = backups(&cell, (owner + 1) % 3).create(&target.url).await.unwrap();
    let restored = target.bodies(&created.manifest, &cell.basin, &name).await;
    assert_eq!(restored, ["replayed"]);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_metadata_lag_catches_up_before_it_backs_up() {
    let (cell, target) = (Cell::start_with(quiet).await, Target::new());
    let leads = cell.leader().await;
    let lags = (leads + 1) % 3;
    cell.meta(lags).linearize().await.unwrap();
    cell.leave_behind(lags);
    cell.create(leads, &stream("unheard")).await;
    let mut running = backups(&cell, lags).start(&target.url).unwrap();
    sleep(Duration::from_millis(400)).await;
    cell.wire.heal();
    assert_eq!(running.finish().await.unwrap().manifest.streams, 1);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn all_nodes_keep_objects_for_a_backup_across_a_change_of_leader() {
    let cell = Cell::start_with(|settings| Settings {
        reader_grace: Some(Duration::from_secs(3)),
        ..quiet(settings)
    });
    let (cell, earlier, target) = (cell.await, Target::new(), Target::new());
    let name = stream("s");
    cell.create(0, &name).await;
    // Each node deletes one of three consecutive flushes.
    for body in ["a", "b", "c"] {
        cell.append(0, &name, body).await.unwrap();
        backups(&cell, 0).create(&earlier.url).await.unwrap();
    }
    let reads = stall_segments(&cell, 0, Op::Get);
    let mut running = backups(&cell, 0).start(&target.url).unwrap();
    reads.reached(1).await;
    cell.node(1)
        .delete_stream(internal(), &cell.basin, &name)
        .await
        .unwrap();
    let dead = || cell.meta(0).state().dead_objects(None, 10).unwrap().len();
    eventually("the objects are dead", async || dead() == 3).await;
    let leads = cell.leader().await;
    cell.meta(leads).hand_over().await.unwrap();
    // Longer than garbage collection would take.
    sleep(Duration::from_secs(6)).await;
    reads.open();
    let created = running.finish().await.unwrap();
    assert_eq!(created.rounds, 1);
    let restored = target.bodies(&created.manifest, &cell.basin, &name).await;
    assert_eq!(restored, ["a", "b", "c"]);
    eventually("the hold has ended", async || dead() == 0).await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_stops_keeping_objects_before_a_disk_refuses_appends() {
    let (cell, target) = (Cell::start_with(quiet).await, Target::new());
    let name = with_a_record(&cell, "deleted").await;
    let reads = stall_segments(&cell, 0, Op::Get);
    let mut running = backups(&cell, 0).start(&target.url).unwrap();
    reads.reached(1).await;
    // Less than twice the reserve.
    for node in 0..3 {
        cell.world(node).set_free_bytes(60 << 20);
    }
    cell.node(1)
        .delete_stream(internal(), &cell.basin, &name)
        .await
        .unwrap();
    eventually("the object is deleted", async || {
        cell.store().list("segments/", None, 1).await.unwrap().is_empty()
    })
    .await;
    with_a_record(&cell, "accepted").await;
    reads.open();
    assert_eq!(running.finish().await.unwrap().rounds, 2);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_continues_the_schedule() {
    const EVERY_MS: u64 = 2000;
    let target = Target::new();
    let url = target.url.clone();
    let cell = Cell::start_with(move |settings| Settings {
        backup: Some(url.clone()),
        backup_every: Some(Duration::from_millis(EVERY_MS)),
        ..quiet(settings)
    });
    let mut cell = cell.await;
    let listed = async || target.archive().list().await.unwrap().backups;
    eventually("there is a backup", async || !listed().await.is_empty()).await;
    let leads = cell.leader().await;
    cell.stop(leads).await;
    let before = listed().await.len();
    eventually("there is another", async || listed().await.len() > before).await;
    cell.stop_all().await;
    for pair in listed().await.windows(2) {
        let apart = pair[1].began_ms - pair[0].began_ms;
        assert!(apart >= EVERY_MS / 2, "{apart} ms");
    }
}
