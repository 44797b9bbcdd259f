//! The flushes of a channel, one at a time, while its task goes on with everything else.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChunkSeq, StreamId};
use millrace_api::position::Timestamp;
use millrace_server_base::traces::{Traced, WORK};
use millrace_wal::ChunkId;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::flush::{FlushKind, FlushPlan, Reach};
use super::task::{ChannelTask, Ended};
use crate::flusher::{Done, FlushError, Flusher};
use crate::gc::Garbage;

/// The flusher, the garbage collector, and the flush under way.
pub struct Flushing {
    flusher: Flusher,
    garbage: Garbage,
    under_way: JoinSet<Result<Done, FlushError>>,
    /// The kind of the flush that began last.
    kind: FlushKind,
    /// The flush under way commits when this slot is acknowledged, and waits for the token to hear of it.
    awaits: Option<(ChunkSeq, CancellationToken)>,
    /// The oldest record in the chunks of earlier owners, until a flush has released them.
    oldest_replayed: Option<Timestamp>,
}

/// How a flush has ended: also by a panic.
pub type Outcome = Result<Result<Done, FlushError>, JoinError>;

impl Flushing {
    pub fn new(flusher: Flusher, garbage: Garbage, oldest_replayed: Option<Timestamp>) -> Self {
        Self {
            flusher,
            garbage,
            under_way: JoinSet::new(),
            kind: FlushKind::Ordinary,
            awaits: None,
            oldest_replayed,
        }
    }

    /// The time by which the age of records is judged.
    pub fn now_ms(&self) -> u64 {
        self.flusher.clock.later_ms()
    }

    /// The outcome of the flush under way; `None` at once if there is none. Cancel safe.
    pub async fn next(&mut self) -> Option<Outcome> {
        self.under_way.join_next().await
    }

    /// An earlier owner may have ended before it had deleted all chunks before the checkpoint.
    pub fn release_before(&self, checkpoint: ChunkId) {
        self.garbage.release_before(checkpoint);
    }
}

impl ChannelTask {
    /// Lets the flush under way commit if its chunks are durable by now, and begins a flush if one is due.
    pub(super) fn flush_if_due(&mut self, now: Instant) {
        let awaits = &mut self.flushing.awaits;
        if let Some((_, durable)) = awaits.take_if(|(slot, _)| self.state.is_acknowledged(*slot)) {
            durable.cancel();
        }
        if self.state.flush_deadline(now).is_none_or(|due| due > now) {
            return;
        }
        let plan = self.state.begin_flush(now);
        if planted(Bug::ChunksGoBeforeCommit) {
            let chunks = plan.log.chunks(plan.from, plan.through);
            self.flushing.garbage.release(chunks);
        }
        self.spawn_flush(plan);
    }

    /// Whether no flush is under way, and it is not the turn of one that is due.
    pub(super) fn may_flush_own(&mut self, now: Instant) -> bool {
        let others_held = self.state.flush_deadline(now).is_none();
        self.state.may_flush_own(others_held)
    }

    /// Begins an own flush of those of the streams that have something to flush. Only if one
    /// [may begin](Self::may_flush_own). It is committed in the end, or the channel ends.
    pub(super) fn flush_own(&mut self, streams: &[StreamId], reach: Reach, now: Instant) {
        assert!(self.may_flush_own(now), "one flush of a channel at a time");
        if let Some(plan) = self.state.begin_own_flush(streams, reach, now) {
            self.spawn_flush(plan);
        }
    }

    fn spawn_flush(&mut self, plan: FlushPlan) {
        let durable = CancellationToken::new();
        match plan.awaits.filter(|_| !planted(Bug::CommitBeforeChunks)) {
            Some(slot) => self.flushing.awaits = Some((slot, durable.clone())),
            None => durable.cancel(),
        }
        self.flushing.kind = plan.kind;
        let (flusher, channel, epoch) = (self.flushing.flusher.clone(), self.id, self.epoch);
        let span = tracing::info_span!(target: WORK, parent: None, "flush", millrace.channel = i64::from(channel.0),
            millrace.epoch = epoch.0 as i64, millrace.streams = plan.streams.len() as i64,
            millrace.kind = plan.kind.name());
        let replayed = self.flushing.oldest_replayed;
        self.flushing.under_way.spawn(async move {
            flusher
                .flush(channel, epoch, plan, durable, replayed)
                .traced(span)
                .await
        });
    }

    /// A flush has ended. The channel ends too if it cannot flush any more.
    pub(super) fn flushed(&mut self, outcome: Outcome) -> Option<Ended> {
        match outcome {
            Ok(Ok(Done { seq, log_index })) => {
                let released = self.state.flushed(seq, log_index);
                self.stats.flushed(self.flushing.kind, released.len());
                self.flushing.garbage.release(released);
                if self.flushing.kind == FlushKind::Ordinary {
                    self.flushing.oldest_replayed = None;
                }
                None
            }
            Ok(Err(error)) => match self.later_epoch() {
                Some(later) => Some(Ended::Replaced(later)),
                None => Some(Ended::Unflushable(error.to_string())),
            },
            Err(panic) => Some(Ended::Unflushable(panic.to_string())),
        }
    }
}
