use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::ChannelId;
use millrace_api::id::{Incarnation, NodeId, ZoneGen};
use millrace_metadata::command::{AssignChannel, CreateChannel, RegisterNode, RegisterZone};
use millrace_raft::group::Meta;
use millrace_raft::group::MetaOptions;
use millrace_server_base::clock::CellClock;
use millrace_server_base::config::FlushLimits;
use millrace_server_base::env::Env;
use millrace_server_channel::lease::Lease;
use millrace_server_segments::cache::{PageCache, PageCacheOptions};
use millrace_testkit::wait::eventually;
use millrace_wal::{MemoryStore, Wal, WalOptions, Zone};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::ownership::Ownership;
use crate::ownership::Parts;
use crate::ownership::Registration;

const NODE: NodeId = NodeId(1);
const LIFE: Incarnation = Incarnation(7);
const OTHER_NODE: NodeId = NodeId(2);
const STRAY: ChannelId = ChannelId(1);
const ASSIGNED: ChannelId = ChannelId(2);
const OTHERS: ChannelId = ChannelId(3);
const GEN: ZoneGen = ZoneGen(5);

/// A group in which two nodes live, and channels without owner.
async fn group(dir: &TempDir) -> Meta {
    let meta = Meta::open(MetaOptions::new(dir.path(), NODE)).await.unwrap();
    let zone = RegisterZone {
        zone: 0,
        gen_id: GEN,
        replaces: None,
    };
    meta.propose(zone).await.unwrap();
    for node in [NODE, OTHER_NODE] {
        let born = RegisterNode {
            node,
            incarnation: LIFE,
            zone: String::new(),
            address: String::new(),
            proves_old_dead: false,
            now_ms: 1,
            replaces: None,
        };
        meta.propose(born).await.unwrap();
    }
    for channel in [STRAY, ASSIGNED, OTHERS] {
        let class = StorageClass::Standard;
        meta.propose(CreateChannel { channel, class }).await.unwrap();
    }
    meta
}

async fn assign(meta: &Meta, channel: ChannelId, node: NodeId) {
    let gens = vec![GEN];
    let assign = AssignChannel {
        channel,
        node,
        incarnation: LIFE,
        gens,
    };
    meta.propose(assign).await.unwrap();
}

fn owner(meta: &Meta, channel: ChannelId) -> Option<NodeId> {
    let record = meta.state().channel(channel).unwrap().unwrap();
    record.owner.map(|owner| owner.node)
}

/// One that is to own nothing, and whoever could want something of it.
fn ownership(dir: &tempfile::TempDir, meta: &Meta, in_cluster: bool) -> (Ownership, Registration) {
    let store = Arc::new(MemoryStore::new());
    let zone = Zone::new(store.clone(), GEN);
    let wal = Wal::new(vec![zone], 1, WalOptions::default()).unwrap();
    let cache = PageCache::new(store.clone(), &PageCacheOptions::default());
    let wals = Wals::only(wal);
    let limits = ChannelLimits {
        chunk_bytes: 1 << 20,
        linger: Duration::ZERO,
        write_budget: None,
        recent_bytes: 1 << 20,
        keeps_flushed: true,
        flush: FlushLimits::default(),
        trims: millrace_server_base::config::TrimGrace::NONE,
        disk: millrace_server_base::space::Allowance::default(),
    };
    let claims = millrace_server_channel::fixture::claims_apart(dir.path());
    let parts = Parts {
        env: Env::system(),
        meta: meta.clone(),
        usage: Usage::new(meta.clone()),
        flusher: Flusher::new(
            CellClock::alone(Env::system().ambient),
            meta.clone(),
            wals.clone(),
            millrace_server_segments::SegmentTarget {
                store,
                object_bytes: 64 << 20,
                space: millrace_server_base::space::Space::default(),
            },
            cache,
        ),
        garbage: Garbage::new(wals.clone(), claims.clone(), Duration::ZERO).0,
        wals,
        claims,
        express: None,
        limits: ClassLimits {
            expected: 1,
            standard: limits.clone(),
            express: limits,
        },
        idle_timeout: Duration::from_secs(1),
        channels: Channels::new(NODE, meta.clone(), None),
        lease: Lease::always(),
        in_cluster,
    };
    let registration = Registration::new(NODE, LIFE);
    let ownership = Ownership::new(parts, registration.clone());
    (ownership, registration)
}

/// Waits until the group names this owner, or nobody.
async fn wait_owner(meta: &Meta, channel: ChannelId, expected: Option<NodeId>) {
    let what = format!("{channel:?} has the owner {expected:?}");
    eventually(&what, async || owner(meta, channel) == expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_channel_that_was_assigned_late_is_given_back() {
    let dir = tempfile::tempdir().unwrap();
    let meta = group(&dir).await;
    let (ownership, registration) = ownership(&dir, &meta, true);
    let stop = CancellationToken::new();
    let running = tokio::spawn(ownership.run(stop.clone()));
    registration.assign(BTreeSet::from([ASSIGNED]));
    wait_owner(&meta, ASSIGNED, Some(NODE)).await;
    // Decided when the node was not to own the channel any more.
    assign(&meta, STRAY, NODE).await;
    wait_owner(&meta, STRAY, None).await;
    assert_eq!(owner(&meta, ASSIGNED), Some(NODE));
    stop.cancel();
    running.await.unwrap().unwrap();
    assert_eq!(owner(&meta, ASSIGNED), None, "it stopped");
    meta.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_what_is_this_lifes_and_not_wanted_is_a_stray() {
    let dir = tempfile::tempdir().unwrap();
    let meta = group(&dir).await;
    assign(&meta, STRAY, NODE).await;
    assign(&meta, ASSIGNED, NODE).await;
    assign(&meta, OTHERS, OTHER_NODE).await;
    let owners = || [STRAY, ASSIGNED, OTHERS].map(|channel| owner(&meta, channel));
    let assigned = [Some(NODE), Some(NODE), Some(OTHER_NODE)];

    let (alone, _) = ownership(&dir, &meta, false);
    alone.release_strays(&BTreeSet::new()).await;
    assert_eq!(owners(), assigned, "there is nobody to leave a channel to");

    let (mut running, _) = ownership(&dir, &meta, true);
    running.running.insert(STRAY, CancellationToken::new());
    running.release_strays(&BTreeSet::from([ASSIGNED])).await;
    assert_eq!(owners(), assigned, "what runs is given back when it has stopped");

    running.running.clear();
    running.release_strays(&BTreeSet::from([ASSIGNED])).await;
    assert_eq!(owners(), [None, Some(NODE), Some(OTHER_NODE)]);
    meta.shutdown().await;
}
