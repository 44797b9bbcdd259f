//! What a session says when it has no records to give.
//!
//! Clients take a tail for the word that they have everything, and go on from there after a break. So none is told but
//! what the stream's owner answers at that moment, to a reader that stands there. Whoever waits for anything else hears
//! at most that the server lives.

use std::mem;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use millrace_api::limits::{HEARTBEAT_MAX, HEARTBEAT_MIN};
use millrace_server_base::error::ServiceError;
use millrace_server_channel::handle::ReadBounds;
use millrace_server_channel::message::{ReadReply, ReadView, Refusal};
use tokio::time::{Instant, timeout_at};

use super::{ReadSession, Source};
use crate::operations::types::ReadEvent;

/// An owner that takes longer to say where the tail is does not keep its readers from hearing something.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the session still stands at the tail.
pub(super) type Confirming = BoxFuture<'static, Result<ReadReply, Refusal>>;

impl ReadSession {
    /// It is time to say something: at once, or when the owner has said where the tail is.
    pub(super) fn due(&mut self) -> Option<ReadEvent> {
        if !self.source.is_stored() && self.is_owed() {
            // An owner that does not answer may be cut off.
            self.read_on_without_owner();
        }
        if !self.waits_at_tail() || self.confirming.is_some() {
            return Some(self.keep_alive());
        }
        let (channel, stream, seek) = (self.resolved.channel.clone(), self.resolved.stream, self.seek);
        // Records come to the question that waits for them.
        let bounds = ReadBounds {
            records_max: 1,
            metered_bytes_max: 1,
            wait: false,
            begun: self.begun,
        };
        let asked = async move {
            let pending = channel.read(stream, seek, bounds).await;
            pending.await.unwrap_or(Err(Refusal::Stopped))
        };
        self.confirming = Some(asked.boxed());
        self.timers.heartbeat_at = Instant::now() + CONFIRM_TIMEOUT;
        None
    }

    /// The owner has answered whether the session still stands at the tail.
    pub(super) fn confirmed(&mut self, reply: Result<ReadReply, Refusal>) -> ReadEvent {
        match reply {
            Ok(ReadReply::AtTail { view }) => {
                self.stop_waiting();
                self.at_tail(view)
            }
            // There is more, or another owner: the question that waits is answered too.
            _ => self.keep_alive(),
        }
    }

    /// Gives up the wait for the next record until the session is polled again. The client may stop reading at this
    /// heartbeat, and the answer would then stay in memory uncounted.
    fn stop_waiting(&mut self) {
        if matches!(self.source, Source::Asked(_)) && !self.extent.is_one_reply() {
            self.source = Source::Unknown;
            self.timers.pause_wait();
        }
    }

    /// The owner has just said that nothing is there for the session.
    pub(super) fn at_tail(&mut self, view: ReadView) -> ReadEvent {
        self.look_at(view);
        self.release_memory();
        self.schedule_heartbeat();
        ReadEvent::Heartbeat {
            tail: view.tail,
            now_ms: self.frontend.env.now_ms(),
        }
    }

    /// The client may stop reading at this event, so the answers to open questions must not stay in memory for it.
    pub(super) fn keep_alive(&mut self) -> ReadEvent {
        self.confirming = None;
        self.source = match mem::replace(&mut self.source, Source::Unknown) {
            Source::Asked(asked) => Source::Asked(asked.detach()),
            other => other,
        };
        self.schedule_heartbeat();
        ReadEvent::KeepAlive {
            now_ms: self.frontend.env.now_ms(),
        }
    }

    /// As [`find_owner`](Self::find_owner), for as long as the client may hear nothing; then what it is to hear.
    pub(super) async fn find_owner_or_speak(
        &mut self,
        refused: Refusal,
    ) -> Result<Option<ReadEvent>, ServiceError> {
        match timeout_at(self.timers.heartbeat_at, self.find_owner(refused)).await {
            Ok(found) => found.map(|()| None),
            Err(_) => Ok(Some(self.keep_alive())),
        }
    }

    /// After a wait for the session's rate. A keep-alive that has become due would come before the owner's answer, which
    /// would then wait for the rate again.
    pub(super) fn give_owner_time(&mut self) {
        self.timers.heartbeat_at = self.timers.heartbeat_at.max(Instant::now() + CONFIRM_TIMEOUT);
    }

    /// After an answer was dropped because it came late. The next one gets more time than after a wait for the rate.
    pub(super) fn ask_again(&mut self) {
        self.source = Source::Unknown;
        self.timers.heartbeat_at = self.timers.heartbeat_at.max(Instant::now() + HEARTBEAT_MIN);
    }

    /// At random, so that the sessions of a node do not all speak at once.
    pub(super) fn schedule_heartbeat(&mut self) {
        let spread_ms = (HEARTBEAT_MAX - CONFIRM_TIMEOUT - HEARTBEAT_MIN).as_millis();
        let spread_ms = (self.frontend.env.random_u128() % spread_ms) as u64;
        self.timers.heartbeat_after = HEARTBEAT_MIN + Duration::from_millis(spread_ms);
        self.timers.heartbeat_at = Instant::now() + self.timers.heartbeat_after;
    }
}
