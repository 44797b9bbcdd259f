//! The states of a read session: its position relative to the tail, and what it waits for.

use std::pin::Pin;
use std::time::Duration;

use millrace_api::limits::HEARTBEAT_MAX;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::operations::fan_out::Asked;
use crate::operations::stored::Stored;

/// ```text
///  CatchingUp ── reaches the tail ─► Following
///      │                                 │        a unary read has its first records
///      ▼                                 ▼
///  UpToTail ──────► Ended ◄───────── Finishing    the tail; in any phase also a limit or an error
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Ends at the tail. A request that may not follow starts here.
    UpToTail,
    /// Will wait at the tail.
    CatchingUp,
    /// Has been at the tail, and waits for new records.
    Following,
    /// Like `UpToTail`, but also ends when the request's `wait` is over.
    Finishing,
    Ended,
}

impl Phase {
    pub fn follows(self) -> bool {
        matches!(self, Self::CatchingUp | Self::Following)
    }

    pub fn has_reached_tail(self) -> bool {
        matches!(self, Self::Following | Self::Finishing)
    }

    pub fn without_following(self) -> Self {
        match self {
            Self::CatchingUp => Self::UpToTail,
            Self::Following => Self::Finishing,
            other => other,
        }
    }
}

/// How much is read, and so how long the session tries to go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// Everything becomes one reply. Its client hears nothing before that, and is told of trouble soon. Until it has
    /// reserved the memory to fetch from a store, the session yields a keep-alive instead of fetching.
    OneReply {
        may_fetch: bool,
    },
    Limited,
    Endless,
}

impl Extent {
    pub fn is_one_reply(self) -> bool {
        matches!(self, Self::OneReply { .. })
    }
}

/// Where the next records come from.
pub(super) enum Source {
    /// The stream's owner is to be asked.
    Unknown,
    Asked(Asked),
    Stored(Stored),
    /// The session has dropped its records, and asks again when it has memory for them. If it had none to drop, it may
    /// go on with the same read-ahead.
    NoMemory(Option<Stored>),
}

impl Source {
    pub fn is_stored(&self) -> bool {
        matches!(self, Self::Stored(_))
    }
}

/// When the next heartbeat is due, and when the request's `wait` is over.
pub(super) struct Timers {
    wait: Option<Duration>,
    /// Since when the session waits for the next record; `None` while it does not.
    silent_since: Option<Instant>,
    /// How long it had waited for that record before.
    silent_for: Duration,
    pub heartbeat_at: Instant,
    /// How long after the last event that is.
    pub heartbeat_after: Duration,
    alarm: Pin<Box<Sleep>>,
}

impl Timers {
    pub fn new(wait: Option<Duration>) -> Self {
        let heartbeat_at = Instant::now() + HEARTBEAT_MAX;
        Self {
            wait,
            silent_since: None,
            silent_for: Duration::ZERO,
            heartbeat_at,
            heartbeat_after: HEARTBEAT_MAX,
            alarm: Box::pin(sleep_until(heartbeat_at)),
        }
    }

    /// Starts or resumes the request's `wait`, if it has one, and returns when that ends.
    pub fn wait_over(&mut self) -> Option<Instant> {
        let left = self.wait?.saturating_sub(self.silent_for);
        Some(*self.silent_since.get_or_insert_with(Instant::now) + left)
    }

    pub fn pause_wait(&mut self) {
        self.silent_for += self
            .silent_since
            .take()
            .map_or(Duration::ZERO, |since| since.elapsed());
    }

    pub fn reset_wait(&mut self) {
        (self.silent_since, self.silent_for) = (None, Duration::ZERO);
    }

    /// The timer is moved to a later time only when it has fired, so that a batch does not cost a reset.
    pub async fn sleep_until(&mut self, at: Instant) {
        let mut alarm = self.alarm.as_mut();
        if alarm.deadline() > at {
            alarm.as_mut().reset(at);
        }
        loop {
            alarm.as_mut().await;
            if alarm.deadline() >= at || Instant::now() >= at {
                return;
            }
            alarm.as_mut().reset(at);
        }
    }
}
