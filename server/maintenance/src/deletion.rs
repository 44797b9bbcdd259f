//! Carries out deletions that are marked in the metadata.
//!
//! ```text
//!  basin:  mark its streams, in steps ──────────────────────────────────────────────► no streams left: purge
//!  stream: marked ─► owner stops answering, closes the streamlet ─► drop segments ─► purge, the name is free
//! ```
//!
//! A mark may meet an activation or a deactivation of the stream. The stream is then in no channel's memory while its
//! streamlet is still open, and the channel closes it at the next request or reminder. `apply` refuses a purge while
//! anybody might still answer for the stream. Only the purge frees the name, and a stream created under it has a new
//! id, so that old frames mean nothing to it.
//!
//! A stream that cannot be purged yet does not delay the others.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::try_join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_api::id::{BasinId, ChannelId, NodeId, StreamId};
use millrace_metadata::command::{
    BULK_STREAMS_MAX, ChangeQueues, MarkBasinStreams, PurgeBasin, PurgeStream, PurgeStreams, QueueChange,
    QueueItem,
};
use millrace_metadata::query::StreamRecord;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::config::Task;
use millrace_server_base::deletions::{Cause, Deletions};
use millrace_server_base::env::Env;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_segments::manifest::Chains;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

use super::share::{Share, is_among};
use super::tolerate_refusal;
use crate::drops::tolerate_unread;
use crate::runner::{BackgroundTask, Round, RoundResult};

/// Time between two looks for marks.
const INTERVAL: Duration = Duration::from_millis(500);
/// Steps of marking in one basin before others have their turn.
const MARKS: usize = 128;
/// Other commands wait while a step is applied.
const MARKED_PER_STEP: u32 = BULK_STREAMS_MAX as u32;
/// Pause between these steps, so as not to disturb other work.
const MARK_PAUSE: Duration = Duration::from_millis(5);
/// Streams that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 2 * BULK_STREAMS_MAX };
/// Streams that are purged at a time: their commands travel together.
const PURGES: usize = 64;
/// Steps of purging queues before other streams have their turn.
const QUEUE_PURGES: usize = 64;

pub struct Deletion {
    pub node: NodeId,
    pub env: Env,
    pub meta: Meta,
    pub chains: Chains,
    pub channels: Channels,
    pub deletions: Deletions,
    /// How long the name of a deleted stream stays taken.
    pub grace: Duration,
    /// Marked streams whose owner could not be told, and their channels.
    pub untold: Mutex<BTreeMap<StreamId, ChannelId>>,
}

#[async_trait]
impl BackgroundTask for Deletion {
    const NAME: &'static str = "deletion";

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let shares = Share::of_task(Task::Deletion, self.node, &self.meta.state(), self.env.now_ms())?;
        if shares.is_empty() {
            return Ok(());
        }
        let untold = std::mem::take(&mut *self.untold());
        for (stream, channel) in untold {
            self.tell_owner(stream, Some(channel)).await;
        }
        let mut basins = self.meta.state().deleting_basins()?;
        basins.retain(|deleting| shares.iter().any(|share| share.has_basin(deleting.basin.id)));
        for deleting in basins.iter().filter(|deleting| !deleting.marked) {
            self.mark_streams(deleting.basin.id).await?;
            round.postpone(1);
        }
        self.purge_streams(&shares, round).await?;
        for deleting in basins.iter().filter(|deleting| deleting.marked) {
            let basin = deleting.basin.id;
            if tolerate_refusal(self.meta.propose(PurgeBasin { basin }).await)?.is_none() {
                round.postpone(1);
            }
        }
        Ok(())
    }
}

impl Deletion {
    async fn mark_streams(&self, basin: BasinId) -> Result<(), MetaError> {
        for _ in 0..MARKS {
            let command = MarkBasinStreams {
                basin,
                limit: MARKED_PER_STEP,
                now_ms: self.env.now_ms(),
            };
            let step = self.meta.propose(command).await?;
            self.deletions.add(Cause::Basin, step.marked.len());
            stream::iter(step.marked)
                .for_each_concurrent(PURGES, |(stream, open)| {
                    self.tell_owner(stream, open.map(|(channel, _)| channel))
                })
                .await;
            if step.done {
                break;
            }
            sleep(MARK_PAUSE).await;
        }
        Ok(())
    }

    async fn purge_streams(&self, shares: &[Share], round: &Round) -> Result<(), MetaError> {
        let mut after = None;
        loop {
            let page = self.meta.state().deleting_streams(after, PAGE)?;
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(*last);
            let mut own = Vec::new();
            for deleting in page.iter().filter(|it| is_among(it.stream, shares)) {
                match self.meta.state().at_once(|view| view.queued_stream(*deleting)) {
                    Ok(stream) => own.extend(stream),
                    Err(error) => round.fail(1, error),
                }
            }
            // They are in the order of their marks.
            let is_last = page.len() < PAGE || own.last().is_some_and(|last| !self.is_due(last));
            // Decided only here: a stream that becomes due meanwhile waits for the next round's batch.
            own.retain(|stream| stream.open.is_some() || self.is_due(stream));
            let left = self.purge_together(own).await?;
            self.purge_queues(&left).await?;
            stream::iter(left)
                .map(|stream| self.purge_stream(stream, round))
                .buffer_unordered(PURGES)
                .try_collect::<()>()
                .await?;
            if is_last {
                return Ok(());
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Purges with a few entries the streams that are closed and short. Returns the others.
    async fn purge_together(&self, streams: Vec<StreamRecord>) -> Result<Vec<StreamRecord>, MetaError> {
        let (ready, mut left): (Vec<_>, Vec<_>) =
            streams.into_iter().partition(|stream| stream.open.is_none());
        let ids: Vec<_> = ready.iter().map(|stream| stream.id).collect();
        let mut purges = Vec::new();
        for group in ids.chunks(BULK_STREAMS_MAX) {
            purges.push(self.meta.propose(PurgeStreams {
                streams: group.to_vec(),
                now_ms: self.env.now_ms(),
            }));
        }
        try_join_all(purges).await?;
        for id in ids {
            left.extend(self.meta.state().stream_by_id(id)?);
        }
        Ok(left)
    }

    /// Removes the rows of deleted queues, one small entry at a time. Large queues continue in the next round.
    async fn purge_queues(&self, streams: &[StreamRecord]) -> Result<(), MetaError> {
        let mut queues: VecDeque<_> = streams
            .iter()
            .filter(|it| it.is_queue())
            .map(|it| it.id)
            .collect();
        for _ in 0..QUEUE_PURGES.max(queues.len()) {
            let Some(queue) = queues.pop_front() else { break };
            let items = vec![QueueItem {
                queue,
                change: QueueChange::Purge,
            }];
            self.meta
                .propose(ChangeQueues {
                    items,
                    now_ms: self.env.now_ms(),
                })
                .await?;
            queues.extend(self.meta.state().queue_state(queue)?.map(|_| queue));
        }
        Ok(())
    }

    async fn purge_stream(&self, stream: StreamRecord, round: &Round) -> Result<(), MetaError> {
        if let Some(open) = stream.open {
            self.tell_owner(stream.id, Some(open.channel)).await;
            round.postpone(1);
            return Ok(());
        }
        // Nobody adds segments to a stream that is closed and marked.
        let has_segments = !self.meta.state().chain(stream.id, 0, 1)?.is_empty();
        if !has_segments || tolerate_unread(stream.id, self.chains.drop_deleted(stream.id).await, round)? {
            let purged = tolerate_refusal(self.meta.propose(PurgeStream { stream: stream.id }).await)?;
            round.postpone(purged.is_none().into());
        }
        Ok(())
    }

    fn is_due(&self, stream: &StreamRecord) -> bool {
        let grace_ms = u64::try_from(self.grace.as_millis()).unwrap_or(u64::MAX);
        let marked_at_ms = stream.deletion.map_or(0, |deletion| deletion.at_ms);
        let now_ms = self.env.now_ms();
        marked_at_ms.saturating_add(grace_ms) <= now_ms || crate::is_in_the_future(marked_at_ms, now_ms)
    }

    /// Tells the owner of a marked stream, which then stops answering for it and closes its streamlet.
    async fn tell_owner(&self, stream: StreamId, channel: Option<ChannelId>) {
        let Some(channel) = channel else { return };
        let told = match self.channels.get(channel) {
            Ok(Some(owner)) => self.channels.tell(&owner, stream).await,
            Ok(None) | Err(_) => false,
        };
        if !told {
            // It is told in the next round. The next owner of the channel knows the mark.
            self.untold().insert(stream, channel);
        }
    }

    fn untold(&self) -> MutexGuard<'_, BTreeMap<StreamId, ChannelId>> {
        self.untold.lock()
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::name::BasinName;
    use millrace_metadata::command::{CloseStreamlet, DeleteBasin};

    use super::*;
    use millrace_server_stores::fixture::{CHANNEL, Fixture, NODE, STREAM};

    async fn delete_basin(fixture: &Fixture) -> Deletion {
        let meta = fixture.cell.meta.clone();
        let name = BasinName::new("basin-one").unwrap();
        meta.propose(DeleteBasin {
            name,
            id: None,
            now_ms: 2,
        })
        .await
        .unwrap();
        Deletion {
            node: NODE,
            env: Env::system(),
            chains: fixture.chains(),
            channels: Channels::new(NODE, meta.clone(), None),
            meta,
            grace: Duration::ZERO,
            deletions: Deletions::default(),
            untold: Mutex::default(),
        }
    }

    #[tokio::test]
    async fn a_basin_of_more_streams_than_a_step_is_marked_in_one_round() {
        let fixture = Fixture::new().await;
        fixture.pad_streams(MARKED_PER_STEP.into()).await;
        let deletion = delete_basin(&fixture).await;
        deletion.mark_streams(BasinId(1)).await.unwrap();
        assert!(deletion.meta.state().deleting_basins().unwrap()[0].marked);
        assert_eq!(
            deletion.deletions.get(Cause::Basin),
            u64::from(MARKED_PER_STEP) + 1
        );
    }

    #[tokio::test]
    async fn a_deletion_that_is_dated_far_in_the_future_is_due() {
        let fixture = Fixture::new().await;
        let deletion = Deletion {
            grace: Duration::from_secs(3600),
            ..delete_basin(&fixture).await
        };
        deletion.mark_streams(BasinId(1)).await.unwrap();
        let mut stream = deletion.meta.state().stream_by_id(STREAM).unwrap().unwrap();
        assert!(!deletion.is_due(&stream));
        stream.deletion.as_mut().unwrap().at_ms += 24 * 3_600_000;
        assert!(deletion.is_due(&stream));
    }

    #[tokio::test]
    async fn one_round_purges_past_a_page_of_open_streams_and_past_missing_manifests() {
        let fixture = Fixture::new().await;
        let streams = fixture.pad_streams(5).await;
        let open = &streams[..PAGE];
        fixture.activate(open).await;
        for manifest in &fixture.flush_and_pack_three().await[1..] {
            fixture
                .cell
                .segments
                .delete(&millrace_wal::unproven(&manifest.to_string()))
                .await
                .unwrap();
        }
        let close = CloseStreamlet {
            stream: STREAM,
            streamlet: fixture.activate(&[STREAM]).await[0],
            channel: CHANNEL,
            epoch: fixture.channel().epoch,
        };
        let mut deletion = delete_basin(&fixture).await;
        deletion.mark_streams(BasinId(1)).await.unwrap();
        deletion.meta.propose(close).await.unwrap();
        deletion.node = fixture.stand_in().await;
        let round = Round::default();
        deletion.run(&round).await.unwrap();
        assert_eq!(
            round.finish(),
            (open.len() as u64 + 1, None),
            "the streams and their basin"
        );
        let left = deletion.meta.state().streams_after(None, 0).unwrap();
        assert_eq!(left.iter().map(|stream| stream.id).collect::<Vec<_>>(), open);
    }
}
