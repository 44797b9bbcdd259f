//! The channel task's part in closing: idle streams rest early, which is cheaper than moving them.

use std::time::Duration;

use millrace_api::id::StreamId;
use tokio::time::Instant;

use super::task::ChannelTask;

/// A stream that was used more recently is moved instead, because it would be activated again at once.
const IDLE_AFTER: Duration = Duration::from_secs(2);

impl ChannelTask {
    /// If the channel is closing and the stream is idle, flushes it or, once it is flushed, deactivates it.
    pub(super) fn rest_if_closing(&mut self, stream: StreamId, now: Instant) {
        let phase = self.meta.state().channel_phase(self.id);
        if !matches!(phase, Ok(Some(phase)) if phase.is_closing()) {
            return;
        }
        let (Some(idle_since), Some(streamlet)) = (now.checked_sub(IDLE_AFTER), self.state.streamlet(stream))
        else {
            return;
        };
        // Resting forgets the writers, and one of them may still resend an input. A move takes them along.
        if streamlet.touched_at > idle_since || streamlet.writers.table().is_some() {
            return;
        }
        if streamlet.flushed() == streamlet.assigned() {
            self.deactivate_if_idle(stream, idle_since, now);
        } else {
            // It is refused only for a stream that is being deleted.
            let _ = self.state.flush_through_tail(stream);
        }
    }
}
