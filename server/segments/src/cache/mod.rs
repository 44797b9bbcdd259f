//! The page cache: pages of segment objects in memory.
//!
//! ```text
//!  reader ─► kept? ─► single flight ─► node of the availability zone that looks after the page ─► store
//!             ▲                          (module zone)                                             │
//!             └──────────────────────────── every page that arrives ───────────────────────────────┘
//! ```
//!
//! - Segment objects never change, so a page is good for as long as it is wanted. Each is fetched once, however many
//!   readers want it at a time. A failure is never kept.
//! - A small run is fetched by its exact range instead (`ranges`).
//! - Pages are not checked here. Readers check every frame and [`forget`](PageCache::forget) a page that is not what
//!   was written.
//! - There is no disk behind the memory. `foyer` 0.22 did the work in 200 lines, but it brings `fastant`, which runs
//!   code before `main` and waits there for the clock to move: in the simulator it never does. RocksDB with FIFO
//!   compaction would forget the oldest pages, and not those that are read least. A `foyer` without code before `main`
//!   would change this.

mod breaker;
mod kept;
mod latency;
mod ranges;
pub(crate) mod single_flight;
mod source;
mod stats;
mod store;
pub mod zone;

#[cfg(test)]
pub(crate) mod test_store;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytes::{Bytes, BytesMut};
use kept::Kept;
use millrace_api::id::NodeId;
use millrace_api::segment::SegmentObjectId;
use millrace_server_base::metrics::Registry;
use millrace_wal::{Payload, StoreError, ZoneStore};
use ranges::Ranges;
use single_flight::SingleFlight;
use source::{FromStore, Source};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use zone::{CachePeers, CacheService, ChunkSource, Zone, ZoneChunks};

pub use ranges::RANGE_BYTES_MAX;
pub use source::Origin;
pub use stats::CacheStats;

/// Size of every page except an object's last.
pub const PAGE_BYTES: u64 = 1 << 20;
/// How long a reader goes on asking a store that does not answer. Shorter than clients wait for a sign of life.
const PATIENCE: Duration = Duration::from_secs(10);
/// The waits before a page is asked for again. The last one repeats.
const PAUSES: [Duration; 3] = [
    Duration::from_millis(50),
    Duration::from_millis(200),
    Duration::from_millis(800),
];

/// The cache of one store on one node.
#[derive(Debug, Clone)]
pub struct PageCacheOptions {
    /// Bytes of pages that are kept. Pages that are being read at the moment come on top.
    pub capacity_bytes: u64,
    /// Downloads under way at a time, of up to 4 MiB each.
    pub downloads_max: usize,
    /// Whether [`PageCache::insert_fresh`] does anything.
    pub caches_written: bool,
}

impl Default for PageCacheOptions {
    fn default() -> Self {
        Self {
            capacity_bytes: 256 << 20,
            downloads_max: 64,
            caches_written: true,
        }
    }
}

/// A page of an object, by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct PageKey {
    object: SegmentObjectId,
    page: u32,
}

/// Why there is no page, after several attempts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PageError {
    /// There is no such object: its records are elsewhere by now, or deleted.
    #[error("segment object {0} no longer exists")]
    Gone(SegmentObjectId),
    /// The object ends too early.
    #[error("segment object {object} is truncated at byte {end}")]
    Short { object: SegmentObjectId, end: u64 },
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl PageError {
    /// Whether asking again may help.
    pub fn retryable(&self) -> bool {
        matches!(self, Self::Store(error) if error.retryable())
    }
}

/// One per node and store.
pub struct PageCache {
    store: Arc<dyn ZoneStore>,
    kept: Kept,
    caches_written: bool,
    flights: Arc<SingleFlight>,
    ranges: Ranges,
    /// The caches of other nodes in the availability zone; `None` on a node that is alone.
    zone: Option<Arc<Zone>>,
    stats: Arc<CacheStats>,
}

impl PageCache {
    /// For a node that is alone: missing pages come from the store.
    pub fn new(store: Arc<dyn ZoneStore>, options: &PageCacheOptions) -> Arc<Self> {
        let stats = Arc::new(CacheStats::default());
        let kept = Kept::new(options.capacity_bytes);
        let source = FromStore::new(store.clone(), stats.clone());
        Arc::new(Self {
            store,
            ranges: Ranges::new(source.clone(), options.downloads_max),
            flights: SingleFlight::new(kept.clone(), Arc::new(source), options.downloads_max),
            kept,
            caches_written: options.caches_written,
            zone: None,
            stats,
        })
    }

    /// For a member of a cluster: missing pages come from the node of the availability zone that looks after them, and
    /// from the store if that node does not answer.
    pub fn in_zone(
        store: Arc<dyn ZoneStore>,
        options: &PageCacheOptions,
        cache_peers: Arc<dyn CachePeers>,
    ) -> Arc<Self> {
        let stats = Arc::new(CacheStats::default());
        let kept = Kept::new(options.capacity_bytes);
        let from_store = FromStore::new(store.clone(), stats.clone());
        let zone = Zone::new(
            cache_peers,
            kept.clone(),
            from_store.clone(),
            options.downloads_max,
            stats.clone(),
        );
        let source: Arc<dyn Source> = zone.clone();
        Arc::new(Self {
            store,
            ranges: Ranges::new(from_store, options.downloads_max),
            flights: SingleFlight::new(kept.clone(), source, options.downloads_max),
            kept,
            caches_written: options.caches_written,
            zone: Some(zone),
            stats,
        })
    }

    /// For a dedicated cache: it asks no other node, and answers through a [`CacheService`].
    pub fn dedicated(store: Arc<dyn ZoneStore>, options: &PageCacheOptions, here: NodeId) -> Arc<Self> {
        Self::in_zone(store, options, Arc::new(zone::peers::NoPeers(here)))
    }

    /// Answers other nodes of the availability zone until `stop`; `None` on a node that is alone.
    pub fn service(&self, chunks: Arc<dyn ChunkSource>, stop: CancellationToken) -> Option<Router> {
        let service = CacheService::new(self.zone.as_ref()?.answering_max);
        service.serve(self, chunks, None);
        let closing = service.clone();
        tokio::spawn(async move {
            stop.cancelled().await;
            closing.close();
        });
        Some(service.router())
    }

    /// Asks the availability zone for parts of chunks; `None` on a node that is alone.
    pub fn zone_chunks(&self) -> Option<ZoneChunks> {
        self.zone.as_deref().map(ZoneChunks::new)
    }

    /// Dedicated caches that this node has stopped using, each with the reason.
    pub fn distrusted(&self) -> Vec<(NodeId, String)> {
        self.zone.as_deref().map(Zone::distrusted).unwrap_or_default()
    }

    pub fn register(self: &Arc<Self>, registry: &mut Registry) {
        self.stats.register(registry);
        let mut metrics = registry.computed(Arc::clone(self));
        metrics.gauge("cache_bytes", "Bytes held in the page cache", |cache| {
            cache.kept_bytes()
        });
        let help = "Bytes that the page cache can hold";
        metrics.gauge("cache_capacity_bytes", help, |cache| cache.capacity_bytes());
        let help = "Dedicated caches in this node's availability zone that it reads through";
        metrics.gauge("cache_zone_caches", help, |cache| {
            cache.zone.as_ref().map_or(0, |zone| zone.trusted_caches() as u64)
        });
    }

    pub fn stats(&self) -> &CacheStats {
        &self.stats
    }

    pub fn capacity_bytes(&self) -> u64 {
        self.kept.capacity()
    }

    /// Size of the pages that are kept, about.
    pub fn kept_bytes(&self) -> u64 {
        self.kept.bytes()
    }

    /// Adjacent pages of an object that is `object_len` bytes long, in order. Missing pages that are adjacent come with
    /// one request. Fails if the store does not answer for about ten seconds. Dropping the future ends the wait, but
    /// not a download that has begun.
    ///
    /// # Panics
    ///
    /// If the range is not within the object.
    pub async fn pages(
        self: &Arc<Self>,
        object: SegmentObjectId,
        object_len: u64,
        pages: Range<u32>,
    ) -> Result<Vec<Bytes>, PageError> {
        let found = self.pages_and_origin(object, object_len, pages).await;
        found.map(|(pages, _)| pages)
    }

    /// The same, with the farthest that one of them came from.
    pub async fn pages_and_origin(
        self: &Arc<Self>,
        object: SegmentObjectId,
        object_len: u64,
        pages: Range<u32>,
    ) -> Result<(Vec<Bytes>, Origin), PageError> {
        assert!(
            u64::from(pages.end) <= object_len.div_ceil(PAGE_BYTES),
            "pages of an object are within it"
        );
        with_retries(|| self.try_pages(object, object_len, pages.clone())).await
    }

    async fn try_pages(
        self: &Arc<Self>,
        object: SegmentObjectId,
        object_len: u64,
        pages: Range<u32>,
    ) -> Result<(Vec<Bytes>, Origin), PageError> {
        let mut origin = Origin::Memory;
        let mut found = Vec::with_capacity(pages.len());
        for page in pages.clone() {
            found.push(self.kept.get(object, object_len, page).await);
        }
        let (hits, bytes) = found.iter().flatten().fold((0, 0), |(hits, bytes), page| {
            (hits + 1, bytes + page.len() as u64)
        });
        self.stats.hits.inc_by(hits);
        self.stats.hit_bytes.inc_by(bytes);
        self.stats.misses.inc_by(found.len() as u64 - hits);
        let missing = |page: &u32| found[(page - pages.start) as usize].is_none();
        let missing: Vec<u32> = pages.clone().filter(missing).collect();
        if !missing.is_empty() {
            let arrived;
            (arrived, origin) = self.flights.pages(object, object_len, &missing).await?;
            for (page, arrived) in missing.into_iter().zip(arrived) {
                found[(page - pages.start) as usize] = Some(arrived);
            }
        }
        Ok((found.into_iter().flatten().collect(), origin))
    }

    /// Caches a whole object whose upload has succeeded: its readers are about to come. But none that takes more than half
    /// of the cache: it would push out what they read now, and be pushed out by the next.
    pub async fn insert_fresh(&self, object: SegmentObjectId, payload: &Payload) {
        if !self.caches_written || payload.len() > self.kept.capacity() / 2 {
            return;
        }
        for (page, piece) in (0..).zip(payload.pieces(PAGE_BYTES)) {
            self.kept.put(PageKey { object, page }, owned(&piece)).await;
            // Copying a page takes long enough.
            tokio::task::yield_now().await;
        }
    }

    /// Drops a page whose copy `seen` is not what was written, unless another copy has come in the meantime. If another
    /// node gave it to this one, that node is told to drop it when the page is asked for again.
    pub async fn forget(&self, object: SegmentObjectId, page: u32, seen: &Bytes) {
        self.store.mark_corrupt(&object.to_string());
        self.drop_page(PageKey { object, page }, seen).await;
    }

    async fn drop_page(&self, key: PageKey, seen: &Bytes) {
        let dropped = self.kept.forget(key, |kept| kept.as_ptr() == seen.as_ptr()).await;
        self.stats.forgotten.inc_by(u64::from(dropped));
        // A bad copy that was evicted, or never kept, counts too. Otherwise it would be fetched from the same node again.
        if let Some(zone) = &self.zone
            && (dropped || !self.kept.contains(key))
        {
            zone.suspect(key, seen).await;
        }
    }
}

async fn with_retries<T, F>(attempt: impl Fn() -> F) -> Result<T, PageError>
where
    F: Future<Output = Result<T, PageError>>,
{
    let deadline = Instant::now() + PATIENCE;
    let mut pauses = PAUSES.into_iter();
    let mut pause = Duration::ZERO;
    loop {
        match attempt().await {
            Err(error) if error.retryable() => {
                pause = pauses.next().unwrap_or(pause);
                if Instant::now() + pause > deadline {
                    return Err(error);
                }
                sleep(pause).await;
            }
            done => return done,
        }
    }
}

/// The pages that hold a range of an object.
pub(crate) fn pages_of(range: &Range<u64>) -> Range<u32> {
    // An object has far fewer than 2^32 pages.
    (range.start / PAGE_BYTES) as u32..range.end.div_ceil(PAGE_BYTES) as u32
}

/// The part of an object's `range` that is in its page `number`. Shares the page's memory.
pub(crate) fn part_of(page: &Bytes, number: u32, range: &Range<u64>) -> Bytes {
    let page_start = u64::from(number) * PAGE_BYTES;
    let end = range.end.saturating_sub(page_start).min(page.len() as u64);
    let start = range.start.saturating_sub(page_start).min(end);
    page.slice(start as usize..end as usize)
}

/// Copies a range of an object out of the pages that hold it.
pub(crate) fn copy_of(pages: &[Bytes], range: &Range<u64>) -> Bytes {
    let parts = pages_of(range).zip(pages);
    let parts: Vec<Bytes> = parts.map(|(number, page)| part_of(page, number, range)).collect();
    parts.concat().into()
}

/// Where a page is in an object of `object_len` bytes.
fn page_range(page: u32, object_len: u64) -> Range<u64> {
    let start = u64::from(page) * PAGE_BYTES;
    start..(start + PAGE_BYTES).min(object_len)
}

/// Copies the bytes, because a page must not keep alive what it was cut out of.
fn owned(piece: &Payload) -> Bytes {
    let mut bytes = BytesMut::with_capacity(piece.len() as usize);
    piece
        .parts()
        .iter()
        .for_each(|part| bytes.extend_from_slice(part));
    bytes.freeze()
}
