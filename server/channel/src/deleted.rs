//! Closes the streamlets of deleted streams in the metadata. Those that come while an entry is in flight share the next.
//!
//! The channel has stopped answering for them before. If it ends first, the next owner closes them.

use std::collections::{BTreeSet, VecDeque};

use millrace_api::id::{StreamId, StreamletId};
use millrace_metadata::command::{BULK_STREAMS_MAX, CloseStreamlet, CloseStreamlets, Command};
use millrace_raft::group::Meta;

use super::task::{ChannelTask, JobDone, RETRY_PAUSE};

#[derive(Default)]
pub(super) struct Deleted {
    queue: VecDeque<CloseStreamlet>,
    /// Streams that answer nothing more, and wait for their last chunks.
    undurable: BTreeSet<StreamId>,
    in_flight: Vec<StreamId>,
    /// The streams that are queued or in flight, so that a reminder or request meanwhile queues nothing.
    pending: BTreeSet<StreamId>,
}

impl ChannelTask {
    /// Stops answering for a deleted stream. Its streamlet is closed when its appends are durable.
    pub(super) fn begin_close(&mut self, stream: StreamId) {
        self.state.close(stream);
        if self.state.contains(stream) {
            self.waiting.deleted.undurable.insert(stream);
        }
    }

    /// For a full store, in which those appends may become durable only after the streams' segments are deleted. They are
    /// still answered then, and no flush takes their frames.
    pub(super) fn close_undurable(&mut self) {
        let mut streamlets = Vec::new();
        for stream in std::mem::take(&mut self.waiting.deleted.undurable) {
            // After an error, it is closed when it is durable.
            let open = self.record(stream).ok().flatten().and_then(|record| record.open);
            if let Some(open) = open.filter(|open| open.channel == self.id) {
                streamlets.push((stream, open.streamlet));
            }
        }
        self.close_deleted(streamlets);
    }

    pub fn close_deleted(&mut self, streams: Vec<(StreamId, StreamletId)>) {
        for (stream, streamlet) in streams {
            self.waiting.deleted.undurable.remove(&stream);
            if !self.waiting.deleted.pending.insert(stream) {
                continue;
            }
            self.waiting.deleted.queue.push_back(CloseStreamlet {
                stream,
                streamlet,
                channel: self.id,
                epoch: self.epoch,
            });
        }
        if self.waiting.deleted.in_flight.is_empty() {
            self.close_next_group();
        }
    }

    /// Call it only when no group is in flight.
    pub(super) fn close_next_group(&mut self) {
        let Deleted {
            queue,
            in_flight,
            pending,
            ..
        } = &mut self.waiting.deleted;
        for stream in in_flight.drain(..) {
            pending.remove(&stream);
        }
        let streams: Vec<_> = queue.drain(..queue.len().min(BULK_STREAMS_MAX)).collect();
        in_flight.extend(streams.iter().map(|one| one.stream));
        if streams.is_empty() {
            return;
        }
        let meta = self.meta.clone();
        self.waiting.spawn(async move {
            close(&meta, CloseStreamlets { streams }.into()).await;
            JobDone::Closed
        });
    }
}

async fn close(meta: &Meta, command: Command) {
    while let Err(error) = meta.propose(command.clone()).await {
        if !error.retryable() {
            tracing::warn!(%error, "failed to close a deleted stream");
            return;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
