//! Shares the page caches of the nodes in one availability zone.
//!
//! ```text
//!  node with a reader ─► node that looks after the page ─► node that wrote the object ─► store
//!  (rendezvous order)    keeps it, fetches once for all    if it is in the zone
//! ```
//!
//! - All nodes agree which of them looks after a block of pages (`rendezvous`). The others ask it and keep what it gives
//!   them.
//! - Where the zone has dedicated caches, only they look after pages, so nodes that come and go move none.
//! - Footers and pieces of `chunks` go the same way.
//! - Only bytes are believed. "Absent" is asked of the store, and a cache that was wrong about it is left out (`trust`).
//! - A node that is busy or does not answer is passed over. If nobody answers, this node reads the store itself. It
//!   waits at most a few seconds for another node, and only a moment for a silent one. A node that is alone in its
//!   availability zone reads the store at once.
//! - The name of an object says which channel wrote it in which epoch, and the metadata say whose that was. The writer
//!   is asked before the store, if it has not restarted since. Pages are not sent to others when they are written,
//!   because most of them are never read back.
//! - A node that is asked answers from memory, from the writer's memory, or from the store, and never asks others. So
//!   nodes that disagree about who looks after a page cannot wait for each other.
//! - Pages are not checked on the way. A reader that finds a bad one says so with its next request, by hash, and
//!   whoever gave the page drops its copy too. After a second bad copy the reader's node reads the store itself.

mod asked;
mod chunks;
mod client;
#[cfg(test)]
mod codec_tests;
mod members;
pub mod peers;
mod rendezvous;
mod service;
mod trust;
mod turns;

#[cfg(test)]
mod tests;

/// The generated messages.
#[allow(clippy::all)]
mod pb {
    tonic::include_proto!("millrace.cache.v1");
}

use std::ops::Range;
use std::sync::Arc;

use asked::Asked;
use async_trait::async_trait;
use bytes::Bytes;
use client::{PeerPages, Unanswered};
use members::{Member, Members, with_room};
use millrace_api::bug::{Bug, planted};
use millrace_api::id::NodeId;
use millrace_api::segment::SegmentObjectId;
use moka::future::Cache;
use rendezvous::Block;
use trust::{DISTRUSTED_FOR, Distrusted};

use super::breaker::Pass;
use super::kept::{Kept, hash_of};
use super::source::{Fetched, FromStore, Origin, Source};
use super::stats::CacheStats;
use super::{PageError, PageKey};
use crate::cache::single_flight::SingleFlight;

pub use chunks::{ChunkAsked, ChunkPart, ChunkSource, ZoneChunks};
pub use peers::{CachePeers, KnownCache, KnownCaches, ZonePeers};
pub use service::CacheService;

/// Nodes that are asked for the same pages, one after the other.
const ASKED_MAX: usize = 2;
/// Pages with bad copies that are remembered. Readers that find one ask for the page again at once.
const SUSPECTS_MAX: u64 = 1024;
/// After this many bad copies of a page this node reads the store itself.
const DISTRUSTED_AFTER: u32 = 2;

/// What the availability zone had to say.
#[derive(Debug)]
pub enum Told<T> {
    Found(T),
    /// This node says that there is no such object. Only the store can confirm that.
    Absent(NodeId),
    /// This node looks after it, or no other answered.
    Nothing,
}

/// A page of which a bad copy was seen.
#[derive(Debug, Clone, Copy)]
struct Suspect {
    hash: u64,
    copies: u32,
}

/// This node's part in the shared cache of its availability zone.
pub(super) struct Zone {
    asking: Arc<Asking>,
    kept: Kept,
    /// Fetches pages that this node looks after, or that no other node gave.
    origin: Arc<SingleFlight>,
    /// Requests of other nodes for pages that are answered at a time.
    pub(super) answering_max: usize,
    suspects: Cache<PageKey, Suspect>,
    stats: Arc<CacheStats>,
}

impl Zone {
    pub(super) fn new(
        cache_peers: Arc<dyn CachePeers>,
        kept: Kept,
        store: FromStore,
        downloads_max: usize,
        stats: Arc<CacheStats>,
    ) -> Arc<Self> {
        let asking = Arc::new(Asking {
            cache_peers,
            members: Members::default(),
            distrusted: Distrusted::default(),
            stats: stats.clone(),
        });
        let origin = FromWriter {
            asking: asking.clone(),
            store,
        };
        Arc::new(Self {
            asking,
            origin: SingleFlight::new(kept.clone(), Arc::new(origin), downloads_max),
            kept,
            answering_max: downloads_max.div_ceil(2),
            suspects: Cache::new(SUSPECTS_MAX),
            stats,
        })
    }

    /// Notes that a copy of the page is not what was written.
    pub(super) async fn suspect(&self, key: PageKey, seen: &Bytes) {
        let before = self.suspects.get(&key).await;
        let copies = before.map_or(0, |suspect| suspect.copies) + 1;
        let hash = hash_of(seen);
        self.suspects.insert(key, Suspect { hash, copies }).await;
    }

    pub(super) fn trusted_caches(&self) -> usize {
        self.asking
            .distrusted
            .others(&self.asking.cache_peers.caches())
            .len()
    }

    pub(super) fn distrusted(&self) -> Vec<(NodeId, String)> {
        self.asking.distrusted.among(&self.asking.cache_peers.caches())
    }

    /// Drops a page if its copy has this hash.
    async fn drop_copy(&self, key: PageKey, hash: u64) {
        if self.kept.forget(key, |kept| hash_of(kept) == hash).await {
            tracing::warn!(object = %key.object, page = key.page, "evicted a cached page that another node reported as corrupt");
            self.stats.forgotten.inc();
        }
    }

    /// The pages from the first node that answers.
    async fn ask_others(&self, asked: &Asked) -> Told<Arc<[Bytes]>> {
        let keepers = self.asking.trusted(&self.asking.cache_peers.keepers());
        let here = self.asking.cache_peers.here();
        let order = rendezvous::order(&keepers, Block::of(asked.object, asked.pages.start));
        // The zone's nodes stay known while caches look after the pages: they are still asked as writers.
        let (nodes, mut all) = (self.asking.cache_peers.nodes(), order.clone());
        all.extend(nodes.iter().filter(|node| !order.contains(node)));
        let mut members = self.asking.members.known(&all);
        members.truncate(order.len());
        // Caches have nothing else to do, so uneven load is no reason for a second download.
        let caches = self.asking.cache_peers.caches();
        let mut room = with_room(&members);
        if order.iter().any(|node| caches.contains(node)) {
            room.fill(true);
        }
        let (mut left, mut passed_over) = (ASKED_MAX, false);
        for ((node, member), has_room) in order.iter().zip(&members).zip(room) {
            if has_room && *node == here {
                break;
            }
            if has_room && left > 0 {
                left -= 1;
                match self.asking.ask((*node, member), asked).await {
                    Some(PeerPages::Pages(pages)) => return Told::Found(pages),
                    Some(PeerPages::Absent) => return Told::Absent(*node),
                    Some(PeerPages::Busy | PeerPages::NotKept) | None => {}
                }
            }
            passed_over = true;
            self.stats.zone_passed_over.inc();
        }
        if passed_over {
            self.stats.zone_misses.inc_by(asked.pages.len() as u64);
        }
        Told::Nothing
    }
}

#[async_trait]
impl Source for Zone {
    async fn fetch(
        &self,
        object: SegmentObjectId,
        object_len: u64,
        pages: Range<u32>,
    ) -> Result<Fetched, PageError> {
        let (mut bad, mut copies) = (Vec::new(), 0);
        for page in pages.clone() {
            if let Some(suspect) = self.suspects.get(&PageKey { object, page }).await {
                bad.push((page, suspect.hash));
                copies = suspect.copies.max(copies);
            }
        }
        let mut said_absent = None;
        if copies < DISTRUSTED_AFTER {
            let asked = Asked {
                object,
                object_len,
                pages: pages.clone(),
                kept_only: false,
                bad,
            };
            match self.ask_others(&asked).await {
                Told::Found(pages) => return Ok((pages, Origin::Node)),
                Told::Absent(_) if planted(Bug::CacheAbsenceBelieved) => return Err(PageError::Gone(object)),
                Told::Absent(node) => said_absent = Some(node),
                Told::Nothing => {}
            }
        }
        let _under_way = self.asking.here().begin();
        let pages: Vec<u32> = pages.collect();
        let (pages, origin) = self.origin.pages(object, object_len, &pages).await?;
        // Memory may still hold an object that was deleted.
        if let (Some(node), Origin::Store) = (said_absent, origin) {
            self.asking.disprove(node, &object.to_string());
        }
        Ok((pages.into(), origin))
    }

    fn border_behind(&self, object: SegmentObjectId, page: u32) -> u32 {
        Block::of(object, page).end()
    }
}

/// Fetches pages from the node that wrote the object, and otherwise from the store.
struct FromWriter {
    asking: Arc<Asking>,
    store: FromStore,
}

#[async_trait]
impl Source for FromWriter {
    async fn fetch(
        &self,
        object: SegmentObjectId,
        object_len: u64,
        pages: Range<u32>,
    ) -> Result<Fetched, PageError> {
        if let Some(writer) = self.asking.cache_peers.writer(object) {
            let asked = Asked {
                object,
                object_len,
                pages: pages.clone(),
                kept_only: true,
                bad: Vec::new(),
            };
            let member = self.asking.members.of(writer);
            if let Some(PeerPages::Pages(pages)) = self.asking.ask((writer, &member), &asked).await {
                return Ok((pages, Origin::Node));
            }
        }
        self.store.fetch(object, object_len, pages).await
    }
}

/// The way to other nodes, and what is known of them.
struct Asking {
    cache_peers: Arc<dyn CachePeers>,
    members: Members,
    distrusted: Distrusted,
    stats: Arc<CacheStats>,
}

impl Asking {
    fn here(&self) -> Arc<Member> {
        self.members.of(self.cache_peers.here())
    }

    /// The keepers without distrusted caches. If that leaves none, the nodes share among themselves again.
    fn trusted(&self, keepers: &[NodeId]) -> Vec<NodeId> {
        let trusted = self.distrusted.others(keepers);
        if trusted.is_empty() && !keepers.is_empty() {
            self.cache_peers.nodes().to_vec()
        } else {
            trusted
        }
    }

    /// The node's answer; `None` if there is none, or if the node's breaker is open.
    async fn ask(&self, (node, member): (NodeId, &Arc<Member>), asked: &Asked) -> Option<PeerPages> {
        let pass = member.breaker.admit()?;
        let _under_way = member.begin();
        match client::ask(&*self.cache_peers, (node, member), asked).await {
            Ok(answer) => {
                pass.answered();
                if let PeerPages::Pages(pages) = &answer {
                    self.stats.zone_hits.inc_by(pages.len() as u64);
                    let bytes = pages.iter().map(|page| page.len() as u64).sum();
                    self.stats.zone_hit_bytes.inc_by(bytes);
                }
                Some(answer)
            }
            Err(error) => {
                self.failed(node, pass, &error);
                None
            }
        }
    }

    fn failed(&self, node: NodeId, pass: Pass<'_>, error: &Unanswered) {
        tracing::debug!(%node, %error, "failed to fetch from a node in the zone");
        if matches!(error, Unanswered::OtherCell) {
            self.distrust(node, error.to_string());
        } else if pass.failed() {
            tracing::warn!(%node, %error, "fetches from a node in the zone are failing; sending only probe requests until it recovers");
        }
    }

    /// The store has an object that the node said was absent. Members have proved their stores to the metadata, so this
    /// only counts against a dedicated cache.
    fn disprove(&self, node: NodeId, key: &str) {
        if self.cache_peers.caches().contains(&node) {
            self.distrust(
                node,
                format!("its store lacks {key}, so it may read an outdated copy"),
            );
        }
    }

    fn distrust(&self, cache: NodeId, why: String) {
        if self.distrusted.add(cache, why.clone()) {
            self.stats.zone_distrusted.inc();
            tracing::warn!(%cache, why, pause = ?DISTRUSTED_FOR, "not using a cache that reads the wrong store");
        }
    }
}
