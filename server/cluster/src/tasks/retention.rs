//! Retention: drops records that are trimmed or too old, and deletes streams that have been empty for long enough.
//!
//! - A segment goes when its youngest record was appended longer ago than the retention in force allows. In a compacted
//!   segment the trim point moves to the last age mark that is old enough; the bytes below wait for the rest, or until
//!   less than a quarter is left.
//! - The owner is told of the new trim point, because it answers from memory too.
//! - Trimmed segments are dropped after `reader_grace`, so that readers that have begun can finish.
//! - Ages are judged by [`CellClock`], never by the clock of one node alone.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::config::RetentionPolicy;
use millrace_api::id::{NodeId, StreamId};
use millrace_raft::command::DeleteEmptyStream;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_raft::query::StreamRecord;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::share::{Crew, Share, ranges};
use super::young_trims::YoungTrims;
use super::{rounds, tolerate_refusal};
use crate::clock::CellClock;
use crate::config::Task;
use crate::peer::channels::Channels;
use crate::segments::compactor::trimmed::MostlyTrimmed;
use crate::segments::manifest::{ChainError, Chains};

/// Time between two looks for streams whose trim point has moved.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);
/// Streams that are read at a time.
const PAGE: usize = 512;
/// Pause between two pages, so as not to disturb other work.
const STEP_PAUSE: Duration = Duration::from_millis(5);

pub struct Retention {
    pub node: NodeId,
    pub clock: CellClock,
    pub meta: Meta,
    pub chains: Chains,
    pub channels: Channels,
    /// Time between two walks over all streams.
    pub interval: Duration,
    /// Streams with expired records whose owner does not know it yet.
    pub untold: Mutex<BTreeSet<StreamId>>,
    /// Gets the streams whose first segment is mostly trimmed, for the compaction.
    pub trimmed: MostlyTrimmed,
    /// Time for readers that have begun to read trimmed records.
    pub reader_grace: Duration,
}

impl Retention {
    /// Runs until cancelled; a failed round is logged and the next one tries again.
    pub async fn run(self, stop: CancellationToken) {
        let young = tokio::sync::Mutex::new(YoungTrims::new(self.reader_grace));
        let trims = rounds(
            TRIM_INTERVAL,
            "failed to drop trimmed segments; will retry",
            || async { self.drop_trimmed(&mut *young.lock().await).await },
        );
        let walks = rounds(self.interval, "retention pass failed; will retry", || self.walk());
        stop.run_until_cancelled(async { tokio::join!(trims, walks) })
            .await;
    }

    async fn drop_trimmed(&self, young: &mut YoungTrims) -> Result<(), MetaError> {
        let Some(share) = Share::of_task(Task::Retention, self.node, &self.meta.state())? else {
            return Ok(());
        };
        let (mut after, mut all) = (None, BTreeSet::new());
        loop {
            let page = self.meta.state().trimmed_streams(after, PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(*last);
            for stream in page.into_iter().filter(|stream| share.has_stream(*stream)) {
                all.insert(stream);
                let now = Instant::now();
                if young.waits(stream, now) {
                    continue;
                }
                let Some(record) = self.meta.state().stream_by_id(stream)? else {
                    continue;
                };
                if let Some(point) = young.settled(stream, record.trim, now) {
                    tolerate_unread(stream, self.chains.drop_below(stream, point).await)?;
                }
            }
        }
        young.keep(&all);
        Ok(())
    }

    /// One walk serves this node's shares of retention and of shortening, which are the same as a rule.
    async fn walk(&self) -> Result<(), MetaError> {
        self.clock.remember().await;
        let untold = std::mem::take(&mut *self.untold());
        for stream in untold {
            self.tell_owner(stream).await?;
        }
        let crew = Crew::read(&self.meta.state())?;
        let retained = crew.shares(Task::Retention, self.node);
        let shortened = crew.shares(Task::Shortening, self.node);
        for (first, end) in ranges([retained.as_slice(), shortened.as_slice()].concat().into_iter()) {
            self.walk_range(first, end, &retained, &shortened).await?;
        }
        Ok(())
    }

    async fn walk_range(
        &self,
        first: StreamId,
        end: Option<StreamId>,
        retained: &[Share],
        shortened: &[Share],
    ) -> Result<(), MetaError> {
        let mut after = first.0.checked_sub(1).map(StreamId);
        loop {
            let page = self.meta.state().streams_after(after, PAGE)?;
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(last.id);
            for stream in page {
                if end.is_some_and(|end| stream.id >= end) {
                    return Ok(());
                }
                if stream.deletion.is_some() {
                    continue;
                }
                if shortened.iter().any(|share| share.has_stream(stream.id))
                    && let Err(error) = self.trimmed.look_at(&stream, &self.meta.state())
                {
                    tracing::warn!(stream = %stream.name, %error, "failed to look up the first segment of a stream");
                }
                if retained.iter().any(|share| share.has_stream(stream.id)) {
                    self.look_at(&stream).await?;
                }
            }
            tokio::time::sleep(STEP_PAUSE).await;
        }
    }

    async fn look_at(&self, stream: &StreamRecord) -> Result<(), MetaError> {
        if let RetentionPolicy::Age(age_secs) = stream.config.retention {
            let age_ms = if planted(Bug::RetainedTooShort) {
                0
            } else {
                age_secs.saturating_mul(1000)
            };
            let Some(now_ms) = self.clock.time_for_age(age_ms) else {
                return Ok(());
            };
            if let Some(horizon_ms) = now_ms.checked_sub(age_ms) {
                self.expire(stream, horizon_ms, now_ms).await?;
            }
        }
        let min_age_ms = stream.config.delete_on_empty_min_age_secs.saturating_mul(1000);
        let Some(now_ms) = self.clock.time_for_age(min_age_ms) else {
            return Ok(());
        };
        let empty_for_ms = stream.empty_since_ms.map(|since| now_ms.saturating_sub(since));
        let is_due = empty_for_ms.is_some_and(|for_ms| for_ms >= min_age_ms);
        let may_be_empty = stream.open.is_none() || planted(Bug::DeletedUnlessEmpty);
        if min_age_ms > 0 && is_due && may_be_empty {
            let command = DeleteEmptyStream {
                stream: stream.id,
                now_ms,
            };
            if tolerate_refusal(self.meta.propose(command).await)?.is_some() {
                tracing::info!(stream = %stream.name, "deleting an empty stream (delete-on-empty)");
            }
        }
        Ok(())
    }

    /// Drops records that were appended before the horizon.
    async fn expire(&self, stream: &StreamRecord, horizon_ms: u64, now_ms: u64) -> Result<(), MetaError> {
        let id = stream.id;
        // Looks from the trim point on: below it, old records may still stand in a segment with younger ones, and they
        // expired already.
        let oldest = self.meta.state().chain(id, stream.trim, 1)?.into_iter().next();
        let old_part = oldest.and_then(|link| link.first_old_part(horizon_ms));
        if old_part.is_some_and(|end| end > stream.trim) {
            let expired = self.chains.expire(id, horizon_ms, now_ms).await;
            // Some of it may be gone when the rest is not.
            self.tell_owner(id).await?;
            tolerate_unread(id, expired)?;
        }
        Ok(())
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
        let told = channel.refresh(stream, self.meta.applied_index()).await;
        if told.is_err_and(|refused| refused.is_elsewhere()) {
            self.untold().insert(stream);
        }
        Ok(())
    }

    fn untold(&self) -> MutexGuard<'_, BTreeSet<StreamId>> {
        self.untold.lock()
    }
}

/// Logs a manifest that cannot be read, so that its stream delays no other. Returns whether the segments were dropped.
pub fn tolerate_unread(stream: StreamId, done: Result<bool, ChainError>) -> Result<bool, MetaError> {
    match done {
        Ok(done) => Ok(done),
        Err(ChainError::Meta(error)) => Err(error),
        Err(error) => {
            tracing::warn!(%stream, %error, "failed to drop segments that are no longer readable; will retry");
            Ok(false)
        }
    }
}
