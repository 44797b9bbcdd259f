//! Reads the chunks from the committed checkpoints on, also those of epochs and channels that the survivor does not know.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use millrace_api::bug::{Bug, planted};
use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, ChunkSeq, Epoch, StreamletId};
use millrace_api::position::SeqNum;
use millrace_metadata::query::Producers;
use millrace_raft::offline::Survivor;
use millrace_server_channel::cut_mark::CutMark;
use millrace_server_stores::EXPRESS_QUORUM;
use millrace_wal::probe::{self, CopyState, check_chunk};
use millrace_wal::{ChunkId, ChunkKind, DecodedChunk, Frame, FrameHeader, FrameKind, StoreError};

use super::{Commands, Survey, commands};
use crate::recover::stores::Copies;
use crate::recover::{Loss, RecoverError, fence};

/// Slots that are read at a time.
const READS: usize = 16;

/// A frame of records, without its body.
pub struct Batch {
    pub header: FrameHeader,
    pub commands: Commands,
    /// Set on the last frame of an append that named a producer or a `Stream-Seq`.
    pub stamp: Option<Box<Producers>>,
    pub source: Source,
    /// Its chunk repeats one of an earlier epoch.
    pub is_adopted: bool,
    /// It lies behind a write that never finished, or its move may not have completed. Leaving it out is no loss.
    pub is_in_doubt: bool,
    /// Its epoch may have ended before it, or its move may have been overwritten.
    pub may_be_late: bool,
}

/// Where the speculative frames of an offered streamlet continue a stream.
pub struct Cut {
    pub offer: StreamletId,
    pub tail: SeqNum,
    pub mark: CutMark,
}

pub enum Source {
    /// The frame at this index of the chunk.
    Chunk(StorageClass, ChunkId, usize),
    Metadata(Box<Frame>),
}

/// What may count of one epoch.
pub struct Extent {
    pub channel: ChannelId,
    pub epoch: Epoch,
    pub start: u64,
    /// The committed end, if there is one.
    pub end: Option<u64>,
    pub is_known: bool,
    /// The slots with an object, in order, including those before `start`.
    pub slots: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Missing {
    None,
    /// They are deleted after a flush.
    Oldest,
    /// Older ones are still there.
    Others,
}

enum Slot {
    Chunk {
        chunk: DecodedChunk,
        stores: usize,
        has_seal: bool,
    },
    Seal,
    Damaged,
    Empty,
}

impl Extent {
    pub fn id(&self, slot: u64) -> ChunkId {
        ChunkId::new(self.channel, self.epoch, ChunkSeq(slot))
    }
}

/// The epochs of a class that may hold unflushed records, in order of channel and epoch.
pub fn extents(survivor: &Survivor, class: StorageClass, listed: &BTreeSet<ChunkId>) -> Vec<Extent> {
    let mut extents = BTreeMap::new();
    let mut first_epochs = BTreeMap::new();
    let unknown = |channel, epoch| Extent {
        channel,
        epoch,
        start: 0,
        end: None,
        is_known: false,
        slots: Vec::new(),
    };
    for known in survivor
        .committed_channels
        .iter()
        .filter(|known| known.class == class)
    {
        first_epochs.insert(known.channel, known.checkpoint.epoch);
        for (epoch, state) in &known.epochs {
            let extent = Extent {
                start: known.first_slot(*epoch),
                end: state.seal.map(|seal| seal.end.0),
                is_known: true,
                ..unknown(known.channel, *epoch)
            };
            extents.insert((known.channel, *epoch), extent);
        }
    }
    for id in listed {
        if first_epochs
            .get(&id.channel)
            .is_none_or(|first| id.epoch >= *first)
        {
            let entry = extents.entry((id.channel, id.epoch));
            let extent = entry.or_insert_with(|| unknown(id.channel, id.epoch));
            extent.slots.push(id.slot.0);
        }
    }
    extents.into_values().collect()
}

impl Survey {
    /// Adds the batches of an epoch, up to its seal. Returns which durable chunks are missing.
    pub(super) async fn read_epoch(
        &mut self,
        copies: &Copies,
        class: StorageClass,
        extent: &Extent,
        window: u64,
    ) -> Result<Missing, RecoverError> {
        if !extent.is_known && planted(Bug::RecoveryEpochsUnread) {
            return Ok(Missing::None);
        }
        let counts = |slot: &u64| *slot >= extent.start && extent.end.is_none_or(|end| *slot < end);
        let slots: Vec<u64> = extent.slots.iter().copied().filter(counts).collect();
        let mut reads = stream::iter(slots)
            .map(|slot| read_slot(copies, extent.id(slot)))
            .buffered(READS);
        let (mut chunks, mut stores_max) = (Vec::new(), 0);
        let (mut first_contested, mut is_sealed, mut was_active) = (u64::MAX, false, false);
        while let Some((id, slot)) = reads.try_next().await? {
            match slot {
                Slot::Chunk {
                    chunk,
                    stores,
                    has_seal,
                } => {
                    if has_seal {
                        first_contested = first_contested.min(id.slot.0);
                    }
                    was_active |= chunk.meta().kind == ChunkKind::Chunk;
                    stores_max = stores_max.max(stores);
                    chunks.push((id.slot.0, batches(class, &chunk)?));
                    self.note_cuts(&chunk)?;
                }
                // What a former owner wrote behind it was never acknowledged, and its numbers may have been reused.
                Slot::Seal if extent.end.is_none() => {
                    is_sealed = true;
                    break;
                }
                Slot::Damaged => self.losses.push(Loss::Damaged { key: id.key() }),
                Slot::Seal | Slot::Empty => {}
            }
        }
        self.may_lack_a_zone |= !extent.is_known && copies.stores.len() >= EXPRESS_QUORUM && stores_max == 1;
        if !chunks.is_empty() {
            self.epochs_with_chunks.insert((extent.channel, extent.epoch));
        }
        // A takeover seals an active epoch, and an owner that releases one leaves no late chunks. An epoch that has only
        // adopted chunks may have been closed unread.
        let late_from = if (is_sealed || was_active) && copies.is_complete {
            first_contested
        } else {
            0
        };
        let last = chunks.last().map_or(0, |(slot, _)| *slot);
        let mut has_earlier = extent.slots.first().is_some_and(|first| *first < extent.start);
        let (mut next, mut missing, mut is_in_doubt) = (extent.start, Missing::None, false);
        let gap = |has_earlier: bool| {
            if has_earlier {
                Missing::Others
            } else {
                Missing::Oldest
            }
        };
        for (slot, batches) in chunks {
            if slot > next {
                // Deletions take the oldest chunks. A gap near the end is a write that was in flight.
                if extent.end.is_none() && has_earlier && last - next < window {
                    is_in_doubt = copies.is_complete;
                } else {
                    missing = missing.max(gap(has_earlier));
                }
            }
            (next, has_earlier) = (slot + 1, true);
            let may_be_late = extent.end.is_none() && slot >= late_from;
            for batch in batches {
                let found = self.streams.entry(batch.header.stream).or_default();
                found.batches.push(Batch {
                    is_in_doubt,
                    may_be_late,
                    ..batch
                });
            }
        }
        if extent.end.is_some_and(|end| next < end) {
            missing = missing.max(gap(has_earlier));
        }
        Ok(missing)
    }

    fn note_cuts(&mut self, chunk: &DecodedChunk) -> Result<(), RecoverError> {
        for frame in chunk.frames.iter().filter(|it| it.header.kind == FrameKind::Cut) {
            let header = &frame.header;
            let mark = CutMark::of(frame).map_err(|error| {
                let key = chunk.meta().id.key();
                RecoverError::Unusable(format!("chunk {key} has an invalid mark of a move: {error}"))
            })?;
            self.streams.entry(header.stream).or_default().cuts.push(Cut {
                offer: header.streamlet,
                tail: header.first_seq,
                mark,
            });
        }
        Ok(())
    }
}

fn batches(class: StorageClass, chunk: &DecodedChunk) -> Result<Vec<Batch>, RecoverError> {
    let mut batches: Vec<Batch> = Vec::new();
    for (index, frame) in chunk.frames.iter().enumerate() {
        let header = &frame.header;
        let is_stamped =
            |it: &&mut Batch| (it.header.stream, it.header.end_seq()) == (header.stream, header.first_seq);
        if header.kind == FrameKind::Stamp
            && let Some(batch) = batches.iter_mut().rfind(is_stamped)
        {
            let stamp = Producers::decode(&frame.body()).map_err(|error| {
                let key = chunk.meta().id.key();
                RecoverError::Unusable(format!("chunk {key} has an invalid stamp: {error}"))
            })?;
            batch.stamp = Some(Box::new(stamp));
        }
        if frame.header.kind == FrameKind::Records {
            batches.push(Batch {
                header: frame.header.clone(),
                commands: commands(frame)?,
                stamp: None,
                source: Source::Chunk(class, chunk.meta().id, index),
                is_adopted: chunk.meta().kind != ChunkKind::Chunk,
                is_in_doubt: false,
                may_be_late: false,
            });
        }
    }
    Ok(batches)
}

/// A chunk in any store counts, unless enough seals prove that it never became durable.
async fn read_slot(copies: &Copies, id: ChunkId) -> Result<(ChunkId, Slot), StoreError> {
    let (key, mut chunk, mut seals, mut is_damaged) = (id.key(), None, 0, false);
    let mut stores = 0;
    for store in &copies.stores {
        match probe::read_twice_if_damaged(store.retrying(), &key, |bytes| check_chunk(id, bytes)).await? {
            CopyState::Intact(found) if found.meta().kind == fence::SEAL => {}
            CopyState::Intact(found) if found.meta().kind.is_seal() => seals += 1,
            CopyState::Intact(found) => (chunk, stores) = (Some(found), stores + 1),
            CopyState::Damaged(_) => is_damaged = true,
            CopyState::Absent => {}
        }
    }
    let slot = match chunk {
        Some(chunk) if seals < EXPRESS_QUORUM => Slot::Chunk {
            chunk,
            stores,
            has_seal: seals > 0,
        },
        _ if seals > 0 => Slot::Seal,
        _ if is_damaged => Slot::Damaged,
        _ => Slot::Empty,
    };
    Ok((id, slot))
}
