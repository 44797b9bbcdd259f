//! The chunks of an epoch that are not acknowledged yet.
//!
//! ```text
//!  frames ─► open ─► closed ─► in flight ─► acknowledged
//!            being   full, no  given to     when it and all
//!            filled  slot yet  the writer   before it are durable
//! ```
//!
//! Slots are given to chunks in order, and chunks leave in order. A chunk goes to the writer when nothing is on its
//! way, after `linger`, or at `chunk-bytes`, if one of `inflight-chunks` places is free. So an idle channel pays one
//! request for each append, and a busy one few. On a bucket, those that are neither large nor urgent also wait for a
//! budget of writes.

use std::collections::VecDeque;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChunkSeq, StreamId, StreamletId};
use millrace_api::position::StreamPosition;
use millrace_server_base::config::WriteBudget;
use millrace_server_base::time_budget::TimeBudget;
use millrace_server_base::traces::Span;
use millrace_wal::{AckPrefix, ChunkBuilder, Frame};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::admission::Permit;
use super::gate::Backlog;
use super::message::Refusal;
use super::unsent::{NeverLeft, Note, Unsent, of_streamlet};
use crate::message::AppendAck;
use crate::state::ChannelLimits;

/// The chunks of the current epoch, in the states above.
pub struct Pipeline {
    open: OpenChunk,
    /// Full, waiting for a free place.
    closed: VecDeque<OpenChunk>,
    /// Given to the writer, in slot order.
    in_flight: VecDeque<InFlight>,
    pub(super) next_slot: ChunkSeq,
    /// Which slots are durable without gap.
    prefix: AckPrefix,
    budget: TimeBudget,
    /// Slots of chunks with traced appends. Mostly there is none.
    pub(super) traced: Vec<ChunkSeq>,
}

#[derive(Default)]
struct OpenChunk {
    frames: Unsent,
    /// Answers that wait for the chunk.
    held: Vec<Held>,
    opened_at: Option<Instant>,
    /// It does not linger.
    is_urgent: bool,
}

impl OpenChunk {
    /// The budget that it draws on, unless it is exempt.
    fn budget(&self, limits: &ChannelLimits) -> Option<WriteBudget> {
        let applies = |it: &WriteBudget| !self.is_urgent && self.frames.encoded_len() < it.exempt_bytes;
        limits.write_budget.filter(applies)
    }

    /// Leaves an empty one with room for about as many appends, so that its lists are not copied as they grow.
    fn close(&mut self) -> Self {
        let room = self.frames.batches().next_power_of_two();
        let next = Self {
            frames: Unsent::with_capacity(room),
            held: Vec::with_capacity(room),
            opened_at: None,
            is_urgent: false,
        };
        std::mem::replace(self, next)
    }
}

/// A chunk that storage has, or is about to get.
pub struct InFlight {
    pub slot: ChunkSeq,
    len: u64,
    pub notes: Vec<Note>,
    pub held: Vec<Held>,
}

/// An answer that leaves when its chunk is acknowledged.
pub struct Held {
    pub reply: oneshot::Sender<Result<AppendAck, Refusal>>,
    pub answer: HeldAnswer,
    pub span: Option<Box<Span>>,
    /// Accounts for the batch's memory until the answer leaves.
    pub permit: Permit,
}

pub enum HeldAnswer {
    Ack {
        stream: StreamId,
        start: StreamPosition,
        end: StreamPosition,
        /// The input was sent again. Its records were numbered earlier, perhaps by another owner.
        is_repeat: bool,
    },
    Refusal(Refusal),
}

impl Held {
    pub fn new(
        reply: oneshot::Sender<Result<AppendAck, Refusal>>,
        answer: HeldAnswer,
        permit: Permit,
        span: Option<Box<Span>>,
    ) -> Self {
        Self {
            reply,
            answer,
            span,
            permit,
        }
    }

    /// The answer if the epoch ends before the chunk is acknowledged. "Not applied" needs proof.
    fn abandoned(&self, chunk: Option<&NeverLeft>) -> Refusal {
        match (&self.answer, chunk) {
            (HeldAnswer::Ack { is_repeat: false, .. }, Some(_)) => Refusal::Stopped,
            _ if planted(Bug::UnknownAsRefused) => Refusal::Stopped,
            // A held refusal was judged against state that may be lost, so it may be wrong.
            _ => Refusal::Unknown,
        }
    }
}

impl Pipeline {
    pub fn new(first_slot: ChunkSeq) -> Self {
        Self {
            open: OpenChunk::default(),
            closed: VecDeque::new(),
            in_flight: VecDeque::new(),
            next_slot: first_slot,
            prefix: AckPrefix::new(first_slot),
            budget: TimeBudget::default(),
            traced: Vec::new(),
        }
    }

    /// The slot that the open chunk will have.
    pub fn open_slot(&self) -> ChunkSeq {
        ChunkSeq(self.next_slot.0 + self.closed.len() as u64)
    }

    /// Adds frames to the open chunk, and closes the chunk when it has at least `chunk_bytes`.
    pub fn push(&mut self, notes: impl IntoIterator<Item = Note>, chunk_bytes: usize, now: Instant) {
        for note in notes {
            self.open.opened_at.get_or_insert(now);
            self.open.frames.push(note);
        }
        self.close_if_full(chunk_bytes);
    }

    /// Adds a frame without records to the open chunk. Nothing becomes visible with it.
    pub fn push_alone(&mut self, frame: Frame, chunk_bytes: usize, now: Instant) {
        self.open.opened_at.get_or_insert(now);
        self.open.frames.push_alone(frame);
        self.close_if_full(chunk_bytes);
    }

    /// The open chunk is written as soon as it has a frame and a place is free.
    pub fn hurry(&mut self) {
        self.open.is_urgent = true;
    }

    pub fn close_if_full(&mut self, chunk_bytes: usize) {
        if self.open.frames.encoded_len() >= chunk_bytes as u64 {
            self.closed.push_back(self.open.close());
        }
    }

    /// Has the answer leave with the chunk of `slot`. Gives it back if that chunk is acknowledged already.
    pub fn hold(&mut self, slot: ChunkSeq, held: Held) -> Option<Held> {
        let is_traced = held.span.is_some();
        match self.held_of(slot) {
            Some(list) => list.push(held),
            None => return Some(held),
        }
        if is_traced && !self.traced.contains(&slot) {
            self.traced.push(slot);
        }
        None
    }

    pub(super) fn held_of(&mut self, slot: ChunkSeq) -> Option<&mut Vec<Held>> {
        if slot < self.next_slot {
            let first = self.in_flight.front()?.slot;
            let index = slot.0.checked_sub(first.0)?;
            return Some(&mut self.in_flight[index as usize].held);
        }
        let ahead = (slot.0 - self.next_slot.0) as usize;
        Some(match self.closed.get_mut(ahead) {
            Some(chunk) => &mut chunk.held,
            None => &mut self.open.held,
        })
    }

    /// When the next chunk is to be written, if there is a free place: see [`next_chunk`](Self::next_chunk). `None` if there is
    /// nothing to write.
    pub fn write_deadline(&self, limits: &ChannelLimits) -> Option<Instant> {
        if let Some(full) = self.closed.front() {
            return full.opened_at;
        }
        let mut due = self.open.opened_at?;
        if self.open.is_urgent {
            return Some(due);
        }
        if !self.in_flight.is_empty() {
            due += limits.linger;
        }
        Some(match self.open.budget(limits) {
            Some(budget) => self.budget.ready_at(budget.burst, due),
            None => due,
        })
    }

    /// The next chunk to write, if its time has come. The caller has a free place and gives the chunk to the writer at
    /// once.
    pub fn next_chunk(&mut self, limits: &ChannelLimits, now: Instant) -> Option<ChunkBuilder> {
        let chunk = match self.closed.pop_front() {
            Some(full) => full,
            None => {
                if now < self.write_deadline(limits)? {
                    return None;
                }
                if let Some(budget) = self.open.budget(limits) {
                    self.budget.charge(budget.interval, now);
                }
                self.open.close()
            }
        };
        let (builder, notes) = chunk.frames.send();
        self.in_flight.push_back(InFlight {
            slot: self.next_slot,
            len: builder.encoded_len(),
            notes,
            held: chunk.held,
        });
        self.next_slot.0 += 1;
        Some(builder)
    }

    /// A quorum holds the chunk at `slot`. Returns the end of what is acknowledged, if it has moved.
    pub fn durable(&mut self, slot: ChunkSeq) -> Option<ChunkSeq> {
        if planted(Bug::AckBeyondPrefix) {
            return Some(ChunkSeq(slot.0 + 1));
        }
        self.prefix.durable(slot)
    }

    /// The oldest chunk, if its slot is below `end`.
    pub fn pop_below(&mut self, end: ChunkSeq) -> Option<InFlight> {
        let chunk = self.in_flight.pop_front_if(|chunk| chunk.slot < end)?;
        if !self.traced.is_empty() {
            self.traced.retain(|slot| *slot != chunk.slot);
        }
        Some(chunk)
    }

    /// Copies the streamlet's unacknowledged frames for a flush, in their order. Their appends can no longer be answered with "not applied".
    pub fn export(&mut self, streamlet: StreamletId) -> Vec<Frame> {
        let mut frames = self.sent_of(streamlet).map(|note| note.frame.clone()).collect();
        for chunk in self.closed.iter_mut().chain([&mut self.open]) {
            chunk.frames.export(streamlet, &mut frames);
        }
        frames
    }

    fn sent_of(&self, streamlet: StreamletId) -> impl Iterator<Item = &Note> {
        let chunks = self.in_flight.iter();
        chunks.flat_map(move |chunk| of_streamlet(&chunk.notes, streamlet))
    }

    pub fn backlog(&self, chunk_bytes: usize) -> Backlog {
        let not_sent = self
            .closed
            .iter()
            .chain([&self.open])
            .filter(|chunk| !chunk.frames.is_empty());
        let lens = not_sent.map(|chunk| chunk.frames.encoded_len());
        let lens = lens.chain(self.in_flight.iter().map(|chunk| chunk.len));
        Backlog {
            bytes: lens.map(|len| len.min(chunk_bytes as u64)).sum(),
            is_backed_up: !self.closed.is_empty(),
        }
    }

    /// Whether every chunk is acknowledged and nothing waits to be written.
    pub fn is_settled(&self) -> bool {
        self.in_flight.is_empty() && self.closed.is_empty() && self.open.frames.is_empty()
    }

    pub fn in_flight_chunks(&self) -> usize {
        self.in_flight.len()
    }

    /// The epoch is over. Returns every answer that is owed, with the refusal that takes its place.
    pub fn abandon(&mut self) -> Vec<(Held, Refusal)> {
        let sent = std::mem::take(&mut self.in_flight).into_iter();
        let not_sent = std::mem::take(&mut self.closed).into_iter();
        let not_sent = not_sent.chain([std::mem::take(&mut self.open)]);
        let chunks = sent
            .map(|chunk| (chunk.held, None))
            .chain(not_sent.map(|chunk| (chunk.held, chunk.frames.discard())));
        let mut answers = Vec::new();
        for (held, proof) in chunks {
            answers.extend(held.into_iter().map(|held| {
                let refusal = held.abandoned(proof.as_ref());
                (held, refusal)
            }));
        }
        answers
    }
}
