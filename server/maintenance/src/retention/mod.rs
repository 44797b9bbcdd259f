//! Retention: drops records that are too old, and deletes streams that have expired or been empty for long
//! enough.
//!
//! - A segment goes when its youngest record was appended longer ago than the retention in force allows. In a compacted
//!   segment the trim point moves to the last age mark that is old enough; the bytes below wait for the rest, or until
//!   less than a quarter is left.
//! - The owner is told of the new trim point, because it answers from memory too.
//! - Ages are judged by [`CellClock`], never by the clock of one node alone.
//! - A round reads only the streams that the stream index lists as due. An entry stays until its work is done, so what
//!   fails is tried again in the next round. Until the index is complete, a round walks over all streams.
//! - A node also serves what is long overdue in the next share, whose node may keep crashing or have stalled metadata.
//! - Expired access tokens are removed in the same rounds.

mod batch;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use millrace_api::id::{NodeId, StreamId};
use millrace_metadata::command::BULK_STREAMS_MAX;
use millrace_metadata::query::{Due, StreamRecord, TrimmedSegment};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::clock::CellClock;
use millrace_server_base::config::Task;
use millrace_server_base::deletions::{Deletions, StreamDeleter};
use millrace_server_base::ttl::Ttls;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_segments::compactor::trimmed::MostlyTrimmed;
use millrace_server_segments::manifest::Chains;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

use super::share::{Crew, Share, is_among, ranges};
use crate::drops::{Drops, finish_all};
use crate::runner::{BackgroundTask, Round, RoundResult};

/// Streams that are read at a time. Those of one page are worked on together, so that their commands share a commit.
const PAGE: usize = if cfg!(test) { 2 } else { 512 };
/// Pause between two pages, so as not to disturb other work.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// Pages of mostly trimmed streams in one round. Those that the compaction declines stay listed.
const TRIMMED_PAGES: usize = 4;
/// A stream is overdue after this many rounds, but not before [`OVERDUE_MIN`].
const OVERDUE_ROUNDS: u32 = 3;
const OVERDUE_MIN: Duration = Duration::from_secs(30);
/// Commands that remove expired tokens in one round.
const TOKEN_STEPS: usize = 100;

pub struct Retention {
    pub node: NodeId,
    pub clock: CellClock,
    pub ttls: Ttls,
    pub deleter: Arc<dyn StreamDeleter>,
    pub deletions: Deletions,
    pub meta: Meta,
    pub chains: Chains,
    pub channels: Channels,
    /// Time between two rounds.
    pub interval: Duration,
    /// Streams with expired records whose owner does not know it yet.
    pub untold: Mutex<BTreeSet<StreamId>>,
    /// Gets the streams whose first segment is mostly trimmed, for the compaction.
    pub trimmed: MostlyTrimmed,
    /// The last mostly trimmed segment that was looked at; the next round continues after it.
    pub trimmed_after: Mutex<Option<TrimmedSegment>>,
}

#[async_trait]
impl BackgroundTask for Retention {
    const NAME: &'static str = "retention";

    async fn wait(&mut self) {
        sleep(self.interval).await;
    }

    async fn run(&mut self, round: &Round) -> RoundResult {
        let streams_read = self.pass(round).await?;
        round.postpone(self.untold().len());
        tracing::trace!(streams_read, "finished a retention pass");
        Ok(())
    }
}

impl Retention {
    /// Serves this node's shares of retention and of shortening. Returns how many streams it read.
    async fn pass(&self, round: &Round) -> Result<usize, MetaError> {
        let drops = Drops::new(&self.meta, round);
        self.clock.remember().await;
        let untold = std::mem::take(&mut *self.untold());
        for stream in untold {
            self.tell_owner(stream).await?;
        }
        let crew = Crew::read(&self.meta.state())?;
        let retained = crew.shares_with_stand_ins(Task::Retention, self.node, self.clock.later_ms());
        let shortened = Vec::from_iter(crew.share(Task::Shortening, self.node));
        let mut read = 0;
        if self.meta.state().is_indexed()? {
            read += self.find_mostly_trimmed(&shortened).await?;
            read += self.serve_due(&retained, &drops).await?;
        } else {
            // One walk serves both, because the shares are usually the same.
            for (first, end) in ranges([retained.as_slice(), shortened.as_slice()].concat().into_iter()) {
                read += self.walk_range(first, end, &retained, &shortened, &drops).await?;
            }
        }
        if retained.iter().copied().any(Share::is_first) {
            self.forget_expired_tokens().await?;
        }
        Ok(read)
    }

    async fn serve_due(&self, shares: &[Share], drops: &Drops<'_>) -> Result<usize, MetaError> {
        // `time_for_age` is never later than this, and `batch` decides by it.
        let Some(now_ms) = self.clock.earlier_ms().filter(|_| !shares.is_empty()) else {
            return Ok(0);
        };
        let overdue = self.interval.saturating_mul(OVERDUE_ROUNDS).max(OVERDUE_MIN);
        let overdue_ms = now_ms.saturating_sub(u64::try_from(overdue.as_millis()).unwrap_or(u64::MAX));
        let (mut after, mut read) = (None, 0);
        loop {
            let page = self.meta.state().due_streams(now_ms, after, PAGE)?;
            let Some(last) = page.last() else { return Ok(read) };
            after = Some(*last);
            let mut own = Vec::new();
            for due in page.iter().filter(|due| is_served(due, shares, overdue_ms)) {
                read += 1;
                own.extend(self.live_stream(due.stream)?);
            }
            self.serve(&own, drops).await?;
            sleep(STEP_PAUSE).await;
        }
    }

    async fn serve(&self, streams: &[StreamRecord], drops: &Drops<'_>) -> Result<(), MetaError> {
        let mut jobs = Vec::new();
        for batch in streams.chunks(BULK_STREAMS_MAX) {
            jobs.push(self.serve_batch(batch, drops));
        }
        finish_all(jobs).await
    }

    fn live_stream(&self, stream: StreamId) -> Result<Option<StreamRecord>, MetaError> {
        let record = self.meta.state().stream_by_id(stream)?;
        Ok(record.filter(|record| record.deletion.is_none()))
    }

    async fn find_mostly_trimmed(&self, shares: &[Share]) -> Result<usize, MetaError> {
        if shares.is_empty() {
            return Ok(0);
        }
        let mut read = 0;
        for _ in 0..TRIMMED_PAGES {
            let after = *self.trimmed_after.lock();
            let page = self
                .meta
                .state()
                .mostly_trimmed_streams(self.trimmed.len_min(), after, PAGE)?;
            *self.trimmed_after.lock() = page.last().copied();
            if page.is_empty() {
                break;
            }
            for segment in page.into_iter().filter(|it| is_among(it.stream, shares)) {
                read += 1;
                if let Some(stream) = self.live_stream(segment.stream)? {
                    self.note_if_mostly_trimmed(&stream);
                }
            }
            sleep(STEP_PAUSE).await;
        }
        Ok(read)
    }

    fn note_if_mostly_trimmed(&self, stream: &StreamRecord) {
        if let Err(error) = self.trimmed.look_at(stream, &self.meta.state()) {
            tracing::warn!(stream = %stream.name, %error, "failed to look up the first segment of a stream");
        }
    }

    async fn forget_expired_tokens(&self) -> Result<(), MetaError> {
        let Some(now_ms) = self.clock.time_for_deadline(0) else {
            return Ok(());
        };
        for _ in 0..TOKEN_STEPS {
            if !self.meta.state().has_expired_access_tokens(now_ms)? {
                break;
            }
            self.deletions.forget_expired_tokens(&self.meta, now_ms).await?;
            sleep(STEP_PAUSE).await;
        }
        Ok(())
    }

    async fn walk_range(
        &self,
        first: StreamId,
        end: Option<StreamId>,
        retained: &[Share],
        shortened: &[Share],
        drops: &Drops<'_>,
    ) -> Result<usize, MetaError> {
        let (mut after, mut read) = (first.0.checked_sub(1).map(StreamId), 0);
        loop {
            let mut page = self.meta.state().streams_after(after, PAGE)?;
            let Some(last) = page.last().map(|last| last.id) else {
                return Ok(read);
            };
            read += page.len();
            after = Some(last);
            let is_in_range = |stream: StreamId| end.is_none_or(|end| stream < end);
            page.retain(|stream| is_in_range(stream.id) && stream.deletion.is_none());
            for stream in page.iter().filter(|stream| is_among(stream.id, shortened)) {
                self.note_if_mostly_trimmed(stream);
            }
            page.retain(|stream| is_among(stream.id, retained));
            self.serve(&page, drops).await?;
            if !is_in_range(last) {
                return Ok(read);
            }
            sleep(STEP_PAUSE).await;
        }
    }

    /// Tells the owner, which answers from memory too and does not know how old its records are. An owner that cannot
    /// be asked is asked again in the next round.
    async fn tell_owner(&self, stream: StreamId) -> Result<(), MetaError> {
        let record = self.meta.state().stream_by_id(stream)?;
        let Some(open) = record.and_then(|record| record.open) else {
            return Ok(());
        };
        // The next owner of the channel knows the metadata.
        let Some(channel) = self.channels.get(open.channel)? else {
            return Ok(());
        };
        if !self.channels.tell(&channel, stream).await {
            self.untold().insert(stream);
        }
        Ok(())
    }

    fn untold(&self) -> MutexGuard<'_, BTreeSet<StreamId>> {
        self.untold.lock()
    }
}

fn is_served(due: &Due, shares: &[Share], overdue_ms: u64) -> bool {
    let is_in_next = || shares.iter().any(|share| share.next().has_stream(due.stream));
    is_among(due.stream, shares) || (due.at_ms < overdue_ms && is_in_next())
}
