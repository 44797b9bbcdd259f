//! Workers: nodes that join by themselves, own channels, and leave no trace. And the division of background tasks.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use millrace_api::id::NodeId;
use millrace_api::name::{BasinName, StreamName};
use millrace_raft::group::Meta;
use millrace_server_node::config::{NodeConfig, Role, Settings};
use millrace_server_node::node::{Ended, Node, NodeError};
use millrace_server_service::operations::types::CreateBasin;
use millrace_wal::fault::Cut;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cell::{
    Cell, Guest, PATIENCE, Running, Submit, Target, Wire, World, batch, copy_dir, env, eventually, express,
    http_get, internal, stream,
};

/// The machine of a worker that wants one channel and runs every task.
fn machine(cell: &Cell) -> Guest {
    let mut guest = cell.guest(Role::Worker);
    guest.settings.channels = Some(1);
    guest.settings.tasks = None;
    guest
}

async fn start_worker(cell: &Cell) -> Running {
    machine(cell).start().await.expect("the worker starts")
}

/// A finalized cell whose voters want no channels and run these tasks.
async fn cell_of_free_voters(tasks: &'static str) -> Cell {
    let cell = Cell::start_with(move |settings| Settings {
        channels: Some(0),
        tasks: Some(tasks.into()),
        ..settings
    })
    .await;
    cell.finalize().await;
    cell
}

/// The nodes that serve channels; none unless every channel is served.
fn owners(meta: &Meta) -> BTreeSet<NodeId> {
    let channels = meta.state().channels().expect("channels").into_iter();
    let owners = channels.map(|channel| {
        channel
            .owner
            .filter(|_| channel.activated)
            .map(|owner| owner.node)
    });
    owners.collect::<Option<_>>().unwrap_or_default()
}

async fn until_owned_by(cell: &Cell, workers: &[NodeId]) {
    let workers: BTreeSet<NodeId> = workers.iter().copied().collect();
    eventually("the workers own every channel", async || {
        owners(cell.meta(0)) == workers
    })
    .await;
}

async fn until_only_voters_are_known(cell: &Cell) {
    let meta = cell.meta(0);
    let known = || (meta.members().len(), meta.state().nodes().expect("nodes").len());
    eventually("the workers are forgotten", async || known() == (3, 3)).await;
}

async fn keys(cell: &Cell, prefix: &str) -> BTreeSet<String> {
    let listed = cell.store().list(prefix, None, usize::MAX).await;
    listed.expect("a store that answers").into_iter().collect()
}

/// Appends through a session at a voter, from before `change` until after it. Fails on any error or misplaced record.
async fn under_a_session(cell: &Cell, name: &StreamName, change: impl Future<Output = ()>) {
    let session = cell.node(0).append_session(internal(), &cell.basin, name).await;
    let session = session.expect("a session");
    let mut sent: Vec<String> = Vec::new();
    let mut append_some = async || {
        let mut pending = Vec::new();
        for _ in 0..4 {
            let body = sent.len().to_string();
            let submitted = session.submit(batch(&body)).await.expect("it is taken");
            pending.push((sent.len() as u64, submitted));
            sent.push(body);
        }
        for (seq_num, submitted) in pending {
            let ack = submitted.wait().await.expect("it is acknowledged");
            assert_eq!(ack.start.seq_num, seq_num);
        }
        sleep(Duration::from_millis(20)).await;
    };
    append_some().await;
    let has_changed = std::cell::Cell::new(false);
    let changing = async {
        change.await;
        has_changed.set(true);
    };
    let appending = async {
        while !has_changed.get() {
            append_some().await;
        }
        append_some().await;
    };
    tokio::join!(changing, appending);
    assert_eq!(cell.running(1).all_bodies(name).await, sent);
}

#[tokio::test(start_paused = true)]
async fn workers_take_the_channels_and_all_leave_at_once_without_a_client_error() {
    let cell = cell_of_free_voters("all").await;
    let name = stream("served");
    cell.create(0, &name).await;
    let come_and_go = async {
        let (first, second) = tokio::join!(start_worker(&cell), start_worker(&cell));
        until_owned_by(&cell, &[first.meta.node(), second.meta.node()]).await;
        let refused = cell
            .meta(1)
            .promote(first.meta.node())
            .await
            .unwrap_err()
            .to_string();
        assert!(refused.contains("cannot be a voter"), "{refused}");
        tokio::join!(first.stop(), second.stop());
        until_only_voters_are_known(&cell).await;
    };
    under_a_session(&cell, &name, come_and_go).await;
    let claims = keys(&cell, "claims/").await;
    let claimants = claims.iter().filter_map(|key| millrace_wal::Claim::node_of(key));
    assert!(
        claimants.map(|node| node.0).max().is_some_and(|node| node <= 3),
        "{claims:?}"
    );
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_process_hands_over_at_sigterm_under_a_session() {
    let cell = cell_of_free_voters("all").await;
    let settings = machine(&cell).settings;
    let mut process = Command::new(env!("CARGO_BIN_EXE_millrace"))
        .args([
            "server",
            "--role=worker",
            "--cluster-plain",
            "--election-timeout=1s",
        ])
        .arg("--http-addr=127.0.0.1:0")
        .arg(format!("--cluster-addr={}", settings.cluster_addr.unwrap()))
        .arg(format!("--forward-addr={}", settings.forward_addr.unwrap()))
        .arg(format!("--peers={}", settings.peers.unwrap()))
        .arg(format!("--store={}", settings.store.unwrap()))
        .arg(format!("--data-dir={}", settings.data_dir.unwrap().display()))
        .env_remove("MILLRACE_CONFIG")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("the program starts");
    let is_worker = |node: &NodeId| node.0 > 3;
    eventually("the worker owns the channel", async || {
        owners(cell.meta(0)).first().is_some_and(is_worker)
    })
    .await;
    let name = stream("served");
    cell.create(0, &name).await;
    let terminate = async {
        let pid = Pid::from_raw(process.id().expect("it runs") as i32).expect("a process id");
        kill_process(pid, Signal::TERM).expect("it is ours");
        let status = timeout(PATIENCE, process.wait())
            .await
            .expect("an exit in time")
            .unwrap();
        assert!(status.success(), "{status}");
        until_only_voters_are_known(&cell).await;
    };
    under_a_session(&cell, &name, terminate).await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_was_cut_off_returns_to_work_unless_it_was_removed() {
    let cell = cell_of_free_voters("all").await;
    let machine = machine(&cell);
    let place = machine.place;
    let mut worker = machine.start().await.unwrap();
    let name = stream("served");
    cell.create(0, &name).await;
    until_owned_by(&cell, &[worker.meta.node()]).await;
    cell.append(0, &name, "first").await.unwrap();

    cell.wire.isolate(place);
    let voter_serves = async || {
        owners(cell.meta(0))
            .first()
            .is_some_and(|owner| *owner != worker.meta.node())
    };
    eventually("a voter has taken over", voter_serves).await;
    cell.append(0, &name, "second").await.unwrap();
    cell.wire.heal();
    until_owned_by(&cell, &[worker.meta.node()]).await;

    cell.wire.isolate(place);
    cell.meta(0).remove(worker.meta.node()).await.unwrap();
    until_only_voters_are_known(&cell).await;
    cell.append(0, &name, "third").await.unwrap();
    cell.wire.heal();
    let ended = timeout(PATIENCE, worker.ended())
        .await
        .expect("it stops by itself");
    let said = "this worker was removed from the cluster";
    assert!(
        matches!(&ended, Ended::Failed(why) if why.contains(said)),
        "{ended:?}"
    );
    assert_eq!(cell.bodies(1, &name).await, ["first", "second", "third"]);
    until_only_voters_are_known(&cell).await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_worker_deletes_chunks_only_after_a_majority_of_voters_has_claimed_the_store() {
    let cell = cell_of_free_voters("none").await;
    let worker = start_worker(&cell).await;
    let name = stream("flushed");
    cell.create(0, &name).await;
    until_owned_by(&cell, &[worker.meta.node()]).await;
    cell.append(0, &name, "first").await.unwrap();

    for voter in [1, 2] {
        cell.faults(voter).cut(Cut::Refusing);
    }
    let before = keys(&cell, "wal/").await;
    cell.append(0, &name, "second").await.unwrap();
    let written = &keys(&cell, "wal/").await - &before;
    assert!(!written.is_empty());
    // Time for the flush, the readers' grace and several heartbeats.
    sleep(Duration::from_secs(3)).await;
    assert!(written.is_subset(&keys(&cell, "wal/").await));

    cell.faults(1).heal();
    eventually("a chunk is deleted", async || {
        !written.is_subset(&keys(&cell, "wal/").await)
    })
    .await;
    cell.faults(2).heal();
    worker.stop().await;
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_says_how_many_workers_are_wanted_also_across_a_leader_change() {
    let cell = cell_of_free_voters("all").await;
    for node in 0..3 {
        eventually("a worker is wanted", async || {
            cell.running(node).metric("millrace_workers_wanted").await == Some(1)
        })
        .await;
    }
    let leader = cell.meta(0).metrics().leader.expect("a leader");
    cell.meta(0)
        .transfer_leader(NodeId(leader % 3 + 1))
        .await
        .unwrap();
    // Longer than the new leader collects heartbeats.
    let watched_until = Instant::now() + Duration::from_secs(2);
    while Instant::now() < watched_until {
        for node in 0..3 {
            assert_eq!(
                cell.running(node).metric("millrace_workers_wanted").await,
                Some(1)
            );
        }
        sleep(Duration::from_millis(50)).await;
    }
    let status = cell.healthy().await;
    assert_eq!(
        (&status["workers"], &status["workers_wanted"]),
        (&0.into(), &1.into())
    );
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_that_nobody_runs_are_reported_until_a_worker_takes_them() {
    let cell = cell_of_free_voters("sweep").await;
    let unassigned = async || {
        let nodes = cell.admin(&["nodes"]).await.to_string();
        nodes.contains("task_unassigned")
    };
    eventually("the leader reports the tasks", async || unassigned().await).await;
    let names: Vec<_> = (0..8).map(stream).collect();
    for name in &names {
        cell.create(0, name).await;
        cell.node(0)
            .delete_stream(internal(), &cell.basin, name)
            .await
            .unwrap();
    }
    // Two rounds of the task.
    sleep(Duration::from_secs(1)).await;
    let deleting = || cell.meta(0).state().deleting_streams(None, 100).unwrap().len();
    assert_eq!(deleting(), names.len());

    let worker = start_worker(&cell).await;
    eventually("the worker has purged every stream", async || deleting() == 0).await;
    eventually("every task is run", async || !unassigned().await).await;
    worker.stop().await;
    cell.stop_all().await;
}

/// Copies the voters' directories while they run, because a restart would claim the store by itself.
async fn snapshot_of_voters(cell: &Cell) -> TempDir {
    let indexes = || {
        let metrics = (0..3).map(|node| cell.meta(node).metrics());
        metrics
            .flat_map(|it| [it.last_log_index, it.applied_index])
            .collect::<BTreeSet<_>>()
    };

    eventually("the voters stand still for a copy", async || {
        let (before, dir) = (indexes(), tempfile::tempdir().unwrap());
        let copy = |node: usize| copy_dir(&cell.data_dir(node), &dir.path().join(node.to_string()));
        let is_whole = before.len() == 1 && (0..3).try_for_each(copy).is_ok() && indexes() == before;
        is_whole.then_some(dir)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn old_copies_of_the_voters_are_refused_after_only_a_worker_has_deleted() {
    let mut cell = cell_of_free_voters("none").await;
    let worker = start_worker(&cell).await;
    let name = stream("flushed");
    cell.create(0, &name).await;
    until_owned_by(&cell, &[worker.meta.node()]).await;
    let snapshot = snapshot_of_voters(&cell).await;

    let before = keys(&cell, "wal/").await;
    cell.append(0, &name, "first").await.unwrap();
    let written = &keys(&cell, "wal/").await - &before;
    eventually("the worker has deleted a chunk", async || {
        written.is_empty() || !written.is_subset(&keys(&cell, "wal/").await)
    })
    .await;
    // The voters inherit the channel, and must not claim the store for a deletion of their own.
    for voter in 0..3 {
        cell.faults(voter).cut(Cut::Refusing);
    }
    worker.stop().await;
    cell.stop_nodes().await;

    let from_copy = async |node: usize| {
        let settings = Settings {
            node_id: Some(node as u64 + 1),
            cluster_addr: Some(cell.cluster_addrs()[node]),
            forward_addr: None,
            data_dir: Some(snapshot.path().join(node.to_string())),
            ..cell.settings()
        };
        match Running::launch(settings, env()).await {
            Ok(mut started) => format!("{:?}", started.ended().await),
            Err(error) => error.to_string(),
        }
    };
    let ended: FuturesUnordered<_> = [from_copy(0), from_copy(1), from_copy(2)].into_iter().collect();
    // The third may wait for a quorum for good.
    let ended = timeout(PATIENCE, ended.take(2).collect::<Vec<_>>()).await;
    for why in ended.expect("a majority stops") {
        assert!(why.contains("is a stale copy"), "{why}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_writes_to_replica_stores_and_to_the_voters_disks() {
    for on_disks in [false, true] {
        let cell = Cell::start_with(move |settings| {
            let settings = Settings {
                channels: Some(0),
                ..settings
            };
            if !on_disks {
                return express(settings);
            }
            Settings {
                store: None,
                express: Some("disk://1,disk://2,disk://3".into()),
                ..settings
            }
        })
        .await;
        cell.finalize().await;
        let name = stream("served");
        cell.create(0, &name).await;
        let segments = || cell.meta(0).state().segment_objects(None, None, 1000).unwrap();
        let come_and_go = async {
            let worker = start_worker(&cell).await;
            until_owned_by(&cell, &[worker.meta.node()]).await;
            let channels = cell.meta(0).state().channels().unwrap();
            eventually("the worker has flushed", async || {
                let mut objects = segments().into_iter().map(|it| it.object);
                objects.any(|object| {
                    let mut epochs = channels.iter().map(|it| (it.channel, it.epoch));
                    epochs.any(|own| own == (object.channel, object.epoch))
                })
            })
            .await;
            worker.stop().await;
            until_only_voters_are_known(&cell).await;
        };
        under_a_session(&cell, &name, come_and_go).await;
        cell.stop_all().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_of_a_cell_with_a_worker_is_restored() {
    let cell = cell_of_free_voters("all").await;
    let worker = start_worker(&cell).await;
    let (name, target) = (stream("kept"), Target::new());
    cell.create(0, &name).await;
    until_owned_by(&cell, &[worker.meta.node()]).await;
    cell.append(0, &name, "at the worker").await.unwrap();
    let backups = &cell.running(0).backups;
    let manifest = backups.create(&target.url).await.unwrap().manifest;
    assert_eq!(
        target.bodies(&manifest, &cell.basin, &name).await,
        ["at the worker"]
    );
    worker.stop().await;
    cell.stop_all().await;
}

/// Drains node 3, and writes to a stream in the last third of the ids, which was its share, until it has a manifest.
async fn assert_packed_while_drained(cell: Cell) {
    cell.admin(&["drain", "3"]).await;
    let mut number = 0;
    let (name, id) = loop {
        number += 1;
        let name = stream(number);
        cell.create(0, &name).await;
        let id = cell.record(0, &name).id;
        if id.0 > u128::MAX / 3 * 2 {
            break (name, id);
        }
    };
    // Too large for compaction to join the segments.
    let body = "x".repeat(40 << 10);
    eventually("the stream has a manifest", async || {
        cell.append(0, &name, &body).await.unwrap();
        sleep(Duration::from_millis(100)).await;
        let chain = cell.meta(0).state().chain(id, 0, 1).unwrap();
        chain.first().is_some_and(|link| link.segment().is_none())
    })
    .await;
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_share_of_a_drained_node_gets_its_manifests() {
    let packing = |settings: Settings| Settings {
        chain_rows: Some(4),
        ..settings
    };
    let cell = Cell::start_with(packing).await;
    cell.finalize().await;
    assert_packed_while_drained(cell).await;
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_is_stopped_before_it_is_ready_gives_its_channel_back_and_leaves() {
    let cell = cell_of_free_voters("none").await;
    let declared = || {
        let nodes = cell.meta(0).state().nodes().expect("nodes");
        nodes.iter().all(|node| node.duties.is_some())
    };
    eventually("no voter runs a task", async || declared()).await;
    // After its registration, the worker waits for a deletion that no node carries out.
    let audit = BasinName::new("never-purged").unwrap();
    cell.node(0)
        .ensure_basin(internal(), audit.clone(), CreateBasin::default())
        .await
        .unwrap();
    cell.node(0).delete_basin(internal(), &audit).await.unwrap();
    let machine = machine(&cell);
    let settings = Settings {
        audit: Some(audit),
        tasks: Some("none".into()),
        ..machine.settings
    };
    let config = NodeConfig::resolve(settings).unwrap();
    let node = config.cluster.as_ref().expect("a cluster").node;
    let interrupt = CancellationToken::new();
    let start = tokio::spawn(Node::start_unless(config, machine.env, interrupt.clone()));
    until_owned_by(&cell, &[node]).await;

    interrupt.cancel();
    let ended = timeout(PATIENCE, start).await.expect("an end in time").unwrap();
    assert!(matches!(ended, Err(NodeError::Interrupted)));
    cell.meta(0).linearize().await.unwrap();
    assert!(!owners(cell.meta(0)).contains(&node));
    until_only_voters_are_known(&cell).await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_is_removed_before_it_has_caught_up_ends_its_start() {
    let cell = cell_of_free_voters("all").await;
    let leader = cell.meta(0).metrics().leader.expect("a leader") as usize - 1;
    let (follower, addrs) = ((leader + 1) % 3, cell.cluster_addrs());
    let machine = machine(&cell);
    let own_addr = machine.settings.cluster_addr.unwrap();
    let settings = Settings {
        peers: Some(format!("{}={}", follower + 1, addrs[follower])),
        ..machine.settings
    };
    let config = NodeConfig::resolve(settings).unwrap();
    let node = config.cluster.as_ref().expect("a cluster").node;
    // It is added through the follower, but cannot reach the leader to confirm that it has caught up.
    let own_wire = Wire::default();
    own_wire.knows(addrs[follower], follower);
    let env = World::new(machine.place, own_wire.clone()).env(env().stores);
    let start = tokio::spawn(Node::start(config, env));
    let is_member = || cell.meta(follower).members().iter().any(|it| it.node == node);
    eventually("the worker is added", async || is_member()).await;

    cell.wire.deafen(own_addr);
    eventually("the worker is removed", async || {
        cell.meta(leader).remove(node).await.is_ok()
    })
    .await;
    own_wire.knows(addrs[leader], leader);
    let ended = timeout(PATIENCE, start).await.expect("an end in time").unwrap();
    let said = ended.err().expect("it has not started").to_string();
    assert!(
        said.contains("this worker was removed from the cluster"),
        "{said}"
    );
    cell.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_without_the_settings_takes_the_limits_and_read_links_of_the_voters() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_owned();
    std::fs::write(&path, "[basins.'*']\nstreams = 0").unwrap();
    let cell = Cell::start_with(move |settings| Settings {
        limits: Some(path.clone()),
        read_links: Some(false),
        ..settings
    })
    .await;
    cell.finalize().await;
    let mut guest = machine(&cell);
    (guest.settings.limits, guest.settings.read_links) = (None, None);
    let worker = guest.start().await.expect("the worker starts");
    eventually("the worker refuses links", async || {
        http_get(worker.http, "/v1/streams/s/records?link=x", None)
            .await
            .0
            == 501
    })
    .await;
    assert!(worker.create(&stream("s")).await.is_err());
    std::fs::write(file.path(), "").unwrap();
    eventually("the worker follows a reload", async || {
        worker.create(&stream("s")).await
    })
    .await;
    worker.stop().await;
    cell.stop_all().await;
}
