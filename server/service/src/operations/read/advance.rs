//! The loop of a read session: deliver what is buffered, or wait for the source and act on its answer.

use std::future::pending;
use std::mem;
use std::time::Duration;

use millrace_api::error::ErrorCode;
use millrace_api::read::Seek;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::LimitedSession;
use millrace_server_channel::message::{ReadReply, Refusal};
use millrace_wal::Frame;
use tokio::time::{Instant, sleep, timeout};

use super::{Phase, ReadSession, Setbacks, Source, is_after_loss, records_lost, storage};
use crate::operations::fan_out::Asked;
use crate::operations::owner::{OWNER_TIMEOUT, Search, is_unowned};
use crate::operations::refusal_error;
use crate::operations::resolve::{Lookup, Resolved};
use crate::operations::stored::Unread;
use crate::operations::types::{ReadEvent, RecordBatch};

/// So often in a row records may not be where they were said to be: they were flushed, merged or dropped meanwhile.
const MOVES_MAX: u32 = 10;
/// How long a session tries to go on while the store does not answer.
const STORE_PATIENCE: Duration = OWNER_TIMEOUT;
/// Before it asks anew where its records are. Others ask too.
const STORE_PAUSE: Duration = Duration::from_millis(500);

/// The result of one turn of the loop. Without an event it goes on, unless the phase is [`Phase::Ended`].
type Turn = Result<Option<ReadEvent>, ServiceError>;

enum Step {
    Reply(Result<ReadReply, Refusal>),
    Stored(Option<Result<Vec<Frame>, Unread>>),
    Confirmed(Result<ReadReply, Refusal>),
    /// The client has heard nothing for a while.
    Due,
    WaitOver,
}

impl ReadSession {
    /// The next thing to say; `None` at a clean end.
    ///
    /// Cancel safe: what was not returned is returned by the next call.
    pub async fn next(&mut self) -> Option<Result<ReadEvent, ServiceError>> {
        if let Some(delay) = self.read_limits().and_then(LimitedSession::read_delay) {
            if !self.is_resumable && !self.is_owed() && self.phase.follows() {
                // Telling a new reader where the tail was reads nothing.
                self.is_resumable = true;
                return Some(Ok(self.at_tail(self.view())));
            }
            if !self.source.is_stored() {
                // No budget would count them meanwhile, and the owner has them.
                self.frames.clear();
            }
            if self.is_resumable {
                Box::pin(sleep(delay)).await;
            } else {
                // A stop waits for this event.
                let _ = Box::pin(timeout(delay, self.frontend.drained())).await;
            }
            self.give_owner_time();
        }
        let event = loop {
            if self.phase == Phase::Ended {
                break None;
            }
            if let Some(event) = self.advance().await.transpose() {
                break Some(event);
            }
        };
        match event {
            Some(Err(_)) => self.phase = Phase::Ended,
            Some(Ok(ReadEvent::Batch(_) | ReadEvent::Heartbeat { .. })) => self.is_resumable = true,
            Some(Ok(ReadEvent::KeepAlive { .. })) | None => {}
        }
        if let Some(span) = self.until_first.take() {
            // What is fetched ahead is for later events.
            if let Some(trace) = self.trace.take() {
                trace.close();
            }
            span.answered(event.as_ref().and_then(|event| event.as_ref().err()));
        }
        event
    }

    async fn advance(&mut self) -> Turn {
        // A reader that only waits is not disturbed by a failing renewal.
        if let Some(renewal) = self.renewal.as_ref().filter(|_| !self.frames.is_empty()) {
            renewal.confirm().await?;
        }
        if !self.remaining.is_exhausted() && !self.reserve() {
            // Boxed, since it is rare.
            return Ok(Box::pin(self.wait_for_memory_or_speak()).await);
        }
        if let Some(batch) = self.cut()? {
            return Ok(Some(self.deliver(batch)));
        }
        if self.remaining.is_exhausted() {
            self.phase = Phase::Ended;
            return Ok(None);
        }
        if self.is_about_to_fetch() {
            return Ok(Some(self.keep_alive()));
        }
        match self.step().await {
            Step::Reply(Ok(reply)) | Step::Confirmed(Ok(reply))
                if is_after_loss(&reply.view(), self.record()) =>
            {
                return Err(records_lost());
            }
            Step::Reply(Ok(reply)) => return Ok(self.on_reply(reply)),
            Step::Reply(Err(_)) if matches!(self.source, Source::Asked(Asked::Lapsed)) => self.ask_again(),
            Step::Reply(Err(refusal)) => return self.on_refusal(refusal).await,
            Step::Stored(Some(Ok(frames))) => {
                self.setbacks = Setbacks::default();
                self.frames.extend(frames);
            }
            Step::Stored(Some(Err(unread))) => return self.on_failed_fetch(unread).await,
            Step::Stored(None) => {
                self.release_fetch();
                if let Source::Stored(stored) = mem::replace(&mut self.source, Source::Unknown) {
                    self.seek = Seek::SeqNum(self.wanted.seq_num.max(stored.end));
                }
            }
            Step::Confirmed(reply) => {
                self.confirming = None;
                return Ok(Some(self.confirmed(reply)));
            }
            Step::Due => return Ok(self.due()),
            Step::WaitOver => self.phase = Phase::Ended,
        }
        Ok(None)
    }

    fn deliver(&mut self, batch: RecordBatch) -> ReadEvent {
        let metered_bytes = self.meter.uncounted(batch.metered_bytes);
        if !self.extent.is_one_reply() && metered_bytes > 0 {
            self.meter.add(Instant::now(), 1, metered_bytes);
        }
        if let Some(limited) = self.read_limits() {
            limited.has_read(metered_bytes);
        }
        self.timers.reset_wait();
        self.schedule_heartbeat();
        ReadEvent::Batch(batch)
    }

    fn on_reply(&mut self, reply: ReadReply) -> Option<ReadEvent> {
        (self.source, self.confirming, self.search) = (Source::Unknown, None, None);
        self.look_at(reply.view());
        match reply {
            ReadReply::AtTail { view } if self.phase.follows() => {
                self.phase = if view.closed_at.is_some() {
                    Phase::Ended
                } else {
                    Phase::Following
                };
                // It may wait for long, and is empty.
                self.frames.shrink_to_fit();
                return Some(self.at_tail(view));
            }
            ReadReply::AtTail { .. } => self.phase = Phase::Ended,
            reply => self.take(reply, self.seek),
        }
        None
    }

    async fn on_refusal(&mut self, refusal: Refusal) -> Turn {
        (self.source, self.confirming) = (Source::Unknown, None);
        if self.frontend.lifecycle.is_refusing() {
            Err(ServiceError::draining())
        } else if !refusal.is_elsewhere() {
            Err(refusal_error(refusal))
        } else if self.read_on_without_owner() {
            Ok(None)
        } else {
            self.find_owner_or_speak(refusal).await
        }
    }

    async fn on_failed_fetch(&mut self, unread: Unread) -> Turn {
        let unavailable = |why: &str| Err(ServiceError::new(ErrorCode::Unavailable, why));
        // Unlike damage, this may pass.
        let outage = |why: &str| {
            Err(ServiceError::Code {
                code: ErrorCode::Storage,
                message: millrace_api::printable::shortened(why.to_owned()),
                retry_after: Some(Duration::from_secs(1)),
                reason: None,
            })
        };
        match unread {
            Unread::Failed(why) => Err(storage(&why)),
            Unread::Refused(why) => outage(&why),
            Unread::Behind => {
                unavailable("this node's metadata is too far behind; retry or use another node")
            }
            Unread::Untold => {
                unavailable("the stream's owner has not confirmed the removal of old records yet; retry")
            }
            Unread::Unanswered(why) => {
                (self.source, self.read_without_owner) = (Source::Unknown, 0);
                let since = *self.setbacks.unanswered_since.get_or_insert_with(Instant::now);
                if self.extent.is_one_reply() || since.elapsed() >= STORE_PATIENCE {
                    return outage(&why);
                }
                sleep(STORE_PAUSE).await;
                Ok(None)
            }
            Unread::Moved => {
                self.source = Source::Unknown;
                self.setbacks.moved += 1;
                if self.setbacks.moved > MOVES_MAX {
                    return Err(storage(
                        &"records were not found at the location given by the metadata",
                    ));
                }
                self.find_owner_or_speak(Refusal::NotHere { applied: 0 }).await
            }
        }
    }

    /// Another look for who serves the stream; the session goes on there where it stands. Cancel safe: what was not
    /// found is looked for by the next call.
    pub(super) async fn find_owner(&mut self, refused: Refusal) -> Result<(), ServiceError> {
        let search = self.search.get_or_insert_with(|| Search::new(OWNER_TIMEOUT));
        search.again(&self.frontend, refused).await?;
        let (basin, stream) = &self.names;
        // The session has its key and holds the stream already.
        let lookup = Lookup::new(&self.ctx, basin, stream, self.intent).without_records();
        match self.frontend.resolve_settled(lookup).await {
            Ok(resolved) if resolved.stream == self.resolved.stream => {
                let record = self.resolved.record.clone();
                self.resolved = Resolved { record, ..resolved };
            }
            Ok(_) => return Err(refusal_error(Refusal::NotFound)),
            // Asked again through the former owner, who will refuse again.
            Err(error) if is_unowned(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Waits for the next thing that happens to a session with nothing buffered.
    async fn step(&mut self) -> Step {
        if let Source::Unknown = self.source {
            if let Some(dormant) = self.idle(self.seek) {
                return Step::Reply(Ok(dormant.answer(self.seek)));
            }
            // A new owner says first whether there is anything.
            let wait = self.phase == Phase::Following && self.search.is_none();
            if wait && !self.is_owed() {
                // The next record may be long in coming.
                self.release_fetch();
            }
            self.source = Source::Asked(self.ask(self.seek, wait).await);
        }
        let is_waiting = match self.phase {
            Phase::Following => !self.is_owed(),
            Phase::Finishing => true,
            Phase::UpToTail | Phase::CatchingUp | Phase::Ended => false,
        };
        let wait_over = if is_waiting && !self.source.is_stored() {
            self.timers.wait_over()
        } else {
            None
        };
        let alarm_at = wait_over.map_or(self.timers.heartbeat_at, |over| {
            over.min(self.timers.heartbeat_at)
        });
        let progress = async {
            match &mut self.source {
                Source::Stored(stored) => Step::Stored(stored.next().await),
                Source::Asked(asked) => Step::Reply(asked.await),
                Source::Unknown | Source::NoMemory(_) => unreachable!("it has memory, and has asked above"),
            }
        };
        let confirmed = async {
            match &mut self.confirming {
                Some(confirming) => confirming.await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            step = progress => step,
            reply = confirmed => Step::Confirmed(reply),
            () = self.timers.sleep_until(alarm_at) => match wait_over {
                Some(over) if over <= alarm_at => Step::WaitOver,
                _ => Step::Due,
            },
        }
    }
}
