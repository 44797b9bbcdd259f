//! The flushes of a channel, one at a time, while its task goes on with everything else.

use millrace_api::bug::{Bug, planted};
use millrace_wal::ChunkId;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::task::{ChannelTask, Ended};
use crate::channel::flusher::{Done, FlushError, Flusher};
use crate::channel::gc::Garbage;
use crate::traces::{Traced, WORK};

/// The flusher, the garbage collector, and the flush under way.
pub struct Flushing {
    flusher: Flusher,
    garbage: Garbage,
    under_way: JoinSet<Result<Done, FlushError>>,
}

/// How a flush has ended: also by a panic.
pub type Outcome = Result<Result<Done, FlushError>, JoinError>;

impl Flushing {
    pub fn new(flusher: Flusher, garbage: Garbage) -> Self {
        Self {
            flusher,
            garbage,
            under_way: JoinSet::new(),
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
    /// When the next flush has to begin. None does when a stream is about to leave with what is in chunks: it would have to
    /// wait for the end of the flush.
    pub(super) fn flush_deadline(&mut self, now: Instant) -> Option<Instant> {
        if self.is_about_to_ask() {
            None
        } else {
            self.state.flush_deadline(now)
        }
    }

    /// Begins a flush if one is due.
    pub(super) fn flush_if_due(&mut self, now: Instant) {
        if self.flush_deadline(now).is_none_or(|due| due > now) {
            return;
        }
        let plan = self.state.begin_flush(now);
        if planted(Bug::ChunksGoBeforeCommit) {
            let chunks = plan.log.chunks(plan.from, plan.through);
            self.flushing.garbage.release(chunks);
        }
        let (flusher, channel, epoch) = (self.flushing.flusher.clone(), self.id, self.epoch);
        let span = tracing::info_span!(target: WORK, parent: None, "flush", millrace.channel = i64::from(channel.0),
            millrace.epoch = epoch.0 as i64, millrace.streams = plan.streams.len() as i64);
        self.flushing
            .under_way
            .spawn(async move { flusher.flush(channel, epoch, plan).traced(span).await });
    }

    /// A flush has ended. The channel ends too if it cannot flush any more.
    pub(super) fn flushed(&mut self, outcome: Outcome) -> Option<Ended> {
        match outcome {
            Ok(Ok(Done { seq, log_index })) => {
                let released = self.state.flushed(seq, log_index);
                self.stats.flushed(released.len());
                self.flushing.garbage.release(released);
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
