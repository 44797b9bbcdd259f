//! One stream on its channel: how far it is numbered, durable and flushed, its conditions, and what a batch does to
//! them.
//!
//! ```text
//!  0         flushed          cut          durable        assigned
//!  ├────────────┼──────────────┼──────────────┼───────────────┼──►
//!    segments     being          chunks         on their way    the next record
//!                 flushed                       to chunks
//! ```
//!
//! Conditions are judged against `assigned`, whether that is durable or not. Readers see nothing behind `durable`.

use std::collections::VecDeque;
use std::sync::Arc;

use millrace_api::batch::AppendBatch;
use millrace_api::bug::{Bug, planted};
use millrace_api::command::Command;
use millrace_api::config::{ResolvedStreamConfig, StorageClass, TimestampingMode};
use millrace_api::durable::{Conditions, Declined, Reason};
use millrace_api::id::{BasinId, ChunkSeq, StreamId, StreamletId};
use millrace_api::limits::AES_GCM_SEQ_NUM_MAX;
use millrace_api::position::{SeqNum, StreamPosition, Timestamp};
use millrace_api::read::Seek;
use millrace_metadata::query::{ChannelStreamlet, Fencing, Producers};
use millrace_server_base::config::TrimGrace;
use millrace_wal::Frame;
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::flush::StreamSnapshot;
use super::index::SlotIndex;
use super::loads::Load;
use super::log::LogPosition;
use super::message::{Read, ReadView, Refusal, Source, Unflushed};
use super::producers::ProducerState;
use super::recent::shrink;
use super::speculation::cut::Cut;
use super::trims::{Spare, Trims};
use super::watching::Watchers;
use super::writers::{Sequenced, Writers};

/// The open streamlet of a stream.
///
/// - `flushed ≤ cut ≤ durable ≤ assigned`, and none moves back. Only the last own flush of a move cuts beyond `durable`.
/// - `recent` holds the newest durable frames, without gap up to `durable`.
pub struct Streamlet {
    pub id: StreamletId,
    pub basin: BasinId,
    config: ResolvedStreamConfig,
    /// Where the next record goes.
    assigned: StreamPosition,
    /// The tail that readers see.
    durable: StreamPosition,
    /// Metered bytes that were appended here and are not durable.
    unacknowledged: u64,
    since_cut: Unflushed,
    /// Behind the last record of the last flush snapshot.
    cut: StreamPosition,
    /// Behind the last record that is in segments.
    flushed: StreamPosition,
    /// The fencing token as of `assigned`.
    fencing: Fencing,
    /// The fencing token as of `durable`.
    fencing_durable: Fencing,
    /// The trim point as of `assigned`.
    trim_assigned: SeqNum,
    /// See [`Commanded::spared_from`], for the batch that set `trim_assigned`.
    spared_assigned: SeqNum,
    /// The trim point as of `durable`, and what readers see of it.
    trims: Trims,
    /// Records before it were acknowledged by the owner of another channel.
    acked_elsewhere: SeqNum,
    /// The slot of this epoch that holds the last frame numbered.
    last_slot: Option<ChunkSeq>,
    /// Frames in memory, the oldest first.
    recent: VecDeque<Frame>,
    /// Which chunks have the records that are in no segment.
    pub index: SlotIndex,
    pub writers: Writers,
    /// Reads that wait for the next durable record.
    pub waiting: Vec<Read>,
    /// The last request for the stream.
    pub touched_at: Instant,
    pub load: Load,
    pub watchers: Watchers,
    /// The stream is being deleted: nothing more is numbered.
    pub closing: bool,
    /// The stream was offered to this channel, and the move is not decided yet.
    pub is_undecided: bool,
    /// The metadata at this log index have the segments of all earlier streamlets.
    pub opened_at: u64,
    /// Only the importer appends. An import ends while its stream is dormant, so this never changes.
    importing: bool,
    /// Its creation includes an append, which no other may overtake.
    has_first_append: bool,
    /// See [`ReadView::tag`].
    tag: u64,
    /// `None` until an append names a producer, a `Stream-Seq` or the check value of a key.
    producers: Option<Box<ProducerState>>,
}

/// Every open streamlet. They are boxed because a table has room for up to twice its entries, and for both tables while
/// it grows. No client chooses an id, so a plain hash will do.
pub type Streamlets = FxHashMap<StreamId, Box<Streamlet>>;

/// The state in which a streamlet is opened or recovered, and which the metadata keep of a dormant stream.
#[derive(Debug, Clone)]
pub struct StreamletStart {
    pub id: StreamletId,
    pub basin: BasinId,
    pub config: ResolvedStreamConfig,
    pub tail: StreamPosition,
    /// Behind the last record that is in segments.
    pub flushed: StreamPosition,
    pub fencing: Fencing,
    pub trim: SeqNum,
    /// Nothing is known of writers that were opened below.
    pub forgotten: SeqNum,
    pub importing: bool,
    pub has_first_append: bool,
    pub tag: u64,
    pub producers: Option<Box<ProducerState>>,
}

impl StreamletStart {
    /// Where an owner of the channel begins: what follows is in its chunks, or came along from another channel.
    pub fn of_metadata(open: &ChannelStreamlet) -> Self {
        Self {
            id: open.streamlet,
            basin: open.basin,
            config: open.config,
            tail: open.flushed,
            flushed: open.flushed,
            fencing: open.fencing.clone(),
            trim: open.trim,
            forgotten: open.forgotten,
            importing: open.importing,
            has_first_append: open.has_first_append,
            tag: open.tag,
            producers: open.producers.as_deref().map(ProducerState::flushed),
        }
    }
}

/// The state of a stream after one batch with commands or a stamp.
pub struct Commanded {
    trim: SeqNum,
    /// Where the batch begins if it trims records of its own, and the trim point otherwise.
    spared_from: SeqNum,
    fencing: Fencing,
    pub stamp: Option<Producers>,
}

impl Streamlet {
    /// A streamlet of a stream that was dormant or on another channel: everything before it is in segments.
    pub fn new(start: StreamletStart, writers: Writers, now: Instant) -> Self {
        let trims = Trims::new(start.trim);
        Self::with(start, trims, SlotIndex::default(), writers, now)
    }

    /// A streamlet of an earlier owner, with everything that its frames up to `start.tail` add up to.
    pub fn recovered(start: StreamletStart, index: SlotIndex, writers: Writers, now: Instant) -> Self {
        let trims = Trims::recovered(start.trim, now);
        Self::with(start, trims, index, writers, now)
    }

    /// An offered streamlet, which begins at the cut that `start` describes.
    pub fn offered(
        start: StreamletStart,
        writers: Writers,
        spare: Option<Spare>,
        now: Instant,
        grace: TrimGrace,
    ) -> Self {
        let trims = Trims::moved(start.trim, spare, now, grace);
        Self {
            is_undecided: true,
            ..Self::with(start, trims, SlotIndex::default(), writers, now)
        }
    }

    fn with(
        mut start: StreamletStart,
        trims: Trims,
        index: SlotIndex,
        writers: Writers,
        now: Instant,
    ) -> Self {
        if planted(Bug::CloseTrimmed) {
            start.fencing.closed_at.take_if(|at| *at < start.trim);
        }
        Self {
            id: start.id,
            basin: start.basin,
            config: start.config,
            assigned: start.tail,
            durable: start.tail,
            unacknowledged: 0,
            since_cut: Unflushed::default(),
            cut: start.flushed,
            flushed: start.flushed,
            fencing: start.fencing.clone(),
            fencing_durable: start.fencing,
            trim_assigned: start.trim,
            spared_assigned: start.trim,
            trims,
            acked_elsewhere: 0,
            last_slot: None,
            recent: VecDeque::new(),
            index,
            writers,
            waiting: Vec::new(),
            touched_at: now,
            load: Load::default(),
            watchers: Watchers::default(),
            closing: false,
            is_undecided: false,
            opened_at: start.id.0,
            importing: start.importing,
            has_first_append: start.has_first_append,
            tag: start.tag,
            producers: start.producers,
        }
    }

    pub fn storage_class(&self) -> StorageClass {
        self.config.storage_class
    }

    pub fn assigned(&self) -> StreamPosition {
        self.assigned
    }

    /// The durable tail.
    pub fn tail(&self) -> StreamPosition {
        if planted(Bug::TailBeforeDurable) {
            self.assigned
        } else {
            self.durable
        }
    }

    /// The stream as a reader sees it. `begun` is the trim point that the reader saw first.
    pub fn view(&self, begun: Option<SeqNum>, now: Instant, grace: TrimGrace) -> ReadView {
        ReadView {
            tail: self.durable,
            trim: self.trims.seen_by(begun, now, grace),
            trim_point: self.trims.point(),
            unflushed: self.since_cut,
            tag: self.tag,
            closed_at: if planted(Bug::ClosedBeforeTail) {
                self.fencing.closed_at.min(Some(self.durable.seq_num))
            } else {
                self.fencing_durable.closed_at
            },
        }
    }

    /// The `close` command, once it is durable.
    pub fn closed_at(&self) -> Option<SeqNum> {
        self.fencing_durable.closed_at
    }

    pub fn last_slot(&self) -> Option<ChunkSeq> {
        self.last_slot
    }

    pub fn is_durable(&self) -> bool {
        self.durable == self.assigned
    }

    pub fn unacknowledged(&self) -> u64 {
        self.unacknowledged
    }

    /// Whether the stream can be deactivated: everything is in segments, and only the metadata are needed to open it
    /// again.
    pub fn may_deactivate(&mut self, now: Instant, grace: TrimGrace) -> bool {
        let flushed = self.flushed == self.durable || planted(Bug::RestUnflushed);
        // An importing stream has no readers to whom a trim owes a grace period.
        let is_open = !self.closing && !self.is_undecided;
        self.is_durable() && flushed && is_open && (self.importing || self.trims.settle(now, grace))
    }

    /// Whether the append that completes its creation has not come yet.
    pub fn awaits_first_append(&self) -> bool {
        self.has_first_append && self.assigned.seq_num == 0
    }

    pub fn producer_bytes(&self) -> usize {
        self.producers.as_ref().map_or(0, |it| it.heap_bytes())
    }

    pub fn awaits_producer(&self, now: Instant) -> bool {
        self.producers
            .as_ref()
            .is_some_and(|it| it.awaits_repetition(now))
    }

    /// As of `assigned`.
    fn key_check(&self) -> Option<u64> {
        self.producers.as_ref()?.assigned().key_check
    }

    fn assigned_producers(&self) -> Option<Box<Producers>> {
        self.producers.as_ref().map(|it| Box::new(it.assigned().clone()))
    }

    pub fn is_importing(&self) -> bool {
        self.importing
    }

    /// Behind the last record that is in segments.
    pub fn flushed(&self) -> StreamPosition {
        self.flushed
    }

    /// Whether the stream has come from another channel and brought records that are not durable here yet. Nothing is
    /// answered for it until they are.
    pub fn is_arriving(&self) -> bool {
        self.durable.seq_num < self.acked_elsewhere
    }

    /// Whether the flush that is under way has records of the stream.
    pub fn is_being_flushed(&self) -> bool {
        self.cut != self.flushed
    }

    /// Whether the next flush has nothing of the stream.
    pub fn is_cut(&self) -> bool {
        self.cut.seq_num >= self.durable.seq_num
    }

    /// Takes the stream's part of a flush snapshot.
    pub fn cut(&mut self, stream: StreamId) -> StreamSnapshot {
        self.cut = self.durable;
        self.since_cut = Unflushed::default();
        StreamSnapshot {
            stream,
            streamlet: self.id,
            first_seq: self.flushed.seq_num,
            producers: if planted(Bug::ProducersAhead) {
                self.assigned_producers()
            } else {
                self.producers.as_mut().and_then(|it| it.take_unflushed())
            },
            tail: self.durable,
            fencing: self.fencing_durable.clone(),
            trim: self.trims.point(),
            // Whoever recovers from behind the snapshot finds none of the inputs in it.
            forgotten: if planted(Bug::RestUnremembered) {
                self.writers.forgotten()
            } else {
                self.writers.end().min(self.durable.seq_num)
            },
        }
    }

    /// As [`cut`](Self::cut), with the records that are not durable yet. `None` if a flush has taken all of them.
    pub fn cut_assigned(&mut self, stream: StreamId) -> Option<StreamSnapshot> {
        if self.cut.seq_num == self.assigned.seq_num {
            return None;
        }
        let snapshot = StreamSnapshot {
            producers: self.assigned_producers(),
            tail: self.assigned,
            fencing: self.fencing.clone(),
            trim: self.trim_assigned,
            forgotten: self.writers.end().min(self.assigned.seq_num),
            ..self.cut(stream)
        };
        self.cut = self.assigned;
        Some(snapshot)
    }

    /// The flush that was under way is in the metadata. Chunks before `released` are not looked at any more.
    pub fn cut_is_flushed(&mut self, released: LogPosition) {
        debug_assert!(
            (self.flushed.seq_num..=self.durable.seq_num).contains(&self.cut.seq_num)
                || planted(Bug::CommitBeforeChunks),
            "I2: what is flushed was durable"
        );
        self.flushed = self.cut;
        if self.flushed == self.durable {
            self.index.clear();
        } else {
            self.index.release(released);
        }
    }

    /// What the metadata keep of the stream while it is dormant.
    pub fn standing(&self) -> StreamletStart {
        StreamletStart {
            id: self.id,
            basin: self.basin,
            config: self.config,
            tail: self.durable,
            flushed: if planted(Bug::RestUnflushed) {
                self.durable
            } else {
                self.flushed
            },
            fencing: self.fencing_durable.clone(),
            trim: self.trims.point(),
            // Whoever opens it again knows none of its writers.
            forgotten: if planted(Bug::RestUnremembered) {
                self.writers.forgotten()
            } else {
                self.durable.seq_num
            },
            importing: self.importing,
            has_first_append: self.has_first_append,
            tag: self.tag,
            // Flushes have taken them along with the records.
            producers: None,
        }
    }

    /// The stream as of `assigned`, for the channel that it is offered to.
    pub fn as_cut(&self, writers: Vec<u8>, now: Instant, grace: TrimGrace) -> Cut {
        let spare = if self.trim_assigned > self.trims.point() {
            let spare = Spare {
                from: self.spared_assigned,
                lasts: grace.own_batch,
            };
            (spare.from < self.trim_assigned && !spare.lasts.is_zero()).then_some(spare)
        } else {
            self.trims.spare(now, grace)
        };
        let (fencing, trim) = if planted(Bug::CutOfDurableState) {
            (&self.fencing_durable, self.trims.point())
        } else {
            (&self.fencing, self.trim_assigned)
        };
        Cut {
            tail: self.assigned,
            fencing: Fencing {
                closed_at: fencing.closed_at.filter(|_| !planted(Bug::CutWithoutClose)),
                ..fencing.clone()
            },
            producers: self
                .assigned_producers()
                .filter(|_| !planted(Bug::CutWithoutProducers)),
            trim,
            spare,
            forgotten: self.writers.end().min(self.assigned.seq_num),
            writers,
        }
    }

    pub fn reconfigure(&mut self, config: ResolvedStreamConfig) {
        self.config = config;
    }

    /// The metadata have dropped what is below the point, all of it durable.
    pub fn apply_trim(&mut self, point: SeqNum) {
        self.trim_assigned = self.trim_assigned.max(point);
        self.trims.apply_trim(point);
    }

    /// Whether the batch may be numbered now: `None` if so. If it is an input that was numbered before, what became of
    /// it.
    pub fn judge(
        &mut self,
        batch: &AppendBatch,
        source: &Source,
        now: Instant,
    ) -> Result<Option<Sequenced>, Refusal> {
        if source.has_ended() {
            return Err(Refusal::SessionEnded);
        }
        if let Some(input) = source.writer()
            && !planted(Bug::ResendSequenced)
            && let Some(again) = self.writers.judge(input, now)?
        {
            return Ok(Some(again));
        }
        self.judge_batch(batch)?;
        self.judge_closed_and_producers(batch, now)
            .map_err(Refusal::Declined)?;
        Ok(None)
    }

    fn judge_closed_and_producers(&mut self, batch: &AppendBatch, now: Instant) -> Result<(), Declined> {
        let (closed_at, tail) = (self.fencing.closed_at, self.assigned.seq_num);
        let declined = |reason: Reason, end: SeqNum| Declined {
            reason,
            end: closed_at.unwrap_or(end),
            is_closed: closed_at.is_some(),
        };
        let conditions = batch.conditions().filter(|it| it.are_remembered());
        if let Some(request) = conditions.and_then(|it| it.producer)
            && let Some(known) = self.producers.as_ref().and_then(|it| it.stored(&request))
        {
            return Err(declined(Reason::Duplicate(known.last_seq), known.end));
        }
        let trims = batch
            .commands()
            .iter()
            .filter(|(_, it)| matches!(it, Command::Trim(_)));
        if closed_at.is_some() && trims.count() < batch.len() {
            return Err(declined(Reason::Closed, tail));
        }
        let Some(conditions) = conditions else {
            return Ok(());
        };
        let judged = self
            .producers
            .get_or_insert_default()
            .judge(conditions, batch.closes(), now);
        if judged == Err(Reason::StreamSeq) && planted(Bug::RefusalAdvancesProducer) {
            self.producers
                .get_or_insert_default()
                .sequenced(conditions, None, tail);
        }
        judged.map_err(|reason| declined(reason, tail))
    }

    /// Judges the batch against the assigned state, the fencing token first.
    fn judge_batch(&self, batch: &AppendBatch) -> Result<(), Refusal> {
        if self.closing {
            return Err(Refusal::Deleting);
        }
        if self.importing || batch.is_by_importer() {
            self.judge_import(batch)?;
        }
        let is_first = batch.conditions().is_some_and(|it| it.is_first);
        if self.awaits_first_append() && !is_first && !planted(Bug::FirstAppendOvertaken) {
            return Err(Refusal::NotFound);
        }
        if batch
            .key_check()
            .zip(self.key_check())
            .is_some_and(|(sent, own)| sent != own)
        {
            return Err(Refusal::WrongKey);
        }
        let token = &self.fencing.token;
        if batch.fencing_token().is_some_and(|asked| asked != token) {
            return Err(Refusal::FencingTokenMismatch {
                actual: token.clone(),
            });
        }
        let judged = if planted(Bug::ConditionOnDurable) {
            self.durable.seq_num
        } else {
            self.assigned.seq_num
        };
        if batch
            .match_seq_num()
            .or(is_first.then_some(0))
            .is_some_and(|expected| expected != judged)
        {
            return Err(Refusal::SeqNumMismatch {
                next: self.assigned.seq_num,
            });
        }
        // The Durable Streams protocol has no timestamps.
        let required =
            self.config.timestamping_mode == TimestampingMode::ClientRequire && batch.conditions().is_none();
        if required && batch.timestamps().any(|timestamp| timestamp.is_none()) {
            return Err(Refusal::Invalid(
                "the stream requires a timestamp on every record".into(),
            ));
        }
        // The largest number is not assignable: the tail must stay representable.
        if self
            .assigned
            .seq_num
            .checked_add(batch.len() as u64)
            .is_none_or(|end| end == u64::MAX)
        {
            return Err(Refusal::Invalid(
                "the stream has run out of sequence numbers".into(),
            ));
        }
        if !batch.may_begin_at(self.assigned.seq_num) {
            return Err(Refusal::Invalid(format!(
                "a stream encrypted with aes-256-gcm accepts no data after sequence number \
                 {AES_GCM_SEQ_NUM_MAX}; continue in a new stream"
            )));
        }
        Ok(())
    }

    /// Judges a batch that is for an importing stream, or from an importer.
    fn judge_import(&self, batch: &AppendBatch) -> Result<(), Refusal> {
        let invalid = |why: &str| Err(Refusal::Invalid(why.into()));
        if !self.importing && !planted(Bug::ImporterAfterEnd) {
            return invalid("the stream's import has ended, so it accepts no more appends from the importer");
        }
        if !batch.is_by_importer() {
            // Its sender has seen the import end, so this owner has been replaced.
            return if planted(Bug::ImportOpen) {
                Ok(())
            } else {
                Err(Refusal::NotHere { applied: 0 })
            };
        }
        // The tail of a fork is checked when it is finished.
        if batch.match_seq_num().is_none() && batch.conditions().is_none() {
            return invalid("an importer's append must set match_seq_num");
        }
        Ok(())
    }

    /// The timestamp of the next record, after one with `previous`. Timestamps never decrease.
    pub fn timestamp(&self, asked: Option<Timestamp>, previous: Timestamp, now_ms: u64) -> Timestamp {
        let chosen = match self.config.timestamping_mode {
            TimestampingMode::Arrival => now_ms,
            TimestampingMode::ClientPrefer | TimestampingMode::ClientRequire => asked.unwrap_or(now_ms),
        };
        let capped = if self.config.timestamping_uncapped {
            chosen
        } else {
            chosen.min(now_ms)
        };
        if planted(Bug::TimestampFromClock) {
            capped
        } else {
            capped.max(previous)
        }
    }

    /// A batch was numbered from the assigned position up to `end`, into `slot`. Returns what its commands do once it
    /// is durable, if it has any.
    pub fn sequenced(
        &mut self,
        batch: &AppendBatch,
        end: StreamPosition,
        slot: ChunkSeq,
    ) -> Option<Box<Commanded>> {
        let (first, trim_before) = (self.assigned.seq_num, self.trim_assigned);
        for (index, command) in batch.commands() {
            self.command(command, first + *index as u64);
        }
        if self.trim_assigned > trim_before {
            self.spared_assigned = spared_from(batch, first, self.trim_assigned);
        }
        debug_assert!(end.seq_num > first, "I2: what is assigned moves on");
        self.assigned = end;
        self.unacknowledged += batch.metered_bytes() as u64;
        self.last_slot = Some(slot);
        if batch.closes() {
            self.fencing.closed_at = Some(end.seq_num - 1);
        }
        let conditions = batch.conditions().filter(|it| it.are_remembered());
        let sets_key = batch.key_check().is_some() && self.key_check().is_none();
        let stamp = (conditions.is_some() || sets_key).then(|| {
            let producers = self.producers.get_or_insert_default();
            producers.sequenced(
                conditions.unwrap_or(&Conditions::default()),
                batch.key_check(),
                end.seq_num,
            )
        });
        (batch.has_commands() || stamp.is_some()).then(|| {
            Box::new(Commanded {
                stamp,
                trim: self.trim_assigned,
                spared_from: spared_from(batch, first, self.trim_assigned),
                fencing: self.fencing.clone(),
            })
        })
    }

    /// See [`Trims::was_unreadable`].
    pub fn was_unreadable(&mut self, since: Instant, now: Instant) {
        self.trims.was_unreadable(since, now);
    }

    /// Readers that began on another channel go on here, and may have begun before the last trim.
    pub fn has_readers(&mut self, now: Instant) {
        self.trims = Trims::recovered(self.trims.point(), now);
    }

    /// A frame that the stream has brought from another channel has its place again, up to `end`, in `slot`.
    pub fn brought(&mut self, end: StreamPosition, slot: ChunkSeq) {
        self.assigned = end;
        self.acked_elsewhere = end.seq_num;
        self.last_slot = Some(slot);
    }

    /// Applies the command at `seq_num` to the assigned state.
    fn command(&mut self, command: &Command, seq_num: SeqNum) {
        match command {
            Command::Fence(token) => {
                self.fencing = Fencing {
                    token: token.clone(),
                    seq_num: Some(seq_num),
                    ..self.fencing
                };
            }
            Command::Trim(point) => {
                let point = (*point).min(seq_num + 1);
                self.trim_assigned = self.trim_assigned.max(point);
                if planted(Bug::TrimBeforeDurable) {
                    self.trims.apply_trim(point.min(self.durable.seq_num));
                }
            }
        }
    }

    /// A frame of the stream is durable, and so is everything before it.
    pub fn advance(
        &mut self,
        frame: Frame,
        commanded: Option<Box<Commanded>>,
        now: Instant,
        grace: TrimGrace,
    ) {
        let header = &frame.header;
        debug_assert_eq!(
            header.first_seq, self.durable.seq_num,
            "frames become durable in order"
        );
        let end = header.first_seq + u64::from(header.record_count);
        debug_assert!(end <= self.assigned.seq_num, "I2: what is durable was assigned");
        if !self.is_arriving() {
            self.unacknowledged = self.unacknowledged.saturating_sub(header.metered_bytes);
        }
        self.durable = StreamPosition::new(end, header.last_timestamp);
        self.since_cut.records += u64::from(header.record_count);
        self.since_cut.metered_bytes += header.metered_bytes;
        if let Some(commanded) = commanded {
            // The metadata may have dropped more since the batch was numbered.
            let (trim, spared_from) = (commanded.trim, commanded.spared_from);
            self.trims.trim(trim, spared_from, now, grace.readers);
            self.fencing_durable = commanded.fencing;
            if let Some(stamp) = &commanded.stamp {
                self.producers.get_or_insert_default().durable(stamp);
            }
        }
        if self.recent.len() == self.recent.capacity() {
            // Most streams have one frame at a time, or two.
            self.recent.reserve_exact(self.recent.len().max(1));
        }
        self.recent.push_back(frame);
    }

    /// Drops the oldest frame in memory if it begins at `first_seq`; from now on it is read from its chunk. Another
    /// frame is the oldest if the stream was deactivated in between.
    pub fn evict(&mut self, first_seq: SeqNum) {
        if self.recent_start() == first_seq {
            self.recent.pop_front();
            shrink(&mut self.recent);
        }
    }

    /// The first sequence number that is in memory.
    pub fn recent_start(&self) -> SeqNum {
        self.recent
            .front()
            .map_or(self.durable.seq_num, |frame| frame.header.first_seq)
    }

    /// The frames in memory from the record sought on, or `None` if it may be older than all of them. Records below
    /// `trim` do not exist for the reader.
    pub fn recent_from(
        &self,
        seek: Seek,
        trim: SeqNum,
        records_max: usize,
        metered_bytes_max: usize,
    ) -> Option<Arc<[Frame]>> {
        let oldest = &self.recent.front()?.header;
        let seek = match seek {
            Seek::SeqNum(seq_num) => Seek::SeqNum(seq_num.max(trim)),
            Seek::Timestamp(_) => seek,
        };
        let first = match seek {
            Seek::SeqNum(seq_num) if seq_num < oldest.first_seq => return None,
            Seek::SeqNum(seq_num) => self.recent.partition_point(|f| end_seq(f) <= seq_num),
            // A run of equal timestamps may begin before the oldest frame.
            Seek::Timestamp(timestamp) if timestamp <= oldest.first_timestamp && oldest.first_seq > trim => {
                return None;
            }
            Seek::Timestamp(timestamp) => self
                .recent
                .partition_point(|f| f.header.last_timestamp < timestamp || end_seq(f) <= trim),
        };
        let (mut records, mut metered) = (0, 0);
        let frames = self.recent.range(first..).take_while(|frame| {
            let within = records < records_max && metered < metered_bytes_max;
            records += frame.header.record_count as usize;
            metered += frame.header.metered_bytes as usize;
            within
        });
        Some(frames.cloned().collect())
    }
}

/// Where the batch begins, whose first record gets the number `first`, if the trim point is behind any record of it
/// that is no command. The trim point otherwise.
fn spared_from(batch: &AppendBatch, first: SeqNum, trim: SeqNum) -> SeqNum {
    let below = trim.saturating_sub(first).min(batch.len() as u64);
    let commands = batch.commands().iter();
    let commands_below = commands.filter(|(index, _)| (*index as u64) < below).count() as u64;
    if below > commands_below { first } else { trim }
}

/// Behind the frame's last record.
fn end_seq(frame: &Frame) -> SeqNum {
    frame.header.first_seq + u64::from(frame.header.record_count)
}
