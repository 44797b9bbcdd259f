//! Makes an importing stream dormant on request. An import or fork skips or ends only then, and only then is an unfinished
//! creation replaced.
//!
//! Such streams get own flushes, so that a fork neither waits for the records of other streams nor has them written early.

use std::collections::BTreeSet;

use millrace_api::id::StreamId;
use tokio::time::Instant;

use super::flush::Reach;
use super::task::ChannelTask;

/// The streams that are to become dormant. One that gets more records meanwhile needs another request.
#[derive(Default)]
pub(super) struct Imports {
    to_flush: BTreeSet<StreamId>,
    flushing: Vec<StreamId>,
}

impl ChannelTask {
    pub(super) fn rest_if_importing(&mut self, stream: StreamId, now: Instant) {
        let Some(streamlet) = self
            .state
            .streamlet(stream)
            .filter(|it| it.is_importing() || it.awaits_first_append())
        else {
            return;
        };
        if streamlet.flushed() == streamlet.assigned() {
            self.deactivate_if_idle(stream, now, now);
        } else {
            self.waiting.imports.to_flush.insert(stream);
        }
    }

    /// Call it before a flush of another kind can begin.
    pub(super) fn flush_imports(&mut self, now: Instant) {
        if self.waiting.imports.to_flush.is_empty() || !self.may_flush_own(now) {
            return;
        }
        let mut streams = Vec::from_iter(std::mem::take(&mut self.waiting.imports.to_flush));
        streams.retain(|stream| !self.departures.contains(*stream));
        // A flush that was under way may have taken some.
        for stream in &streams {
            self.deactivate_if_idle(*stream, now, now);
        }
        streams.retain(|stream| {
            self.state
                .streamlet(*stream)
                .is_some_and(|it| it.is_importing() && !it.is_cut())
        });
        self.flush_own(&streams, Reach::Durable, now);
        self.waiting.imports.flushing = streams;
    }

    /// A flush has ended.
    pub(super) fn rest_flushed_imports(&mut self, now: Instant) {
        for stream in std::mem::take(&mut self.waiting.imports.flushing) {
            self.deactivate_if_idle(stream, now, now);
        }
    }
}
