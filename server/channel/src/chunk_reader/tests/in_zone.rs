//! Chunk readers of one availability zone. Requests go from one's client into the other's service.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use axum::Router;
use millrace_api::id::NodeId;
use millrace_api::segment::SegmentObjectId;
use millrace_server_segments::cache::zone::{CachePeers, CacheService, ChunkAsked, ChunkPart, ChunkSource};
use millrace_server_segments::cache::{PageCache, PageCacheOptions};
use millrace_wal::Chunk;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;

use super::*;
use crate::chunk_reader::zone::{checked_footer, checked_piece};

const CELL: u128 = 0xce11;
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
const CACHE: NodeId = NodeId(100);

#[derive(Default)]
struct Network {
    routers: Mutex<BTreeMap<NodeId, Router>>,
    calls: AtomicUsize,
}

struct At {
    here: NodeId,
    keepers: Arc<[NodeId]>,
    network: Arc<Network>,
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
        self.keepers
            .iter()
            .copied()
            .filter(|node| *node == CACHE)
            .collect()
    }

    fn nodes(&self) -> Arc<[NodeId]> {
        [self.here].into()
    }

    fn keepers(&self) -> Arc<[NodeId]> {
        self.keepers.clone()
    }

    fn chunk_keepers(&self, _: StorageClass) -> Arc<[NodeId]> {
        self.keepers.clone()
    }

    fn writer(&self, _: SegmentObjectId) -> Option<NodeId> {
        None
    }

    async fn call(&self, node: NodeId, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        self.network.calls.fetch_add(1, Relaxed);
        let router = self.network.routers.lock().get(&node).cloned();
        let mut router = router.ok_or_else(|| Status::unavailable("connection refused"))?;
        let answer = Service::call(&mut router, request.map(axum::body::Body::new)).await;
        Ok(answer.unwrap().map(Body::new))
    }
}

fn reader_of(wal: Wal) -> ChunkReader {
    ChunkReader::new(Wals::only(wal), 1 << 20, 16 << 20, 1 << 20)
}

fn wal_of(chunks: &Chunks) -> Wal {
    let zone = Zone::new(chunks.store.clone(), ZoneGen(1));
    Wal::new(vec![zone], 1, WalOptions::default()).unwrap()
}

/// A node that takes these for the keepers of chunks.
fn node(network: &Arc<Network>, here: NodeId, keepers: &[NodeId], wal: Wal) -> Arc<ChunkReader> {
    let at = At {
        here,
        keepers: keepers.into(),
        network: network.clone(),
    };
    let pages = PageCache::in_zone(
        Arc::new(MemoryStore::new()),
        &PageCacheOptions::default(),
        Arc::new(at),
    );
    let reader = Arc::new(reader_of(wal).in_zone(pages.zone_chunks().unwrap(), true));
    let service = CacheService::default();
    service.serve(&pages, reader.clone(), None);
    network.routers.lock().insert(here, service.router());
    reader
}

/// Starts [`CACHE`], which says that it reads the stores of this cell.
fn dedicate(network: &Network, source: Arc<dyn ChunkSource>, cell: u128) {
    let pages = PageCache::dedicated(Arc::new(MemoryStore::new()), &PageCacheOptions::default(), CACHE);
    let service = CacheService::default();
    service.serve(&pages, source, Some(cell));
    network.routers.lock().insert(CACHE, service.router());
}

/// Eight chunks with two frames of [`OURS`] each, around one of another stream.
async fn written(body_len: usize) -> Chunks {
    let mut chunks = Chunks::new(1 << 20);
    for n in 0..8 {
        let frames = [
            frame(OURS, 2 * n, body_len),
            frame(OTHER, n, 10),
            frame(OURS, 2 * n + 1, body_len),
        ];
        chunks.write(frames).await;
    }
    chunks
}

async fn assert_reads(reader: &Arc<ChunkReader>, range: ChunkRange, body_len: usize) {
    let expected: Vec<Frame> = (0..range.end).map(|n| frame(OURS, n, body_len)).collect();
    let frames = timeout(PATIENCE, reader.clone().frames(range).try_concat()).await;
    assert!(frames.expect("the read is stuck").unwrap() == expected);
}

#[tokio::test(start_paused = true)]
async fn readers_on_three_nodes_download_each_footer_and_piece_once() {
    for keepers in [&[A, B, C][..], &[CACHE]] {
        let (chunks, network) = (written(200_000).await, Arc::<Network>::default());
        let (least, most) = (Duration::from_millis(10), Duration::from_millis(20));
        chunks
            .faults
            .add(Rule::new(Fault::Delay { least, most }).op(Op::Get));
        dedicate(&network, Arc::new(reader_of(wal_of(&chunks))), CELL);
        let nodes = [A, B, C].map(|here| node(&network, here, keepers, wal_of(&chunks)));
        let reads = (0..12).map(|reader| assert_reads(&nodes[reader % 3], chunks.range(16), 200_000));
        futures::future::join_all(reads).await;
        assert_eq!(chunks.requests(), (8, 8), "{keepers:?}");
        let downloads: u64 = nodes.iter().map(|node| node.stats().downloads.get()).sum();
        assert_eq!(downloads, if keepers.contains(&CACHE) { 0 } else { 16 });
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_ask_each_other_for_a_chunk_do_not_wait_for_each_other() {
    let (chunks, network) = (written(10).await, Arc::<Network>::default());
    let a = node(&network, A, &[B], wal_of(&chunks));
    let b = node(&network, B, &[A], wal_of(&chunks));
    let began = Instant::now();
    tokio::join!(
        assert_reads(&a, chunks.range(16), 10),
        assert_reads(&b, chunks.range(16), 10)
    );
    assert_eq!(began.elapsed(), Duration::ZERO);
}

/// Gives what a cache over the right store would, with the last byte changed.
struct Flipping(Arc<ChunkReader>);

#[async_trait]
impl ChunkSource for Flipping {
    async fn part(self: Arc<Self>, asked: ChunkAsked) -> Result<Option<Bytes>, String> {
        let mut bytes = self.0.clone().part(asked).await?.unwrap().to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        Ok(Some(bytes.into()))
    }
}

#[tokio::test(start_paused = true)]
async fn a_cache_that_is_wrong_in_any_way_fails_no_read_and_is_soon_left_out() {
    let chunks = written(10).await;
    let source = |chunks: &Chunks| Arc::new(reader_of(wal_of(chunks)));
    let (empty, same_keys) = (Chunks::new(1 << 20), written(11).await);
    let flipping = Arc::new(Flipping(source(&chunks)));
    let wrong: [(&str, Arc<dyn ChunkSource>, u128); 3] = [
        ("empty", source(&empty), CELL),
        ("another cell", source(&same_keys), CELL + 1),
        ("corrupt", flipping, CELL),
    ];
    for (what, source, cell) in wrong {
        let network = Arc::<Network>::default();
        dedicate(&network, source, cell);
        let reader = node(&network, A, &[CACHE], wal_of(&chunks));
        assert_reads(&reader, chunks.range(16), 10).await;
        assert_eq!(reader.stats().zone_hits.get(), 0, "{what}");
        let calls = network.calls.load(Relaxed);
        assert!(
            (1..16).contains(&calls),
            "{what}: {calls} of 16 parts were asked for"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_cache_that_is_gone_fails_no_read() {
    let (chunks, network) = (written(10).await, Arc::<Network>::default());
    let reader = node(&network, A, &[CACHE], wal_of(&chunks));
    assert_reads(&reader, chunks.range(16), 10).await;
    assert_eq!(chunks.requests(), (8, 8));
}

fn chunk_at(slot: u64, kind: ChunkKind, frames: &[Frame]) -> Chunk {
    let mut builder = ChunkBuilder::new();
    for frame in frames {
        builder.push(frame.clone());
    }
    builder.finish(ChunkMeta {
        id: Chunks::id(slot),
        kind,
        nonce: Nonce(1),
    })
}

const SEAL: ChunkKind = ChunkKind::Seal { by: Epoch(5) };

/// Slot 0 is durable although the first store has a seal there. The epoch ends with it: slot 1 reached only the last
/// store, and was sealed in the others.
#[tokio::test(start_paused = true)]
async fn a_seal_hides_no_chunk_and_a_chunk_beyond_the_log_is_not_served() {
    let stores = [0; 3].map(|_| Arc::new(MemoryStore::new()));
    for (slot, seals) in [(0, 1), (1, 2)] {
        let chunk = chunk_at(slot, ChunkKind::Chunk, &[frame(OURS, slot, 10)]);
        let seal = chunk_at(slot, SEAL, &[]);
        for (at, store) in stores.iter().enumerate() {
            let payload = if at < seals { &seal.payload } else { &chunk.payload };
            store.create(&Chunks::id(slot).key(), payload).await.unwrap();
        }
    }
    let zones = (1..)
        .zip(&stores)
        .map(|(zone_gen, store)| Zone::new(store.clone(), ZoneGen(zone_gen)));
    let wal = Wal::new(zones.collect(), 2, WalOptions::default()).unwrap();
    let (network, cache) = (Arc::<Network>::default(), Arc::new(reader_of(wal.clone())));
    dedicate(&network, cache.clone(), CELL);
    let beyond = ChunkAsked {
        chunk: Chunks::id(1),
        class: StorageClass::Standard,
        part: ChunkPart::Footer,
    };
    assert!(
        cache.part(beyond).await.unwrap().is_some(),
        "the cache has it in memory"
    );

    let reader = node(&network, A, &[CACHE], wal);
    let mut log = Chunks::new(1 << 20);
    log.written = 1;
    let frames: Vec<Frame> = reader.clone().frames(log.range(2)).try_concat().await.unwrap();
    assert_eq!(frames, [frame(OURS, 0, 10)]);
    assert_eq!(reader.stats().downloads.get(), 0);
}

#[test]
fn valid_bytes_of_something_else_are_refused() {
    let frames = [frame(OURS, 0, 10), frame(OURS, 1, 10)];
    let footer = chunk_at(0, ChunkKind::Chunk, &frames).index;
    assert_eq!(
        checked_footer(Chunks::id(0), &footer.encode()),
        Ok(footer.clone())
    );
    assert!(checked_footer(Chunks::id(1), &footer.encode()).is_err());
    assert!(checked_footer(Chunks::id(0), &chunk_at(0, SEAL, &[]).index.encode()).is_err());

    let piece = pieces_of(Chunks::id(0), &footer, (OURS, STREAMLET), None).remove(0);
    let passes = |sent: &[&Frame]| {
        let bytes: Vec<u8> = sent.iter().flat_map(|frame| frame.bytes.to_vec()).collect();
        checked_piece(&piece, bytes.into()).is_ok()
    };
    let ([first, second], other) = (&frames, frame(OURS, 1, 11));
    assert!(passes(&[first, second]));
    assert!(!passes(&[first]) && !passes(&[second, first]));
    assert!(!passes(&[first, &other]) && !passes(&[first, second, second]));
}
