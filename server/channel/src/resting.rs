//! Deactivates idle streams, a bounded number at a time. Proposed all at once, the streams that one look finds would
//! queue ahead of every creation and activation.

use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_metadata::command::{BULK_STREAMS_MAX, Command, DeactivateStream, DeactivateStreams};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use tokio::time::Instant;

use super::task::{ChannelTask, JobDone, RETRY_PAUSE};

/// Groups of deactivations that are under way at a time.
const GROUPS_MAX: usize = 4;
/// Replaces a longer `idle-timeout` while the channel is crowded.
const CROWDED_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The least time between two additional looks of a crowded channel.
const CROWDED_LOOKS: Duration = Duration::from_millis(500);

/// The streams that the last look found, as far as they are not deactivated yet.
#[derive(Default)]
pub(super) struct Resting {
    candidates: Vec<StreamId>,
    groups: usize,
    /// The last look that was made because the channel was crowded.
    relieved_at: Option<Instant>,
}

impl ChannelTask {
    /// Begins to deactivate the streams that nobody used for a while and that are wholly in segments.
    pub(super) fn deactivate_idle(&mut self, now: Instant) {
        self.waiting.resting.candidates = self.state.idle_streams(now);
        self.deactivate_candidates(now);
    }

    /// Looks for idle streams ahead of time if the channel is crowded. It needs no timer: streams are added only by
    /// events, and the regular looks go on.
    pub(super) fn relieve_if_crowded(&mut self, now: Instant) {
        let last = self.waiting.resting.relieved_at;
        if !self.state.is_crowded() || last.is_some_and(|at| now < at + CROWDED_LOOKS) {
            return;
        }
        self.waiting.resting.relieved_at = Some(now);
        if let Some(idle_since) = self.idle_since(now) {
            self.state.flush_idle_if_crowded(idle_since);
        }
        self.deactivate_idle(now);
    }

    /// A stream is idle if it was last used no later than this.
    fn idle_since(&self, now: Instant) -> Option<Instant> {
        if self.state.is_crowded() {
            now.checked_sub(self.idle_timeout.min(CROWDED_IDLE_TIMEOUT))
        } else {
            now.checked_sub(self.idle_timeout)
        }
    }

    /// The outcome is known for a group of streams.
    pub(super) fn group_rested(&mut self, streams: Vec<StreamId>, now: Instant) {
        self.waiting.resting.groups -= 1;
        for stream in streams {
            self.go_on_with(stream, now);
        }
        self.deactivate_candidates(now);
    }

    fn deactivate_candidates(&mut self, now: Instant) {
        while self.waiting.resting.groups < GROUPS_MAX {
            let group = self.next_group(now);
            if group.is_empty() {
                return;
            }
            let streams: Vec<_> = group.iter().map(|command| command.stream).collect();
            for stream in &streams {
                self.waiting.hold(*stream);
            }
            self.waiting.resting.groups += 1;
            let meta = self.meta.clone();
            self.waiting.spawn(async move {
                decide(&meta, DeactivateStreams { streams: group }.into()).await;
                JobDone::Rested(streams)
            });
        }
    }

    /// Takes candidates that are still idle out of the channel's state.
    fn next_group(&mut self, now: Instant) -> Vec<DeactivateStream> {
        let mut group = Vec::new();
        let Some(idle_since) = self.idle_since(now) else {
            return group;
        };
        while group.len() < BULK_STREAMS_MAX
            && let Some(stream) = self.waiting.resting.candidates.pop()
        {
            group.extend(self.take_if_idle(stream, idle_since, now));
        }
        group
    }

    pub(super) fn deactivate_if_idle(&mut self, stream: StreamId, idle_since: Instant, now: Instant) {
        let Some(command) = self.take_if_idle(stream, idle_since, now) else {
            return;
        };
        let meta = self.meta.clone();
        self.waiting.park(stream, Vec::new(), async move {
            decide(&meta, command.into()).await;
            JobDone::Look { stream }
        });
    }
}

/// Proposes a deactivation until it is applied or refused. Requests for its streams go on, here or elsewhere, only when
/// the outcome is known, because another node may serve them by then. A group that never answers has stopped, and the
/// node with it.
async fn decide(meta: &Meta, command: Command) {
    while let Err(error) = meta.propose(command.clone()).await {
        if matches!(error, MetaError::Refused(_)) {
            break;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
