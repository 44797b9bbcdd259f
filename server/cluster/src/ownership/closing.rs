//! What the owner of a closing channel does.
//!
//! ```text
//!  idle streams are flushed and rest ─► the others move ─► the task stops for good ─► RetireChannel ─► chunks go
//! ```
//!
//! The metadata say what is left, so a later owner simply continues. If the retirement is refused, because a stream
//! arrived or the channel was reopened, the channel is released and taken over like any other. The leader reopens a
//! channel that makes no progress.

use std::time::Duration;

use futures::stream::{self, StreamExt};
use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, ChunkSeq, Epoch, StreamId};
use millrace_metadata::command::RetireChannel;
use millrace_metadata::error::StoreError;
use millrace_raft::group::Meta;
use millrace_server_base::traces::WORK;
use millrace_server_channel::handle::ChannelHandle;
use millrace_server_channel::message::Refusal;
use millrace_server_channel::moving::MOVES_MAX;
use millrace_server_channel::peer::channels::Channels;
use millrace_wal::ChunkId;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{Parts, RELEASE_TIMEOUT};

/// Time for the flush of idle streams before the others move, and between two attempts.
const PAUSE: Duration = Duration::from_millis(500);

/// Runs beside the task of a channel.
pub(super) struct Closer {
    pub meta: Meta,
    pub channels: Channels,
    pub handle: ChannelHandle,
    /// Stops the channel's task.
    pub stop: CancellationToken,
}

impl Closer {
    /// Waits until the channel is closing, empties it, and stops its task.
    pub async fn run(self) {
        let channel = self.handle.id();
        let mut changed = self.meta.channels_changed();
        loop {
            if !is_closing(&self.meta, channel) {
                if changed.changed().await.is_err() {
                    return;
                }
                continue;
            }
            if may_retire(&self.meta, channel) {
                return self.stop.cancel();
            }
            let span = tracing::info_span!(target: WORK, parent: None, "closing", millrace.channel = i64::from(channel.0));
            if let Err(error) = self.round().instrument(span).await {
                tracing::error!(%channel, %error, "failed to read the streams of a closing channel");
            }
            if !may_retire(&self.meta, channel) {
                sleep(PAUSE).await;
            }
        }
    }

    /// Tries once to get rid of every stream.
    async fn round(&self) -> Result<(), StoreError> {
        let channel = self.handle.id();
        let streams = self.meta.state().open_streams(channel, usize::MAX)?;
        stream::iter(streams)
            .for_each_concurrent(MOVES_MAX, |stream| self.rest(stream))
            .await;
        sleep(PAUSE).await;
        let streams = self.meta.state().open_streams(channel, usize::MAX)?;
        let stayed: Vec<String> = stream::iter(streams)
            .map(|stream| self.send_away(stream))
            .buffer_unordered(MOVES_MAX)
            .filter_map(std::future::ready)
            .collect()
            .await;
        if let Some(why) = stayed.first() {
            tracing::info!(%channel, streams = stayed.len(), why, "failed to move streams off a closing channel; will retry");
        }
        Ok(())
    }

    /// The task closes the stream if it is being deleted, and flushes or deactivates it if it is idle.
    async fn rest(&self, stream: StreamId) {
        // A refusal means that the stream has left.
        let _ = self.handle.refresh(stream, self.meta.applied_index()).await;
    }

    /// Returns why the stream stays, if it does.
    async fn send_away(&self, stream: StreamId) -> Option<String> {
        let from = self.handle.id();
        let record = self.meta.state().channel(from).ok().flatten();
        let class = record.filter(|record| record.phase.is_closing())?.class;
        self.rest(stream).await;
        let to = match self.channels.choose(class, stream) {
            Ok(Some(to)) if to == from => return None,
            Ok(Some(to)) => to,
            Ok(None) => return Some("no other channel of its storage class has an owner".into()),
            Err(error) => return Some(error.to_string()),
        };
        match self.channels.move_stream(stream, from, to).await {
            Ok(_) | Err(Refusal::NotHere { .. } | Refusal::NotFound | Refusal::Deleting) => None,
            Err(refusal) => Some(refusal.to_string()),
        }
    }
}

/// Retires the channel if it is closing and empty. Its task has stopped for good, with the chunks below `end` durable.
pub(super) async fn retire(parts: &Parts, channel: ChannelId, epoch: Epoch, end: ChunkSeq) {
    if !may_retire(&parts.meta, channel) {
        return;
    }
    // The retirement removes the record of the earlier epochs.
    let record = parts.meta.state().channel(channel).ok().flatten();
    let earlier = record.iter().flat_map(|record| record.sealed());
    let mut ends: Vec<_> = earlier.map(|(epoch, _, seal)| (epoch, seal.end)).collect();
    ends.push((epoch, end));
    match timeout(
        RELEASE_TIMEOUT,
        parts.meta.propose(RetireChannel { channel, epoch }),
    )
    .await
    {
        Ok(Ok(())) => {
            tracing::info!(%channel, %epoch, "retired the channel");
            // Seals lie at or behind the ends, so they stay. The sweep deletes what this node does not live to delete.
            for (epoch, end) in ends {
                parts.garbage.release_before(ChunkId::new(channel, epoch, end));
            }
        }
        Ok(Err(error)) => tracing::info!(%channel, %error, "failed to retire the channel; releasing it"),
        Err(_) => tracing::warn!(%channel, "timed out retiring the channel; releasing it"),
    }
}

fn is_closing(meta: &Meta, channel: ChannelId) -> bool {
    matches!(meta.state().channel_phase(channel), Ok(Some(phase)) if phase.is_closing())
}

/// As far as this node knows. The metadata group checks it again.
fn may_retire(meta: &Meta, channel: ChannelId) -> bool {
    let is_empty = || {
        meta.state()
            .open_streams(channel, 1)
            .is_ok_and(|open| open.is_empty())
    };
    is_closing(meta, channel) && (is_empty() || planted(Bug::RetiredWithStreams))
}
