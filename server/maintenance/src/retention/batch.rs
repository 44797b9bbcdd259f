//! Decides what is due in each of some streams, and commits it with one entry for deletions and one for old records.
//! Only a stream that loses many segments at once has entries of its own.

use millrace_api::bug::{Bug, planted};
use millrace_api::config::RetentionPolicy;
use millrace_api::id::StreamId;
use millrace_metadata::command::{DeleteDueStreams, DeleteEmptyStream, ExpireRecords, ExpireSegments};
use millrace_metadata::query::{ChainLink, StreamRecord};
use millrace_raft::error::MetaError;
use millrace_server_base::deletions::Cause;

use super::Retention;
use crate::drops::{Drops, FEW_SEGMENTS, Size, finish_all, tolerate_unread};

impl Retention {
    /// Takes at most `BULK_STREAMS_MAX` streams that are not deleting.
    pub(super) async fn serve_batch(
        &self,
        streams: &[StreamRecord],
        drops: &Drops<'_>,
    ) -> Result<(), MetaError> {
        let (mut due, mut together, mut alone) = (DeleteDueStreams::default(), Vec::new(), Vec::new());
        for stream in streams {
            if let Some(command) = self.ttls.expiry(stream)? {
                due.expired.push(command);
            } else if stream.config.delete_on_empty_min_age_secs > 0 && self.clock.is_disputed() {
                // Dropping the last record starts the delete-on-empty timer at the earlier clock.
                drops.round.postpone(1);
            } else if let Some((command, size)) = self.old_records(stream, drops)? {
                if size == Size::Small {
                    together.push((command, stream));
                } else {
                    alone.push(self.expire_alone(command, size, drops));
                }
            } else {
                due.empty.extend(self.emptiness(stream));
            }
        }
        // A failure cancels nothing, because owners must hear of what the others did.
        let (deleted, together, alone) = futures::join!(
            self.delete(streams, due),
            self.expire_together(together),
            finish_all(alone)
        );
        deleted.and(together).and(alone)
    }

    fn old_records(
        &self,
        stream: &StreamRecord,
        drops: &Drops<'_>,
    ) -> Result<Option<(ExpireSegments, Size)>, MetaError> {
        let age_ms = match stream.config.retention {
            RetentionPolicy::Infinite => return Ok(None),
            RetentionPolicy::Age(_) if planted(Bug::RetainedTooShort) => 0,
            RetentionPolicy::Age(secs) => secs.saturating_mul(1000),
        };
        let has_records = stream.trim < stream.tail.seq_num;
        let Some(now_ms) = self
            .clock
            .time_for_age(age_ms)
            .filter(|now_ms| has_records && *now_ms >= age_ms)
        else {
            return Ok(None);
        };
        let command = ExpireSegments {
            stream: stream.id,
            appended_before_ms: now_ms - age_ms,
            limit: FEW_SEGMENTS as u32,
            now_ms,
        };
        // Below the trim point, expired records may still share a segment with younger ones.
        let links = drops.first_links(stream.id)?;
        let size = Size::of(&links, |link| is_old(link, &command));
        let oldest = match links.into_iter().find(|link| link.end_seq() > stream.trim) {
            None => self.meta.state().chain(stream.id, stream.trim, 1)?.pop(),
            found => found,
        };
        let old_part = oldest.and_then(|link| link.first_old_part(command.appended_before_ms));
        Ok(old_part
            .is_some_and(|end| end > stream.trim)
            .then_some((command, size)))
    }

    fn emptiness(&self, stream: &StreamRecord) -> Option<DeleteEmptyStream> {
        let min_age_ms = stream.config.delete_on_empty_min_age_secs.saturating_mul(1000);
        let now_ms = self.clock.time_for_age(min_age_ms)?;
        let is_due = min_age_ms > 0 && now_ms.saturating_sub(stream.empty_since_ms?) >= min_age_ms;
        let may_be_empty = stream.open.is_none() || planted(Bug::DeletedUnlessEmpty);
        (is_due && may_be_empty).then_some(DeleteEmptyStream {
            stream: stream.id,
            now_ms,
        })
    }

    async fn delete(&self, streams: &[StreamRecord], due: DeleteDueStreams) -> Result<(), MetaError> {
        if due.expired.is_empty() && due.empty.is_empty() {
            return Ok(());
        }
        let expired = due.expired.iter().map(|it| it.stream).collect();
        let deleted = self.deleter.delete_due(streams, due).await;
        deleted.and(self.tell_owners(expired).await)
    }

    async fn expire_together(&self, batch: Vec<(ExpireSegments, &StreamRecord)>) -> Result<(), MetaError> {
        if batch.is_empty() {
            return Ok(());
        }
        let (streams, records): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let expired = self.meta.propose(ExpireRecords { streams }).await;
        let mut active = Vec::new();
        for before in records {
            let Some(after) = self.live_stream(before.id)? else {
                continue;
            };
            if after.trim > before.trim {
                self.deletions.count(Cause::Retention);
            }
            if expired.is_err() {
                // It may still be applied.
                self.untold().insert(after.id);
            }
            active.extend(after.open.map(|_| after.id));
        }
        expired.and(self.tell_owners(active).await)
    }

    async fn expire_alone(
        &self,
        command: ExpireSegments,
        size: Size,
        drops: &Drops<'_>,
    ) -> Result<(), MetaError> {
        let id = command.stream;
        let turn = drops.turn(size).await;
        let expired = self
            .chains
            .expire(id, command.appended_before_ms, command.now_ms)
            .await;
        drop(turn);
        // Some of it may be gone when the rest is not.
        self.tell_owner(id).await?;
        if tolerate_unread(id, expired, drops.round)? {
            self.deletions.count(Cause::Retention);
        }
        Ok(())
    }

    async fn tell_owners(&self, streams: Vec<StreamId>) -> Result<(), MetaError> {
        finish_all(streams.into_iter().map(|id| self.tell_owner(id)).collect()).await
    }
}

fn is_old(link: &ChainLink, command: &ExpireSegments) -> bool {
    link.first_old_part(command.appended_before_ms).is_some()
}
