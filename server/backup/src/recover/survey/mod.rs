//! Reads what the stores hold beyond the survivor's committed metadata: chunks, and objects that it does not name.

mod chunks;
mod objects;

use std::collections::{BTreeMap, BTreeSet};

use millrace_api::command::StoredCommand;
use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, Epoch, FlushSeq, StreamId};
use millrace_api::position::SeqNum;
use millrace_api::segment::{SEGMENT_PREFIX, SegmentObjectId, SegmentOrigin};
use millrace_metadata::apply::rewrite::ChannelEnd;
use millrace_raft::offline::Survivor;
use millrace_server_stores::EPOCHS_SKIPPED;
use millrace_wal::Frame;
use tokio::time::Instant;

use self::chunks::Missing;
pub use self::chunks::{Batch, Cut, Source, extents};
use self::objects::is_later;
pub use self::objects::{FoundRun, ObjectCache};
use millrace_server_channel::brought::Brought;
use millrace_server_channel::recovery::commands_in;

use super::stores::Reachable;
use super::{Loss, RecoverError, Setup};

pub const CLASSES: [StorageClass; 2] = [StorageClass::Standard, StorageClass::Express];

pub type Commands = Vec<(SeqNum, StoredCommand)>;

#[derive(Default)]
pub struct Survey {
    pub streams: BTreeMap<StreamId, Found>,
    /// Every channel that the metadata or the stores know of.
    pub channels: BTreeMap<ChannelId, ChannelEnd>,
    /// Every segment object and manifest in the stores.
    pub objects: BTreeSet<SegmentObjectId>,
    /// An unknown epoch is in only one of the replica stores that are read. The others may have been replaced since.
    pub may_lack_a_zone: bool,
    pub losses: Vec<Loss>,
    epochs_with_chunks: BTreeSet<(ChannelId, Epoch)>,
}

/// The records of one stream that no committed segment has.
#[derive(Default)]
pub struct Found {
    /// Those of one streamlet are in the order in which they were written.
    pub batches: Vec<Batch>,
    pub runs: Vec<FoundRun>,
    pub cuts: Vec<Cut>,
}

impl Survey {
    pub async fn read(
        setup: &Setup,
        survivor: &Survivor,
        stores: &Reachable,
        cache: &mut ObjectCache,
    ) -> Result<Self, RecoverError> {
        let mut survey = Self::default();
        survey.read_metadata(survivor)?;
        let mut gaps = Vec::new();
        for class in CLASSES {
            let copies = stores.of_class(class);
            let ids = copies.chunk_ids().await?;
            for id in &ids {
                survey.see(id.channel, class, id.epoch);
            }
            for extent in extents(survivor, class, &ids) {
                (setup.progress)(&format!("reading the chunks of channel {}", extent.channel));
                let missing = survey.read_epoch(copies, class, &extent, setup.window).await?;
                gaps.push((extent.channel, extent.epoch, missing));
            }
        }
        // After the chunks: one that was deleted meanwhile is in an object by now.
        (setup.progress)("listing the segment objects");
        let parse = |key: &str| key.parse::<SegmentObjectId>().ok();
        survey.objects = stores.segments().list(SEGMENT_PREFIX, parse).await?;
        survey.see_objects(stores);
        survey.read_objects(setup, survivor, stores, cache).await?;
        survey.judge_gaps(survivor, &gaps)?;
        // Damage is no trim: skipping what it has cost would delete everything before it.
        if survey
            .losses
            .iter()
            .any(|loss| matches!(loss, Loss::Damaged { .. }))
        {
            for run in survey.streams.values_mut().flat_map(|found| &mut found.runs) {
                run.explains_gap = false;
            }
        }
        Ok(survey)
    }

    /// Reports missing chunks that no flush has taken, and channels whose later history has partly been deleted. The
    /// stores can then no longer show every record: one may have been trimmed, or have moved by way of a lost entry.
    fn judge_gaps(
        &mut self,
        survivor: &Survivor,
        gaps: &[(ChannelId, Epoch, Missing)],
    ) -> Result<(), RecoverError> {
        let committed = survivor.committed_channels.iter();
        let committed: BTreeMap<_, _> = committed.map(|it| (it.channel, it)).collect();
        let mut later: BTreeMap<ChannelId, Vec<SegmentObjectId>> = BTreeMap::new();
        for id in self.objects.iter().filter(|id| id.origin == SegmentOrigin::Flush) {
            if is_later(id, committed.get(&id.channel).copied()) {
                later.entry(id.channel).or_default().push(*id);
            }
        }
        let (mut lacking, mut deleted) = (BTreeSet::new(), BTreeSet::new());
        for (channel, epoch, missing) in gaps {
            // The objects of an interrupted recovery are of a much later epoch.
            let epochs = epoch.0..epoch.0.saturating_add(EPOCHS_SKIPPED);
            let mut flushes = later.get(channel).into_iter().flatten();
            match missing {
                Missing::None => {}
                Missing::Oldest if flushes.any(|id| epochs.contains(&id.epoch.0)) => {
                    deleted.insert(*channel);
                }
                Missing::Oldest | Missing::Others => {
                    lacking.insert(*channel);
                }
            }
        }
        self.losses
            .extend(lacking.into_iter().map(|channel| Loss::Chunks { channel }));
        let state = survivor.draft.reader();
        for (channel, flushes) in later {
            let (known, epoch) = state
                .channel(channel)?
                .map_or((0, 0), |it| (it.flush_seq.0, it.epoch.0));
            let lacks_chunks = |id: &SegmentObjectId| {
                id.epoch.0 < epoch + EPOCHS_SKIPPED && !self.epochs_with_chunks.contains(&(channel, id.epoch))
            };
            let numbers: BTreeSet<u64> = flushes
                .iter()
                .map(|id| id.seq.0)
                .filter(|seq| *seq > known)
                .collect();
            let lacks_objects = numbers
                .last()
                .is_some_and(|last| last - known > numbers.len() as u64);
            if lacks_objects || flushes.iter().any(lacks_chunks) {
                deleted.insert(channel);
            }
        }
        self.losses
            .extend(deleted.into_iter().map(|channel| Loss::Flushes { channel }));
        Ok(())
    }

    /// The channels, and the records that moved streams have in their rows.
    fn read_metadata(&mut self, survivor: &Survivor) -> Result<(), RecoverError> {
        let state = survivor.draft.reader();
        for channel in state.channels()? {
            let end = ChannelEnd {
                class: channel.class,
                epoch: channel.epoch,
                flush_seq: channel.flush_seq,
                merge_seq: channel.merge_seq,
                pack_seq: channel.pack_seq,
            };
            self.channels.insert(channel.channel, end);
            for open in state.open_streamlets(channel.channel)? {
                let stream = open.stream;
                let brought = Brought::of_metadata(open.frames, open.forgotten, Instant::now());
                let brought =
                    brought.map_err(|error| RecoverError::Unusable(format!("stream {stream}: {error}")))?;
                for frame in brought.records {
                    let batch = Batch {
                        header: frame.header.clone(),
                        commands: commands(&frame)?,
                        stamp: None,
                        source: Source::Metadata(Box::new(frame)),
                        is_adopted: false,
                        is_in_doubt: false,
                        may_be_late: open.streamlet.0 > survivor.committed,
                    };
                    self.streams.entry(stream).or_default().batches.push(batch);
                }
            }
        }
        Ok(())
    }

    /// Notes an epoch that is in a store. `class` counts only for a channel that is not known yet.
    fn see(&mut self, channel: ChannelId, class: StorageClass, epoch: Epoch) -> &mut ChannelEnd {
        let end = self.channels.entry(channel).or_insert(ChannelEnd {
            class,
            epoch: Epoch(0),
            flush_seq: FlushSeq(0),
            merge_seq: FlushSeq(0),
            pack_seq: FlushSeq(0),
        });
        end.epoch = end.epoch.max(epoch);
        end
    }

    fn see_objects(&mut self, stores: &Reachable) {
        // The chunks of such a channel are in none of the stores that can be read.
        let class = if stores.zones.is_empty() {
            StorageClass::Standard
        } else {
            StorageClass::Express
        };
        let objects = std::mem::take(&mut self.objects);
        for id in &objects {
            let end = self.see(id.channel, class, id.epoch);
            let seq = match id.origin {
                SegmentOrigin::Flush => &mut end.flush_seq,
                SegmentOrigin::Merge => &mut end.merge_seq,
                SegmentOrigin::Index => &mut end.pack_seq,
            };
            *seq = id.seq.max(*seq);
        }
        self.objects = objects;
    }
}

fn commands(frame: &Frame) -> Result<Commands, RecoverError> {
    commands_in(frame).map_err(|error| {
        let (stream, seq_num) = (frame.header.stream, frame.header.first_seq);
        RecoverError::Unusable(format!(
            "the batch at {seq_num} of stream {stream} is invalid: {error}"
        ))
    })
}
