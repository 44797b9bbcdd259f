//! Makes an importing stream dormant on request. An import or fork skips or ends only then, and only then is an unfinished
//! creation replaced.
//!
//! Such streams get own flushes, so that a fork neither waits for the records of other streams nor has them written early.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_server_base::time_budget::TimeBudget;
use tokio::time::Instant;

use super::flush::Reach;
use super::task::ChannelTask;

/// On a bucket, these flushes may add one write to so many of the channel's budget. Streams that wait share a flush.
const WRITES_PER_FLUSH: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The streams that are to become dormant. One that gets more records meanwhile needs another request.
#[derive(Default)]
pub(super) struct Imports {
    to_flush: BTreeSet<StreamId>,
    flushing: Vec<StreamId>,
    budget: TimeBudget,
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

    /// When the budget allows the next flush, if one is wanted and has to wait for that.
    pub(super) fn imports_deadline(&self, now: Instant) -> Option<Instant> {
        let imports = &self.waiting.imports;
        let ready_at = imports.budget.ready_at(self.state.write_budget()?.burst, now);
        (!imports.to_flush.is_empty() && ready_at > now).then_some(ready_at)
    }

    /// Call it before a flush of another kind can begin.
    pub(super) fn flush_imports(&mut self, now: Instant) {
        if self.waiting.imports.to_flush.is_empty()
            || self.imports_deadline(now).is_some()
            || !self.may_flush_own(now)
        {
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
        if let Some(budget) = self.state.write_budget().filter(|_| !streams.is_empty()) {
            let cost = (budget.interval * WRITES_PER_FLUSH).min(PAUSE_MAX);
            self.waiting.imports.budget.charge(cost, now);
        }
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
