//! What a [speculative move](crate::speculation) does to the state of its two channels.
//!
//! An undecided stream is numbered and written like any other. Its answers are kept apart from the chunks, its usage is
//! not counted, and no flush may pass its frames. If the offer is void, the frames stay where they are: everything that
//! reads them goes by the ID of the streamlet.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChunkSeq, StreamId};
use millrace_metadata::command::MOVED_FRAMES_BYTES_MAX;
use millrace_wal::{FRAME_HEADER_LEN, Frame};
use tokio::time::Instant;

use super::{ChannelState, Effect};
use crate::cut_mark::CutMark;
use crate::message::{Read, Refusal};
use crate::pipeline::Held;
use crate::speculation::cut::Cut;
use crate::speculation::departures::HOLD_MAX;
use crate::streamlet::{Streamlet, StreamletStart};
use crate::trims::Spare;
use crate::writers::Writers;

/// What waits for the decision about a stream that was offered to this channel.
pub(super) struct Undecided {
    /// When the cut arrived.
    pub since: Instant,
    /// To be written before the first record.
    pub mark: Option<Frame>,
    /// In their order, each with the chunk that it waits for as well.
    pub answers: Vec<(Option<ChunkSeq>, Held)>,
    /// The appends and metered bytes of each durable frame.
    pub uncounted: Vec<(u16, u64)>,
}

impl ChannelState {
    /// The stream as of its last numbered record, whose chunk now goes out without lingering. The caller appends nothing
    /// until the stream [stays](Self::stays).
    pub fn cut(&mut self, stream: StreamId, now: Instant) -> Option<Cut> {
        let streamlet = self.streams.get_mut(&stream)?;
        if streamlet.last_slot() == Some(self.pipeline.open_slot()) {
            self.pipeline.hurry();
        }
        let table = streamlet
            .writers
            .table_within(MOVED_FRAMES_BYTES_MAX - FRAME_HEADER_LEN);
        let writers = self.buffer.encode_writers(stream, streamlet, &table);
        Some(streamlet.as_cut(writers.bytes.to_vec(), now, self.limits.trims))
    }

    /// The reads that wait for the stream's next record.
    pub fn take_waiting_reads(&mut self, stream: StreamId) -> Vec<Read> {
        let streamlet = self.streams.get_mut(&stream);
        streamlet.map_or_else(Vec::new, |it| std::mem::take(&mut it.waiting))
    }

    /// The stream was silent from `since` until `now`, and goes on here.
    pub fn was_unreadable(&mut self, stream: StreamId, since: Instant, now: Instant) {
        if let Some(streamlet) = self.streams.get_mut(&stream) {
            streamlet.was_unreadable(since, now);
        }
    }

    pub fn is_disk_full(&self) -> bool {
        self.limits.disk.is_used_up()
    }

    /// Whether the channel has to flush before it is ready for another stream. Moves that overlap could otherwise hold
    /// flushes back for ever.
    pub fn must_flush_first(&mut self, now: Instant) -> bool {
        self.is_full() || (self.holds_flushes() && self.unflushed.is_waiting(&self.log, now))
    }

    /// Numbers a stream from its cut on, until it is [opened](Self::opened) or [voided](Self::voided). It is not open here.
    pub fn speculate(
        &mut self,
        stream: StreamId,
        start: StreamletStart,
        writers: Writers,
        spare: Option<Spare>,
        mark: CutMark,
        now: Instant,
    ) {
        let undecided = Undecided {
            since: now,
            mark: Some(mark.frame(stream, start.id, start.tail)),
            answers: Vec::new(),
            uncounted: Vec::new(),
        };
        self.undecided.insert(stream, undecided);
        let streamlet = Streamlet::offered(start, writers, spare, now, self.limits.trims);
        self.streams.insert(stream, Box::new(streamlet));
    }

    pub fn has_undecided(&self) -> bool {
        !self.undecided.is_empty()
    }

    /// Whether the stream has been undecided for so long that requests other than appends should not wait any more.
    pub fn is_overdue(&self, stream: StreamId, now: Instant) -> bool {
        let undecided = self.undecided.get(&stream);
        undecided.is_some_and(|it| now >= it.since + HOLD_MAX)
    }

    /// Whether the log has a frame that may count yet, and that no flush can take.
    pub fn holds_flushes(&self) -> bool {
        self.undecided.values().any(|it| !it.uncounted.is_empty()) && !planted(Bug::CheckpointPastUndecided)
    }

    /// The move has completed, and the metadata at `log_index` have it.
    pub fn opened(&mut self, stream: StreamId, log_index: u64, now: Instant) {
        let Some(undecided) = self.undecided.remove(&stream) else {
            return;
        };
        self.moved_in_at(stream, log_index);
        if let Some(streamlet) = self.streams.get_mut(&stream) {
            streamlet.is_undecided = false;
            streamlet.was_unreadable(undecided.since, now);
            for (appends, metered_bytes) in undecided.uncounted {
                self.appended.note(
                    streamlet.basin,
                    streamlet.storage_class(),
                    appends.into(),
                    metered_bytes,
                );
                streamlet.load.appended(metered_bytes);
            }
        }
        for (slot, held) in undecided.answers {
            self.answer_with(stream, slot, held);
        }
    }

    /// Readers need the metadata at `log_index` to find the segments of the stream's previous channel. The ID of an offered
    /// streamlet does not tell that, because the last of them were committed after the offer.
    pub fn moved_in_at(&mut self, stream: StreamId, log_index: u64) {
        if let Some(streamlet) = self.streams.get_mut(&stream) {
            streamlet.opened_at = streamlet.opened_at.max(log_index);
        }
    }

    /// The log says that the offer is void. Nothing that was numbered under it is applied, and its failed conditions were
    /// judged against a state that never existed.
    pub fn voided(&mut self, stream: StreamId) {
        if let Some(undecided) = self.undecided.remove(&stream) {
            self.remove(stream);
            self.refuse_held(undecided, &Refusal::NotHere { applied: 0 });
        }
    }

    /// The epoch is over, and the moves may complete or have completed.
    pub(super) fn abandon_undecided(&mut self) {
        let refusal = if planted(Bug::UndecidedAsRefused) {
            Refusal::Stopped
        } else {
            Refusal::Unknown
        };
        for undecided in std::mem::take(&mut self.undecided).into_values() {
            self.refuse_held(undecided, &refusal);
        }
    }

    fn refuse_held(&mut self, undecided: Undecided, refusal: &Refusal) {
        for (_, held) in undecided.answers {
            self.effects
                .push(Effect::Append(held.reply, Err(refusal.clone())));
        }
    }
}
