//! What compaction and erasure share: the names of new objects, the channels to work on, the pace, and traces.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, Epoch, FlushSeq};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::heir;
use millrace_raft::group::Meta;
use millrace_server_base::traces::WORK;
use millrace_server_segments::compactor::{MergeName, Written};
use tracing::field::Empty;

/// Bytes that are rewritten in a second, so as not to disturb other work.
const BYTES_PER_SECOND: u64 = 64 << 20;

/// The names of a failed attempt are never used again.
pub struct MergeNames {
    meta: Meta,
    /// The last number that was drawn in each channel, and the last attempt under it.
    drawn: BTreeMap<(ChannelId, Epoch), (FlushSeq, u32)>,
}

impl MergeNames {
    pub fn new(meta: Meta) -> Self {
        let drawn = BTreeMap::new();
        Self { meta, drawn }
    }

    /// Draw it before looking up the sources. `None` unless the channel is served in this epoch.
    pub fn next(&mut self, channel: ChannelId, epoch: Epoch) -> Result<Option<MergeName>, StoreError> {
        let Some(seq) = self.next_seq(channel, epoch)? else {
            return Ok(None);
        };
        let drawn = self.drawn.entry((channel, epoch)).or_insert((seq, 0));
        let attempt = if drawn.0 == seq { drawn.1 + 1 } else { 0 };
        *drawn = (seq, attempt);
        Ok(Some(MergeName {
            channel,
            epoch,
            seq,
            attempt,
            read_at_ms: self.meta.state().erasure()?.map(|it| it.clock_ms),
        }))
    }

    /// Whether the last name was not committed. No sweep can delete its objects until its number is.
    pub fn is_open(&self, channel: ChannelId, epoch: Epoch) -> Result<bool, StoreError> {
        match self.drawn.get(&(channel, epoch)) {
            Some((seq, _)) => Ok(self.next_seq(channel, epoch)? == Some(*seq)),
            None => Ok(false),
        }
    }

    fn next_seq(&self, channel: ChannelId, epoch: Epoch) -> Result<Option<FlushSeq>, StoreError> {
        let record = self.meta.state().channel(channel)?;
        let served = record.filter(|record| record.epoch == epoch && record.activated);
        Ok(served.map(|record| FlushSeq(record.merge_seq.0 + 1)))
    }
}

/// The channels whose objects this one compacts: itself, and the retired channels whose heir it is.
pub fn sources(meta: &Meta, channel: ChannelId) -> Result<Vec<ChannelId>, StoreError> {
    let all = meta.state().channels()?;
    let is_source = |source: &ChannelId| {
        *source == channel || (heir(&all, *source) == Some(channel) && !planted(Bug::RetiredWithoutHeir))
    };
    Ok(all
        .iter()
        .map(|record| record.channel)
        .filter(is_source)
        .collect())
}

/// Begins the trace of one compaction, which reads from this many objects.
pub fn trace(kind: &'static str, channel: ChannelId, objects: usize) -> tracing::Span {
    tracing::info_span!(target: WORK, parent: None, "compaction", millrace.kind = kind,
        millrace.channel = i64::from(channel.0), millrace.objects = objects as i64, millrace.bytes = Empty,
        millrace.segments = Empty)
}

pub fn record(span: tracing::Span, written: Written) {
    span.record("millrace.bytes", written.bytes as i64);
    span.record("millrace.segments", i64::from(written.replaced));
}

pub fn pause_after(bytes: u64) -> Duration {
    Duration::from_secs(1).mul_f64(bytes as f64 / BYTES_PER_SECOND as f64)
}
