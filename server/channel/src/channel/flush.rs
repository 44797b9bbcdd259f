//! What of a channel is durable but not in segments yet, and when it is due to be flushed.
//!
//! ```text
//!  checkpoint              buffered_from         end of the log
//!      │  chunks to read back   │  frames in memory    │
//!      └──────────── the next flush takes all ─────────┘
//! ```
//!
//! - One flush is under way at a time. It takes everything that is durable when it begins: the flush snapshot.
//! - Frames behind `buffered_from` are kept in memory until a flush takes them. Those before it are read back. So a
//!   flush seldom reads, and its memory is bounded.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{FlushSeq, StreamId, StreamletId};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_raft::query::Fencing;
use millrace_wal::Frame;
use tokio::time::Instant;

use super::log::{ChunkLog, LogPosition};
use crate::config::FlushLimits;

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
}

/// A flush that is about to be carried out.
pub struct FlushPlan {
    /// The number of its first commit.
    pub seq: FlushSeq,
    /// The first chunk that it flushes.
    pub from: LogPosition,
    /// Behind the last chunk that it flushes.
    pub through: LogPosition,
    /// In any order.
    pub streams: Vec<StreamSnapshot>,
    /// Tells which chunks lie between the two.
    pub log: Arc<ChunkLog>,
    /// Chunks before it have to be read back.
    pub buffered_from: LogPosition,
    /// The frames of the chunks behind `buffered_from`, in their order.
    pub frames: Vec<Frame>,
    /// Bytes of frames that are read back at a time.
    pub portion_bytes: u64,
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
    /// Bytes that became durable since the last flush began.
    bytes: u64,
    /// The next flush does not wait for its time or size.
    at_once: bool,
    /// Since when there is something to flush.
    since: Option<Instant>,
    /// Streams with frames since the last flush began.
    streams: Vec<StreamId>,
    /// Frames since `buffered_from`.
    frames: Vec<Frame>,
    /// Memory that `frames` take.
    frames_bytes: u64,
    /// Chunks before it have to be read back by the next flush.
    buffered_from: LogPosition,
}

/// The flush that is being carried out.
struct UnderWay {
    through: LogPosition,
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
    pub streams: Vec<StreamId>,
}

impl Unflushed {
    /// `streams` have frames in the chunks of `log` behind the checkpoint.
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
            at_once: start.at_once || is_large,
            since: None,
            streams,
            frames: Vec::new(),
            frames_bytes: 0,
            buffered_from: end,
        }
    }

    /// A log index at which the metadata have every flush so far.
    pub fn log_index(&self) -> u64 {
        self.log_index
    }

    /// A frame is durable. `first` if it is the stream's first since the last flush began.
    pub fn push(&mut self, frame: &Frame, first: bool) {
        let bytes = frame.bytes.len() as u64;
        self.bytes += bytes;
        self.frames_bytes += bytes + size_of::<Frame>() as u64;
        self.frames.push(frame.clone());
        if first {
            self.streams.push(frame.header.stream);
        }
    }

    /// All frames of the chunks before `end` were pushed. Drops them if they take too much memory.
    pub fn end_of_chunk(&mut self, end: LogPosition) {
        if self.frames_bytes > 2 * self.limits.bytes {
            self.frames = Vec::new();
            self.frames_bytes = 0;
            self.buffered_from = end;
            if let Some(flush) = &mut self.under_way {
                // What was dropped lies between them and the newest.
                flush.frames = 0;
            }
        }
    }

    /// How many frames are kept for flushes, including the one under way. They are the newest of the channel.
    pub fn frames(&self) -> usize {
        self.frames.len() + self.under_way.as_ref().map_or(0, |flush| flush.frames)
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
        self.at_once |= self.bytes >= EARLY_FLUSH_BYTES_MIN;
    }

    /// When the next flush has to begin; `None` while one is under way, or if there is nothing to flush.
    pub fn deadline(&mut self, log: &ChunkLog, now: Instant) -> Option<Instant> {
        let idle = self.streams.is_empty() && !log.spans_epochs();
        if idle || self.under_way.is_some() {
            return None;
        }
        let since = *self.since.get_or_insert(now);
        if self.at_once || self.bytes >= self.limits.bytes {
            Some(since)
        } else {
            Some(since + self.limits.interval)
        }
    }

    /// The streams that the next flush has to look at.
    pub fn take_streams(&mut self) -> Vec<StreamId> {
        std::mem::take(&mut self.streams)
    }

    /// Begins a flush of everything durable, which is what the snapshots in `cuts` say.
    pub fn begin(&mut self, log: &Arc<ChunkLog>, cuts: Vec<StreamSnapshot>) -> FlushPlan {
        let mut through = log.end();
        if planted(Bug::FlushBeyondDurable) {
            through.slot.0 += 1;
        }
        self.under_way = Some(UnderWay {
            through,
            bytes: std::mem::take(&mut self.bytes),
            frames: self.frames.len(),
            streams: cuts.iter().map(|cut| cut.stream).collect(),
        });
        self.since = None;
        self.at_once = false;
        self.frames_bytes = 0;
        FlushPlan {
            seq: FlushSeq(self.seq.0 + 1),
            from: self.checkpoint,
            through,
            streams: cuts,
            log: log.clone(),
            buffered_from: std::mem::replace(&mut self.buffered_from, through),
            frames: std::mem::take(&mut self.frames),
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
            streams: flush.streams,
        })
    }
}
