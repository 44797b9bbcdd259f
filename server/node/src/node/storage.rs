//! What all channels and readers of a node share between them and its stores.

use std::sync::Arc;

use millrace_server_channel::chunk_reader::ChunkReader;
use millrace_server_channel::claims::{Claims, VoterClaims};
use millrace_server_channel::flusher::Flusher;
use millrace_server_channel::gc::{Garbage, GarbageCollector};
use millrace_server_segments::cache::zone::ZonePeers;
use millrace_server_segments::cache::{PageCache, PageCacheOptions};
use millrace_server_segments::reader::SegmentReader;
use millrace_server_stores::stores::Stores;

use crate::config::{ExpressZone, MetadataMode};
use crate::node::NodeContext;

#[derive(Clone)]
pub struct Storage {
    /// Shows whether a copy of the data directory was used since.
    pub claims: Claims,
    pub flusher: Flusher,
    pub garbage: Garbage,
    pub cache: Arc<PageCache>,
    pub chunks: Arc<ChunkReader>,
    pub segments: Arc<SegmentReader>,
}

impl Storage {
    /// The garbage collector is to be run. There are `cache_peers` in a cluster.
    pub fn new(
        stores: &Stores,
        cache_peers: Option<ZonePeers>,
        context: &NodeContext,
    ) -> (Self, GarbageCollector) {
        let (config, wals, to) = (&context.config, &stores.wals, &stores.segments);
        let options = PageCacheOptions {
            capacity_bytes: config.cache_bytes as u64,
            downloads_max: config.memory.buffers.downloads,
            caches_written: config.caches_written,
        };
        let cache = match cache_peers {
            Some(peers) => PageCache::in_zone(to.store.clone(), &options, Arc::new(peers)),
            None => PageCache::new(to.store.clone(), &options),
        };
        let (clock, meta) = (context.clock.clone(), context.meta.clone());
        let mut claims = match (config.metadata, &config.data_dir) {
            (MetadataMode::Disk, Some(data_dir)) if !context.role.is_transient() => {
                Claims::new(context.node, data_dir.clone(), context.env.clone(), wals.clone())
                    .with_metadata(context.meta.clone())
            }
            _ => Claims::not_needed(),
        };
        if context.in_cluster {
            claims = claims.with_voters(VoterClaims::new(meta.clone()));
        }
        let (garbage, collector) = Garbage::new(wals.clone(), claims.clone(), config.trims.readers);
        let (footers, pieces) = (config.footer_cache_bytes, config.chunk_cache_bytes);
        let ahead = config.read_ahead_bytes;
        let mut chunks = ChunkReader::new(wals.clone(), footers, pieces, ahead);
        if let Some(zone) = cache.zone_chunks() {
            // A node's disk is no farther than the node that would look after its chunks, and bills no request.
            let mut places = config.express.iter().flat_map(|express| &express.zones);
            chunks = chunks.in_zone(zone, places.all(|place| matches!(place, ExpressZone::Url(_))));
        }
        let storage = Self {
            flusher: Flusher::new(clock, meta, wals.clone(), to.clone(), cache.clone()),
            claims,
            garbage,
            chunks: Arc::new(chunks),
            segments: Arc::new(SegmentReader::new(cache.clone(), ahead)),
            cache,
        };
        (storage, collector)
    }
}
