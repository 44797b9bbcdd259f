//! Sets the positions of streams, and retries those that are delayed or parked.

use std::sync::Arc;

use futures::future::try_join_all;
use millrace_api::access::Operation;
use millrace_api::error::ErrorCode;
use millrace_api::json::{ExpectedPosition, RefusedSeek, SeekRefusal, SeekRequest, SeekResponse, SeekTarget};
use millrace_api::limits::SEEK_STREAMS_MAX;
use millrace_api::name::StreamName;
use millrace_api::position::SeqNum;
use millrace_metadata::command::{QueueChange, QueueOutcome};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::StreamRecord;
use millrace_metadata::record::watch::tag_text;
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use tokio::time::Instant;

use super::Queue;
use crate::audit::{Detail, Subject};
use crate::metadata::read_error;
use crate::queue_inbox::Answer;
use crate::watches::{OWNERS_TIMEOUT, Watches};

impl Queue<'_> {
    /// Each stream is changed or refused on its own. The names are those that the caller sees.
    pub async fn seek(&self, request: SeekRequest) -> Result<SeekResponse, ServiceError> {
        let (mut targets, expected, force) = (request.streams, request.expected.as_ref(), request.force);
        if expected.is_some() && targets.len() != 1 {
            let why = format!(
                "a seek with `expected` takes exactly one stream (got {})",
                targets.len()
            );
            return Err(ServiceError::invalid(why));
        }
        if targets.len() > SEEK_STREAMS_MAX {
            let why = format!(
                "a seek takes at most {SEEK_STREAMS_MAX} streams (got {})",
                targets.len()
            );
            return Err(ServiceError::invalid(why));
        }
        if force {
            self.frontend
                .metadata
                .require_feature("a seek with force", Feature::Alarms)
                .await?;
        }
        for target in &mut targets {
            target.alarm_at = self.alarm_ms(target.alarm_at).await?;
        }
        let names = targets.iter().map(|target| self.whole_name(target));
        let names = names.collect::<Result<Vec<_>, _>>()?;
        self.limited(&self.record.name)
            .map_or(Ok(()), |it| it.take_seeks(targets.len()))?;
        self.frontend.metadata.linearize().await?;
        let checks = names
            .iter()
            .zip(&targets)
            .map(|(name, target)| self.check(name, target.next, expected));
        let checked = try_join_all(checks).await?;
        let changes = targets.iter().zip(checked).map(|(target, checked)| async move {
            let refusal = match checked {
                Ok(stream) => self.seek_one(&stream, target, expected, force).await?,
                Err(refusal) => Some(refusal),
            };
            Ok::<_, ServiceError>(refusal.map(|reason| RefusedSeek {
                stream: target.stream.clone(),
                reason,
            }))
        });
        let changes = try_join_all(changes);
        let subject = Subject::stream(self.basin, &self.record.name).with(Detail::Seek {
            seek: targets.len(),
            force,
        });
        let entry = self
            .frontend
            .audit
            .begin(self.ctx.actor(), Operation::ReconfigureStream.as_str(), subject)
            .await;
        self.ctx.revocation.submitting();
        // The items may be in several entries, so a failure of one leaves the others in doubt.
        let may_have_changed = |error: &ServiceError| error.code() != Some(ErrorCode::PositionChanged);
        let refused = entry.around(changes, may_have_changed).await.map_err(in_doubt)?;
        Ok(SeekResponse {
            refused: refused.into_iter().flatten().collect(),
        })
    }

    fn whole_name(&self, target: &SeekTarget) -> Result<StreamName, ServiceError> {
        let name = self.ctx.caller.whole(&target.stream)?;
        if !name.starts_with(self.prefix()) {
            let why = format!(
                "stream {name:?} does not have the queue's prefix {:?}",
                self.prefix()
            );
            return Err(ServiceError::invalid(why));
        }
        if let Some(queue) = self.record.watch.as_ref().filter(|it| !it.covers(&name)) {
            let why = format!(
                "stream {name:?} does not have the queue's suffix {:?}",
                queue.suffix
            );
            return Err(ServiceError::invalid(why));
        }
        Ok(name)
    }

    async fn check(
        &self,
        name: &StreamName,
        next: Option<SeqNum>,
        expected: Option<&ExpectedPosition>,
    ) -> Result<Result<Arc<StreamRecord>, SeekRefusal>, ServiceError> {
        let stream = self.frontend.look_up(self.basin, name)?;
        let stream = stream.filter(|it| self.record.delivers(it));
        if let Some(expected) = expected
            && self.position(stream.as_deref())?.as_ref() != Some(expected)
        {
            return Err(position_changed());
        }
        let Some(stream) = stream else {
            return Ok(Err(SeekRefusal::NotFound));
        };
        let next = next.unwrap_or(0);
        Ok(match self.tail_up_to(&stream, next).await? {
            None if expected.is_some() => return Err(position_changed()),
            None => Err(SeekRefusal::NotFound),
            Some(tail) if tail < next => Err(SeekRefusal::BeyondTail),
            Some(_) => Ok(stream),
        })
    }

    /// As the list shows it. `None` if there is no such stream.
    fn position(&self, stream: Option<&StreamRecord>) -> Result<Option<ExpectedPosition>, ServiceError> {
        let Some(stream) = stream else { return Ok(None) };
        let next = self.frontend.meta.state().at_once(|view| {
            Ok::<_, StoreError>(match view.queue_row(self.record.id, stream.id)? {
                Some(row) => Some(row.first_kept()),
                None => view.stream_by_id(stream.id)?.map(|it| it.tail.seq_num),
            })
        });
        let (next, tag) = (
            next.map_err(|error| read_error(&error.into()))?,
            tag_text(stream.identity().tag),
        );
        Ok(next.map(|next| ExpectedPosition { tag, next }))
    }

    async fn seek_one(
        &self,
        record: &StreamRecord,
        target: &SeekTarget,
        expected: Option<&ExpectedPosition>,
        force: bool,
    ) -> Result<Option<SeekRefusal>, ServiceError> {
        let stream = record.id;
        let seek = QueueChange::Seek {
            stream,
            next: target.next,
            alarm_ms: target.alarm_at,
            force,
            // The ID stands for the tag. Without the feature, only `check` compares the position.
            expected: if self.has(Feature::ConditionalSeeks) {
                expected.map(|it| it.next)
            } else {
                None
            },
        };
        match self.change(seek).await? {
            Answer::Other(QueueOutcome::Done) => {}
            Answer::Other(QueueOutcome::Leased) => return Ok(Some(SeekRefusal::Leased)),
            _ if expected.is_some() => return Err(position_changed()),
            _ => return Ok(Some(SeekRefusal::NotFound)),
        }
        // The owner has forgotten a tail that the old position reached, and noted none from before the queue.
        if let Some(view) = Watches::of(self.frontend)
            .view_by(record, Instant::now() + OWNERS_TIMEOUT)
            .await
        {
            let queue = (self.record.basin, self.record.id);
            self.frontend
                .channels
                .acked_tails()
                .note(queue, stream, view.tail.seq_num);
        }
        Ok(None)
    }
}

fn position_changed() -> ServiceError {
    let why = "the stream was deleted or its position has changed since it was listed; list the queue again";
    ServiceError::new(ErrorCode::PositionChanged, why)
}

fn in_doubt(error: ServiceError) -> ServiceError {
    if error.is_callers_fault() || error.may_have_happened() {
        return error;
    }
    ServiceError::new(
        ErrorCode::Unavailable,
        format!("some streams may have been changed: {error}"),
    )
}
