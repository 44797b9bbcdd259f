//! Keeps the lost nodes from working again. Two of three would be a majority of their own.
//!
//! | Where | What | A lost node |
//! |---|---|---|
//! | Store | A claim that no directory knows | stops at its start, before a deletion, or when it misses a member |
//! | Store | Seals behind the last chunks | cannot acknowledge in its epoch, even after it was suspended |
//! | Metadata | A registration that no directory knows | stops for good once it reaches a recovered member |
//! | Metadata | A new directory ID | has its votes and entries turned away |
//!
//! Nodes that keep two replica stores on their own disks need nothing that the survivor can write. Only the last two
//! rows hold for them.
//!
//! Workers get no fence of their own, which would stay in the store for good. The seals end their epochs, they cannot
//! begin others without the lost voters, and they stop when they find the fence of one of those.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::config::StorageClass;
use millrace_api::id::{ChunkSeq, Epoch, NodeId, Nonce};
use millrace_metadata::query::is_transient;
use millrace_raft::group::Meta;
use millrace_raft::offline::Survivor;
use millrace_server_base::config::LeaseTiming;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_channel::claims::{Claims, has_fence};
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::wals::Wals;
use millrace_wal::{Chunk, ChunkId, ChunkKind, ChunkMeta, Claim, CreateOutcome, Payload, StoreError};
use tokio::time::sleep;

use super::RecoverError;
use super::stores::{Copies, Reachable};
use super::survey::{CLASSES, extents};

/// The seal of a recovery. It stops writers, but unlike other seals it does not say where the epoch ended.
pub(super) const SEAL: ChunkKind = ChunkKind::Seal { by: Epoch(u64::MAX) };
/// Between two looks for a fence, while a member is missed.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Slots that a writer may win against the seals before the recovery gives up.
const SLOTS_LOST_MAX: u64 = 64;

/// A running node misses the stopped survivor once a lease has run out, and then looks for its fence.
pub(super) fn noticed_within(lease: &LeaseTiming) -> Duration {
    lease.expires_after() + 2 * WATCH_INTERVAL
}

/// Runs on every member but frontends and workers. Resolves once it has found this node fenced, which ends the node. Sends
/// no requests while all members are alive.
pub async fn watch(meta: Meta, claims: Claims, channels: Channels) {
    loop {
        sleep(WATCH_INTERVAL).await;
        let missed = missed(&meta, &channels);
        if missed.is_empty() || planted(Bug::FenceUnwatched) {
            continue;
        }
        // Members that do not answer must not delay the next look at the store.
        let asked = async {
            let answer = tokio::time::timeout(WATCH_INTERVAL / 2, meta.is_fenced_by(missed)).await;
            matches!(answer, Ok(Ok(true)))
        };
        if claims.finds_fence().await || asked.await {
            return claims.give_up();
        }
    }
}

/// The same on a worker, which looks for the fences of its voters.
pub async fn watch_voters(meta: Meta, wals: Wals, channels: Channels, lifecycle: Lifecycle) {
    let class = if wals.has_standard() {
        StorageClass::Standard
    } else {
        StorageClass::Express
    };
    loop {
        sleep(WATCH_INTERVAL).await;
        let missed = missed(&meta, &channels);
        if missed.is_empty() || planted(Bug::FenceUnwatched) {
            continue;
        }
        let stores = wals.of_class(class).map(|wal| wal.stores()).unwrap_or_default();
        let voters = meta.members().into_iter().filter(|member| member.voter);
        let looks: Vec<_> = voters.map(|voter| has_fence(&stores, voter.node)).collect();
        let asked = async {
            let answer = tokio::time::timeout(WATCH_INTERVAL / 2, meta.has_lost_voters(missed)).await;
            matches!(answer, Ok(Ok(true)))
        };
        if futures::future::join_all(looks).await.contains(&true) || asked.await {
            tracing::error!("`millrace recover` has replaced the cluster that this worker belongs to");
            return lifecycle.leave_cluster();
        }
    }
}

/// The other members that may have been recovered without this node.
fn missed(meta: &Meta, channels: &Channels) -> Vec<(NodeId, String)> {
    // A node whose metadata cannot be read stops anyway.
    let records = meta.state().nodes().unwrap_or_default();
    let has_lease = channels.may_answer();
    let mut members = meta.members();
    members.retain(|member| {
        let record = records.iter().find(|record| record.node == member.node);
        let is_alive = has_lease && record.is_some_and(|record| !record.expired);
        member.node != meta.node() && !is_transient(member.node, record) && !is_alive
    });
    members
        .into_iter()
        .map(|member| (member.node, member.address))
        .collect()
}

pub(super) async fn claim(stores: &Copies, nodes: &BTreeSet<NodeId>) -> Result<(), StoreError> {
    for node in nodes {
        let fence = Claim::fence(*node);
        stores
            .upload(&fence.key(), &Payload::from(fence.encode()))
            .await?;
    }
    Ok(())
}

/// Fills every slot that the owner of an open epoch could still acknowledge.
pub(super) async fn seal(stores: &Reachable, survivor: &Survivor, window: u64) -> Result<(), RecoverError> {
    for class in CLASSES {
        let copies = stores.of_class(class);
        let extents = extents(survivor, class, &copies.chunk_ids().await?);
        for (at, extent) in extents.iter().enumerate() {
            let is_newest = extents
                .get(at + 1)
                .is_none_or(|next| next.channel != extent.channel);
            if extent.end.is_some() || !(extent.is_known || is_newest) {
                continue;
            }
            let next = extent.slots.last().map_or(0, |last| last + 1).max(extent.start);
            let in_flight = next.saturating_sub(window).max(extent.start)..next;
            for slot in in_flight.filter(|slot| extent.slots.binary_search(slot).is_err()) {
                seal_slot(copies, extent.id(slot)).await?;
            }
            seal_from(copies, extent.id(next)).await?;
        }
    }
    Ok(())
}

async fn seal_from(copies: &Copies, first: ChunkId) -> Result<(), RecoverError> {
    for slot in (first.slot.0..first.slot.0 + SLOTS_LOST_MAX).map(ChunkSeq) {
        if seal_slot(copies, ChunkId { slot, ..first }).await? {
            return Ok(());
        }
    }
    Err(RecoverError::InUse(format!(
        "it writes to channel {}",
        first.channel
    )))
}

/// Whether the slot was free in every store.
async fn seal_slot(copies: &Copies, id: ChunkId) -> Result<bool, StoreError> {
    let seal = Chunk::seal(ChunkMeta {
        id,
        kind: SEAL,
        nonce: Nonce(0),
    });
    let (key, mut was_free) = (id.key(), true);
    for store in &copies.stores {
        was_free &= store.retrying().create(&key, &seal.payload).await? == CreateOutcome::Created;
    }
    Ok(was_free)
}
