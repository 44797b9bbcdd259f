//! Which streams a flush takes, and what changes when it is committed. See [`flush`](crate::flush) for the kinds.
//!
//! Every flush tells the metadata that the writers of its streams are forgotten, because a replay may meet none of their
//! inputs, and writes their tables into the WAL anew.

use std::sync::Arc;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChunkSeq, FlushSeq, StreamId};
use millrace_api::position::StreamPosition;
use millrace_api::read::Seek;
use millrace_wal::{ChunkId, Frame};
use tokio::time::Instant;

use super::ChannelState;
use crate::flush::{Fate, FlushKind, FlushPlan, Flushed, Reach, StreamSnapshot};
use crate::log::LogPosition;
use crate::message::Refusal;
use crate::streamlet::Streamlets;

/// Bytes of writer tables that one flush writes. A session whose writer finds no room, and whose owner crashes before
/// the next flush, may have to tell its client that an outcome is unknown.
const WRITER_TABLES_BYTES_MAX: usize = 16 << 20;

impl ChannelState {
    /// The durable tail, or a refusal. If no flush has taken the stream up to there, the next one begins as soon as it can.
    pub fn flush_through_tail(&mut self, stream: StreamId) -> Result<StreamPosition, Refusal> {
        let streamlet = self.streams.get(&stream).ok_or(Refusal::NotHere { applied: 0 })?;
        if streamlet.closing {
            return Err(Refusal::Deleting);
        }
        if !streamlet.is_cut() {
            self.unflushed.flush_soon();
        }
        Ok(streamlet.tail())
    }

    /// Makes a flush due if any stream has records for it.
    pub fn flush_records_soon(&mut self) {
        if self.streams.values().any(|it| !it.is_cut()) {
            self.unflushed.flush_soon();
        }
    }

    /// Whether the channel has more active streams or producers than the node's memory allows.
    pub fn is_crowded(&self) -> bool {
        self.streams.len() > self.limits.flush.active_streams
            || self.producer_bytes > self.limits.flush.producer_bytes
    }

    /// Only flushed streams can become dormant. Makes a flush due if the channel is crowded and enough idle streams wait
    /// for one. Streams that are in use cause none, because it would free nothing.
    pub fn flush_idle_if_crowded(&mut self, idle_since: Instant) {
        if !self.is_crowded() {
            return;
        }
        let streams = self.streams.values();
        let waiting = streams.filter(|it| it.touched_at <= idle_since && !it.is_cut());
        let (count, bytes) = waiting.fold((0, 0), |(count, bytes), it| {
            (count + 1, bytes + it.producer_bytes())
        });
        if count > self.limits.flush.active_streams / 4 || bytes > self.limits.flush.producer_bytes / 4 {
            self.unflushed.flush_soon();
        }
    }

    /// When the next flush has to begin; `None` while none may begin, or when there is nothing to flush.
    pub fn flush_deadline(&mut self, now: Instant) -> Option<Instant> {
        if self.holds_flushes() {
            None
        } else {
            self.unflushed.deadline(&self.log, now)
        }
    }

    /// Whether a flush is due and none is under way, whatever holds it back.
    pub fn is_flush_due(&mut self, now: Instant) -> bool {
        let deadline = self.unflushed.deadline(&self.log, now);
        deadline.is_some_and(|due| due <= now)
    }

    /// Whether an own flush may begin. `others_held` if no flush of another kind can at the moment.
    pub fn may_flush_own(&self, others_held: bool) -> bool {
        match self.unflushed.under_way() {
            Some(kind) => kind != FlushKind::Own && planted(Bug::FlushesSideBySide),
            None => others_held || !self.unflushed.has_waited_enough(),
        }
    }

    /// Bytes of the stream that became durable in this epoch since a flush last took it.
    pub fn unflushed_bytes_of(&self, stream: StreamId) -> u64 {
        // The count also has what an own flush took before it was durable.
        let has_any = self.streamlet(stream).is_some_and(|it| !it.is_cut());
        if has_any {
            self.unflushed.bytes_of(stream)
        } else {
            0
        }
    }

    /// Whether an own flush of the stream would read no chunk.
    pub fn is_in_memory(&self, stream: StreamId) -> bool {
        let first = self.first_unflushed_chunk(stream);
        first.is_none_or(|chunk| self.unflushed.is_buffered(chunk))
    }

    /// No earlier chunk has records of the stream that are in no segment.
    fn first_unflushed_chunk(&self, stream: StreamId) -> Option<LogPosition> {
        let streamlet = self.streamlet(stream)?;
        streamlet.index.seek(Seek::SeqNum(streamlet.flushed().seq_num))
    }

    /// Whether the chunk in this slot and all before it are durable.
    pub fn is_acknowledged(&self, slot: ChunkSeq) -> bool {
        slot < self.log.end().slot
    }

    /// Begins the flush that is due: of the heavy streams if that will do, or else of everything durable. Only when no
    /// flush is under way.
    pub fn begin_flush(&mut self, now: Instant) -> FlushPlan {
        // Chunks that stay longer must not be what fills a disk.
        let more_chunks = self.unflushed.logged_max().saturating_mul(2);
        if self.limits.disk.has_room_for(more_chunks) {
            let heavy = self.unflushed.heavy_streams(&self.log, now);
            let cuts = self.cut_streams(&heavy, Reach::Durable);
            if !cuts.is_empty() {
                self.write_tables(cuts.iter().map(|cut| cut.stream), now);
                let streams = &self.streams;
                return self
                    .unflushed
                    .begin_heavy(&self.log, cuts, |frame| fate(streams, frame));
            }
        }
        let streams = self.unflushed.take_streams();
        let cuts = self.cut_streams(&streams, Reach::Durable);
        // Also of streams that are in segments already: their last tables go with the chunks.
        self.write_tables(streams, now);
        self.unflushed.begin(&self.log, cuts)
    }

    /// Begins an own flush, if it [may](Self::may_flush_own). `None` if these streams have nothing to flush.
    pub fn begin_own_flush(&mut self, streams: &[StreamId], reach: Reach, now: Instant) -> Option<FlushPlan> {
        let cuts = self.cut_streams(streams, reach);
        if cuts.is_empty() {
            return None;
        }
        let (mut in_flight, mut awaits) = (Vec::new(), None);
        for cut in &cuts {
            let streamlet = &self.streams[&cut.stream];
            if reach == Reach::Assigned && !streamlet.is_durable() {
                in_flight.extend(self.pipeline.export(streamlet.id));
                awaits = awaits.max(streamlet.last_slot());
            }
        }
        self.write_tables(cuts.iter().map(|cut| cut.stream), now);
        let firsts = cuts
            .iter()
            .filter_map(|cut| self.first_unflushed_chunk(cut.stream));
        let read_from = firsts.min().unwrap_or(self.log.end());
        let is_due = self.is_flush_due(now);
        let mut plan = self.unflushed.begin_own(&self.log, cuts, read_from, is_due);
        plan.frames.append(&mut in_flight);
        plan.awaits = awaits;
        Some(plan)
    }

    /// The snapshots of those streams that have something to flush. One that is being deleted is not worth a segment.
    fn cut_streams(&mut self, streams: &[StreamId], reach: Reach) -> Vec<StreamSnapshot> {
        let cuts = streams.iter().filter_map(|stream| {
            let streamlet = self.streams.get_mut(stream).filter(|it| !it.closing)?;
            match reach {
                Reach::Durable => (!streamlet.is_cut()).then(|| streamlet.cut(*stream)),
                Reach::Assigned => streamlet.cut_assigned(*stream),
            }
        });
        cuts.collect()
    }

    fn write_tables(&mut self, streams: impl IntoIterator<Item = StreamId>, now: Instant) {
        let mut room = WRITER_TABLES_BYTES_MAX;
        for stream in streams {
            let Some(streamlet) = self.streams.get(&stream).filter(|it| !it.closing) else {
                continue;
            };
            let Some(table) = streamlet.writers.table() else {
                continue;
            };
            let frame = self.buffer.encode_writers(stream, streamlet, &table);
            room = room.saturating_sub(frame.bytes.len());
            self.pipeline.push_alone(frame, self.limits.chunk_bytes, now);
            if room == 0 {
                return;
            }
        }
    }

    /// The flush that was under way is in the metadata, as its commits up to `seq`, at `log_index`. Returns the chunks
    /// that nothing points to any more.
    pub fn flushed(&mut self, seq: FlushSeq, log_index: u64) -> Vec<ChunkId> {
        let Some(Flushed {
            from,
            through,
            end,
            streams,
        }) = self.unflushed.done(seq, log_index)
        else {
            return Vec::new();
        };
        for stream in streams {
            if let Some(streamlet) = self.streams.get_mut(&stream) {
                streamlet.cut_is_flushed(end);
            }
        }
        self.evict();
        let released = self.log.chunks(from, through);
        Arc::make_mut(&mut self.log).release(through);
        released
    }
}

/// What becomes of a frame once the heavy streams are cut.
fn fate(streams: &Streamlets, frame: &Frame) -> Fate {
    let header = &frame.header;
    match streams.get(&header.stream) {
        Some(it) if it.id != header.streamlet || it.closing => Fate::Unneeded,
        Some(it) if header.first_seq < it.flushed().seq_num => Fate::Unneeded,
        Some(it) if it.is_being_flushed() => Fate::Taken,
        Some(_) => Fate::Waits,
        None => Fate::Unneeded,
    }
}
