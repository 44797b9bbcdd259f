//! The metrics of the node, for Prometheus. The parts of the node count for themselves; this module reads their
//! counters when it is asked.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use millrace_raft::group::{Meta, Role};
use millrace_wal::LatencySnapshot;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::busy::Busy;
use super::{exposition, space, wal, zones};
use crate::channel::admission::Budget;
use crate::channel::chunk_reader::{ChunkCacheStats, ChunkReader};
use crate::channel::stats::ChannelStats;
use crate::channel::wals::Wals;
use crate::frontend::web::Exposition;
use crate::lifecycle::Lifecycle;
use crate::lifecycle::condition::RULES;
use crate::peer::channels::Channels;
use crate::segments::cache::{CacheStats, PageCache};
use crate::space::Space;
use crate::traces::Tracer;
use crate::zones::express::ExpressZones;

/// The parts of the node with counters.
pub struct Sources {
    pub channels: Channels,
    pub wals: Wals,
    /// `None` without Express.
    pub express: Option<ExpressZones>,
    pub cache: Arc<PageCache>,
    pub chunks: Arc<ChunkReader>,
    pub meta: Meta,
    pub lifecycle: Lifecycle,
    pub append_room: Arc<Budget>,
    pub tracer: Tracer,
    pub space: Space,
}

/// The registry of a node.
pub struct Metrics {
    registry: Registry,
}

impl Metrics {
    pub fn new(sources: Sources) -> Self {
        let mut registry = Registry::with_prefix("millrace");
        registry.register_collector(Box::new(NodeCollector(sources, Busy::new())));
        Self { registry }
    }

    pub fn render(&self, exposition: Exposition) -> String {
        let mut text = String::new();
        // Writing to a string does not fail.
        encode(&mut text, &self.registry).expect("metrics encode as text");
        match exposition {
            Exposition::OpenMetrics => text,
            Exposition::Prometheus => exposition::for_prometheus(&text),
        }
    }
}

struct NodeCollector(Sources, Busy);

impl fmt::Debug for NodeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeCollector")
    }
}

type Field = fn(&ChannelStats) -> &AtomicU64;

/// Name, help and source of each counter of the channels, summed over them.
const CHANNEL_COUNTERS: &[(&str, &str, Field)] = &[
    (
        "channel_appends",
        "Append batches received by channels, including rejected batches",
        |s| &s.appends,
    ),
    (
        "channel_records",
        "Records in append batches received by channels, including rejected batches",
        |s| &s.records,
    ),
    (
        "channel_metered_bytes",
        "Metered bytes in append batches received by channels, including rejected batches",
        |s| &s.metered_bytes,
    ),
    (
        "wal_chunks_submitted",
        "Chunks submitted to the WAL writer",
        |s| &s.chunks,
    ),
    (
        "wal_chunk_submitted_bytes",
        "Bytes of chunks submitted to the WAL writer",
        |s| &s.chunk_bytes,
    ),
    (
        "wal_chunk_retries",
        "Failed WAL chunk writes that were retried",
        |s| &s.chunk_retries,
    ),
    ("flushes", "Committed channel flushes", |s| &s.flushes),
    ("flushed_chunks", "WAL chunks flushed to segments", |s| {
        &s.chunks_flushed
    }),
    ("reads_in_memory", "Reads served from channel memory", |s| {
        &s.reads_in_memory
    }),
    (
        "reads_of_chunks",
        "Reads directed to WAL chunks because the records were no longer in memory and not yet in segments",
        |s| &s.reads_of_chunks,
    ),
    ("reads_of_segments", "Reads directed to segments", |s| {
        &s.reads_of_segments
    }),
];

type CacheField = fn(&CacheStats) -> &AtomicU64;

/// The same for the cache of segments.
const CACHE_COUNTERS: &[(&str, &str, CacheField)] = &[
    ("cache_hits", "Page cache hits", |s| &s.hits),
    ("cache_hit_bytes", "Bytes served from the page cache", |s| {
        &s.hit_bytes
    }),
    (
        "cache_misses",
        "Page cache misses: pages that a reader had to wait for",
        |s| &s.misses,
    ),
    (
        "cache_downloads",
        "Successful page cache downloads from the store, each of one or more pages",
        |s| &s.downloads,
    ),
    (
        "cache_downloaded_bytes",
        "Bytes downloaded from the store into the page cache",
        |s| &s.downloaded_bytes,
    ),
    ("cache_failures", "Failed page requests to the store", |s| {
        &s.failures
    }),
    (
        "cache_hedges",
        "Hedged page requests: slow requests that were sent a second time",
        |s| &s.hedges,
    ),
    (
        "cache_breaker_opens",
        "Times the page cache's circuit breaker opened and paused requests to the store",
        |s| &s.breaker_opens,
    ),
    (
        "cache_forgotten",
        "Pages dropped from the page cache because a frame failed verification",
        |s| &s.forgotten,
    ),
    (
        "cache_zone_hits",
        "Pages received from other nodes in the same availability zone",
        |s| &s.zone_hits,
    ),
    (
        "cache_zone_hit_bytes",
        "Bytes of pages received from other nodes in the same availability zone",
        |s| &s.zone_hit_bytes,
    ),
    (
        "cache_zone_misses",
        "Pages assigned to another node in the availability zone that this node read from the store instead",
        |s| &s.zone_misses,
    ),
    (
        "cache_zone_passed_over",
        "Times a node responsible for a page was skipped because it was busy or unresponsive",
        |s| &s.zone_passed_over,
    ),
    (
        "cache_zone_served",
        "Pages served to other nodes in the same availability zone",
        |s| &s.zone_served,
    ),
    (
        "cache_zone_served_bytes",
        "Bytes of pages served to other nodes in the same availability zone",
        |s| &s.zone_served_bytes,
    ),
    (
        "cache_zone_refused",
        "Page requests from other nodes rejected because too many were in flight",
        |s| &s.zone_refused,
    ),
];

type ChunkCacheField = fn(&ChunkCacheStats) -> &AtomicU64;

/// The same for the caches of chunks, which hold records that are not in segments yet.
const CHUNK_CACHE_COUNTERS: &[(&str, &str, ChunkCacheField)] = &[
    (
        "chunk_cache_hits",
        "Chunk cache hits, counted in chunk pieces",
        |s| &s.hits,
    ),
    (
        "chunk_cache_hit_bytes",
        "Bytes served from the chunk cache",
        |s| &s.hit_bytes,
    ),
    (
        "chunk_cache_misses",
        "Chunk cache misses: chunk pieces that a reader had to wait for",
        |s| &s.misses,
    ),
    ("footer_cache_hits", "Chunk footer cache hits", |s| &s.footer_hits),
    (
        "footer_cache_misses",
        "Chunk footer cache misses: footers that a reader had to wait for",
        |s| &s.footer_misses,
    ),
];

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let sources = &self.0;
        for (name, help, field) in CHANNEL_COUNTERS {
            let channels = sources.channels.all_stats();
            let total = channels
                .iter()
                .map(|stats| field(stats).load(Relaxed))
                .sum::<u64>();
            counter(&mut encoder, name, help, total)?;
        }
        for (name, help, field) in CACHE_COUNTERS {
            let total = field(sources.cache.stats()).load(Relaxed);
            counter(&mut encoder, name, help, total)?;
        }
        for (name, help, field) in CHUNK_CACHE_COUNTERS {
            let total = field(sources.chunks.stats()).load(Relaxed);
            counter(&mut encoder, name, help, total)?;
        }
        let kept = sources.cache.kept_bytes();
        gauge(&mut encoder, "cache_bytes", "Bytes held in the page cache", kept)?;
        wal::encode(&mut encoder, &sources.wals)?;
        space::encode(&mut encoder, &sources.space)?;
        if let Some(express) = &sources.express {
            zones::encode(&mut encoder, &express.views())?;
        }
        let group = sources.meta.metrics();
        let help = "Index of the last Raft log entry applied to this node's metadata";
        gauge(&mut encoder, "raft_applied_index", help, group.applied_index)?;
        gauge(
            &mut encoder,
            "raft_term",
            "Current Raft term of the metadata group",
            group.term,
        )?;
        let help = "1 if this node holds a valid lease from a quorum-confirmed leader of the metadata group, otherwise 0";
        gauge(
            &mut encoder,
            "raft_has_leader",
            help,
            u64::from(group.leader.is_some() && sources.channels.may_answer()),
        )?;
        let help = "1 if this node considers itself the leader of the metadata group, otherwise 0";
        gauge(
            &mut encoder,
            "raft_leads",
            help,
            u64::from(group.role == Role::Leader),
        )?;
        let help = "Index of the last entry in this node's Raft log";
        gauge(&mut encoder, "raft_log_index", help, group.last_log_index)?;
        let help = "Channels owned by this node";
        gauge(
            &mut encoder,
            "channels_owned",
            help,
            sources.channels.owned().len() as u64,
        )?;
        let help = "Recent CPU utilization of this process as a fraction of the available CPUs, from 0 to 1";
        let busy = ConstGauge::new(self.1.share());
        busy.encode(encoder.encode_descriptor("busy_ratio", help, None, busy.metric_type())?)?;
        conditions(&mut encoder, &sources.lifecycle)?;
        if let Some(traces) = sources.tracer.stats() {
            let exported = traces.exported.load(Relaxed);
            let help = "Trace spans accepted by the collector";
            counter(&mut encoder, "trace_spans_exported", help, exported)?;
            let dropped = traces.dropped.load(Relaxed);
            let help = "Trace spans dropped because the queue was full or the export failed";
            counter(&mut encoder, "trace_spans_dropped", help, dropped)?;
        }
        let room = &sources.append_room;
        let in_flight = room.bytes().saturating_sub(room.free()) as u64;
        let help = "Bytes of memory held by unacknowledged appends";
        gauge(&mut encoder, "append_in_flight_bytes", help, in_flight)
    }
}

fn conditions(encoder: &mut DescriptorEncoder, lifecycle: &Lifecycle) -> fmt::Result {
    let help = "Active health conditions, named as in /readyz: the number of affected zones, disks or nodes, or 0 \
         if inactive";
    let mut metric = encoder.encode_descriptor("condition", help, None, MetricType::Gauge)?;
    let conditions = lifecycle.conditions();
    for rule in RULES {
        let holding = conditions.iter().filter(|seen| seen.holds && seen.rule == rule);
        let count = i64::try_from(holding.count()).unwrap_or(i64::MAX);
        ConstGauge::new(count).encode(metric.encode_family(&[("name", rule.name)])?)?;
    }
    Ok(())
}

fn counter(encoder: &mut DescriptorEncoder, name: &str, help: &str, value: u64) -> fmt::Result {
    let counter = ConstCounter::new(value);
    counter.encode(encoder.encode_descriptor(name, help, None, counter.metric_type())?)
}

fn gauge(encoder: &mut DescriptorEncoder, name: &str, help: &str, value: u64) -> fmt::Result {
    let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
    gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)
}

/// Upper bounds in seconds, and the number of observations up to each.
pub(super) fn buckets(of: &LatencySnapshot) -> Vec<(f64, u64)> {
    let bucket = |(bound, count): &(Duration, u64)| match *bound {
        Duration::MAX => (f64::INFINITY, *count),
        bound => (bound.as_secs_f64(), *count),
    };
    of.buckets.iter().map(bucket).collect()
}
