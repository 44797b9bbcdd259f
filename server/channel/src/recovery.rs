//! Takes a channel over: begins an epoch, ends the earlier ones, and rebuilds the state from their chunks.
//!
//! ```text
//!  AssignChannel ──► a new epoch  ◄───────────────────────────────────────┐
//!        ▼                                                                │
//!  replay ─────────► footers from the checkpoint on; seals and adopts     │
//!        ▼                                                                │
//!  ActivateChannel                                                        │
//!        ▼                                                                │
//!  claim ──────────► an empty chunk in the first free slot ── taken? ─────┘
//!        ▼
//!  a state that is ready to serve
//! ```
//!
//! The state of a stream is what the metadata say as of the last flush, and its frames since, in order. A frame that
//! does not continue where the one before ended stops the start: nothing is guessed.
//!
//! The claim chunk is for copies of a data directory, which draw the same epoch from metadata that know nothing of each
//! other. A lock object would need an expiry, so a clock, and a suspended holder would write all the same. With the
//! incarnation in the key the two would never meet, and both would acknowledge. The last one that started wins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_api::bug::{Bug, planted};
use millrace_api::command::StoredCommand;
use millrace_api::id::{
    ChannelId, ChunkSeq, Epoch, Incarnation, NodeId, Nonce, StreamId, StreamletId, WriterId, ZoneGen,
};
use millrace_api::position::{SeqNum, StreamPosition, Timestamp};
use millrace_api::proto;
use millrace_metadata::command::{ActivateChannel, AssignChannel, SealEpoch, Takeover};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{ChannelRecord, ChannelStreamlet, Producers, Slot};
use millrace_metadata::refused::Refused;
use millrace_metadata::version::Feature;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::env::Env;
use millrace_server_base::traces::{Traced, WORK};
use millrace_wal::{
    ChannelHistory, ChunkBuilder, ChunkId, EpochWriter, FencedBy, Footer, FooterEntry, Frame, FrameFlags,
    FrameKind, Judge, JudgeError, SealedEpoch, UnsealedEpoch, Wal, WriteEvent,
};
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::{Instrument, Span, info_span};

use super::brought::Brought;
use super::flush::FlushStart;
use super::index::SlotIndex;
use super::log::{ChunkLog, Extent, LogPosition};
use super::state::{ChannelLimits, ChannelState};
use super::streamlet::{Streamlet, StreamletStart, Streamlets};
use super::writer_table::WriterTable;
use super::writers::{Sequenced, Writers};
use crate::claims::ClaimError;
use crate::lost_records;
use crate::wals::NoWal;

/// Chunks whose commands or writer tables are read at a time.
const COMMAND_READS: usize = 32;

/// Before a failed read is made again.
const READ_PAUSE: Duration = Duration::from_millis(500);
/// Epochs in which another process was first, before this one gives up.
const CLAIMS_MAX: usize = 100;

/// The process that takes over.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

/// A channel that is ready to number records.
pub struct TakenOver {
    pub epoch: Epoch,
    pub state: ChannelState,
    pub writer: EpochWriter,
    pub written: mpsc::UnboundedReceiver<WriteEvent>,
    /// Streamlets of streams that are being deleted. They are not served, only closed.
    pub deleting: Vec<(StreamId, StreamletId)>,
    /// Every record in the chunks before it is in segments.
    pub checkpoint: ChunkId,
    /// The oldest timestamp of a record in the chunks from the checkpoint on. Chunks have no time of their own.
    pub oldest_replayed: Option<Timestamp>,
}

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
    #[error(transparent)]
    Wal(#[from] millrace_wal::RecoveryError),
    #[error(transparent)]
    NoWal(#[from] NoWal),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error("failed to read a command record: {0}")]
    Read(#[from] millrace_wal::ReadError),
    #[error(
        "the store is far ahead of this node's metadata: either the metadata is a stale copy, or other \
         processes are writing with copies of it"
    )]
    Contended,
    /// Chunks and metadata contradict each other. Nothing is guessed.
    #[error("stream {stream}: {what}")]
    Inconsistent { stream: StreamId, what: String },
}

impl From<StoreError> for RecoveryError {
    fn from(error: StoreError) -> Self {
        Self::Meta(error.into())
    }
}

/// Begins an epoch of the channel, ends all earlier ones, and rebuilds the state from the checkpoint on. The state has
/// everything that was ever acknowledged.
///
/// Nobody else acknowledges in the channel afterwards, because the epoch is claimed by creating its first free slot. If
/// another process, started from a copy of the same metadata, was first, that epoch is ended like any earlier one.
pub async fn take_over(
    channel: ChannelId,
    owner: Owner,
    gens: Vec<ZoneGen>,
    limits: ChannelLimits,
    env: &Env,
    meta: &Meta,
    wal: &Wal,
) -> Result<TakenOver, RecoveryError> {
    let started = Instant::now();
    let Owner { node, incarnation } = owner;
    let mut accepts_loss = !meta.state().version()?.has(Feature::TakeoverLosses);
    for _ in 0..CLAIMS_MAX {
        let epoch = meta
            .propose(AssignChannel {
                channel,
                node,
                incarnation,
                gens: gens.clone(),
            })
            .traced(info_span!(target: WORK, "assign"))
            .await?;
        let nonce = Nonce(env.random_u128());
        let replayed = replay(channel, epoch, nonce, accepts_loss, meta, wal)
            .traced(info_span!(target: WORK, "replay"))
            .await?;
        let Some((fold, first_slot)) = replayed else {
            accepts_loss = true;
            continue;
        };
        meta.propose(ActivateChannel { channel, epoch })
            .traced(info_span!(target: WORK, "activate"))
            .await?;
        let (mut writer, mut written) = wal.writer(channel, epoch, nonce, first_slot);
        let claimed = claim(&mut writer, &mut written).instrument(info_span!(target: WORK, "claim"));
        if let Some(by) = claimed.await {
            tracing::warn!(%channel, %epoch, ?by, "another process wrote in this epoch; starting a new epoch");
            continue;
        }
        tracing::info!(%channel, %epoch, streams = fold.streams.len(), took = ?started.elapsed(),
            "took over the channel");
        Span::current()
            .record("millrace.epoch", epoch.0 as i64)
            .record("millrace.streams", fold.streams.len() as i64)
            .record("millrace.bytes", fold.bytes as i64);
        let log_index = meta.applied_index();
        let record = channel_record(channel, meta)?;
        let log = ChunkLog::new(channel, extents(&record), epoch);
        let flush = FlushStart {
            checkpoint: LogPosition {
                epoch: record.checkpoint.epoch,
                slot: record.checkpoint.slot,
            },
            seq: record.flush_seq,
            log_index,
            bytes: fold.bytes,
            at_once: record.epochs.iter().any(|(_, state)| state.gens != record.gens),
        };
        let oldest_replayed = fold.oldest;
        let Finished {
            streams,
            brought,
            deleting,
        } = fold.finish();
        let mut state = ChannelState::new(epoch, writer.next_slot(), log, streams, flush, limits);
        for (stream, records) in brought {
            state.bring(stream, &records, Instant::now());
        }
        let Slot { epoch: first, slot } = record.checkpoint;
        return Ok(TakenOver {
            checkpoint: ChunkId::new(channel, first, slot),
            epoch,
            state,
            writer,
            written,
            deleting,
            oldest_replayed,
        });
    }
    Err(RecoveryError::Contended)
}

/// Ends the earlier epochs and folds their chunks. Also returns the first free slot of the current epoch.
///
/// `None` if it has announced a loss instead, after which the channel needs a new epoch.
async fn replay(
    channel: ChannelId,
    epoch: Epoch,
    nonce: Nonce,
    accepts_loss: bool,
    meta: &Meta,
    wal: &Wal,
) -> Result<Option<(Fold, ChunkSeq)>, RecoveryError> {
    let record = channel_record(channel, meta)?;
    must_be_current(&record, epoch)?;
    let history = history(&record);
    let mut fold = Fold::new(meta.state().open_streamlets(channel)?, Instant::now());
    let judge = MetaJudge {
        meta: meta.clone(),
        accepts_loss,
    };
    let recovered = millrace_wal::recover(wal, &history, &judge, nonce, |chunk, footer| {
        fold.chunk(chunk, footer);
    })
    .await;
    let recovered = match recovered {
        Err(millrace_wal::RecoveryError::ChunkLost) => None,
        recovered => Some(recovered?),
    };
    if let Some(broken) = fold.broken.take() {
        return Err(broken);
    }
    let Some(recovered) = recovered else {
        lost_records::announce(meta, Takeover { channel, epoch }, fold.tails()).await?;
        return Ok(None);
    };
    let commands = std::mem::take(&mut fold.commands);
    fold.apply_commands(read_commands(wal, commands).await?);
    let tables = fold.writer_tables();
    fold.apply_tables(read_tables(wal, tables, WriterTable::parse).await?);
    let stamps = std::mem::take(&mut fold.stamps).into_values().collect();
    fold.apply_stamps(read_tables(wal, stamps, |body| Producers::decode(&body)).await?);
    Ok(Some((fold, recovered.next_slot)))
}

/// Writes an empty chunk into the epoch's first free slot. Whoever else would write there is fenced from then on.
/// Returns who was there first, if somebody was.
async fn claim(
    writer: &mut EpochWriter,
    written: &mut mpsc::UnboundedReceiver<WriteEvent>,
) -> Option<FencedBy> {
    writer.submit(ChunkBuilder::new());
    loop {
        match written
            .recv()
            .await
            .expect("the writer reports until it is closed")
        {
            WriteEvent::Durable { .. } => return None,
            WriteEvent::Fenced { by, .. } => return Some(by),
            WriteEvent::Retrying { error, since, .. } => {
                tracing::warn!(%error, waiting = ?since, "failed to write the first chunk of the epoch; will retry");
            }
        }
    }
}

fn channel_record(channel: ChannelId, meta: &Meta) -> Result<ChannelRecord, RecoveryError> {
    let record = meta.state().channel(channel)?;
    Ok(record.ok_or(MetaError::Refused(Refused::ChannelUnknown(channel)))?)
}

/// The epoch may be over before its owner begins to recover it. The owner must not recover into a later one.
fn must_be_current(record: &ChannelRecord, epoch: Epoch) -> Result<(), RecoveryError> {
    if record.epoch == epoch {
        Ok(())
    } else {
        Err(MetaError::Refused(Refused::EpochMoved {
            channel: record.channel,
            epoch: record.epoch,
        })
        .into())
    }
}

/// What the metadata know of the channel's epochs, as the recovery of the WAL wants it.
fn history(record: &ChannelRecord) -> ChannelHistory {
    ChannelHistory {
        channel: record.channel,
        checkpoint: (record.checkpoint.epoch, record.checkpoint.slot),
        sealed: record
            .sealed()
            .map(|(epoch, _, seal)| SealedEpoch {
                epoch,
                end: seal.end,
                by: seal.by,
                adopted: seal.adopted,
            })
            .collect(),
        unsealed: record
            .unsealed_earlier()
            .map(|(epoch, state)| UnsealedEpoch {
                epoch,
                activated: state.activated,
                adopted: (state.adopted > 0).then_some(state.adopted),
                gens: state.gens.clone(),
            })
            .collect(),
        current: record.epoch,
        gens: record.gens.clone(),
    }
}

/// The chunks of earlier epochs, all sealed by now.
fn extents(record: &ChannelRecord) -> Vec<Extent> {
    let first = |epoch: Epoch| {
        if epoch == record.checkpoint.epoch {
            record.checkpoint.slot
        } else {
            ChunkSeq(0)
        }
    };
    record
        .sealed()
        .filter(|(epoch, ..)| *epoch < record.epoch)
        .map(|(epoch, _, seal)| Extent {
            epoch,
            first: first(epoch),
            end: seal.end,
        })
        .collect()
}

/// The metadata group decides where epochs end.
struct MetaJudge {
    meta: Meta,
    accepts_loss: bool,
}

#[async_trait]
impl Judge for MetaJudge {
    fn accepts_loss(&self) -> bool {
        self.accepts_loss
    }

    async fn seal_epoch(
        &self,
        channel: ChannelId,
        epoch: Epoch,
        end: ChunkSeq,
        by: Epoch,
        adopted: u64,
    ) -> Result<ChunkSeq, JudgeError> {
        match self
            .meta
            .propose(SealEpoch {
                channel,
                epoch,
                end,
                by,
                adopted,
            })
            .await
        {
            Ok(sealed) => Ok(sealed.end),
            Err(MetaError::Refused(refused)) => Err(JudgeError::Refused(refused.to_string())),
            Err(error) => Err(JudgeError::Retry(error.to_string())),
        }
    }

    async fn verdict(&self, channel: ChannelId, epoch: Epoch) -> Result<Option<SealedEpoch>, JudgeError> {
        let unknown = |error: String| JudgeError::Retry(error);
        self.meta
            .linearize()
            .await
            .map_err(|error| unknown(error.to_string()))?;
        let record = self
            .meta
            .state()
            .channel(channel)
            .map_err(|error| unknown(error.to_string()))?;
        Ok(record.and_then(|record| {
            record
                .sealed()
                .find(|(sealed, ..)| *sealed == epoch)
                .map(|(epoch, _, seal)| SealedEpoch {
                    epoch,
                    end: seal.end,
                    by: seal.by,
                    adopted: seal.adopted,
                })
        }))
    }
}

/// A frame with commands: its chunk, that chunk's footer, and the index of its entry.
type CommandFrame = (ChunkId, Arc<Footer>, usize);
/// A frame with a table of a stream's writers, likewise.
type TableFrame = CommandFrame;

/// The state of every open streamlet, built up from chunks in order.
struct Fold {
    streams: BTreeMap<StreamId, Folded>,
    commands: Vec<CommandFrame>,
    /// The last stamp of each stream and producer.
    stamps: BTreeMap<(StreamId, u64, u64), TableFrame>,
    /// The first contradiction found. It ends the recovery.
    broken: Option<RecoveryError>,
    /// Total size of the frames that are in no segment.
    bytes: u64,
    /// The oldest timestamp of any record, also of a deleted stream.
    oldest: Option<Timestamp>,
    now: Instant,
}

/// One streamlet, as of the last chunk that was folded.
struct Folded {
    start: StreamletStart,
    index: SlotIndex,
    writers: Writers,
    /// Records that came along from another channel. They may be in a chunk by now.
    brought: Vec<Frame>,
    /// The last table of the stream's writers. Inputs after it are in `since`.
    table: Option<TableFrame>,
    since: Vec<(WriterId, u64, Sequenced)>,
    /// The stream is being deleted.
    deleting: bool,
}

/// What a recovery has found.
struct Finished {
    /// To be served.
    streams: Streamlets,
    /// What these have to write again, if chunks do not have it.
    brought: Vec<(StreamId, Vec<Frame>)>,
    /// Those of streams that are being deleted.
    deleting: Vec<(StreamId, StreamletId)>,
}

impl Fold {
    fn new(open: Vec<ChannelStreamlet>, now: Instant) -> Self {
        let mut broken = None;
        let streams = open.into_iter().map(|mut open| {
            if planted(Bug::TimestampForgotten) {
                open.flushed.timestamp = 0;
            }
            let frames = std::mem::take(&mut open.frames);
            let brought = Brought::of_metadata(frames, open.forgotten, now).unwrap_or_else(|error| {
                let (stream, what) = (open.stream, error.to_string());
                broken.get_or_insert(RecoveryError::Inconsistent { stream, what });
                Brought::default()
            });
            (
                open.stream,
                Folded {
                    writers: brought.writers,
                    brought: brought.records,
                    start: StreamletStart::of_metadata(&open),
                    index: SlotIndex::default(),
                    table: None,
                    since: Vec::new(),
                    deleting: open.deleting,
                },
            )
        });
        Self {
            streams: streams.collect(),
            commands: Vec::new(),
            stamps: BTreeMap::new(),
            broken,
            bytes: 0,
            oldest: None,
            now,
        }
    }

    /// Adds the frames of a chunk.
    fn chunk(&mut self, chunk: ChunkId, footer: &Arc<Footer>) {
        let records = footer
            .entries
            .iter()
            .filter(|it| it.header.kind == FrameKind::Records);
        self.oldest = records
            .map(|it| it.header.first_timestamp)
            .chain(self.oldest)
            .min();
        for (index, entry) in footer.entries.iter().enumerate() {
            if let Err(error) = self.frame(chunk, footer, index, entry) {
                self.broken.get_or_insert(error);
            }
        }
    }

    fn frame(
        &mut self,
        chunk: ChunkId,
        footer: &Arc<Footer>,
        index: usize,
        entry: &FooterEntry,
    ) -> Result<(), RecoveryError> {
        let header = &entry.header;
        let Some(folded) = self.streams.get_mut(&header.stream) else {
            return Ok(());
        };
        // Frames of another streamlet say nothing about this one. A stream that is being deleted is only closed, and flushes have
        // passed over it: what is left of it may begin anywhere.
        // This also leaves out the frames of void offers, whose streamlets were never opened.
        let counts = header.streamlet == folded.start.id
            || (planted(Bug::VoidFramesReplayed) && header.flags.contains(FrameFlags::SPECULATIVE));
        if !counts || folded.deleting || header.kind == FrameKind::Cut {
            return Ok(());
        }
        if header.kind == FrameKind::Stamp {
            self.stamps.insert(
                (header.stream, header.writer.0, header.number),
                (chunk, footer.clone(), index),
            );
            return Ok(());
        }
        let tail = folded.start.tail;
        if header.kind == FrameKind::Open {
            folded.table = Some((chunk, footer.clone(), index));
            folded.since.clear();
            return Ok(());
        }
        let start = StreamPosition::new(header.first_seq, header.first_timestamp);
        let end = StreamPosition::new(header.end_seq(), header.last_timestamp);
        let done = Sequenced {
            start,
            end,
            slot: None,
        };
        if header.streamlet != folded.start.id {
            // With a planted bug only. Otherwise the checks of its position below would hide a void frame.
            folded.start.tail = end;
            return Ok(());
        }
        match header.writer {
            WriterId(0) => {}
            _ if planted(Bug::WritersForgotten) => {}
            writer if folded.table.is_some() => folded.since.push((writer, header.number, done)),
            writer => folded.writers.recovered(writer, header.number, done, self.now),
        }
        // Its position would mostly give it away.
        let is_void = header.streamlet != folded.start.id && planted(Bug::VoidFramesReplayed);
        let is_flushed = end.seq_num <= folded.start.flushed.seq_num && !is_void;
        // Also of a frame in segments: an unfinished flush of an earlier release committed records without their commands.
        if header.flags.has_commands() && !(is_flushed && planted(Bug::PortionWithoutCommands)) {
            self.commands.push((chunk, footer.clone(), index));
        }
        // Already in segments: such a frame adds no record.
        if is_flushed {
            return Ok(());
        }
        if (header.first_seq != tail.seq_num || header.first_timestamp < tail.timestamp) && !is_void {
            let what = format!(
                "chunk {} continues at sequence number {}, but the stream ends at {}",
                chunk.key(),
                header.first_seq,
                tail.seq_num
            );
            return Err(RecoveryError::Inconsistent {
                stream: header.stream,
                what,
            });
        }
        let position = LogPosition {
            epoch: chunk.epoch,
            slot: chunk.slot,
        };
        folded.index.note(start, position);
        folded.start.tail = end;
        self.bytes += header.frame_len();
        Ok(())
    }

    /// Applies fences, trims and closes. The commands of a stream are in its order.
    fn apply_commands(&mut self, commands: Vec<(StreamId, SeqNum, StoredCommand)>) {
        for (stream, seq_num, command) in commands {
            let Some(folded) = self.streams.get_mut(&stream) else {
                continue;
            };
            match command {
                StoredCommand::Fence(_) if planted(Bug::TokenForgotten) => {}
                StoredCommand::Trim(_) if planted(Bug::TrimForgotten) => {}
                StoredCommand::Close if planted(Bug::CloseNotReplayed) => {}
                _ => folded
                    .start
                    .fencing
                    .apply(&mut folded.start.trim, seq_num, &command),
            }
        }
    }

    fn tails(&self) -> Vec<(StreamId, SeqNum)> {
        let tail = |folded: &Folded| {
            let brought = folded.brought.iter().map(|it| it.header.end_seq());
            brought.fold(folded.start.tail.seq_num, SeqNum::max)
        };
        self.streams.iter().map(|(id, it)| (*id, tail(it))).collect()
    }

    /// The last table of each stream's writers.
    fn writer_tables(&self) -> Vec<TableFrame> {
        let tables = self.streams.values().filter_map(|folded| folded.table.clone());
        tables.collect()
    }

    /// A table has all that was known of the writers where it stands; only inputs after it are added.
    fn apply_tables(&mut self, tables: Vec<(StreamId, WriterTable)>) {
        let now = self.now;
        for (stream, table) in tables {
            let Some(folded) = self.streams.get_mut(&stream) else {
                continue;
            };
            folded.writers = Writers::of_table(&table, now);
            for (writer, number, done) in std::mem::take(&mut folded.since) {
                folded.writers.recovered(writer, number, done, now);
            }
        }
    }

    fn apply_stamps(&mut self, stamps: Vec<(StreamId, Producers)>) {
        for (stream, stamp) in stamps {
            if let Some(folded) = self.streams.get_mut(&stream)
                && !planted(Bug::StampsNotReplayed)
            {
                folded.start.producers.get_or_insert_default().durable(&stamp);
            }
        }
    }

    fn finish(self) -> Finished {
        let now = self.now;
        let mut streams = Streamlets::default();
        let (mut brought, mut deleting) = (Vec::new(), Vec::new());
        for (stream, folded) in self.streams {
            if folded.deleting {
                deleting.push((stream, folded.start.id));
            } else {
                brought.extend((!folded.brought.is_empty()).then_some((stream, folded.brought)));
                streams.insert(
                    stream,
                    Box::new(Streamlet::recovered(
                        folded.start,
                        folded.index,
                        folded.writers,
                        now,
                    )),
                );
            }
        }
        Finished {
            streams,
            brought,
            deleting,
        }
    }
}

/// Reads the given writer tables or stamps, with one read for each chunk.
async fn read_tables<T, E: std::fmt::Display>(
    wal: &Wal,
    frames: Vec<TableFrame>,
    parse: fn(bytes::Bytes) -> Result<T, E>,
) -> Result<Vec<(StreamId, T)>, RecoveryError> {
    let mut by_chunk: BTreeMap<ChunkId, (Arc<Footer>, BTreeSet<usize>)> = BTreeMap::new();
    for (chunk, footer, index) in frames {
        let (_, indexes) = by_chunk.entry(chunk).or_insert((footer, BTreeSet::new()));
        indexes.insert(index);
    }
    let reads = by_chunk.into_iter().map(|(chunk, (footer, indexes))| async move {
        let (Some(first), Some(last)) = (indexes.first(), indexes.last()) else {
            return Ok(Vec::new());
        };
        let frames = read_frames(wal, chunk, &footer.entries[*first..=*last]).await?;
        let wanted = frames.into_iter().enumerate();
        let wanted = wanted.filter(|(at, _)| indexes.contains(&(first + at)));
        wanted
            .map(|(_, frame)| {
                let stream = frame.header.stream;
                let table = parse(frame.body()).map_err(|error| RecoveryError::Inconsistent {
                    stream,
                    what: format!("in chunk {}: {error}", chunk.key()),
                })?;
                Ok((stream, table))
            })
            .collect::<Result<Vec<_>, RecoveryError>>()
    });
    stream::iter(reads).buffered(COMMAND_READS).try_concat().await
}

/// Reads frames. As in the rest of a recovery, a store that does not answer is waited for.
async fn read_frames(
    wal: &Wal,
    chunk: ChunkId,
    entries: &[FooterEntry],
) -> Result<Vec<Frame>, millrace_wal::ReadError> {
    loop {
        match wal.frames(chunk, entries).await {
            Err(error) if error.retryable() => tokio::time::sleep(READ_PAUSE).await,
            done => return done,
        }
    }
}

/// Reads the commands of the given frames, in their order.
async fn read_commands(
    wal: &Wal,
    frames: Vec<CommandFrame>,
) -> Result<Vec<(StreamId, SeqNum, StoredCommand)>, RecoveryError> {
    let reads = frames.into_iter().map(|(chunk, footer, index)| async move {
        let frames = read_frames(wal, chunk, &footer.entries[index..=index]).await?;
        let mut commands = Vec::new();
        for frame in frames {
            let stream = frame.header.stream;
            let found = commands_in(&frame).map_err(|error| RecoveryError::Inconsistent {
                stream,
                what: format!(
                    "chunk {} contains a frame that is not a valid batch: {error}",
                    chunk.key()
                ),
            })?;
            commands.extend(
                found
                    .into_iter()
                    .map(|(seq_num, command)| (stream, seq_num, command)),
            );
        }
        Ok::<_, RecoveryError>(commands)
    });
    stream::iter(reads).buffered(COMMAND_READS).try_concat().await
}

/// The command records of a frame, with their sequence numbers.
pub fn commands_in(frame: &Frame) -> Result<Vec<(SeqNum, StoredCommand)>, prost::DecodeError> {
    let mut commands = Vec::new();
    if !frame.header.flags.has_commands() {
        return Ok(commands);
    }
    for record in proto::ReadBatch::decode(frame.body())?.records {
        if let Some(command) = StoredCommand::of(&record) {
            commands.push((record.seq_num, command));
        }
    }
    Ok(commands)
}

#[cfg(test)]
mod tests {
    use millrace_api::config::{ResolvedStreamConfig, StorageClass};
    use millrace_api::id::{BasinId, FlushSeq, Nonce, StreamletId};
    use millrace_metadata::query::Fencing;
    use millrace_wal::fault::{Fault, FaultStore, Faults, Rule};
    use millrace_wal::{ChunkKind, ChunkMeta, FrameHeader, MemoryStore, WalOptions, Zone, ZoneStore};

    use super::*;
    use crate::cut_mark::CutMark;
    use crate::fixture::{STREAM, batch, chunk, meta};

    fn record(epoch: u64) -> ChannelRecord {
        ChannelRecord {
            channel: ChannelId(1),
            phase: millrace_metadata::query::ChannelPhase::Open,
            class: StorageClass::Standard,
            owner: None,
            epoch: Epoch(epoch),
            activated: false,
            sealed_through: Epoch(0),
            checkpoint: Slot {
                epoch: Epoch(1),
                slot: ChunkSeq(0),
            },
            flush_seq: FlushSeq(0),
            merge_seq: FlushSeq(0),
            pack_seq: FlushSeq(0),
            gens: vec![ZoneGen(1)],
            epochs: Vec::new(),
        }
    }

    /// Its first records were in chunks that a flush has released: no segment is made for a stream that is being deleted.
    #[test]
    fn a_stream_that_is_being_deleted_may_lack_records() {
        let (stream, streamlet) = (StreamId(1), StreamletId(7));
        let open = |deleting| ChannelStreamlet {
            has_first_append: false,
            tag: 1,
            producers: None,
            stream,
            basin: BasinId(1),
            streamlet,
            flushed: StreamPosition::default(),
            fencing: Fencing::default(),
            trim: 0,
            forgotten: 0,
            frames: Vec::new(),
            config: ResolvedStreamConfig::default(),
            cipher: None,
            deleting,
            importing: false,
        };
        let id = ChunkId::new(ChannelId(1), Epoch(1), ChunkSeq(3));
        let header = FrameHeader {
            kind: FrameKind::Records,
            flags: FrameFlags::NONE,
            stream,
            streamlet,
            first_seq: 2,
            record_count: 1,
            metered_bytes: 1,
            first_timestamp: 1,
            last_timestamp: 1,
            writer: WriterId(0),
            number: 0,
            body_len: 0,
            body_crc: 0,
        };
        let footer = Arc::new(Footer {
            meta: ChunkMeta {
                id,
                kind: ChunkKind::Chunk,
                nonce: Nonce(1),
            },
            len: 0,
            entries: vec![FooterEntry { offset: 0, header }],
        });
        let found = |deleting| {
            let mut fold = Fold::new(vec![open(deleting)], Instant::now());
            fold.chunk(id, &footer);
            fold
        };
        assert!(
            found(false).broken.is_some(),
            "of any other stream, records are missing"
        );
        let fold = found(true);
        assert!(fold.broken.is_none(), "{:?}", fold.broken);
        assert_eq!(fold.finish().deleting, [(stream, streamlet)]);

        // An unfinished flush has committed the frame, perhaps without its commands.
        let mut flushed = open(false);
        flushed.flushed = StreamPosition::new(3, 1);
        let mut footer = Footer::clone(&footer);
        footer.entries[0].header.flags = FrameFlags::HAS_COMMANDS;
        let mut fold = Fold::new(vec![flushed], Instant::now());
        fold.chunk(id, &Arc::new(footer));
        assert_eq!((fold.commands.len(), fold.bytes), (1, 0));
    }

    /// The stream was offered to this channel twice. The first offer was void, and an own flush has taken record 2.
    #[test]
    fn only_the_opened_streamlet_is_replayed_from_where_segments_end() {
        let (void, opened) = (StreamletId(8), StreamletId(9));
        let open = ChannelStreamlet {
            has_first_append: false,
            tag: 1,
            producers: None,
            stream: STREAM,
            basin: BasinId(1),
            streamlet: opened,
            flushed: StreamPosition::new(3, 1002),
            fencing: Fencing::default(),
            trim: 0,
            forgotten: 0,
            frames: Vec::new(),
            config: ResolvedStreamConfig::default(),
            cipher: None,
            deleting: false,
            importing: false,
        };
        let mark = CutMark {
            streamlet: StreamletId(7),
            epoch: Epoch(1),
        };
        let mut headers = Vec::new();
        for (streamlet, end) in [(void, 6), (opened, 4)] {
            headers.push(mark.frame(STREAM, streamlet, StreamPosition::new(2, 1001)).header);
            headers.extend((2..end).map(|seq_num| FrameHeader {
                streamlet,
                flags: FrameFlags::SPECULATIVE,
                ..batch(seq_num, 1).header
            }));
        }
        let entries = headers
            .into_iter()
            .map(|header| FooterEntry { offset: 0, header });
        let footer = Arc::new(Footer {
            meta: meta(1, 0, ChunkKind::Chunk),
            len: 0,
            entries: entries.collect(),
        });
        let mut fold = Fold::new(vec![open], Instant::now());
        fold.chunk(footer.meta.id, &footer);
        assert!(fold.broken.is_none(), "{:?}", fold.broken);
        assert_eq!(fold.streams[&STREAM].start.tail.seq_num, 4);
        assert_eq!(fold.bytes, batch(3, 1).header.frame_len());
        assert!(fold.writer_tables().is_empty(), "a mark is no table");
    }

    #[test]
    fn a_late_owner_does_not_recover_into_the_epoch_of_another() {
        assert!(must_be_current(&record(2), Epoch(2)).is_ok());
        let refused = must_be_current(&record(3), Epoch(2));
        assert!(
            matches!(
                refused,
                Err(RecoveryError::Meta(MetaError::Refused(Refused::EpochMoved {
                    epoch: Epoch(3),
                    ..
                })))
            ),
            "{refused:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn frames_are_read_when_the_store_answers_again() {
        let (chunk, faults) = (chunk(1, 0), Faults::new(1));
        let (id, store) = (
            chunk.meta().id,
            FaultStore::new(Arc::new(MemoryStore::new()), faults.clone()),
        );
        store.upload(&id.key(), &chunk.payload).await.unwrap();
        let wal = Wal::new(
            vec![Zone::new(Arc::new(store), ZoneGen(1))],
            1,
            WalOptions::default(),
        )
        .unwrap();
        let footer = wal.footer(id).await.unwrap().unwrap();
        faults.add(Rule::new(Fault::FailBefore).times(20));
        assert_eq!(read_frames(&wal, id, &footer.entries).await.unwrap().len(), 1);
    }
}
