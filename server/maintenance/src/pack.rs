//! Packs segments into manifests: when a stream has many segments, the rows of the oldest go into an object in the
//! store. So the metadata stay small, however long the stream is. See [`millrace_server_segments::manifest`].
//!
//! The nodes that own a channel share the streams, because each writes manifests under the names of one. A node
//! reads all streams of its share when it gets that share, and afterwards only long streams that have changed.

use std::collections::HashMap;
use std::time::Duration;

use async_trait::async_trait;
use millrace_api::id::{ChannelId, Epoch, FlushSeq, NodeId, StreamId};
use millrace_api::position::SeqNum;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{ChainLink, PackedSegment, StreamRecord};
use millrace_raft::error::MetaError;
use millrace_server_base::config::Task;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_segments::manifest::{ChainError, Chains};
use tokio::time::sleep;

use super::long_streams::LongStreams;
use super::share::Crew;
use crate::runner::{BackgroundTask, Round, RoundResult};

/// Rows of a stream that are read at a time.
const LINKS: usize = if cfg!(test) { 2 } else { 1000 };
/// Segments are packed only if they fill a quarter of their objects or more: one part in so many. Emptier objects are
/// left to the compactor, which cannot rewrite packed segments.
const OWN_PART_MIN: u64 = 4;
/// The newest rows are not packed: one part in so many of a manifest.
const KEPT_PART: usize = 4;
/// Places in one stream that are tried for segments to pack.
const PLACES: usize = 4;
/// Streams that are remembered because they had nothing to pack.
const PASSED_MAX: usize = 100_000;

/// The packing on this node, for the streams of its share.
pub struct Packing {
    node: NodeId,
    channels: Channels,
    chains: Chains,
    /// Segments of one manifest.
    rows: usize,
    /// Time between two rounds.
    interval: Duration,
    /// The last number of a manifest in each channel, and the number of attempts under it. The names of a failed
    /// attempt are never used again.
    begun: HashMap<(ChannelId, Epoch), (FlushSeq, u32)>,
    /// Streams that had nothing to pack, and their number of rows then.
    passed: HashMap<StreamId, u64>,
    long: LongStreams,
}

#[async_trait]
impl BackgroundTask for Packing {
    const NAME: &'static str = "manifests";

    async fn wait(&mut self) {
        sleep(self.interval).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let shares = Crew::read(&self.chains.meta.state())?.shares(Task::Manifests, self.node);
        for id in self.long.pending(&shares).await? {
            let stream = self.chains.meta.state().stream_by_id(id)?;
            let Some(stream) = stream else {
                self.long.done(id);
                continue;
            };
            match self.look_at(&stream).await {
                Ok(true) => self.long.done(id),
                Ok(false) => round.postpone(1),
                Err(ChainError::Meta(error)) if !matches!(error, MetaError::Refused(_)) => {
                    return Err(error.into());
                }
                Err(error) => {
                    tracing::warn!(stream = %stream.name, %error, "failed to pack the segments of a stream");
                    round.fail(1, format_args!("stream {id}: {error}"));
                }
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }
}

impl Packing {
    pub fn new(node: NodeId, channels: Channels, chains: Chains, rows: usize, interval: Duration) -> Self {
        Self {
            node,
            channels,
            long: LongStreams::new(chains.meta.clone(), (rows + rows / KEPT_PART) as u64),
            chains,
            rows,
            interval,
            begun: HashMap::new(),
            passed: HashMap::new(),
        }
    }

    /// Number of newest rows that are not packed, because they may still be compacted.
    fn kept(&self) -> usize {
        self.rows / KEPT_PART
    }

    /// Returns whether nothing is left to do until the stream changes.
    async fn look_at(&mut self, stream: &StreamRecord) -> Result<bool, ChainError> {
        let enough = (self.rows + self.kept()) as u64;
        let rows = stream.segments.unwrap_or(u64::MAX);
        let again = self
            .passed
            .get(&stream.id)
            .map_or(0, |before| before + self.kept() as u64);
        if stream.deletion.is_some() || rows < enough.max(again) {
            return Ok(true);
        }
        while self.pack(stream).await? {}
        if self.channels.owned_epochs().is_empty() {
            // It may have had something to pack.
            return Ok(false);
        }
        if self.passed.len() >= PASSED_MAX {
            self.passed.clear();
        }
        let state = self.chains.meta.state();
        if let Some(StreamRecord {
            segments: Some(rows), ..
        }) = state.stream_by_id(stream.id)?
        {
            self.passed.insert(stream.id, rows);
        }
        Ok(true)
    }

    /// Writes one manifest. Returns whether any segments were packed.
    async fn pack(&mut self, stream: &StreamRecord) -> Result<bool, ChainError> {
        let Some(segments) = self.chosen(stream)? else {
            return Ok(false);
        };
        for (channel, epoch) in self.channels.owned_epochs() {
            let record = self.chains.meta.state().channel(channel)?;
            let Some(record) = record.filter(|it| it.epoch == epoch && it.activated) else {
                continue;
            };
            let seq = FlushSeq(record.pack_seq.0 + 1);
            let begun = self.begun.entry((channel, epoch)).or_insert((seq, 0));
            let attempt = if begun.0 == seq { begun.1 + 1 } else { 0 };
            *begun = (seq, attempt);
            let name = (channel, epoch, seq);
            let packed = self.chains.pack(name, attempt, stream.id, &segments).await?;
            return Ok(packed > 0);
        }
        Ok(false)
    }

    /// The oldest segments that are worth a manifest.
    fn chosen(&self, stream: &StreamRecord) -> Result<Option<Vec<PackedSegment>>, StoreError> {
        let state = self.chains.meta.state();
        let mut first_seq = match self.first_segment(stream)? {
            Some(first_seq) => first_seq,
            None => return Ok(None),
        };
        for _ in 0..PLACES {
            let enough = self.rows + self.kept();
            let mut segments = state.packable(stream.id, first_seq, enough)?;
            if segments.len() < enough {
                return Ok(None);
            }
            segments.truncate(self.rows);
            if are_worth_it(&segments) {
                return Ok(Some(segments));
            }
            first_seq = segments.last().map_or(first_seq, |last| last.row.place.end_seq);
        }
        Ok(None)
    }

    /// The beginning of the segments behind the last manifest.
    fn first_segment(&self, stream: &StreamRecord) -> Result<Option<SeqNum>, StoreError> {
        let state = self.chains.meta.state();
        let mut from_seq = stream.unpacked_through;
        let mut first = None;
        loop {
            let links = state.chain(stream.id, from_seq, LINKS)?;
            for link in &links {
                match link {
                    ChainLink::Segment(segment) => first = first.or(Some(segment.row.place.first_seq)),
                    ChainLink::Index(_) => first = None,
                }
            }
            match links.last() {
                Some(last) if links.len() == LINKS => from_seq = last.end_seq(),
                _ => return Ok(first),
            }
        }
    }
}

/// Whether they fill enough of their objects: see [`OWN_PART_MIN`].
fn are_worth_it(segments: &[PackedSegment]) -> bool {
    let own: u64 = segments.iter().map(|packed| packed.row.place.bytes()).sum();
    let objects: HashMap<SegmentObjectId, u64> = segments
        .iter()
        .map(|packed| (packed.row.object, packed.object_len))
        .collect();
    objects.values().sum::<u64>() <= own.saturating_mul(OWN_PART_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_server_stores::fixture::{Fixture, NODE, STREAM};

    #[tokio::test]
    async fn the_first_segment_is_found_behind_several_pages_of_manifests() {
        let fixture = Fixture::new().await;
        fixture.flush_and_pack_three().await;
        let meta = &fixture.cell.meta;
        let channels = Channels::new(NODE, meta.clone(), None);
        let packing = Packing::new(NODE, channels, fixture.chains(), 2, Duration::ZERO);
        let stream = meta.state().stream_by_id(STREAM).unwrap().unwrap();
        assert_eq!(packing.first_segment(&stream).unwrap(), Some(6));
    }
}
