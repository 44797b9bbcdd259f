//! What of a channel is durable but not in segments yet, and when it is due to be flushed.
//!
//! ```text
//!  checkpoint              buffered_from         end of the log
//!      │  chunks to read back   │  frames in memory    │
//!      └──────────── the next flush takes all ─────────┘
//! ```
//!
//! | Kind | Takes | Checkpoint |
//! |---|---|---|
//! | Ordinary | Everything that is durable when it begins: the flush snapshot | Moves |
//! | Heavy | The streams that have most of `flush-bytes`; the many light ones cost no metadata entry | Stays |
//! | Own | The streams that move, or whose import is to end | Stays |
//!
//! - One flush of any kind is under way at a time, because its number names its objects.
//! - Frames behind `buffered_from` are kept in memory until a flush takes them. Those before it are read back. So a
//!   flush seldom reads, and its memory is bounded.
//! - What a flush leaves behind stays counted, and so do the frames of an own flush: they are in memory and in chunks
//!   until the next flush of another kind.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChunkSeq, FlushSeq, StreamId, StreamletId};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_metadata::query::{Fencing, Producers};
use millrace_server_base::config::FlushLimits;
use millrace_wal::Frame;
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::log::{ChunkLog, LogPosition};
use super::recent::InUse;

/// More chunks than this are flushed as soon as their channel was taken over: the next owner would read them again, while
/// writers wait, and owners that follow each other quickly would never get to the end of an interval.
pub const TAKEN_OVER_CHUNKS_MAX: usize = 1000;

/// While no more waits than so many flushes take, a channel writes as fast as it can. With one under way and one that is due
/// there are usually two.
const FLUSHES_EASY: u64 = 3;
/// After each MiB, when appends are about to be throttled. That is slower than any store takes segments.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// On a full disk, so much is flushed without waiting for `flush-interval`.
const EARLY_FLUSH_BYTES_MIN: u64 = 1 << 20;

/// A flush before `flush-bytes` has this much for each of its streams, which bounds the metadata per byte.
const EARLY_BYTES_PER_STREAM: u64 = 64 << 10;

/// The size at which an own flush closes an object. Small objects, written side by side, are stored soonest.
pub const OWN_OBJECT_BYTES: u64 = 2 << 20;
/// Own flushes that may go before a flush that is due.
const OWN_FLUSHES_AHEAD_MAX: u32 = 4;

/// A stream is heavy if it has one part in so many of `flush-bytes`: 256 KiB by default.
const HEAVY_PART: u64 = 128;
/// The checkpoint moves when the chunks behind it hold so many times `flush-bytes`. A takeover reads them back.
const LOGGED_FLUSHES_MAX: u64 = 8;

/// See the head of this module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushKind {
    Ordinary,
    Heavy,
    Own,
}

impl FlushKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ordinary => "ordinary",
            Self::Heavy => "heavy",
            Self::Own => "own",
        }
    }
}

/// How far an own flush takes its streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    Durable,
    /// Also what is on its way to chunks. The commit waits for these.
    Assigned,
}

/// What a heavy flush does with a frame in memory.
pub enum Fate {
    Taken,
    Waits,
    /// It is in a segment, or its streamlet is gone.
    Unneeded,
}

/// The flush snapshot of one stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamSnapshot {
    pub stream: StreamId,
    pub streamlet: StreamletId,
    /// The first record that is in no segment.
    pub first_seq: SeqNum,
    /// Behind the last record of the flush. The fields below are as of there.
    pub tail: StreamPosition,
    pub fencing: Fencing,
    pub trim: SeqNum,
    /// As [`Writers::forgotten`](super::writers::Writers::forgotten).
    pub forgotten: SeqNum,
    /// At least the changes since the last flush.
    pub producers: Option<Box<Producers>>,
}

/// A flush that is about to be carried out.
pub struct FlushPlan {
    pub kind: FlushKind,
    /// The number of its first commit.
    pub seq: FlushSeq,
    /// The checkpoint before it.
    pub from: LogPosition,
    /// The checkpoint after it.
    pub through: LogPosition,
    /// In any order.
    pub streams: Vec<StreamSnapshot>,
    /// Tells which chunks lie between two positions.
    pub log: Arc<ChunkLog>,
    /// Chunks from here up to `buffered_from` have to be read back.
    pub read_from: LogPosition,
    pub buffered_from: LogPosition,
    /// The frames behind `buffered_from`, those of each stream in their order.
    pub frames: Vec<Frame>,
    /// Some of the frames are not durable yet. They are when the chunk in this slot is acknowledged.
    pub awaits: Option<ChunkSeq>,
    /// Bytes of frames that are read back at a time.
    pub portion_bytes: u64,
    pub commit_streams: usize,
}

/// Where flushing stands when a channel is taken over.
#[derive(Debug, Clone, Copy)]
pub struct FlushStart {
    pub checkpoint: LogPosition,
    /// The last commit in the metadata.
    pub seq: FlushSeq,
    /// A log index at which the metadata have it.
    pub log_index: u64,
    /// Bytes of frames behind the checkpoint.
    pub bytes: u64,
    /// Some of them are in replica stores that were replaced since, so fewer copies are left than there should be.
    pub at_once: bool,
}

/// The backlog of one channel.
pub struct Unflushed {
    limits: FlushLimits,
    checkpoint: LogPosition,
    /// The last commit in the metadata.
    seq: FlushSeq,
    /// A log index at which the metadata have it.
    log_index: u64,
    under_way: Option<UnderWay>,
    /// Bytes that are durable, and that no ordinary or heavy flush has taken.
    bytes: u64,
    /// Bytes that became durable since the last ordinary flush began.
    logged: u64,
    /// The next flush does not wait for its time or size, and is an ordinary one.
    at_once: bool,
    /// Chunks may hold records of no open stream. Only a flush gets them deleted.
    has_garbage: bool,
    /// Since when there is something for an ordinary flush.
    since: Option<Instant>,
    /// Own flushes that went before the flush that is due.
    own_ahead: u32,
    /// Streams with frames since the last ordinary flush began, and their bytes since any flush took the stream.
    streams: FxHashMap<StreamId, u64>,
    /// Frames since `buffered_from`, but for those that a heavy flush has taken or dropped.
    frames: Vec<Frame>,
    /// The first so many of them were left by a heavy flush, and have buffers of their own.
    left: usize,
    /// Memory that `frames` take.
    frames_bytes: u64,
    /// Chunks before it have to be read back by the next flush.
    buffered_from: LogPosition,
}

/// The flush that is being carried out.
struct UnderWay {
    kind: FlushKind,
    through: LogPosition,
    /// The end of the log when it began.
    end: LogPosition,
    bytes: u64,
    /// Frames that the flusher keeps in memory; 0 if others were dropped between them and the newest.
    frames: usize,
    streams: Vec<StreamId>,
}

/// A flush that is in the metadata.
pub struct Flushed {
    /// The first chunk that is not needed any more.
    pub from: LogPosition,
    /// Behind the last chunk that is not needed any more.
    pub through: LogPosition,
    /// What `streams` have in chunks before it is in segments.
    pub end: LogPosition,
    pub streams: Vec<StreamId>,
}

impl Unflushed {
    /// `streams` have records or writers in the chunks of `log` behind the checkpoint.
    pub fn new(start: FlushStart, log: &ChunkLog, streams: Vec<StreamId>, limits: FlushLimits) -> Self {
        let end = log.end();
        let chunks = log.chunks(start.checkpoint, end).len();
        let is_large = chunks > TAKEN_OVER_CHUNKS_MAX || start.bytes > limits.portion_bytes_max;
        Self {
            limits,
            checkpoint: start.checkpoint,
            seq: start.seq,
            log_index: start.log_index,
            under_way: None,
            bytes: start.bytes,
            logged: start.bytes,
            at_once: start.at_once || is_large,
            has_garbage: chunks > 0,
            since: None,
            own_ahead: 0,
            streams: streams.into_iter().map(|stream| (stream, 0)).collect(),
            frames: Vec::new(),
            left: 0,
            frames_bytes: 0,
            buffered_from: end,
        }
    }

    /// A log index at which the metadata have every flush so far.
    pub fn log_index(&self) -> u64 {
        self.log_index
    }

    /// A frame is durable.
    pub fn push(&mut self, frame: &Frame) {
        let bytes = frame.bytes.len() as u64;
        self.bytes += bytes;
        self.logged += bytes;
        self.frames_bytes += bytes + size_of::<Frame>() as u64;
        self.frames.push(frame.clone());
        *self.streams.entry(frame.header.stream).or_default() += bytes;
    }

    /// A frame is durable whose stream has left.
    pub fn push_garbage(&mut self) {
        self.has_garbage = true;
    }

    /// All frames of the chunks before `end` were pushed. Drops them if they take too much memory.
    pub fn end_of_chunk(&mut self, end: LogPosition) {
        if self.frames_bytes > 2 * self.limits.bytes {
            self.frames = Vec::new();
            self.left = 0;
            self.frames_bytes = 0;
            self.buffered_from = end;
            if let Some(flush) = &mut self.under_way {
                // What was dropped lies between them and the newest.
                flush.frames = 0;
            }
        }
    }

    /// How many of the channel's newest frames are kept for flushes, including the one under way.
    pub fn frames(&self) -> usize {
        self.frames.len() - self.left + self.under_way.as_ref().map_or(0, |flush| flush.frames)
    }

    pub fn in_use(&self) -> InUse {
        InUse {
            newest: self.frames(),
            is_all: self.under_way.is_none() && self.left == 0 && self.buffered_from == self.checkpoint,
        }
    }

    /// Bytes that wait for a flush, or are in the one under way.
    pub fn waiting_bytes(&self) -> u64 {
        self.bytes + self.under_way.as_ref().map_or(0, |flush| flush.bytes)
    }

    /// Whether so much waits that appends have to be throttled.
    pub fn is_full(&self) -> bool {
        self.waiting_bytes() >= self.limits.unflushed_bytes_max
    }

    /// How long to take no append after one of so many bytes. The pause grows with what waits: so writers come down to the
    /// pace of flushes, instead of standing still for a whole one when nothing more has room.
    pub fn pause_after(&self, bytes: u64) -> Duration {
        let easy = self.limits.bytes.saturating_mul(FLUSHES_EASY);
        let (over, room) = (
            self.waiting_bytes().saturating_sub(easy),
            self.limits.unflushed_bytes_max.saturating_sub(easy),
        );
        if over == 0 || room == 0 {
            return Duration::ZERO;
        }
        let fullness = (over as f64 / room as f64).min(1.0);
        PAUSE_MAX.mul_f64(fullness * bytes as f64 / f64::from(1 << 20))
    }

    /// The next flush does not wait for its time or size.
    pub fn flush_soon(&mut self) {
        self.at_once = true;
    }

    /// An append was refused for lack of disk space. Chunks give theirs back only after a flush, so begin one, unless there
    /// is too little to gain.
    pub fn disk_is_full(&mut self) {
        self.at_once |= self.logged >= EARLY_FLUSH_BYTES_MIN;
    }

    /// When the next flush has to begin; `None` while one is under way, or if there is nothing to flush.
    pub fn deadline(&mut self, log: &ChunkLog, now: Instant) -> Option<Instant> {
        if self.under_way.is_some() {
            return None;
        }
        self.due_at(log, now)
    }

    /// Whether a flush is due, and at most an own flush is under way.
    pub fn is_waiting(&mut self, log: &ChunkLog, now: Instant) -> bool {
        matches!(self.under_way(), None | Some(FlushKind::Own))
            && self.due_at(log, now).is_some_and(|due| due <= now)
    }

    fn due_at(&mut self, log: &ChunkLog, now: Instant) -> Option<Instant> {
        if self.streams.is_empty() && !self.has_garbage && !log.spans_epochs() {
            return None;
        }
        let since = *self.since.get_or_insert(now);
        if self.at_once || self.bytes >= self.due_bytes() {
            Some(since)
        } else {
            Some(since + self.limits.interval)
        }
    }

    fn due_bytes(&self) -> u64 {
        let early = self.streams.len() as u64 * EARLY_BYTES_PER_STREAM;
        early.max(self.limits.few_streams_bytes).min(self.limits.bytes)
    }

    /// The kind of the flush under way.
    pub fn under_way(&self) -> Option<FlushKind> {
        self.under_way.as_ref().map(|flush| flush.kind)
    }

    /// Whether a flush is due that has let enough own flushes go first.
    pub fn has_waited_enough(&self) -> bool {
        self.own_ahead >= OWN_FLUSHES_AHEAD_MAX
    }

    /// Bytes of the stream that became durable since a flush last took it.
    pub fn bytes_of(&self, stream: StreamId) -> u64 {
        self.streams.get(&stream).copied().unwrap_or(0)
    }

    /// Whether memory has the frames of this chunk and of all later ones, as far as they are in no segment.
    pub fn is_buffered(&self, chunk: LogPosition) -> bool {
        chunk >= self.buffered_from
    }

    /// The streams that an ordinary flush has to look at.
    pub fn take_streams(&mut self) -> Vec<StreamId> {
        std::mem::take(&mut self.streams).into_keys().collect()
    }

    /// The most that heavy flushes add to the chunks that are kept.
    pub fn logged_max(&self) -> u64 {
        self.limits.bytes.saturating_mul(LOGGED_FLUSHES_MAX)
    }

    /// The streams for a heavy flush. There are none if it has to be an ordinary one, or would not halve the entries.
    pub fn heavy_streams(&self, log: &ChunkLog, now: Instant) -> Vec<StreamId> {
        let is_old = self
            .since
            .is_some_and(|since| now >= since + self.limits.interval);
        if self.at_once || is_old || self.bytes < self.due_bytes() || self.buffered_from != self.checkpoint {
            return Vec::new();
        }
        let (mut heavy, mut light, mut light_bytes) = (Vec::new(), 0, 0);
        for (stream, bytes) in self.streams.iter().filter(|(_, bytes)| **bytes > 0) {
            if *bytes >= self.limits.bytes / HEAVY_PART {
                heavy.push(*stream);
            } else {
                light += 1;
                light_bytes += *bytes;
            }
        }
        // Buffered chunks are of the current epoch.
        let chunks = log.end().slot.0.saturating_sub(self.checkpoint.slot.0);
        let is_bounded = light_bytes <= self.due_bytes() / 2
            && self.logged < self.logged_max()
            && chunks <= TAKEN_OVER_CHUNKS_MAX as u64;
        if light >= heavy.len() && (is_bounded || planted(Bug::WaitingUncounted)) {
            heavy
        } else {
            Vec::new()
        }
    }

    /// Begins a flush of everything durable, which is what the snapshots in `cuts` say.
    pub fn begin(&mut self, log: &Arc<ChunkLog>, cuts: Vec<StreamSnapshot>) -> FlushPlan {
        let mut through = log.end();
        if planted(Bug::FlushBeyondDurable) {
            through.slot.0 += 1;
        }
        let (bytes, newest) = (self.bytes, self.frames());
        let frames = std::mem::take(&mut self.frames);
        let plan = self.plan(FlushKind::Ordinary, log, through, cuts, frames);
        self.under_way = Some(UnderWay::of(&plan, bytes, newest));
        (self.bytes, self.logged, self.frames_bytes, self.left) = (0, 0, 0, 0);
        (self.since, self.at_once, self.own_ahead) = (None, false, 0);
        self.has_garbage = false;
        self.buffered_from = through;
        plan
    }

    /// Begins a flush of [heavy streams](Self::heavy_streams).
    pub fn begin_heavy(
        &mut self,
        log: &Arc<ChunkLog>,
        cuts: Vec<StreamSnapshot>,
        fate: impl Fn(&Frame) -> Fate,
    ) -> FlushPlan {
        let newest = self.frames();
        let (mut taken, mut copies) = (Vec::new(), 0);
        for (at, frame) in std::mem::take(&mut self.frames).into_iter().enumerate() {
            match fate(&frame) {
                Fate::Taken => taken.push(frame),
                Fate::Waits => {
                    copies += usize::from(at < self.left);
                    self.frames.push(frame);
                }
                Fate::Unneeded => {}
            }
        }
        copy_out(&mut self.frames[copies..]);
        self.left = self.frames.len();
        let waits = len_of(&self.frames);
        self.frames_bytes = waits + (self.left * size_of::<Frame>()) as u64;
        let plan = self.plan(FlushKind::Heavy, log, self.checkpoint, cuts, taken);
        self.under_way = Some(UnderWay::of(&plan, self.bytes.saturating_sub(waits), newest));
        (self.bytes, self.own_ahead) = (waits, 0);
        if planted(Bug::WaitingUncounted) {
            (self.bytes, self.frames_bytes, self.since) = (0, 0, None);
        }
        plan
    }

    /// Begins an own flush. No chunk before `read_from` has records of it. `is_due` if it goes before another flush.
    pub fn begin_own(
        &mut self,
        log: &Arc<ChunkLog>,
        cuts: Vec<StreamSnapshot>,
        read_from: LogPosition,
        is_due: bool,
    ) -> FlushPlan {
        let firsts: FxHashMap<_, _> = cuts.iter().map(|cut| (cut.stream, cut.first_seq)).collect();
        let is_wanted = |frame: &&Frame| {
            let first = firsts.get(&frame.header.stream);
            first.is_some_and(|first| frame.header.first_seq >= *first)
        };
        let frames = self.frames.iter().filter(is_wanted).cloned().collect();
        let through = if planted(Bug::OwnFlushMovesCheckpoint) {
            log.end()
        } else {
            self.checkpoint
        };
        let plan = FlushPlan {
            read_from,
            ..self.plan(FlushKind::Own, log, through, cuts, frames)
        };
        self.own_ahead += u32::from(is_due);
        let own = UnderWay::of(&plan, 0, 0);
        match &mut self.under_way {
            Some(other) if planted(Bug::FlushesSideBySide) => other.streams.extend(own.streams),
            under_way => *under_way = Some(own),
        }
        plan
    }

    fn plan(
        &mut self,
        kind: FlushKind,
        log: &Arc<ChunkLog>,
        through: LogPosition,
        cuts: Vec<StreamSnapshot>,
        frames: Vec<Frame>,
    ) -> FlushPlan {
        // They stay listed: the flush that lets their chunks go writes the tables of their writers.
        for cut in &cuts {
            if let Some(bytes) = self.streams.get_mut(&cut.stream) {
                *bytes = 0;
            }
        }
        FlushPlan {
            kind,
            seq: FlushSeq(self.seq.0 + 1),
            from: self.checkpoint,
            through,
            streams: cuts,
            log: log.clone(),
            read_from: self.checkpoint,
            buffered_from: self.buffered_from,
            frames,
            awaits: None,
            commit_streams: self.limits.commit_streams,
            portion_bytes: self.limits.bytes.min(self.limits.portion_bytes_max),
        }
    }

    /// The flush that was under way is in the metadata, as its commits up to `seq`, at `log_index`.
    pub fn done(&mut self, seq: FlushSeq, log_index: u64) -> Option<Flushed> {
        let flush = self.under_way.take()?;
        let from = std::mem::replace(&mut self.checkpoint, flush.through);
        self.seq = seq;
        self.log_index = self.log_index.max(log_index);
        Some(Flushed {
            from,
            through: flush.through,
            end: flush.end,
            streams: flush.streams,
        })
    }
}

impl UnderWay {
    fn of(plan: &FlushPlan, bytes: u64, frames: usize) -> Self {
        Self {
            kind: plan.kind,
            through: plan.through,
            end: plan.log.end(),
            bytes,
            frames,
            streams: plan.streams.iter().map(|cut| cut.stream).collect(),
        }
    }
}

fn len_of(frames: &[Frame]) -> u64 {
    frames.iter().map(|frame| frame.bytes.len() as u64).sum()
}

/// Moves frames into one new buffer. Otherwise each would keep the buffer alive that it shares with flushed frames.
fn copy_out(frames: &mut [Frame]) {
    let mut buffer = BytesMut::with_capacity(len_of(frames) as usize);
    for frame in frames {
        buffer.extend_from_slice(&frame.bytes);
        frame.bytes = buffer.split().freeze();
    }
}
