//! Runs the compactor for the channels of this node, and for the retired channels whose heirs they are.
//!
//! ```text
//!  each round, for each channel:   small or mostly dead objects ─► merge   ─┐
//!                                  interleaved objects          ─► sort    ─┼─► new objects, committed each time
//!  then, for streams of the share: mostly trimmed segments      ─► shorten ─┘
//! ```
//!
//! So the metadata of a stream do not grow with its age, and the store does not keep what nobody may read. What to join
//! is decided in [`millrace_server_segments::compactor`]. The [`Eraser`] has its turns between these steps.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use async_trait::async_trait;
use millrace_api::id::{ChannelId, Epoch, StreamId};
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::command::MarkSorted;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::SegmentObjectRecord;
use millrace_server_base::traces::Traced;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_segments::compactor::interleaved::{self, Interleaved, Span};
use millrace_server_segments::compactor::trimmed::MostlyTrimmed;
use millrace_server_segments::compactor::{Compactor, MergeError, Written, choose};
use tokio::time::{Instant, sleep, timeout};

use super::candidates::Candidates;
use super::unreadable::Unreadable;
use crate::erasure::rewrite::Eraser;
use crate::merges::{MergeNames, pause_after, record, sources, trace};
use crate::runner::{BackgroundTask, Round, RoundResult};

/// An object that could not be read is left out for so many rounds at first.
const UNREAD_ROUNDS: u32 = 10;
/// The longest that one channel is compacted in a round.
const TURN: Duration = Duration::from_secs(600);
/// Trimmed segments that are shortened in one round. All other compaction waits meanwhile.
const SHORTENED_MAX: usize = 100;
/// A stream is left alone for so long after its segment was shortened.
const SHORTENED_PAUSE: Duration = Duration::from_secs(3600);

/// The compaction on this node, for the channels that it owns.
pub struct Compaction {
    channels: Channels,
    compactor: Compactor,
    /// Streams of this node's share with a mostly trimmed first segment.
    trimmed: MostlyTrimmed,
    /// Streams whose segment was shortened, and when.
    shortened: HashMap<StreamId, Instant>,
    /// Streams whose segment could not be shortened.
    unshortened: Unreadable<StreamId>,
    /// Time between two rounds.
    interval: Duration,
    names: MergeNames,
    eraser: Eraser,
    candidates: Candidates,
    /// The version of the candidates, and the channels that they came from, when a channel last had nothing to compact.
    settled: HashMap<ChannelId, (u64, Vec<ChannelId>)>,
    /// The streams of interleaved candidates, so that each is read only once.
    interleaved: HashMap<ChannelId, HashMap<SegmentObjectId, Span>>,
    /// Objects that could not be read or rewritten.
    unread: Unreadable,
}

#[async_trait]
impl BackgroundTask for Compaction {
    const NAME: &'static str = "compaction";

    async fn wait(&mut self) {
        let _ = timeout(self.interval, self.eraser.until_due()).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let owned = self.channels.owned_epochs();
        self.eraser.run(&owned, &mut self.names, round).await;
        self.interleaved
            .retain(|channel, _| owned.iter().any(|(id, _)| id == channel));
        self.candidates.forget_unused();
        if self.unread.release(Instant::now()) {
            self.settled.clear();
        }
        self.unshortened.release(Instant::now());
        self.shortened
            .retain(|_, since| since.elapsed() < SHORTENED_PAUSE);
        for (channel, epoch) in &owned {
            if let Err(error) = self.merge(*channel, *epoch, round).await {
                tracing::warn!(%channel, %error, "failed to merge segments; will retry");
                // The next round leaves it out.
                if let Some(object) = error.unread() {
                    self.unread.failed(object, Instant::now(), &error);
                }
                round.fail(0, error);
            }
        }
        if let Err(error) = self.shorten(&owned, round).await {
            tracing::warn!(%error, "failed to compact trimmed segments; will retry");
            round.fail(0, error);
        }
        Ok(self.report_failures(round)?)
    }
}

impl Compaction {
    pub fn new(
        channels: Channels,
        compactor: Compactor,
        trimmed: MostlyTrimmed,
        eraser: Eraser,
        interval: Duration,
    ) -> Self {
        Self {
            names: MergeNames::new(compactor.meta.clone()),
            eraser,
            channels,
            candidates: Candidates::new(compactor.meta.clone(), compactor.small_bytes),
            settled: HashMap::new(),
            compactor,
            trimmed,
            shortened: HashMap::new(),
            unshortened: Unreadable::new(interval),
            interval,
            interleaved: HashMap::new(),
            unread: Unreadable::new(interval.saturating_mul(UNREAD_ROUNDS)),
        }
    }

    fn report_failures(&self, round: &Round) -> Result<(), StoreError> {
        let state = self.compactor.meta.state();
        self.eraser.report_failures(round)?;
        // An object whose pause has ended was retried in this round. A stream is retried only when it is noted again.
        self.unread.report(round, |object| {
            let is_live = state
                .segment_object(object)?
                .is_some_and(|it| it.dead_at_ms.is_none());
            Ok::<_, StoreError>(is_live && self.unread.is_left_out(object))
        })?;
        self.unshortened
            .report(round, |id| match state.stream_by_id(id)? {
                Some(stream) if !self.shortened.contains_key(&id) => self.trimmed.applies_to(&stream, &state),
                _ => Ok(false),
            })
    }

    /// Compacts until nothing is left that pays, or until nothing was replaced: then the same objects would be chosen
    /// again. After [`TURN`], the other channels come first.
    async fn merge(&mut self, channel: ChannelId, epoch: Epoch, round: &Round) -> Result<(), MergeError> {
        let began = Instant::now();
        while began.elapsed() < TURN {
            if self.eraser.is_due() {
                self.eraser
                    .run(&self.channels.owned_epochs(), &mut self.names, round)
                    .await;
            }
            let (small_bytes, room) = (
                self.compactor.small_bytes,
                self.compactor.to.space.room_to_reclaim(),
            );
            let sources = sources(&self.compactor.meta, channel)?;
            let seen = (self.candidates.refresh(&sources, room.is_some())?, sources);
            if room.is_none() && self.settled.get(&channel) == Some(&seen) {
                return Ok(());
            }
            let mut objects = self.candidates.of(&seen.1);
            objects.retain(|it| !self.unread.is_left_out(it.object) && !self.eraser.is_waiting(it.object));
            let chosen = match room {
                Some(room) => choose::within_room(&objects, small_bytes, room),
                None => choose::objects(&objects, small_bytes),
            };
            if let Some(chosen) = chosen {
                let Some(name) = self.names.next(channel, epoch)? else {
                    return Ok(());
                };
                let span = trace("merge", channel, chosen.len());
                let written = self.compactor.merge(name, &chosen).traced(span.clone()).await;
                let written = written.inspect_err(|error| self.back_off(&chosen, error))?;
                record(span, written);
                if written.replaced == 0 {
                    return Ok(());
                }
                sleep(pause_after(written.bytes)).await;
                continue;
            }
            if room.is_some() {
                // Sorting frees nothing, and needs room for a second copy.
                return Ok(());
            }
            let interleaved = self.interleaved(channel, &objects).await?;
            match interleaved::choose(&interleaved) {
                Some(chosen) => {
                    let span = trace("sort", channel, chosen.len());
                    let written = self.sort(channel, epoch, &chosen).traced(span.clone()).await;
                    let written = written.inspect_err(|error| self.back_off(&chosen, error))?;
                    record(span, written);
                }
                None => {
                    self.settled.insert(channel, seen);
                    return Ok(());
                }
            }
        }
        round.postpone(1);
        Ok(())
    }

    /// Leaves the objects of a failed rewrite out for a while. Otherwise each round would choose them again.
    fn back_off(&mut self, chosen: &[SegmentObjectId], error: &MergeError) {
        if matches!(error, MergeError::Store(_) | MergeError::Meta(_)) {
            for object in chosen {
                self.unread.failed(*object, Instant::now(), error);
            }
        }
    }

    /// Rewrites the rest of mostly trimmed segments, under names of a channel that this node owns.
    async fn shorten(&mut self, owned: &[(ChannelId, Epoch)], round: &Round) -> Result<(), MergeError> {
        let mut tried = 0;
        while tried < SHORTENED_MAX
            && let Some((stream, trim)) = self.trimmed.next()
        {
            if self.shortened.contains_key(&stream) || self.unshortened.is_left_out(stream) {
                continue;
            }
            let mut names = owned
                .iter()
                .map(|(channel, epoch)| self.names.next(*channel, *epoch));
            let Some(name) = names.find_map(Result::transpose).transpose()? else {
                return Ok(());
            };
            tried += 1;
            let span = trace("shorten", name.channel, 1);
            match self
                .compactor
                .shorten(name, stream, trim)
                .traced(span.clone())
                .await
            {
                Ok(written) => {
                    self.shortened.insert(stream, Instant::now());
                    record(span, written);
                    sleep(pause_after(written.bytes)).await;
                }
                // It is tried again when the next walk over the streams notes it.
                Err(error @ MergeError::NoRoom(_)) => return Err(error),
                Err(error @ MergeError::Meta(_)) => {
                    self.unshortened.failed(stream, Instant::now(), &error);
                    return Err(error);
                }
                // Other streams do not wait for it.
                Err(error) => {
                    self.unshortened.failed(stream, Instant::now(), &error);
                    tracing::warn!(%stream, %error, "failed to compact a trimmed segment; will retry");
                    round.fail(0, error);
                }
            }
        }
        Ok(())
    }

    /// Interleaved objects that were not sorted yet.
    async fn interleaved(
        &mut self,
        channel: ChannelId,
        objects: &[SegmentObjectRecord],
    ) -> Result<Vec<Interleaved>, MergeError> {
        let small_bytes = self.compactor.small_bytes;
        let is_interleaved = |object: &&SegmentObjectRecord| {
            interleaved::is_interleaved(object, small_bytes) && !self.candidates.is_sorted(object.object)
        };
        let interleaved: Vec<_> = objects.iter().filter(is_interleaved).collect();
        let there: HashSet<_> = interleaved.iter().map(|it| it.object).collect();
        let known = self.interleaved.entry(channel).or_default();
        known.retain(|id, _| there.contains(id));
        let mut found = Vec::new();
        for it in interleaved {
            let object = it.object;
            let span = match known.get(&object) {
                Some(span) => Some(*span),
                None => self.compactor.span(object).await?,
            };
            let Some(span) = span else {
                self.candidates.set_sorted(object);
                continue;
            };
            known.insert(object, span);
            found.push(Interleaved {
                object,
                committed_at_ms: it.committed_at_ms,
                live_runs: it.live_runs,
                live_bytes: it.live_bytes,
                span,
            });
        }
        Ok(found)
    }

    async fn sort(
        &mut self,
        channel: ChannelId,
        epoch: Epoch,
        chosen: &[SegmentObjectId],
    ) -> Result<Written, MergeError> {
        let mut walk = self.compactor.walk(chosen).await?;
        let (mut bytes, mut replaced) = (0, 0u32);
        while let Some(name) = self.names.next(channel, epoch)?
            && let Some(sorted) = self.compactor.sort(name, &mut walk).await?
        {
            bytes += sorted.bytes;
            replaced = replaced.saturating_add(sorted.replaced);
            sleep(pause_after(sorted.bytes)).await;
        }
        tracing::debug!(%channel, objects = chosen.len(), bytes, replaced, "sorted objects by stream");
        let meta = &self.compactor.meta;
        if walk.is_complete() {
            meta.propose(MarkSorted {
                objects: chosen.to_vec(),
            })
            .await?;
        }
        for object in chosen {
            self.candidates.set_sorted(*object);
        }
        Ok(Written { bytes, replaced })
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::config::StreamConfig;
    use millrace_api::id::FlushSeq;
    use millrace_metadata::command::FlushedRecords;
    use millrace_server_segments::compactor::MergeName;
    use millrace_wal::{Frame, ReadRange, ZoneStore};

    use super::*;
    use crate::erasure::tests::{compactor, eraser, scanned};
    use millrace_server_stores::fixture::{CHANNEL, Fixture, NODE, STREAM};

    #[tokio::test]
    async fn the_next_owner_does_not_examine_sorted_objects_again() {
        let (fixture, small_bytes) = (Fixture::new().await, 512);
        let meta = &fixture.cell.meta;
        fixture.finalize().await;
        let streams = fixture.create_streams(1000..1032, StreamConfig::default()).await;
        for first in 0..8 {
            let some: Vec<_> = streams[first..].iter().step_by(8).copied().collect();
            let object = fixture.flush_one_record_each(&some).await;
            fixture
                .store
                .upload(&object.id.to_string(), &object.payload)
                .await
                .unwrap();
        }
        for candidates in [8, 0] {
            let mut compaction = Compaction::new(
                Channels::new(NODE, meta.clone(), None),
                compactor(&fixture, small_bytes),
                MostlyTrimmed::new(0, Duration::ZERO),
                eraser(&fixture, Duration::ZERO),
                Duration::ZERO,
            );
            compaction.candidates.refresh(&[CHANNEL], false).unwrap();
            assert_eq!(compaction.candidates.of(&[CHANNEL]).len(), candidates);
            compaction
                .merge(CHANNEL, fixture.channel().epoch, &Round::default())
                .await
                .unwrap();
        }
    }

    /// The flushes of earlier releases wrote such objects.
    #[tokio::test]
    async fn an_object_with_more_runs_than_a_commit_takes_is_rewritten_in_several() {
        let (fixture, most) = (Fixture::new().await, choose::JOINED_RUNS_MAX);
        let ids = 1 << 20..(1 << 20) + u128::from(most) + 100;
        let streams = fixture.create_streams(ids, StreamConfig::default()).await;
        let old = fixture.flush_one_record_each(&streams).await;
        fixture
            .store
            .upload(&old.id.to_string(), &old.payload)
            .await
            .unwrap();
        let compactor = compactor(&fixture, 1 << 20);
        let mut candidates = Candidates::new(compactor.meta.clone(), compactor.small_bytes);
        for (seq, replaced, next) in [(1, most, Some(vec![old.id])), (2, 100, None)] {
            let name = MergeName {
                channel: CHANNEL,
                epoch: old.id.epoch,
                seq: FlushSeq(seq),
                attempt: 0,
                read_at_ms: None,
            };
            let written = compactor.merge(name, &[old.id]).await.unwrap();
            assert_eq!(u64::from(written.replaced), replaced);
            candidates.refresh(&[CHANNEL], false).unwrap();
            assert_eq!(
                choose::objects(&candidates.of(&[CHANNEL]), compactor.small_bytes),
                next
            );
        }
        fixture
            .store
            .delete(&millrace_wal::unproven(&old.id.to_string()))
            .await
            .unwrap();
        for stream in streams {
            let chain = compactor.meta.state().chain(stream, 0, 1).unwrap();
            let row = &chain[0].segment().unwrap().row;
            let range = ReadRange::Range(row.place.offset..row.place.index_offset());
            let bytes = fixture.store.get(&row.object.to_string(), range).await.unwrap();
            assert_eq!(Frame::decode(&bytes.unwrap()).unwrap().header.stream, stream);
        }
    }

    #[tokio::test]
    async fn an_object_whose_erasure_waits_for_readers_is_not_merged() {
        let fixture = Fixture::new().await;
        let trimmed = fixture.flush_changed(5, 1, |flushed, _| flushed.trim = 2).await;
        for slot in 2..=9 {
            fixture.flush(5, slot).await;
        }
        assert_eq!(scanned(&fixture).await, [trimmed]);
        let (meta, epoch) = (&fixture.cell.meta, fixture.channel().epoch);
        let mut compaction = Compaction::new(
            Channels::new(NODE, meta.clone(), None),
            compactor(&fixture, 1 << 20),
            MostlyTrimmed::new(0, Duration::ZERO),
            Eraser::new(
                compactor(&fixture, 1 << 20),
                fixture.chains(),
                Duration::MAX,
                Duration::from_secs(3600),
                Default::default(),
            ),
            Duration::ZERO,
        );
        let (owned, round) = ([(CHANNEL, epoch)], Round::default());
        compaction.eraser.run(&owned, &mut compaction.names, &round).await;
        compaction.merge(CHANNEL, epoch, &round).await.unwrap();
        let links = meta.state().chain(STREAM, 0, 0).unwrap();
        assert_eq!((links.len(), links[0].object()), (2, trimmed));
    }

    #[tokio::test]
    async fn a_stream_that_could_not_be_shortened_fails_rounds_also_after_its_pause() {
        let fixture = Fixture::new().await;
        let mostly_trimmed = fixture.flush_changed(100, 1, |flushed, objects| {
            if let FlushedRecords::Run(run) = &mut flushed.records {
                run.place.frames_len += 64 << 20;
            }
            objects[0].len += 64 << 20;
            flushed.trim = 99;
        });
        mostly_trimmed.await;
        let mut compaction = Compaction::new(
            Channels::new(NODE, fixture.cell.meta.clone(), None),
            compactor(&fixture, 512),
            MostlyTrimmed::new(0, Duration::ZERO),
            eraser(&fixture, Duration::ZERO),
            Duration::ZERO,
        );
        for _ in 0..2 {
            compaction.unshortened.failed(STREAM, Instant::now(), "corrupt");
        }
        let round = Round::default();
        compaction.run(&round).await.unwrap();
        assert!(!compaction.unshortened.is_left_out(STREAM));
        assert_eq!(round.finish(), (1, Some("corrupt".into())));
    }
}
