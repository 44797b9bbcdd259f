//! What a channel decides: the order of records, what a chunk holds, and what becomes visible when.
//!
//! ```text
//!  append ─► judge ─► number, encode ─► open chunk ─► closed ─► in flight ─► durable ─► acknowledgement
//!            └─ streamlet, sequence ┘   └──────────── pipeline ────────────┘
//! ```
//!
//! Plain state: every method takes an event and the time, changes the state, and leaves what is to be answered in
//! [`ChannelState::take_effects`]. Nothing here waits, locks or does I/O.
//!
//! - A batch is judged and numbered at one moment, against everything numbered before it.
//! - Slots are given to chunks in order, and chunks are acknowledged in order.
//! - An answer that depends on state that is not durable yet waits for it: acknowledgements, and failed conditions.
//!
//! A read is a question with one answer: frames from memory, a place among the chunks or segments, or the tail. A
//! question that may wait is kept until the next record is durable. Nothing is pushed to readers: a queue for each
//! follower would need a bound, a rule for a full queue, and a way back from chunks into the queue at exactly the right
//! record, which are the same three answers again. Under load answers grow, because everything that came while a reader
//! was busy comes in one of them.

mod flushes;
mod speculation;

use std::sync::Arc;
use std::time::Duration;
use std::vec::Drain;

use millrace_api::bug::{Bug, planted};
use millrace_api::config::ResolvedStreamConfig;
use millrace_api::durable::Reason;
use millrace_api::id::{ChunkSeq, Epoch, StreamId, StreamletId};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::read::Seek;
use millrace_server_base::config::{FlushLimits, TrimGrace, WriteBudget};
use millrace_server_base::space::Allowance;
use millrace_server_base::traces::{FROM, Span};
use millrace_server_base::usage::Appended;
use millrace_wal::{ChunkBuilder, Frame, PutWatch};
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::speculation::Undecided;
use super::admission::Permit;
use super::flush::{FlushStart, Unflushed};
use super::gate::Backlog;
use super::loads::Loads;
use super::log::{ChunkLog, LogPosition};
use super::message::{Append, Read, ReadReply, ReadView, Refusal};
use super::pipeline::{Held, HeldAnswer, InFlight, Pipeline};
use super::recent::Recent;
use super::sequence::FrameBuffer;
use super::streamlet::{Streamlet, StreamletStart, Streamlets};
use super::traced::{ACKNOWLEDGEMENT, CHUNK};
use super::unsent::Note;
use super::writers::{Sequenced, Writers};
use crate::message::AppendAck;

/// What the task has to carry out after an event.
pub enum Effect {
    Append(
        oneshot::Sender<Result<AppendAck, Refusal>>,
        Result<AppendAck, Refusal>,
    ),
    Read(
        oneshot::Sender<Result<ReadReply, Refusal>>,
        Result<ReadReply, Refusal>,
    ),
    /// For a read that waits. Its reader has had a confirmed tail, and durable records are true under any owner.
    Followed(oneshot::Sender<Result<ReadReply, Refusal>>, ReadReply),
    /// Nothing of the streamlet is in flight or will be numbered; it is gone from the state.
    Closed {
        stream: StreamId,
        streamlet: StreamletId,
    },
}

/// Frames that are dropped from memory in one step. A flush can leave hundreds of thousands that nobody needs: dropped
/// at once, they would hold up appends for milliseconds.
const EVICTED_AT_ONCE_MAX: usize = 4096;

/// What a reader asks for: where it stands, the first record that exists for it, and the most records and metered
/// bytes.
type ReadKey = (Seek, SeqNum, usize, usize);

/// Bounds of a channel.
#[derive(Debug, Clone)]
pub struct ChannelLimits {
    /// A chunk is closed when it has this many bytes.
    pub chunk_bytes: usize,
    /// A chunk is closed when its first record has waited this long, even if others are in flight.
    pub linger: Duration,
    /// Without one, an idle channel always writes at once.
    pub write_budget: Option<WriteBudget>,
    /// The newest frames stay in memory for readers near the tail: those that wait for a flush, and at least this many
    /// bytes. 0 keeps none for readers. Both together, with their overhead, bound the memory.
    pub recent_bytes: usize,
    /// If not, frames that are in segments leave as soon as only readers far from the tail need them.
    pub keeps_flushed: bool,
    pub flush: FlushLimits,
    /// How long trimmed records can still be read, and by whom.
    pub trims: TrimGrace,
    /// The disk space that data appends may use.
    pub disk: Allowance,
}

/// The state of one channel in one epoch.
pub struct ChannelState {
    epoch: Epoch,
    limits: ChannelLimits,
    streams: Streamlets,
    /// The tables of producers at the last look for idle streams, and those that were opened since.
    producer_bytes: usize,
    pipeline: Pipeline,
    recent: Recent,
    unflushed: Unflushed,
    log: Arc<ChunkLog>,
    buffer: FrameBuffer,
    effects: Vec<Effect>,
    /// Batches that became durable and were not counted yet.
    appended: Appended,
    /// Changes that watches have yet to learn of.
    acknowledged: Vec<StreamId>,
    undecided: FxHashMap<StreamId, Undecided>,
}

impl ChannelState {
    /// `first_slot` is the first free slot of `epoch`; `log` holds everything before.
    pub fn new(
        epoch: Epoch,
        first_slot: ChunkSeq,
        mut log: ChunkLog,
        streams: Streamlets,
        flush: FlushStart,
        limits: ChannelLimits,
    ) -> Self {
        log.advance(first_slot);
        // A stream that is wholly in segments may have its writers only in the chunks that the next flush releases.
        let unflushed = streams
            .iter()
            .filter(|(_, it)| !it.is_cut() || it.writers.knows_any());
        let unflushed = unflushed.map(|(stream, _)| *stream).collect();
        Self {
            epoch,
            recent: Recent::new(limits.recent_bytes, limits.keeps_flushed),
            unflushed: Unflushed::new(flush, &log, unflushed, limits.flush.clone()),
            limits,
            streams,
            producer_bytes: 0,
            pipeline: Pipeline::new(first_slot),
            log: Arc::new(log),
            buffer: FrameBuffer::new(),
            effects: Vec::new(),
            appended: Appended::default(),
            acknowledged: Vec::new(),
            undecided: FxHashMap::default(),
        }
    }

    pub fn contains(&self, stream: StreamId) -> bool {
        self.streams.contains_key(&stream)
    }

    pub fn streamlet(&self, stream: StreamId) -> Option<&Streamlet> {
        self.streams.get(&stream).map(|streamlet| &**streamlet)
    }

    /// Adds a streamlet that the metadata placed here. Does nothing if it is open already.
    pub fn open(&mut self, stream: StreamId, start: StreamletStart, writers: Writers, now: Instant) {
        self.producer_bytes += start.producers.as_ref().map_or(0, |it| it.heap_bytes());
        self.streams
            .entry(stream)
            .or_insert_with(|| Box::new(Streamlet::new(start, writers, now)));
    }

    /// A stream was opened that comes from another channel. Writes the records that it has [brought](super::brought) into the
    /// open chunk, under their numbers: all into one, so that a recovery finds all of them or none.
    pub fn bring(&mut self, stream: StreamId, records: &[Frame], now: Instant) {
        let Some(streamlet) = self.streams.get_mut(&stream) else {
            return;
        };
        streamlet.has_readers(now);
        let slot = self.pipeline.open_slot();
        let (buffer, assigned) = (&mut self.buffer, streamlet.assigned().seq_num);
        // An earlier owner of this channel may have written them.
        let is_missing = |frame: &&Frame| frame.header.first_seq >= assigned;
        let missing = records.iter().filter(is_missing);
        let notes = missing.map(|frame| {
            let frame = buffer.encode_again(frame, streamlet.id);
            let end = StreamPosition::new(frame.header.end_seq(), frame.header.last_timestamp);
            streamlet.brought(end, slot);
            Note {
                stream,
                frame,
                commanded: None,
                appends: 0,
            }
        });
        self.pipeline.push(notes, self.limits.chunk_bytes, now);
    }

    /// Whether nothing can be answered for the stream yet, because of what it has brought or because its move is undecided.
    pub fn is_arriving(&self, stream: StreamId) -> bool {
        self.streamlet(stream)
            .is_some_and(|it| it.is_arriving() || (it.is_undecided && !planted(Bug::AnsweredUndecided)))
    }

    pub fn take_effects(&mut self) -> Drain<'_, Effect> {
        self.effects.drain(..)
    }

    /// The streams with a new acknowledgement, and all that are open.
    pub(crate) fn take_changed(&mut self) -> (Drain<'_, StreamId>, &mut Streamlets) {
        self.acknowledged.dedup();
        (self.acknowledged.drain(..), &mut self.streams)
    }

    pub(crate) fn streams_mut(&mut self) -> &mut Streamlets {
        &mut self.streams
    }

    /// What is to be counted.
    pub fn appended(&mut self) -> &mut Appended {
        &mut self.appended
    }

    /// Numbers a batch, or refuses it.
    pub fn append(&mut self, request: Append, now: Instant, now_ms: u64) {
        let Append {
            stream,
            batch,
            source,
            permit,
            reply,
            mut span,
            ..
        } = request;
        let Some(streamlet) = self.streams.get_mut(&stream) else {
            self.effects
                .push(Effect::Append(reply, Err(Refusal::NotHere { applied: 0 })));
            return;
        };
        streamlet.touched_at = now;
        let again = match streamlet.judge(&batch, &source, now) {
            Ok(again) => again,
            Err(refusal) => {
                source.end();
                let is_duplicate =
                    matches!(&refusal, Refusal::Declined(it) if matches!(it.reason, Reason::Duplicate(_)));
                let is_early = planted(Bug::RefusalBeforeDurable)
                    || (is_duplicate && planted(Bug::DuplicateBeforeDurable));
                let judged_slot = streamlet
                    .last_slot()
                    .filter(|_| !streamlet.is_durable() && !is_early);
                let answer = HeldAnswer::Refusal(refusal);
                go_on(&mut span, ACKNOWLEDGEMENT, now);
                return self.answer_with(stream, judged_slot, Held::new(reply, answer, permit, span));
            }
        };
        if let Some(Sequenced { start, end, slot }) = again {
            let arrives_in = streamlet.last_slot().filter(|_| streamlet.is_arriving());
            let slot = slot.or(arrives_in);
            let answer = HeldAnswer::Ack {
                stream,
                start,
                end,
                is_repeat: true,
            };
            go_on(&mut span, ACKNOWLEDGEMENT, now);
            return self.answer_with(stream, slot, Held::new(reply, answer, permit, span));
        }
        // An input that was numbered before has its answer above; this one is new.
        if self.unflushed.is_full() {
            source.end();
            // Flushes wait for disk space too. Name the cause that an operator can do something about.
            let refusal = if self.limits.disk.is_used_up() {
                Refusal::DiskFull
            } else {
                Refusal::Full
            };
            let answer = HeldAnswer::Refusal(refusal);
            return self.answer_with(stream, None, Held::new(reply, answer, permit, span));
        }
        if !self.limits.disk.admit_batch(&batch) {
            source.end();
            self.unflushed.disk_is_full();
            let answer = HeldAnswer::Refusal(Refusal::DiskFull);
            return self.answer_with(stream, None, Held::new(reply, answer, permit, span));
        }
        if let Some(mark) = self.undecided.get_mut(&stream).and_then(|it| it.mark.take()) {
            // It must not fill a chunk without its record: a flush could pass it before the decision.
            self.pipeline.push_alone(mark, usize::MAX, now);
            self.pipeline.hurry();
        }
        let start = streamlet.assigned();
        let (earlier, frame) = self
            .buffer
            .encode(stream, streamlet, &batch, source.writer(), now_ms);
        let end = StreamPosition::new(frame.header.end_seq(), frame.header.last_timestamp);
        let is_split = !earlier.is_empty() && planted(Bug::PostInTwoChunks);
        let slot = ChunkSeq(self.pipeline.open_slot().0 + u64::from(is_split));
        let commanded = streamlet.sequenced(&batch, end, slot);
        let start = StreamPosition::new(
            start.seq_num,
            earlier.first().unwrap_or(&frame).header.first_timestamp,
        );
        if let Some(input) = source.writer() {
            let done = Sequenced {
                start,
                end,
                slot: Some(slot),
            };
            streamlet.writers.sequenced(input.writer, input.number, done, now);
        }
        let awaited = Some(slot).filter(|_| !planted(Bug::AckBeforeDurable));
        let answer = HeldAnswer::Ack {
            stream,
            start,
            end,
            is_repeat: false,
        };
        go_on(&mut span, CHUNK, now);
        self.answer_with(stream, awaited, Held::new(reply, answer, permit, span));
        if planted(Bug::ShownBeforeDurable) {
            self.show_early(stream, &frame, end, now);
        }
        let stamp = commanded.as_ref().and_then(|it| it.stamp.as_ref());
        let stamp = stamp.map(|stamp| FrameBuffer::encode_stamp(&frame.header, stamp));
        let frames = earlier
            .into_iter()
            .map(|frame| (frame, None))
            .chain([(frame, commanded)]);
        let mut notes = frames.map(|(frame, commanded)| Note {
            stream,
            frame,
            commanded,
            appends: batch.appends(),
        });
        if is_split {
            self.pipeline.push(notes.next(), 0, now);
        }
        // One chunk takes all frames of an append, so that a takeover finds all or none.
        self.pipeline.push(notes, usize::MAX, now);
        if let Some(stamp) = stamp {
            self.pipeline.push_alone(stamp, usize::MAX, now);
        }
        self.pipeline.close_if_full(self.limits.chunk_bytes);
    }

    /// What [`Bug::ShownBeforeDurable`] does: readers that wait for the frame get it when it is numbered.
    fn show_early(&mut self, stream: StreamId, frame: &Frame, end: StreamPosition, now: Instant) {
        let Some(streamlet) = self.streams.get_mut(&stream) else {
            return;
        };
        let begins = Seek::SeqNum(frame.header.first_seq);
        let waiting = std::mem::take(&mut streamlet.waiting).into_iter();
        let (early, still): (Vec<_>, _) = waiting.partition(|read| read.seek == begins);
        streamlet.waiting = still;
        for read in early {
            let view = streamlet.view(read.begun, now, self.limits.trims);
            let reply = ReadReply::Frames {
                frames: Arc::from([frame.clone()]),
                view: ReadView { tail: end, ..view },
            };
            self.effects.push(answered(read, reply));
        }
    }

    /// Answers when the chunk in `slot` is acknowledged: at once if it is already, or if there is no slot to wait for.
    /// An answer for an undecided stream waits for the decision first.
    fn answer_with(&mut self, stream: StreamId, slot: Option<ChunkSeq>, held: Held) {
        if let Some(undecided) = self.undecided.get_mut(&stream)
            && !planted(Bug::AnsweredUndecided)
        {
            return undecided.answers.push((slot, held));
        }
        let now = match slot {
            Some(slot) => self.pipeline.hold(slot, held),
            None => Some(held),
        };
        if let Some(held) = now {
            self.release(held);
        }
    }

    /// When the next chunk is to be written. `None` if there is nothing to write.
    pub fn write_deadline(&self) -> Option<Instant> {
        self.pipeline.write_deadline(&self.limits)
    }

    /// The next chunk to write, if there is one whose time has come. The caller has a free slot and gives the chunk
    /// to the writer at once.
    pub fn next_chunk(&mut self, now: Instant) -> Option<ChunkBuilder> {
        self.pipeline.next_chunk(&self.limits, now)
    }

    /// Who watches how the chunk that was just taken is written; mostly nobody.
    pub fn watch_puts(&mut self) -> Option<PutWatch> {
        self.pipeline.watch_puts()
    }

    /// A quorum holds the chunk at `slot`. Everything up to the first slot that is not durable becomes visible.
    pub fn durable(&mut self, slot: ChunkSeq, now: Instant) {
        self.pipeline.note_durable(slot, now);
        let Some(end) = self.pipeline.durable(slot) else {
            return;
        };
        Arc::make_mut(&mut self.log).advance(end);
        while let Some(chunk) = self.pipeline.pop_below(end) {
            let frames = chunk.notes.len();
            self.acknowledge(chunk, now);
            // More than were added, so that memory shrinks to its bound.
            self.evict_up_to(EVICTED_AT_ONCE_MAX.max(2 * frames));
        }
    }

    /// Bytes that wait for a flush.
    pub fn unflushed_bytes(&self) -> u64 {
        self.unflushed.waiting_bytes()
    }

    /// Whether so much waits for a flush that appends have to be throttled.
    pub fn is_full(&self) -> bool {
        self.unflushed.is_full()
    }

    /// See [`Unflushed::pause_after`].
    pub fn pause_after(&self, bytes: u64) -> Duration {
        self.unflushed.pause_after(bytes)
    }

    pub fn backlog(&self) -> Backlog {
        self.pipeline.backlog(self.limits.chunk_bytes)
    }

    pub fn write_budget(&self) -> Option<WriteBudget> {
        self.limits.write_budget
    }

    pub fn chunk_bytes(&self) -> usize {
        self.limits.chunk_bytes
    }

    /// Whether there are more frames in memory than the bound allows.
    pub fn has_to_evict(&self) -> bool {
        self.recent.has_excess(self.unflushed.in_use())
    }

    /// Drops some of the oldest frames, if there are too many.
    pub fn evict(&mut self) {
        self.evict_up_to(EVICTED_AT_ONCE_MAX);
    }

    fn evict_up_to(&mut self, frames: usize) {
        for _ in 0..frames {
            let Some((stream, first_seq)) = self.recent.pop_excess(self.unflushed.in_use()) else {
                return;
            };
            if let Some(streamlet) = self.streams.get_mut(&stream) {
                streamlet.evict(first_seq);
            }
        }
    }

    /// Makes the records of a durable chunk visible, and lets go of the answers that waited for it.
    fn acknowledge(&mut self, mut chunk: InFlight, now: Instant) {
        let position = LogPosition {
            epoch: self.epoch,
            slot: chunk.slot,
        };
        let mut to_wake = Vec::new();
        let mut to_close = Vec::new();
        for note in chunk.notes {
            let Note {
                stream,
                frame,
                commanded,
                appends,
            } = note;
            // The stream may have left, and come back under another id.
            let is_here = |it: &&mut Box<Streamlet>| it.id == frame.header.streamlet;
            let Some(streamlet) = self.streams.get_mut(&stream).filter(is_here) else {
                self.unflushed.push_garbage();
                continue;
            };
            let first = StreamPosition::new(frame.header.first_seq, frame.header.first_timestamp);
            streamlet.index.note(first, position);
            if let Some(undecided) = self.undecided.get_mut(&stream) {
                undecided.uncounted.push((appends, frame.header.metered_bytes));
                self.acknowledged
                    .extend(planted(Bug::EventWhileUndecided).then_some(stream));
            } else if appends > 0 {
                let class = streamlet.storage_class();
                self.appended
                    .note(streamlet.basin, class, appends.into(), frame.header.metered_bytes);
                streamlet.load.appended(frame.header.metered_bytes);
            }
            self.recent.push(stream, &frame);
            self.unflushed.push(&frame);
            streamlet.advance(frame, commanded, now, self.limits.trims);
            if !streamlet.waiting.is_empty() && to_wake.last() != Some(&stream) {
                to_wake.push(stream);
            }
            if streamlet.closing && streamlet.is_durable() {
                to_close.push(stream);
            }
        }
        self.unflushed.end_of_chunk(LogPosition {
            slot: ChunkSeq(position.slot.0 + 1),
            ..position
        });
        Permit::release_together(chunk.held.iter_mut().map(|held| &mut held.permit));
        for held in chunk.held {
            self.release(held);
        }
        for stream in to_wake {
            self.wake(stream, now);
        }
        for stream in to_close {
            self.finish_close(stream);
        }
    }

    fn release(&mut self, held: Held) {
        let answer = match held.answer {
            HeldAnswer::Ack {
                stream, start, end, ..
            } => {
                let streamlet = self.streamlet(stream);
                // One that has left and come back answers for nothing before it has arrived.
                let tail = streamlet.filter(|it| !it.is_arriving()).map_or(end, |streamlet| {
                    if planted(Bug::AckTailBeforeDurable) {
                        streamlet.assigned()
                    } else {
                        streamlet.tail()
                    }
                });
                self.acknowledged.push(stream);
                Ok(AppendAck { start, end, tail })
            }
            HeldAnswer::Refusal(refusal) => Err(refusal),
        };
        self.effects.push(Effect::Append(held.reply, answer));
    }

    /// Answers a read, or keeps it until there is something to answer.
    pub fn read(&mut self, mut read: Read, now: Instant) {
        let Some(streamlet) = self.streams.get_mut(&read.stream) else {
            self.effects
                .push(Effect::Read(read.reply, Err(Refusal::NotHere { applied: 0 })));
            return;
        };
        // A request for the state alone, as lists make, does not keep the stream active.
        if read.wait || read.seek != Seek::SeqNum(SeqNum::MAX) {
            streamlet.touched_at = now;
        }
        if streamlet.closing {
            self.effects
                .push(Effect::Read(read.reply, Err(Refusal::Deleting)));
            return;
        }
        let view = streamlet.view(read.begun, now, self.limits.trims);
        if read.wait && view.may_wait_at(read.seek) {
            // Reads whose requester went away make room before the list grows.
            if streamlet.waiting.len() == streamlet.waiting.capacity() {
                streamlet.waiting.retain(|waiting| !waiting.reply.is_closed());
            }
            streamlet.waiting.push(read);
        } else {
            let reply = answer_read(streamlet, view, &self.log, self.unflushed.log_index(), &read);
            if let Some(span) = &mut read.span {
                span.say(FROM, reply.place());
            }
            self.effects.push(answered(read, reply));
        }
    }

    /// Answers the stream's waiting reads that now have something to read.
    fn wake(&mut self, stream: StreamId, now: Instant) {
        let Some(streamlet) = self.streams.get_mut(&stream) else {
            return;
        };
        let waiting = std::mem::take(&mut streamlet.waiting);
        // Followers mostly stand at the same place and ask for as much: they share one list of frames.
        let mut shared: Option<(ReadKey, Arc<[Frame]>)> = None;
        for read in waiting {
            if read.reply.is_closed() {
                continue;
            }
            let view = streamlet.view(read.begun, now, self.limits.trims);
            if view.may_wait_at(read.seek) {
                streamlet.waiting.push(read);
                continue;
            }
            let place = (read.seek, view.trim, read.records_max, read.metered_bytes_max);
            let reply = match &shared {
                Some((same, frames)) if *same == place => ReadReply::Frames {
                    frames: frames.clone(),
                    view,
                },
                _ => answer_read(streamlet, view, &self.log, self.unflushed.log_index(), &read),
            };
            if let ReadReply::Frames { frames, .. } = &reply {
                shared = Some((place, frames.clone()));
            }
            self.effects.push(answered(read, reply));
        }
        if streamlet.waiting.is_empty() {
            streamlet.waiting.shrink_to_fit();
        }
    }

    /// The durable tail, or a refusal.
    pub fn check_tail(&mut self, stream: StreamId, now: Instant) -> Result<StreamPosition, Refusal> {
        let streamlet = self
            .streams
            .get_mut(&stream)
            .ok_or(Refusal::NotHere { applied: 0 })?;
        streamlet.touched_at = now;
        if streamlet.closing {
            Err(Refusal::Deleting)
        } else {
            Ok(streamlet.tail())
        }
    }

    /// Takes over the stream's configuration and trim point from the metadata.
    pub fn refresh(&mut self, stream: StreamId, config: ResolvedStreamConfig, trim: SeqNum) {
        if let Some(streamlet) = self.streams.get_mut(&stream) {
            streamlet.reconfigure(config);
            streamlet.apply_trim(trim);
        }
    }

    /// Numbers and answers nothing more of the stream. [`Effect::Closed`] follows when its frames are durable.
    pub fn close(&mut self, stream: StreamId) {
        let Some(streamlet) = self.streams.get_mut(&stream) else {
            return;
        };
        streamlet.closing = true;
        for read in std::mem::take(&mut streamlet.waiting) {
            self.effects
                .push(Effect::Read(read.reply, Err(Refusal::Deleting)));
        }
        if streamlet.is_durable() {
            self.finish_close(stream);
        }
    }

    fn finish_close(&mut self, stream: StreamId) {
        if let Some(streamlet) = self.remove(stream) {
            self.effects.push(Effect::Closed {
                stream,
                streamlet: streamlet.id,
            });
        }
    }

    /// Deactivates a stream: takes its streamlet out of the state if everything of it is in segments. Nothing of it is
    /// answered until it is opened again. `None` if that is not possible now, or if it was used after `idle_since`.
    pub fn deactivate(
        &mut self,
        stream: StreamId,
        idle_since: Instant,
        now: Instant,
    ) -> Option<StreamletStart> {
        let streamlet = self.streams.get_mut(&stream)?;
        streamlet.waiting.retain(|waiting| !waiting.reply.is_closed());
        let idle = streamlet.touched_at <= idle_since && streamlet.waiting.is_empty();
        if !idle || !streamlet.may_deactivate(now, self.limits.trims) {
            return None;
        }
        self.remove(stream).map(|streamlet| streamlet.standing())
    }

    /// The stream that was to leave goes on here.
    pub fn stays(&mut self, stream: StreamId, now: Instant) {
        if let Some(streamlet) = self.streams.get_mut(&stream) {
            streamlet.touched_at = now;
        }
    }

    /// The stream goes on elsewhere. All its records here are in segments.
    pub fn has_left(&mut self, stream: StreamId) {
        self.remove(stream);
    }

    fn remove(&mut self, stream: StreamId) -> Option<Box<Streamlet>> {
        self.streams.remove(&stream)
    }

    /// Streams that can be deactivated if they are idle, in any order.
    pub fn idle_streams(&mut self, now: Instant) -> Vec<StreamId> {
        let grace = self.limits.trims;
        self.producer_bytes = self.streams.values().map(|it| it.producer_bytes()).sum();
        // An early deactivation restarts the wait of an unknown producer. Such streams may take half of each budget.
        let (mut spared, mut spared_bytes) = if self.is_crowded() {
            (
                self.limits.flush.active_streams / 2,
                self.limits.flush.producer_bytes / 2,
            )
        } else {
            (0, 0)
        };
        let mut idle = Vec::new();
        for (stream, streamlet) in self.streams.iter_mut() {
            if spared > 0 && streamlet.awaits_producer(now) && streamlet.producer_bytes() <= spared_bytes {
                spared -= 1;
                spared_bytes -= streamlet.producer_bytes();
            } else if streamlet.may_deactivate(now, grace) {
                idle.push(*stream);
            }
        }
        idle
    }

    /// What streams have written, after another `passed`.
    pub fn loads(&mut self, passed: Duration) -> Loads {
        let streams = self.streams.iter_mut();
        Loads::of(streams.map(|(stream, it)| (*stream, &mut it.load)), passed)
    }

    /// Forgets writers that have sent nothing for a while.
    pub fn forget_idle_writers(&mut self, now: Instant) {
        for streamlet in self.streams.values_mut() {
            streamlet.writers.forget_idle(now);
        }
    }

    /// Whether every chunk is acknowledged and nothing waits to be written.
    pub fn is_settled(&self) -> bool {
        self.pipeline.is_settled()
    }

    pub fn in_flight_chunks(&self) -> usize {
        self.pipeline.in_flight_chunks()
    }

    /// The epoch is over. Records that have left the channel in any way have an unknown outcome; the others were not applied.
    pub fn stop(&mut self) {
        self.abandon_undecided();
        for (held, refusal) in self.pipeline.abandon() {
            self.effects.push(Effect::Append(held.reply, Err(refusal)));
        }
        for (_, streamlet) in self.streams.drain() {
            for read in streamlet.waiting {
                self.effects.push(Effect::Read(read.reply, Err(Refusal::Stopped)));
            }
        }
    }
}

fn answered(read: Read, reply: ReadReply) -> Effect {
    if (read.wait && matches!(reply, ReadReply::Frames { .. })) || planted(Bug::FirstReadAsFollower) {
        Effect::Followed(read.reply, reply)
    } else {
        Effect::Read(read.reply, Ok(reply))
    }
}

/// An append has come further on its way.
fn go_on(span: &mut Option<Box<Span>>, name: &'static str, now: Instant) {
    if let Some(span) = span {
        span.go_on_with(name, now);
    }
}

/// Whether so many chunks lie between the two that asking the channel again is cheaper than walking over them.
fn is_far(from: LogPosition, to: LogPosition) -> bool {
    const WALKED_CHUNKS_MAX: u64 = 16;
    from.epoch != to.epoch || to.slot.0 - from.slot.0 > WALKED_CHUNKS_MAX
}

/// The answer to a read that does not wait. `flushed_at` is a log index at which the metadata have every flush so far.
fn answer_read(
    streamlet: &Streamlet,
    view: ReadView,
    log: &Arc<ChunkLog>,
    flushed_at: u64,
    read: &Read,
) -> ReadReply {
    if view.is_at_tail(read.seek) {
        return ReadReply::AtTail { view };
    }
    let recent = streamlet.recent_from(read.seek, view.trim, read.records_max, read.metered_bytes_max);
    if let Some(frames) = recent {
        return ReadReply::Frames { frames, view };
    }
    let flushed = streamlet.flushed();
    let in_segments = match read.seek {
        Seek::SeqNum(seq_num) => seq_num.max(view.trim) < flushed.seq_num,
        Seek::Timestamp(timestamp) => timestamp <= flushed.timestamp && view.trim < flushed.seq_num,
    };
    if in_segments {
        return ReadReply::Segments {
            end: flushed.seq_num,
            known_at: flushed_at.max(streamlet.opened_at),
            view,
        };
    }
    // The walk does not pass through chunks that hold only trimmed records.
    let sought = streamlet
        .index
        .seek(read.seek)
        .max(streamlet.index.seek(Seek::SeqNum(view.trim)));
    let start = sought.expect("a stream with records that are not in segments has a first chunk");
    // A reader that gets to the end asks again: there memory takes over, or the stream goes on in a distant chunk.
    let end = match streamlet.index.after(start) {
        Some((first, chunk)) if is_far(start, chunk) => first.seq_num.min(streamlet.recent_start()),
        _ => streamlet.recent_start(),
    };
    ReadReply::Chunks {
        start,
        streamlet: streamlet.id,
        end,
        log: log.clone(),
        view,
    }
}

#[cfg(test)]
mod tests;
