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
/// Rounds after which such a stream is read again if it has changed at all. Compaction can make it worth a manifest.
const PASSED_ROUNDS: u64 = 10;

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
    /// Streams that had nothing to pack, with their number of rows and the number of the round.
    passed: HashMap<StreamId, (u64, u64)>,
    round: u64,
    long: LongStreams,
}

#[async_trait]
impl BackgroundTask for Packing {
    const NAME: &'static str = "manifests";

    async fn wait(&mut self) {
        sleep(self.interval).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        self.round += 1;
        let share = Crew::read(&self.chains.meta.state())?.share(Task::Manifests, self.node);
        for id in self.long.pending(share.as_slice()).await? {
            let stream = self.chains.meta.state().stream_by_id(id)?;
            let Some(stream) = stream else {
                self.long.done(id);
                continue;
            };
            tokio::task::coop::consume_budget().await;
            if self.was_just_passed(&stream) {
                continue;
            }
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
            round: 0,
        }
    }

    /// Number of newest rows that are not packed, because they may still be compacted.
    fn kept(&self) -> usize {
        self.rows / KEPT_PART
    }

    /// Whether the stream had nothing to pack a few rounds ago, and has hardly grown since.
    fn was_just_passed(&self, stream: &StreamRecord) -> bool {
        self.passed.get(&stream.id).is_some_and(|(rows, round)| {
            let has_grown = stream.segments.is_none_or(|now| now >= rows + self.kept() as u64);
            !has_grown && self.round < round + PASSED_ROUNDS
        })
    }

    /// Returns whether nothing is left to do until the stream changes.
    async fn look_at(&mut self, stream: &StreamRecord) -> Result<bool, ChainError> {
        let enough = (self.rows + self.kept()) as u64;
        if stream.deletion.is_some() || stream.segments.is_some_and(|rows| rows < enough) {
            return Ok(true);
        }
        let mut is_erasing = false;
        while let Some(segments) = self.chosen(stream, &mut is_erasing)?
            && self.pack(stream, &segments).await?
        {}
        if is_erasing || self.channels.owned_epochs().is_empty() {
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
            self.passed.insert(stream.id, (rows, self.round));
        }
        Ok(true)
    }

    /// Writes one manifest. Returns whether any segments were packed.
    async fn pack(&mut self, stream: &StreamRecord, segments: &[PackedSegment]) -> Result<bool, ChainError> {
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
            let packed = self.chains.pack(name, attempt, stream.id, segments).await?;
            return Ok(packed > 0);
        }
        Ok(false)
    }

    /// The oldest segments that are worth a manifest. Sets `is_erasing` if erasure needs the rows of some.
    fn chosen(
        &self,
        stream: &StreamRecord,
        is_erasing: &mut bool,
    ) -> Result<Option<Vec<PackedSegment>>, StoreError> {
        let state = self.chains.meta.state();
        for (mut first_seq, enough) in self.unpacked(stream)? {
            for _ in 0..PLACES {
                let mut segments = state.packable(stream.id, first_seq, enough.max(self.rows))?;
                if segments.len() < enough {
                    break;
                }
                segments.truncate(self.rows);
                first_seq = segments.last().map_or(first_seq, |last| last.row.place.end_seq);
                if are_worth_it(&segments) {
                    if !self.is_any_due(&segments)? {
                        return Ok(Some(segments));
                    }
                    *is_erasing = true;
                }
            }
        }
        Ok(None)
    }

    fn is_any_due(&self, segments: &[PackedSegment]) -> Result<bool, StoreError> {
        let state = self.chains.meta.state();
        segments.iter().try_fold(false, |any, it| {
            Ok(any || state.is_due_for_erasure(it.row.object)?)
        })
    }

    /// Where each series of segments begins, and how many it needs to be packed. Erasure leaves some between manifests.
    fn unpacked(&self, stream: &StreamRecord) -> Result<Vec<(SeqNum, usize)>, StoreError> {
        let state = self.chains.meta.state();
        let (mut from_seq, mut first, mut series) = (stream.unpacked_through, None, Vec::new());
        loop {
            let links = state.chain(stream.id, from_seq, LINKS)?;
            for link in &links {
                match link {
                    ChainLink::Segment(segment) => first = first.or(Some(segment.row.place.first_seq)),
                    ChainLink::Index(_) => {
                        series.extend(first.take().map(|first| (first, self.kept().max(2))));
                    }
                }
            }
            match links.last() {
                Some(last) if links.len() == LINKS => from_seq = last.end_seq(),
                _ => break,
            }
        }
        series.extend(first.map(|first| (first, self.rows + self.kept())));
        Ok(series)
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
    use crate::erasure::tests::{mark, request};
    use millrace_server_stores::fixture::{Fixture, NODE, STREAM};

    #[tokio::test]
    async fn the_first_segment_is_found_behind_several_pages_of_manifests() {
        let fixture = Fixture::new().await;
        fixture.flush_and_pack_three().await;
        let meta = &fixture.cell.meta;
        let channels = Channels::new(NODE, meta.clone(), None);
        let packing = Packing::new(NODE, channels, fixture.chains(), 2, Duration::ZERO);
        let stream = meta.state().stream_by_id(STREAM).unwrap().unwrap();
        assert_eq!(packing.unpacked(&stream).unwrap(), [(6, 2)]);
    }

    #[tokio::test]
    async fn a_stream_that_had_nothing_to_pack_is_read_again_without_growing() {
        let fixture = Fixture::new().await;
        for slot in 1..=5 {
            fixture.flush(1, slot).await;
        }
        let channels = Channels::new(NODE, fixture.cell.meta.clone(), None);
        let mut packing = Packing::new(NODE, channels, fixture.chains(), 4, Duration::ZERO);
        // It had more rows before a compaction.
        packing.passed.insert(STREAM, (8, 0));
        for number in 1..=PASSED_ROUNDS {
            let round = Round::default();
            packing.run(&round).await.unwrap();
            // Without a channel, a stream that was read stays in the backlog.
            assert_eq!(round.finish(), (u64::from(number == PASSED_ROUNDS), None));
        }
    }

    #[tokio::test]
    async fn a_gap_between_manifests_is_packed_again_unless_it_is_due_for_erasure() {
        for is_due in [false, true] {
            let fixture = Fixture::new().await;
            let [_, middle, _] = fixture.flush_and_pack_three().await;
            let (meta, chains) = (&fixture.cell.meta, fixture.chains());
            request(&fixture).await;
            let manifest = chains
                .read(&meta.state().manifest(middle).unwrap().unwrap())
                .await
                .unwrap();
            chains.unpack(manifest.clone(), true).await.unwrap();
            mark(&fixture, vec![manifest.entries[1].row.object]).await;
            if is_due {
                request(&fixture).await;
            }
            let packing = Packing::new(
                NODE,
                Channels::new(NODE, meta.clone(), None),
                chains,
                2,
                Duration::ZERO,
            );
            let (stream, mut is_erasing) = (meta.state().stream_by_id(STREAM).unwrap().unwrap(), false);
            let chosen = packing.chosen(&stream, &mut is_erasing).unwrap();
            assert_eq!(
                (chosen, is_erasing),
                ((!is_due).then_some(manifest.entries), is_due)
            );
        }
    }
}
