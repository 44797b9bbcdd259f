//! A TTL measures idleness only, and no single clock deletes anything.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millrace_api::config::{Patch, StorageClass, StreamConfig};
use millrace_api::durable::Expiry;
use millrace_api::id::StreamId;
use millrace_api::name::BasinName;
use millrace_metadata::command::{CreateDurableStream, CreateMode, CreateStream};
use millrace_server_base::config::Role;
use millrace_server_base::ttl::needs_renewal;
use millrace_server_node::config::{MetadataMode, Settings};
use millrace_server_service::access::{Access, Entrance};
use millrace_server_service::auth::Auth;
use millrace_server_service::operations::durable::{Put, Reader, Start};
use millrace_wal::fault::{Fault, Faults, Op, Rule};
use millrace_wal::{ChunkId, MemoryStore, StoreError, ZoneStore};
use tokio::time::{sleep, timeout};

use crate::cell::{Cell, Running, batch, eventually, internal, stream, with_store};

const MONTH_MS: i64 = 30 * 24 * 3600 * 1000;

async fn wait(secs: u64) {
    sleep(Duration::from_secs(secs)).await;
}

async fn cell() -> Cell {
    cell_with(|settings| settings).await
}

async fn cell_with(change: fn(Settings) -> Settings) -> Cell {
    let cell = Cell::start_with(move |mut settings| {
        settings.housekeeping_interval = Some(Duration::from_millis(500));
        change(settings)
    })
    .await;
    cell.finalize().await;
    wait(2).await;
    cell
}

/// As by default.
fn long_lease(settings: Settings) -> Settings {
    Settings {
        lease_ttl: Some(Duration::from_secs(6)),
        ..settings
    }
}

async fn request(node: &Running) -> Access {
    let (head, ()) = http::Request::new(()).into_parts();
    let entrance = Entrance::new(node.frontend.clone(), Auth::Open);
    entrance.authenticate(&head, None).await.unwrap()
}

fn put(ttl_secs: u64) -> Put {
    Put {
        body: "kept".into(),
        content_type: None,
        expiry: Some(Expiry::TtlSecs(ttl_secs)),
        closes: false,
        fork: None,
    }
}

async fn create(node: &Running, name: &str, ttl_secs: u64) {
    request(node)
        .await
        .durable_create(&node.basin, &stream(name), put(ttl_secs))
        .await
        .unwrap();
}

async fn follow(node: &Running, name: &str) -> Reader {
    request(node)
        .await
        .durable_read(&node.basin, &stream(name), Start::Now, true)
        .await
        .unwrap()
}

async fn next_body(reader: &mut Reader) -> bytes::Bytes {
    loop {
        if let Some(body) = reader.next_page().await.unwrap().bodies().next() {
            return body.clone();
        }
    }
}

/// Does not renew the TTL.
async fn exists(node: &Running, name: &str) -> bool {
    request(node)
        .await
        .durable_state(&node.basin, &stream(name))
        .await
        .is_ok()
}

/// Needs no owner, unlike [`exists`].
fn is_deleted(node: &Running, name: &str) -> bool {
    let state = node.meta.state();
    let streams = state.streams_after(None, 0).unwrap();
    !streams
        .iter()
        .any(|it| it.name == stream(name) && it.deletion.is_none())
}

fn holdup(node: &Running) -> String {
    let mut conditions = node.lifecycle.conditions().into_iter();
    let held = conditions.find(|it| it.rule.name == "expiry_held");
    held.map(|it| it.why).unwrap_or_default()
}

async fn lag_secs(node: &Running) -> u64 {
    node.metric("millrace_ttl_lag_seconds").await.unwrap()
}

fn refuse_writes(faults: &Faults, error: &StoreError) {
    for op in [Op::Create, Op::Upload] {
        faults.add(Rule::new(Fault::Refuse(error.clone())).op(op));
    }
}

/// Leaves a chunk that the channel retries.
async fn fail_to_append(node: &Running, name: &str) {
    let appended = timeout(Duration::from_secs(1), node.append(&stream(name), &[b"refused"])).await;
    assert!(!matches!(appended, Ok(Ok(_))));
}

#[tokio::test(start_paused = true)]
async fn a_frontend_that_keeps_failing_postpones_only_the_streams_of_its_clients() {
    let cell = cell_with(long_lease).await;
    let leader = cell.running(cell.leader().await);
    for name in ["idle", "used"] {
        create(leader, name, 3).await;
    }
    for _ in 0..11 {
        let guest = cell.guest(Role::Frontend);
        let place = guest.place;
        let frontend = guest.start().await.unwrap();
        drop(follow(&frontend, "used").await);
        wait(1).await;
        cell.wire.isolate(place);
        wait(5).await;
        frontend.kill().await;
    }
    assert_eq!(
        ["idle", "used"].map(|name| is_deleted(leader, name)),
        [true, false]
    );
    assert!(
        holdup(leader).contains("expire late, because node"),
        "{}",
        holdup(leader)
    );
    cell.wire.heal();
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_with_stalled_metadata_keeps_its_readers_streams_and_no_others() {
    let cell = cell().await;
    let leader = cell.running(cell.leader().await);
    let guest = cell.guest(Role::Frontend);
    let address = guest.settings.cluster_addr.unwrap();
    let frontend = guest.start().await.unwrap();
    create(leader, "followed", 2).await;
    let reader = follow(&frontend, "followed").await;
    cell.wire.deafen(address);
    create(leader, "idle", 2).await;
    wait(80).await;
    assert_eq!(
        ["idle", "followed"].map(|name| is_deleted(leader, name)),
        [true, false]
    );
    assert!(
        holdup(leader).contains(&format!("node {}", frontend.meta.node())),
        "{}",
        holdup(leader)
    );
    cell.wire.heal();
    drop(reader);
    frontend.stop().await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn failing_replica_stores_pause_only_the_ttls_of_express_streams() {
    let cell = cell_with(|settings| {
        // Two of the three have the faults of `second_zone`.
        let store = settings.store.clone().unwrap();
        let zones = ["zone-1", "a/zone-2", "b/zone-2"].map(|zone| format!("{store}/../{zone}"));
        Settings {
            express: Some(zones.join(",")),
            idle_timeout: Some(Duration::from_secs(1)),
            ..settings
        }
    })
    .await;
    let leader = cell.running(cell.leader().await);
    for (name, class) in [
        ("standard", StorageClass::Standard),
        ("express", StorageClass::Express),
    ] {
        create(leader, name, 10).await;
        leader
            .reconfigure(&stream(name), |change| change.storage_class = Patch::Set(class))
            .await;
    }
    wait(4).await;
    leader.create_as(&stream("written"), StorageClass::Express).await;
    refuse_writes(&cell.second_zone, &StoreError::Retry("down".into()));
    fail_to_append(leader, "written").await;
    wait(70).await;
    assert_eq!(
        ["standard", "express"].map(|name| is_deleted(leader, name)),
        [true, false]
    );
    assert!(
        holdup(leader).starts_with("no Express stream"),
        "{}",
        holdup(leader)
    );
    cell.second_zone.heal();
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn an_unserved_channel_keeps_its_own_streams_and_no_others() {
    let mut cell = cell().await;
    let leader = cell.leader().await;
    let names: Vec<_> = (0..24).map(|number| number.to_string()).collect();
    join_all(names.iter().map(|name| create(cell.running(leader), name, 5))).await;
    let mut streams = names.iter().map(stream);
    let elsewhere = streams
        .find(|name| cell.owner(leader, name) != Some(leader))
        .unwrap();
    let (owner, channel) = (
        cell.owner(leader, &elsewhere).unwrap(),
        cell.channel_of(&elsewhere).unwrap(),
    );
    let is_on_channel: Vec<_> = names
        .iter()
        .map(|name| cell.channel_of(&stream(name)) == Some(channel))
        .collect();
    assert!(is_on_channel.contains(&false));
    for node in 0..3 {
        let is_its_chunk = move |key: &str| ChunkId::parse(key).is_some_and(|it| it.channel == channel);
        cell.faults(node)
            .add(Rule::new(Fault::FailBefore).key(is_its_chunk));
    }
    cell.nodes[owner].take().unwrap().kill().await;
    let left = |cell: &Cell| Vec::from_iter(names.iter().map(|name| !is_deleted(cell.running(leader), name)));
    wait(80).await;
    assert_eq!(left(&cell), is_on_channel);
    (0..3).for_each(|node| cell.faults(node).heal());
    eventually("the channel is served", async || {
        !cell
            .meta(leader)
            .state()
            .channel(channel)
            .unwrap()
            .unwrap()
            .is_unserved()
    })
    .await;
    wait(10).await;
    assert_eq!(left(&cell), is_on_channel, "their clients have time to return");
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_failing_store_pauses_ttls_and_a_full_one_is_freed_by_them() {
    for error in [StoreError::Retry("down".into()), StoreError::Full("quota".into())] {
        let (store, faults) = (Arc::new(MemoryStore::new()), Faults::new(1));
        let node = Running::in_memory(with_store(store.clone(), &faults), |settings| {
            settings.flush_interval = Some(Duration::from_secs(1));
            settings.housekeeping_interval = Some(Duration::from_secs(1));
            settings.reader_grace = Some(Duration::from_secs(1));
        })
        .await;
        // They expire at different times, so one use of the spare claim has to cover both.
        for (name, ttl_secs) in [("first", 10), ("second", 20)] {
            create(&node, name, ttl_secs).await;
            wait(2).await;
        }
        let segments = async || store.list("segments/", None, 9).await.unwrap().len();
        assert_eq!((segments().await > 0, lag_secs(&node).await), (true, 0));
        node.create(&stream("written")).await.unwrap();
        refuse_writes(&faults, &error);
        fail_to_append(&node, "written").await;
        wait(65).await;
        if error.is_full() {
            assert_eq!(
                (segments().await, lag_secs(&node).await, holdup(&node)),
                (0, 0, String::new())
            );
        } else {
            assert!(!is_deleted(&node, "first") && lag_secs(&node).await > 60);
            assert!(
                holdup(&node).ends_with("this node cannot write to the store"),
                "{}",
                holdup(&node)
            );
        }
        faults.heal();
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_keeps_its_channels_in_a_full_bucket_and_frees_it() {
    let cell = cell_with(|settings| Settings {
        reader_grace: Some(Duration::from_secs(1)),
        ..settings
    })
    .await;
    let node = cell.running(0);
    let names: Vec<_> = (0..6).map(|number| number.to_string()).collect();
    join_all(names.iter().map(|name| create(node, name, 20))).await;
    wait(3).await;
    let segments = async || cell.store().list("segments/", None, 99).await.unwrap().len();
    assert_ne!(segments().await, 0);
    (0..3).for_each(|node| refuse_writes(cell.faults(node), &StoreError::Full("quota".into())));
    join_all(names.iter().map(|name| fail_to_append(node, name))).await;
    wait(40).await;
    assert_eq!(segments().await, 0);
    (0..3).for_each(|node| cell.faults(node).heal());
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn uptime_of_every_kind_is_recorded_without_a_stop() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(dir.path(), |_| ()).await;
    create(&node, "s", 3600).await;
    wait(125).await;
    let recorded = node.meta.state().uptime().unwrap().unwrap();
    let since_ms = node.record(&stream("s")).created_at_ms;
    for uptime in [recorded.full, recorded.standard, recorded.express] {
        assert!(uptime.until_ms() > since_ms + 100_000 && uptime.downtime_ms(since_ms) < 1000);
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_readers_renewal_fails_and_then_succeeds() {
    let cell = cell().await;
    let node = cell.running(0);
    create(node, "s", 2).await;
    let mut reader = follow(node, "s").await;
    let deadline_ms = || node.record(&stream("s")).deadline_ms.unwrap();
    (0..3).for_each(|node| cell.wire.isolate(node));
    let before_ms = deadline_ms();
    // Longer than a proposal waits.
    assert!(
        timeout(Duration::from_secs(20), next_body(&mut reader))
            .await
            .is_err(),
        "it keeps waiting"
    );
    assert_eq!(deadline_ms(), before_ms);
    cell.wire.heal();
    eventually("the renewal is retried", async || {
        deadline_ms() > before_ms + 20_000
    })
    .await;
    cell.append(1, &stream("s"), "next").await.unwrap();
    assert_eq!(next_body(&mut reader).await, "next");
    drop(reader);
    wait(40).await;
    assert!(!exists(node, "s").await);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn an_append_is_a_use_until_its_answer() {
    let cell = cell().await;
    let (node, name) = (cell.running(0), stream("s"));
    create(node, "s", 1).await;
    create(node, "idle", 1).await;
    let gates = [0, 1, 2].map(|node| cell.faults(node).stall(Rule::default().op(Op::Create), false));
    let append = async {
        request(node)
            .await
            .append(&node.basin, &name, batch("slow"))
            .await
    };
    let (ack, ()) = tokio::join!(append, async {
        wait(5).await;
        assert!(!exists(node, "idle").await);
        gates.iter().for_each(|gate| gate.open());
    });
    ack.unwrap();
    sleep(Duration::from_millis(900)).await;
    assert!(exists(cell.running(1), "s").await);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn clients_have_the_whole_grace_to_return_after_a_quick_failover() {
    for after_leader in [0, 1] {
        let cell = crate::failover::default_cell().await;
        // Past the grace after the start.
        wait(70).await;
        let victim = (cell.leader().await + after_leader) % 3;
        let other = (victim + 1) % 3;
        create(cell.running(other), "left", 3).await;
        cell.wire.refuse(victim);
        wait(35).await;
        assert!(!is_deleted(cell.running(other), "left"));
        wait(15).await;
        assert!(is_deleted(cell.running(other), "left"));
        cell.wire.heal();
        cell.stop_all().await;
    }
}

#[tokio::test(start_paused = true)]
async fn restarts_pause_a_ttl_without_resetting_it() {
    let dir = tempfile::tempdir().unwrap();
    for (run, is_left) in [true, true, false].into_iter().enumerate() {
        let node = Running::start(dir.path(), |_| ()).await;
        if run == 0 {
            create(&node, "s", 90).await;
        }
        wait(45).await;
        assert_eq!(exists(&node, "s").await, is_left, "run {run}");
        let deleted = node.metric(r#"millrace_deletions_total{cause="ttl"}"#).await;
        assert_eq!(deleted, Some(u64::from(!is_left)));
        node.stop().await;
        wait(1000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn renewals_share_log_entries() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(dir.path(), |settings| {
        settings.flush_interval = Some(Duration::from_secs(60));
    })
    .await;
    let names: Vec<_> = (0..100).map(|number| number.to_string()).collect();
    join_all(names.iter().map(|name| create(&node, name, 2))).await;
    wait(1).await;
    let before = node.meta.applied_index();
    let readers = join_all(names.iter().map(|name| follow(&node, name))).await;
    wait(5).await;
    let entries = node.meta.applied_index() - before;
    assert!(entries < 50, "{entries} entries");
    drop(readers);
    assert!(
        !join_all(names.iter().map(|name| exists(&node, name)))
            .await
            .contains(&false)
    );
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_hears_no_heartbeats_does_not_trust_its_clock() {
    let cell = cell().await;
    let leader = cell.leader().await;
    let names = cell.stream_per_owner().await;
    create(cell.running(leader), "ttl", 3600).await;
    wait(2).await;
    let before = join_all(names.iter().map(|name| cell.bodies(leader, name))).await;
    assert!(!before[0].is_empty());
    cell.world(leader).set_clock(MONTH_MS);
    cell.wire.deafen(cell.cluster_addrs()[leader]);
    wait(15).await;
    assert_eq!(
        cell.meta(leader)
            .state()
            .nodes()
            .unwrap()
            .iter()
            .filter(|it| it.expired)
            .count(),
        2
    );
    cell.wire.heal();
    wait(5).await;
    assert_eq!(
        join_all(names.iter().map(|name| cell.bodies(leader, name))).await,
        before
    );
    assert!(exists(cell.running(leader), "ttl").await);
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_the_metadata_that_fails_is_not_idle_time() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(dir.path(), |_| ()).await;
    for fails in [false, true] {
        create(&node, "s", 2).await;
        let arrival = node.frontend.ttls.arrival();
        wait(5).await;
        assert!(exists(&node, "s").await);
        if fails {
            drop(arrival);
        } else {
            arrival.resolve();
        }
        wait(1).await;
        assert_eq!(exists(&node, "s").await, fails);
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_renewal_is_not_due_again_at_once_but_in_time_for_a_lagging_clock() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(dir.path(), |_| ()).await;
    create(&node, "s", 1).await;
    let mut record = node.record(&stream("s"));
    // An import can set any TTL.
    for secs in [0, 1, 3600, u64::MAX] {
        record.durable.as_mut().unwrap().expiry = Some(Expiry::TtlSecs(secs));
        record.deadline_ms = record.deadline_after(0);
        assert!(!needs_renewal(&record, 500), "{secs}");
        if let Some(ttl_ms) = secs.checked_mul(1000) {
            assert!(needs_renewal(&record, record.deadline_ms.unwrap() - ttl_ms - 300));
        }
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_answer_that_the_basin_is_missing_is_no_outage() {
    let cell = cell_with(long_lease).await;
    let guest = cell.guest(Role::Frontend);
    let place = guest.place;
    let mut frontend = guest.start().await.unwrap();
    frontend.basin = BasinName::new("missing-basin").unwrap();
    wait(2).await;
    let since_ms = || frontend.frontend.ttls.report().period.unwrap().since_ms;
    let (before_ms, name) = (since_ms(), stream("s"));
    cell.wire.isolate(place);
    let (appended, ()) = tokio::join!(frontend.append(&name, &[b"lost"]), async {
        wait(2).await;
        cell.wire.heal();
    });
    appended.unwrap_err();
    wait(1).await;
    assert_eq!(since_ms(), before_ms);
    frontend.stop().await;
    cell.stop_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_refusal_of_a_creation_is_no_outage() {
    let faults = Faults::new(1);
    let node = Running::in_memory(with_store(Arc::new(MemoryStore::new()), &faults), |settings| {
        settings.store = Some("s3://bucket".into());
        settings.metadata = Some(MetadataMode::Store);
    })
    .await;
    wait(1).await;
    let since_ms = || node.frontend.ttls.report().period.unwrap().since_ms;
    let (before_ms, name, access) = (since_ms(), stream("s"), request(&node).await);
    let gate = faults.stall(Rule::default().op(Op::Create), false);
    let create = async {
        gate.reached(1).await;
        access.durable_create(&node.basin, &name, put(1)).await
    };
    let (deleted, created, ()) = tokio::join!(
        node.frontend.delete_basin(internal(), &node.basin),
        create,
        async {
            wait(2).await;
            gate.open();
        }
    );
    assert!(deleted.is_ok() && created.is_err());
    wait(1).await;
    assert_eq!(since_ms(), before_ms);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_creation_without_its_first_append_is_deleted_as_abandoned() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(dir.path(), |settings| {
        settings.housekeeping_interval = Some(Duration::from_secs(1));
    })
    .await;
    create(&node, "finished", 3600).await;
    let finished = node.record(&stream("finished"));
    let unfinished = CreateDurableStream {
        create: CreateStream {
            basin: node.basin.clone(),
            name: stream("unfinished"),
            id: StreamId(1),
            config: StreamConfig::default(),
            class_name: None,
            mode: CreateMode::Ensure,
            now_ms: finished.created_at_ms,
        },
        settings: finished.durable_settings().into_owned(),
        most: None,
        channel: None,
        replaces: None,
        start: 0,
        cipher: None,
    };
    node.meta.propose(unfinished).await.unwrap();
    wait(25).await;
    assert_eq!(
        ["finished", "unfinished"].map(|name| is_deleted(&node, name)),
        [false, true]
    );
    let deleted = node
        .metric(r#"millrace_deletions_total{cause="abandoned"}"#)
        .await;
    assert_eq!(deleted, Some(1));
    node.stop().await;
}
