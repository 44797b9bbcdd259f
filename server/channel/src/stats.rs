//! Counters of one channel, written by its task. Metrics are their sums, so that channels share no counter.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use millrace_api::batch::AppendBatch;
use millrace_api::id::ChannelId;
use millrace_server_base::metrics::{Counter, Registry};
use parking_lot::Mutex;

use super::flush::FlushKind;
use super::loads::Loads;
use super::message::ReadReply;

#[derive(Debug, Default)]
pub struct ChannelStats {
    pub appends: Counter,
    pub records: Counter,
    pub metered_bytes: Counter,
    pub chunks: Counter,
    pub chunk_bytes: Counter,
    pub chunk_retries: Counter,
    pub flushes: Counter,
    pub heavy_flushes: Counter,
    pub own_flushes: Counter,
    /// Chunks whose records are in segments.
    pub chunks_flushed: Counter,
    /// Reads that were answered with frames in memory.
    pub reads_in_memory: Counter,
    /// Reads that were sent to chunks.
    pub reads_of_chunks: Counter,
    /// Reads that were sent to segments.
    pub reads_of_segments: Counter,
    /// Bytes that wait for a flush now. Of use only while the channel is served here.
    pub unflushed_bytes: AtomicU64,
    /// Likewise.
    pub loads: Mutex<Loads>,
}

impl ChannelStats {
    pub fn append_received(&self, batch: &AppendBatch) {
        self.appends.inc_by(batch.appends().into());
        self.records.inc_by(batch.len() as u64);
        self.metered_bytes.inc_by(batch.metered_bytes() as u64);
    }

    pub fn chunk_submitted(&self, bytes: u64) {
        self.chunks.inc();
        self.chunk_bytes.inc_by(bytes);
    }

    pub fn flushed(&self, kind: FlushKind, chunks: usize) {
        self.flushes.inc();
        self.heavy_flushes.inc_by(u64::from(kind == FlushKind::Heavy));
        self.own_flushes.inc_by(u64::from(kind == FlushKind::Own));
        self.chunks_flushed.inc_by(chunks as u64);
    }

    pub fn read_answered(&self, reply: &ReadReply) {
        let of_kind = match reply {
            ReadReply::Frames { .. } => &self.reads_in_memory,
            ReadReply::Chunks { .. } => &self.reads_of_chunks,
            ReadReply::Segments { .. } => &self.reads_of_segments,
            ReadReply::AtTail { .. } => return,
        };
        of_kind.inc();
    }

    pub fn unflushed(&self) -> u64 {
        self.unflushed_bytes.load(Relaxed)
    }

    pub fn set_unflushed(&self, bytes: u64) {
        self.unflushed_bytes.store(bytes, Relaxed);
    }

    pub fn chunk_retried(&self) {
        self.chunk_retries.inc();
    }
}

/// The counters of every channel that this node has ever served, so that their sums never decrease. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct AllStats(Arc<Mutex<BTreeMap<ChannelId, Arc<ChannelStats>>>>);

impl AllStats {
    pub(crate) fn of(&self, channel: ChannelId) -> Arc<ChannelStats> {
        self.0.lock().entry(channel).or_default().clone()
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        let mut metrics = registry.computed(self.clone());
        let help = "Append batches received by channels, including rejected batches";
        metrics.counter("channel_appends", help, |all| all.sum(|s| &s.appends));
        let help = "Records in append batches received by channels, including rejected batches";
        metrics.counter("channel_records", help, |all| all.sum(|s| &s.records));
        let help = "Metered bytes in append batches received by channels, including rejected batches";
        metrics.counter("channel_metered_bytes", help, |all| all.sum(|s| &s.metered_bytes));
        let help = "Chunks submitted to the WAL writer";
        metrics.counter("wal_chunks_submitted", help, |all| all.sum(|s| &s.chunks));
        let help = "Bytes of chunks submitted to the WAL writer";
        metrics.counter("wal_chunk_submitted_bytes", help, |all| {
            all.sum(|s| &s.chunk_bytes)
        });
        let help = "Failed WAL chunk writes that were retried";
        metrics.counter("wal_chunk_retries", help, |all| all.sum(|s| &s.chunk_retries));
        let help = "Committed channel flushes";
        metrics.counter("flushes", help, |all| all.sum(|s| &s.flushes));
        let help =
            "Committed flushes that took only a channel's busiest streams and left its chunks in place";
        metrics.counter("heavy_flushes", help, |all| all.sum(|s| &s.heavy_flushes));
        let help = "Committed flushes that took only streams about to move to another channel, or to end an import or fork";
        metrics.counter("own_flushes", help, |all| all.sum(|s| &s.own_flushes));
        let help = "WAL chunks flushed to segments";
        metrics.counter("flushed_chunks", help, |all| all.sum(|s| &s.chunks_flushed));
        let help = "Reads served from channel memory";
        metrics.counter("reads_in_memory", help, |all| all.sum(|s| &s.reads_in_memory));
        let help = "Reads directed to WAL chunks because the records were no longer in memory and not yet in segments";
        metrics.counter("reads_of_chunks", help, |all| all.sum(|s| &s.reads_of_chunks));
        let help = "Reads directed to segments";
        metrics.counter("reads_of_segments", help, |all| all.sum(|s| &s.reads_of_segments));
    }

    fn sum(&self, counter: fn(&ChannelStats) -> &Counter) -> u64 {
        self.0.lock().values().map(|stats| counter(stats).get()).sum()
    }
}
