use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use futures::future::join_all;
use millrace_api::config::StorageClass;
use millrace_server_base::metrics::Counter;
use millrace_server_base::read_ahead::Need;
use millrace_wal::fault::{Fault, Rule};
use millrace_wal::{Payload, ZoneStore};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt;

use super::super::test_store::{TestStore, object_id};
use super::super::{PAGE_BYTES, PageCache, PageCacheOptions};
use super::*;

const OBJECT_PAGES: u32 = 43;
/// Eleven blocks, the last page half of one.
const OBJECT_LEN: u64 = 85 * PAGE_BYTES / 2;
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
const CELL: u128 = 0xce11;
const LONG: Duration = Duration::from_secs(3600);

/// How a node is reached.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Open,
    /// It does not answer, and nobody says so.
    Silent,
    Broken,
}

/// Nodes of one availability zone in one process; their messages go from one's client into the other's service.
#[derive(Default)]
struct Town {
    living: Mutex<BTreeMap<NodeId, Arc<[NodeId]>>>,
    /// Dedicated caches.
    caches: Mutex<Vec<NodeId>>,
    routers: Mutex<BTreeMap<NodeId, Router>>,
    ways: Mutex<BTreeMap<NodeId, Way>>,
    writer: Mutex<Option<NodeId>>,
    calls: AtomicU64,
}

struct At {
    here: NodeId,
    town: Arc<Town>,
}

#[async_trait]
impl CachePeers for At {
    fn here(&self) -> NodeId {
        self.here
    }

    fn cell(&self) -> Option<u128> {
        Some(CELL)
    }

    fn caches(&self) -> Arc<[NodeId]> {
        self.town.caches.lock().as_slice().into()
    }

    fn nodes(&self) -> Arc<[NodeId]> {
        self.town.living.lock()[&self.here].clone()
    }

    fn keepers(&self) -> Arc<[NodeId]> {
        match self.caches() {
            none if none.is_empty() => self.nodes(),
            caches => caches,
        }
    }

    fn chunk_keepers(&self, _: StorageClass) -> Arc<[NodeId]> {
        self.keepers()
    }

    fn writer(&self, _object: SegmentObjectId) -> Option<NodeId> {
        self.town.writer.lock().filter(|writer| *writer != self.here)
    }

    async fn call(&self, node: NodeId, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        self.town.calls.fetch_add(1, Relaxed);
        let way = self.town.ways.lock().get(&node).copied();
        match way.unwrap_or(Way::Open) {
            Way::Open => {}
            Way::Silent => std::future::pending().await,
            Way::Broken => return Err(Status::unavailable("connection refused")),
        }
        let router = self.town.routers.lock()[&node].clone();
        let answer = router.oneshot(request.map(axum::body::Body::new)).await;
        Ok(answer.unwrap().map(Body::new))
    }
}

/// The chunk reader has the tests for chunks.
struct NoChunks;

#[async_trait]
impl ChunkSource for NoChunks {
    async fn part(self: Arc<Self>, _: ChunkAsked) -> Result<Option<Bytes>, String> {
        Ok(None)
    }
}

struct Cell {
    store: Arc<TestStore>,
    town: Arc<Town>,
    caches: BTreeMap<NodeId, Arc<PageCache>>,
    stops: BTreeMap<NodeId, CancellationToken>,
    content: Bytes,
}

impl Cell {
    /// Nodes over a store that holds one object.
    async fn new(nodes: &[NodeId]) -> Self {
        let store = TestStore::new();
        let blocks = (0..OBJECT_LEN as u32 >> 16).map(|block| block.to_le_bytes().repeat(1 << 14));
        let content = Bytes::from(blocks.collect::<Vec<_>>().concat());
        let payload = Payload::from(content.clone());
        store.create(&object_id(1).to_string(), &payload).await.unwrap();
        let town = Arc::new(Town::default());
        let (mut caches, mut stops) = (BTreeMap::new(), BTreeMap::new());
        for &here in nodes {
            let cache_peers = At {
                here,
                town: town.clone(),
            };
            let options = PageCacheOptions::default();
            let cache = PageCache::in_zone(store.clone(), &options, Arc::new(cache_peers));
            let stop = CancellationToken::new();
            let router = cache.service(Arc::new(NoChunks), stop.clone()).unwrap();
            town.routers.lock().insert(here, router);
            town.living.lock().insert(here, nodes.into());
            caches.insert(here, cache);
            stops.insert(here, stop);
        }
        Self {
            store,
            town,
            caches,
            stops,
            content,
        }
    }

    /// Adds a dedicated cache over a store of the cell with this ID.
    fn add_cache(&self, node: NodeId, store: Arc<TestStore>, cell: u128) -> Arc<PageCache> {
        let cache = PageCache::dedicated(store, &PageCacheOptions::default(), node);
        let service = CacheService::default();
        service.serve(&cache, Arc::new(NoChunks), Some(cell));
        self.town.routers.lock().insert(node, service.router());
        self.town.caches.lock().push(node);
        cache
    }

    /// Reads the object page by page, and compares it.
    async fn read_all(&self, node: NodeId) {
        for page in 0..OBJECT_PAGES {
            let came = self.read(node, page..page + 1).await.unwrap();
            assert!(came[0] == self.written(page), "node {node}, page {page}");
        }
    }

    fn cache(&self, node: NodeId) -> &Arc<PageCache> {
        &self.caches[&node]
    }

    fn zone(&self, node: NodeId) -> &Arc<Zone> {
        self.cache(node).zone.as_ref().unwrap()
    }

    async fn read(&self, node: NodeId, pages: Range<u32>) -> Result<Vec<Bytes>, PageError> {
        let read = self.cache(node).pages(object_id(1), OBJECT_LEN, pages);
        timeout(LONG, read).await.expect("the read is stuck")
    }

    fn written(&self, page: u32) -> &[u8] {
        let start = page as usize * PAGE_BYTES as usize;
        &self.content[start..self.content.len().min(start + PAGE_BYTES as usize)]
    }

    /// A page that another of the nodes looks after than this one, and that one.
    fn page_of_another(&self, node: NodeId) -> (u32, NodeId) {
        let nodes = self.town.living.lock()[&node].clone();
        let first = |page| rendezvous::order(&nodes, Block::of(object_id(1), page))[0];
        let page = (0..OBJECT_PAGES).find(|page| first(*page) != node).unwrap();
        (page, first(page))
    }

    fn sum(&self, counter: impl Fn(&CacheStats) -> &Counter) -> u64 {
        let caches = self.caches.values();
        caches.map(|cache| counter(cache.stats()).get()).sum()
    }
}

/// Time stands still while anybody has something to do: nobody is passed over because this machine is slow.
#[tokio::test(start_paused = true)]
async fn two_hundred_readers_on_three_nodes_download_each_page_once() {
    let cell = Arc::new(Cell::new(&[A, B, C]).await);
    let readers = (0..200u32).map(|reader| {
        let cell = cell.clone();
        tokio::spawn(async move {
            let (node, step) = ([A, B, C][reader as usize % 3], 1 + reader % 7);
            for start in (0..OBJECT_PAGES).step_by(step as usize) {
                let pages = start..(start + step).min(OBJECT_PAGES);
                let came = cell.read(node, pages.clone()).await.unwrap();
                for (page, came) in pages.zip(came) {
                    assert!(came == cell.written(page), "reader {reader}, page {page}");
                }
            }
        })
    });
    for reader in join_all(readers).await {
        reader.unwrap();
    }
    let pages = cell.store.page_requests(object_id(1));
    assert_eq!(pages.len(), OBJECT_PAGES as usize);
    assert!(pages.values().all(|times| *times == 1), "{pages:?}");
    assert_eq!(cell.sum(|stats| &stats.downloaded_bytes), OBJECT_LEN);
    assert_eq!(cell.sum(|stats| &stats.zone_hits), 2 * u64::from(OBJECT_PAGES));
    assert_eq!(cell.sum(|stats| &stats.zone_hit_bytes), 2 * OBJECT_LEN);
    assert_eq!(cell.sum(|stats| &stats.zone_served_bytes), 2 * OBJECT_LEN);
    assert_eq!(cell.sum(|stats| &stats.zone_misses), 0);
    assert!(
        cell.caches
            .values()
            .all(|cache| cache.stats().downloads.get() > 0),
        "each has its share"
    );
}

#[tokio::test]
async fn readers_go_on_from_the_store_when_the_node_that_looks_after_a_page_is_gone() {
    let cell = Cell::new(&[A, B, C]).await;
    for way in [Way::Broken, Way::Silent] {
        cell.town.ways.lock().extend([(B, way), (C, way)]);
        tokio::time::pause();
        let began = Instant::now();
        for page in 0..OBJECT_PAGES {
            let came = cell.read(A, page..page + 1).await.unwrap();
            assert!(came[0] == cell.written(page));
            cell.cache(A)
                .kept
                .forget(
                    PageKey {
                        object: object_id(1),
                        page,
                    },
                    |_| true,
                )
                .await;
        }
        let most = match way {
            // Five times each until they are spared.
            Way::Silent => Duration::from_secs(5),
            _ => Duration::from_secs(1),
        };
        assert!(began.elapsed() < most, "{:?}", began.elapsed());
        tokio::time::resume();
    }
    assert!(cell.cache(A).stats().zone_misses.get() > 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_says_so() {
    let cell = Cell::new(&[A, B]).await;
    let (page, owner) = cell.page_of_another(A);
    cell.stops[&owner].cancel();
    tokio::task::yield_now().await;
    cell.read(A, page..page + 1).await.unwrap();
    assert_eq!(cell.cache(A).stats().zone_misses.get(), 1);
    assert_eq!(cell.cache(A).stats().downloads.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_bad_copy_is_dropped_by_the_node_that_gave_it() {
    let cell = Cell::new(&[A, B, C]).await;
    let (page, owner) = cell.page_of_another(A);
    let key = PageKey {
        object: object_id(1),
        page,
    };
    let mut flipped = cell.written(page).to_vec();
    flipped[77] ^= 4;
    cell.cache(owner).kept.put(key, flipped.clone().into()).await;
    let seen = cell.read(A, page..page + 1).await.unwrap().remove(0);
    assert!(seen == flipped, "it is not judged on the way");
    cell.cache(A).forget(object_id(1), page, &seen).await;
    let again = cell.read(A, page..page + 1).await.unwrap().remove(0);
    assert!(again == cell.written(page));
    assert_eq!(cell.cache(A).stats().downloads.get(), 0);
    assert_eq!(cell.cache(owner).stats().downloads.get(), 1);
    assert_eq!(cell.cache(owner).stats().forgotten.get(), 1);
    // The good copy stays, whoever still complains about the other.
    cell.zone(owner).drop_copy(key, hash_of(&flipped)).await;
    assert!(cell.zone(owner).kept.contains(key));
}

#[tokio::test(start_paused = true)]
async fn a_bad_range_from_a_page_that_was_not_kept_is_reloaded_from_the_store() {
    let cell = Cell::new(&[A, B, C]).await;
    let ((page, owner), object) = (cell.page_of_another(A), object_id(1));
    let (key, cache) = (PageKey { object, page }, cell.cache(A));
    let bad = Bytes::from(vec![0xff; cell.written(page).len()]);
    cell.cache(owner).kept.put(key, bad).await;
    let range = |len: u64| u64::from(page) * PAGE_BYTES..u64::from(page) * PAGE_BYTES + len;
    let read = async |len| {
        cache
            .range(object, OBJECT_LEN, range(len), Need::DUE)
            .await
            .unwrap()
            .0
    };
    for len in 1..4 {
        read(len).await;
    }
    // The fourth miss fetches the page. No later one does.
    for len in 10..15 {
        let seen = read(len).await;
        assert_eq!(seen.iter().all(|byte| *byte == 0xff), len == 10, "{len}");
        cache.kept.forget(key, |_| true).await;
        // After a second bad copy, pages would bypass the other nodes too.
        if len == 10 {
            cache.forget_range(object, OBJECT_LEN, range(len), &seen).await;
        }
        assert_eq!(read(len).await, cell.written(page)[..len as usize]);
    }
}

#[tokio::test(start_paused = true)]
async fn after_two_bad_copies_the_store_is_read_without_a_detour() {
    let cell = Cell::new(&[A, B, C]).await;
    let (page, _) = cell.page_of_another(A);
    cell.store
        .flip(object_id(1), page as usize * PAGE_BYTES as usize)
        .await;
    for _ in 0..2 {
        let seen = cell.read(A, page..page + 1).await.unwrap().remove(0);
        assert!(seen != cell.written(page));
        cell.cache(A).forget(object_id(1), page, &seen).await;
    }
    let (calls, downloads) = (
        cell.town.calls.load(Relaxed),
        cell.cache(A).stats().downloads.get(),
    );
    assert_eq!((calls, downloads), (2, 0));
    cell.read(A, page..page + 1).await.unwrap();
    assert_eq!(cell.town.calls.load(Relaxed), calls);
    assert_eq!(cell.cache(A).stats().downloads.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn only_the_store_can_say_that_an_object_is_absent_or_short() {
    let cell = Cell::new(&[A, B]).await;
    let lost = |seq| {
        let nodes = [A, B];
        rendezvous::order(&nodes, Block::of(object_id(seq), 0))[0] == B
    };
    let gone = object_id((2..).find(|seq| lost(*seq)).unwrap());
    assert_eq!(
        cell.cache(A).pages(gone, 100, 0..1).await,
        Err(PageError::Gone(gone))
    );
    assert_eq!(cell.store.requests(), 2);
    let body = Payload::from(Bytes::from(vec![1; 99]));
    cell.store.create(&gone.to_string(), &body).await.unwrap();
    let short = cell.cache(A).pages(gone, 100, 0..1).await;
    assert_eq!(
        short,
        Err(PageError::Short {
            object: gone,
            end: 99
        })
    );
    assert_eq!(cell.store.requests(), 2 + 2 * 3, "each node tries every copy");
    assert_eq!(cell.sum(|stats| &stats.zone_distrusted), 0);
}

#[tokio::test(start_paused = true)]
async fn where_another_node_cannot_read_the_store_this_one_tries() {
    let cell = Cell::new(&[A, B]).await;
    let (page, owner) = cell.page_of_another(A);
    cell.store.faults.add(Rule::new(Fault::FailBefore).times(1));
    cell.read(A, page..page + 1).await.unwrap();
    assert_eq!(cell.cache(owner).stats().failures.get(), 1);
    assert_eq!(cell.cache(A).stats().downloads.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn what_a_node_has_just_written_the_others_have_from_its_memory() {
    let cell = Cell::new(&[A, B, C]).await;
    *cell.town.writer.lock() = Some(B);
    let payload = Payload::from(cell.content.clone());
    cell.cache(B).insert_fresh(object_id(1), &payload).await;
    for node in [C, A] {
        let came = cell.read(node, 0..OBJECT_PAGES).await.unwrap();
        assert!(came.concat() == cell.content);
    }
    assert_eq!(cell.store.requests(), 0);
    // It may keep nothing of it any more.
    *cell.town.writer.lock() = Some(C);
    let other = object_id(9);
    let payload = Payload::from(Bytes::from_static(b"other"));
    cell.store.create(&other.to_string(), &payload).await.unwrap();
    assert_eq!(cell.cache(A).pages(other, 5, 0..1).await.unwrap()[0], "other");
    assert_eq!(cell.store.requests(), 1);
}

/// Nodes learn of each other at different times.
#[tokio::test(start_paused = true)]
async fn nodes_that_take_each_other_to_look_after_a_page_do_not_wait_for_each_other() {
    let cell = Cell::new(&[A, B]).await;
    let only = |node: NodeId| -> Arc<[NodeId]> { [node].into() };
    cell.town.living.lock().extend([(A, only(B)), (B, only(A))]);
    *cell.town.writer.lock() = Some(A);
    let began = Instant::now();
    let (a, b) = tokio::join!(cell.read(A, 0..OBJECT_PAGES), cell.read(B, 0..OBJECT_PAGES));
    assert!(a.unwrap().concat() == cell.content && b.unwrap().concat() == cell.content);
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert!(cell.sum(|stats| &stats.downloaded_bytes) <= 2 * OBJECT_LEN);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_too_much_to_do_is_passed_over() {
    let cell = Cell::new(&[A, B, C]).await;
    let nodes = [A, B, C];
    let order = |page| rendezvous::order(&nodes, Block::of(object_id(1), page));
    let page = (0..OBJECT_PAGES).find(|page| order(*page)[2] == A).unwrap();
    let [first, second, _] = order(page)[..] else {
        unreachable!()
    };
    cell.zone(A).asking.members.of(first).report(1000);
    cell.read(A, page..page + 1).await.unwrap();
    assert_eq!(cell.cache(second).stats().downloads.get(), 1);
    assert_eq!(cell.cache(A).stats().zone_passed_over.get(), 1);
    assert_eq!(cell.cache(A).stats().zone_misses.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn requests_beyond_what_a_node_answers_at_a_time_wait_briefly_and_are_then_turned_away() {
    assert_eq!(turned_away_of_60(turns::WAIT_MAX / 2).await, 0);
    assert_eq!(turned_away_of_60(turns::WAIT_MAX * 2).await, 60 - 32);
}

/// While the store stands still for so long.
async fn turned_away_of_60(stall: Duration) -> usize {
    let cell = Arc::new(Cell::new(&[A, B]).await);
    let ours = |seq: &u64| rendezvous::order(&[A, B], Block::of(object_id(*seq), 0))[0] == B;
    let objects: Vec<_> = (2..).filter(ours).take(60).map(object_id).collect();
    let body = Payload::from(Bytes::from_static(b"body"));
    for object in &objects {
        cell.store.create(&object.to_string(), &body).await.unwrap();
    }
    let gate = cell.store.faults.stall(Rule::default(), false);
    // Asked past the bound that askers keep to.
    let at = At {
        here: A,
        town: cell.town.clone(),
    };
    let asking = objects.iter().map(|object| {
        let asked = Asked {
            object: *object,
            object_len: 4,
            pages: 0..1,
            kept_only: false,
            bad: Vec::new(),
        };
        let at = &at;
        async move {
            let member = Member::default();
            let answer = client::ask(at, (B, &member), &asked).await.unwrap();
            matches!(answer, PeerPages::Busy)
        }
    });
    let opening = async {
        gate.reached(32).await;
        tokio::time::sleep(stall).await;
        gate.open();
    };
    let (answers, ()) = tokio::join!(join_all(asking), opening);
    let busy = answers.into_iter().filter(|busy| *busy).count();
    assert_eq!(cell.cache(B).stats().zone_refused.get(), busy as u64);
    busy
}

#[tokio::test(start_paused = true)]
async fn a_node_alone_in_its_zone_reads_the_store() {
    let cell = Cell::new(&[A]).await;
    cell.read(A, 0..OBJECT_PAGES).await.unwrap();
    assert_eq!(cell.town.calls.load(Relaxed), 0);
    assert_eq!(cell.cache(A).stats().zone_misses.get(), 0);
    assert_eq!(
        cell.store.requests(),
        OBJECT_PAGES.div_ceil(rendezvous::BLOCK_PAGES) as usize
    );
}

const X: NodeId = NodeId(101);
const Y: NodeId = NodeId(102);

#[tokio::test(start_paused = true)]
async fn where_there_are_caches_only_they_download_and_each_page_once() {
    let cell = Cell::new(&[A, B, C]).await;
    let caches = [X, Y].map(|node| cell.add_cache(node, cell.store.clone(), CELL));
    tokio::join!(cell.read_all(A), cell.read_all(B));
    // A node that knows other nodes than the rest, as one does that has just joined.
    cell.town.living.lock().insert(C, [C].into());
    cell.read_all(C).await;
    let pages = cell.store.page_requests(object_id(1));
    assert!(pages.values().all(|times| *times == 1), "{pages:?}");
    assert_eq!(cell.sum(|stats| &stats.downloads), 0);
    assert!(caches.iter().all(|cache| cache.stats().downloads.get() > 0));
}

#[tokio::test(start_paused = true)]
async fn the_other_cache_takes_over_from_one_that_is_gone() {
    for way in [Way::Broken, Way::Silent] {
        let cell = Cell::new(&[A, B]).await;
        cell.add_cache(X, cell.store.clone(), CELL);
        let other = cell.add_cache(Y, cell.store.clone(), CELL);
        cell.town.ways.lock().insert(X, way);
        let began = Instant::now();
        tokio::join!(cell.read_all(A), cell.read_all(B));
        assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
        assert_eq!(other.stats().downloaded_bytes.get(), OBJECT_LEN);
        assert_eq!(cell.sum(|stats| &stats.downloads), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cache_that_lacks_an_object_fails_no_read_and_is_left_out_for_a_while() {
    let cell = Cell::new(&[A]).await;
    cell.add_cache(X, TestStore::new(), CELL);
    cell.read_all(A).await;
    assert_eq!(cell.town.calls.load(Relaxed), 1);
    let distrusted = cell.cache(A).distrusted();
    assert!(
        matches!(&distrusted[..], [(X, why)] if why.contains("lacks segments/")),
        "{distrusted:?}"
    );
    tokio::time::advance(DISTRUSTED_FOR).await;
    assert!(cell.cache(A).distrusted().is_empty());
}

#[tokio::test(start_paused = true)]
async fn pages_of_another_cell_are_not_taken() {
    let cell = Cell::new(&[A]).await;
    let foreign = TestStore::new();
    let same_key = Payload::from(Bytes::from(vec![9; OBJECT_LEN as usize]));
    foreign
        .create(&object_id(1).to_string(), &same_key)
        .await
        .unwrap();
    cell.add_cache(X, foreign, CELL + 1);
    cell.read_all(A).await;
    assert_eq!(cell.town.calls.load(Relaxed), 1);
    assert_eq!(cell.sum(|stats| &stats.zone_distrusted), 1);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_keeps_no_pages_still_gets_past_a_bad_copy() {
    let cell = Cell::new(&[A]).await;
    let cache = cell.add_cache(X, cell.store.clone(), CELL);
    let key = PageKey {
        object: object_id(1),
        page: 0,
    };
    cache.kept.put(key, vec![9; PAGE_BYTES as usize].into()).await;
    let options = PageCacheOptions {
        capacity_bytes: 0,
        ..PageCacheOptions::default()
    };
    let at = At {
        here: A,
        town: cell.town.clone(),
    };
    let node = PageCache::in_zone(cell.store.clone(), &options, Arc::new(at));
    let seen = node.pages(key.object, OBJECT_LEN, 0..1).await.unwrap().remove(0);
    assert!(seen != cell.written(0));
    node.forget(key.object, 0, &seen).await;
    assert!(node.pages(key.object, OBJECT_LEN, 0..1).await.unwrap()[0] == cell.written(0));
}

#[tokio::test(start_paused = true)]
async fn nodes_share_among_themselves_while_their_only_cache_is_left_out() {
    let cell = Cell::new(&[A, B]).await;
    cell.add_cache(X, TestStore::new(), CELL);
    cell.read_all(A).await;
    cell.read_all(B).await;
    // Each node finds out with its first page.
    assert!(cell.sum(|stats| &stats.downloaded_bytes) <= OBJECT_LEN + 2 * PAGE_BYTES);
}

#[tokio::test(start_paused = true)]
async fn bad_copies_count_although_they_were_evicted() {
    let cell = Cell::new(&[A]).await;
    let damaged = TestStore::new();
    let payload = Payload::from(cell.content.clone());
    damaged.create(&object_id(1).to_string(), &payload).await.unwrap();
    damaged.flip(object_id(1), 7).await;
    cell.add_cache(X, damaged, CELL);
    let key = PageKey {
        object: object_id(1),
        page: 0,
    };
    for _ in 0..DISTRUSTED_AFTER {
        let seen = cell.read(A, 0..1).await.unwrap().remove(0);
        assert!(seen != cell.written(0));
        cell.cache(A).kept.forget(key, |_| true).await;
        cell.cache(A).forget(key.object, 0, &seen).await;
    }
    assert!(cell.read(A, 0..1).await.unwrap()[0] == cell.written(0));
}
