//! Dedicated caches, and how the cluster knows of them.
//!
//! ```text
//!  cache ── announces itself ──► leader ── answers to heartbeats ──► nodes of its zone ── pages, chunks ──► cache
//!        ◄─ the cell's stores ──┘
//! ```
//!
//! - A cache is no member and appears nowhere in the metadata. The leader keeps a `table` in memory, for one term.
//! - Its calls pass the same guard as those of members: the cluster's name, and a certificate of its authority.
//! - It is named to nodes only while its `stores` have the markers that the metadata record.
//!
//! This file is the members' side. [`dedicated`] is the cache's.

mod announcer;
pub mod dedicated;
mod stores;
mod table;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use millrace_api::id::NodeId;
use millrace_metadata::query::FRONTENDS_FROM;
use millrace_raft::error::MetaError;
use millrace_raft::group::{MemberSlot, Meta, Role};
use millrace_raft::identity::{Caller, Member};
use millrace_server_stores::EPOCHS_SKIPPED;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

pub use self::table::Heard;
use millrace_server_base::rpc::incoming::Incoming;
use millrace_server_base::rpc::reply::{self, Refusal};
use millrace_server_channel::peer::pb::{self, announce_response::Answer};
use millrace_server_segments::cache::zone::{KnownCache, KnownCaches};

use self::table::Table;

/// Announcements in the time after which a silent cache is dropped.
const ANNOUNCEMENTS_PER_TTL: u32 = 6;
const REQUEST_LEN_MAX: usize = 16 * 1024;

/// What a member knows of caches: as the leader, and as a reader. Clones share it. It keeps nothing of the node alive.
#[derive(Clone)]
pub struct Caches {
    slot: MemberSlot,
    ttl: Duration,
    table: Arc<Mutex<Table>>,
    known: KnownCaches,
}

impl Caches {
    /// A cache is dropped when it has been silent for `ttl`.
    pub fn new(slot: MemberSlot, ttl: Duration) -> Self {
        Self {
            slot,
            ttl,
            table: Arc::new(Mutex::new(Table::new(ttl))),
            known: KnownCaches::default(),
        }
    }

    /// The route for the cluster port.
    pub fn router(self) -> Router {
        Router::new()
            .route("/millrace.peer.v1.Peer/Announce", any(announce))
            .with_state(self)
    }

    /// The caches that this node reads through.
    pub fn known(&self) -> KnownCaches {
        self.known.clone()
    }

    /// Takes the caches from the leader's answer to a heartbeat.
    pub fn hear(&self, granted: &pb::Granted) {
        let named = granted.caches.iter().map(|cache| KnownCache {
            node: NodeId(cache.node),
            address: cache.address.clone(),
            express: cache.express,
        });
        self.known.hear(named.collect(), granted.caches_complete);
    }

    /// What the leader of `term` tells a node: the caches of its availability zone, and whether that list is complete.
    pub fn for_node(
        &self,
        meta: &Meta,
        node: NodeId,
        term: u64,
    ) -> Result<(Vec<pb::CacheAddress>, bool), MetaError> {
        Ok(match meta.state().node(node)? {
            Some(record) => self.table.lock().of_zone(&record.zone, term, Instant::now()),
            None => (Vec::new(), false),
        })
    }

    /// Every cache that this node has heard lately as the leader of `term`.
    pub fn heard(&self, term: u64) -> Vec<Heard> {
        self.table.lock().all(term, Instant::now())
    }

    async fn answer(
        &self,
        meta: &Meta,
        cache: NodeId,
        said: pb::AnnounceRequest,
    ) -> Result<Answer, MetaError> {
        // A deposed leader must not keep a cache from finding its successor.
        if meta.metrics().role != Role::Leader || meta.confirm_leadership().await.is_err() {
            let leader = meta.metrics().leader.map(NodeId);
            let leader = meta
                .members()
                .into_iter()
                .find(|member| Some(member.node) == leader);
            return Ok(Answer::Elsewhere(pb::Elsewhere {
                leader: leader.map(address),
            }));
        }
        let members = meta.members();
        if cache.0 < FRONTENDS_FROM || members.iter().any(|member| member.node == cache) {
            return Ok(Answer::Refused(format!(
                "{cache} is the ID of a node, not of a cache"
            )));
        }
        let Some((cell, stores)) = layout(meta)? else {
            return Ok(Answer::Refused("the cluster has not opened its store yet".into()));
        };
        let in_use = !said.leaving && said.serves.as_ref() == Some(&cell);
        let heard = Heard { cache, said, in_use };
        let term = meta.metrics().term;
        if let Err(why) = self.table.lock().note(heard, term, Instant::now()) {
            return Ok(Answer::Refused(why));
        }
        let interval = self.ttl / ANNOUNCEMENTS_PER_TTL;
        Ok(Answer::Announced(pb::Announced {
            interval_ms: u64::try_from(interval.as_millis()).unwrap_or(u64::MAX),
            cell: Some(cell),
            stores,
            in_use,
            voters: members.into_iter().filter(|it| it.voter).map(address).collect(),
        }))
    }
}

async fn announce(State(caches): State<Caches>, request: Request) -> Result<Response, Refusal> {
    let caller = request.extensions().get::<Caller>().copied();
    let caller = caller.ok_or_else(|| Status::permission_denied("the caller is not identified"))?;
    let said: pb::AnnounceRequest = Incoming::new(request, REQUEST_LEN_MAX)?.only().await?;
    let meta = caches.slot.member();
    let meta = meta.ok_or_else(|| Status::unavailable("this node is starting or stopping"))?;
    let answer = caches.answer(&meta, caller.node, said).await;
    let answer = answer.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(reply::message(&pb::AnnounceResponse { answer: Some(answer) }))
}

/// The cell and its registered stores; `None` until it has some.
fn layout(meta: &Meta) -> Result<Option<(pb::CellIdentity, Vec<pb::CellStore>)>, MetaError> {
    let state = meta.state();
    let mut stores = Vec::new();
    for zone in state.zones()? {
        stores.extend(state.zone_row(zone.zone)?.map(|row| pb::CellStore {
            number: zone.zone,
            generation: Bytes::copy_from_slice(&row.gen_id.to_bytes()),
            location: row.location,
        }));
    }
    // A forced recovery keeps the cell's ID, but may forget a channel and use its keys again.
    let epoch_max = state.channels()?.iter().map(|channel| channel.epoch.0).max();
    let cell = state.cell_id()?.map(|id| pb::CellIdentity {
        id: Bytes::copy_from_slice(&id.to_be_bytes()),
        era: epoch_max.unwrap_or(0) / EPOCHS_SKIPPED,
    });
    Ok(cell.filter(|_| !stores.is_empty()).map(|cell| (cell, stores)))
}

fn address(member: Member) -> pb::MemberAddress {
    pb::MemberAddress {
        node: member.node.0,
        address: member.address,
    }
}
