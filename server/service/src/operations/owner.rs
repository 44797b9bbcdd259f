//! Asks the owner of a stream, and looks for the next owner if there is none or if it has changed.
//!
//! ```text
//!  Asking::owner ─► resolve ─► request to the channel ─► answer
//!        ▲                          │ refused: not here, stopped, unreachable
//!        └── Search::again ◄────────┘ waits for newer metadata or a short pause, up to 30 s
//! ```
//!
//! A refused attempt has applied nothing, so that asking again is safe.

use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::error::ErrorCode;
use millrace_api::id::ChannelId;
use millrace_server_base::error::ServiceError;
use millrace_server_channel::message::Refusal;
use tokio::time::{Instant, sleep, timeout_at};

use super::resolve::{Lookup, Resolved};
use super::{Frontend, refusal_error};

/// How long a request looks for an owner before its client gets an error.
pub const OWNER_TIMEOUT: Duration = Duration::from_secs(30);
/// The first pause between two attempts; it doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The pauses between attempts to find a stream's owner, and their deadline.
pub struct Search {
    deadline: Instant,
    pause: Duration,
    /// This node's metadata were looked at after a refusal that they may explain.
    looked: bool,
    /// Set if the last refusal named the channel that the stream is moving to.
    moving_to: Option<ChannelId>,
}

impl Search {
    pub fn new(timeout: Duration) -> Self {
        Self {
            deadline: Instant::now() + timeout,
            pause: PAUSE_MIN,
            looked: false,
            moving_to: None,
        }
    }

    /// Waits before the next attempt. If the refusal was based on newer metadata than this node has, it waits for
    /// these. Returns the refusal as an error when no time is left.
    pub async fn again(&mut self, frontend: &Frontend, refused: Refusal) -> Result<(), ServiceError> {
        // Boxed, because it is rare and would make the future of every request larger.
        Box::pin(self.wait(frontend, refused)).await
    }

    async fn wait(&mut self, frontend: &Frontend, refused: Refusal) -> Result<(), ServiceError> {
        let redirected_before = self.moving_to.take().is_some();
        if let Refusal::Moving { to } = refused {
            self.moving_to = Some(to);
            if !redirected_before {
                return Ok(());
            }
        }
        if Instant::now() + self.pause >= self.deadline || frontend.lifecycle.is_refusing() {
            return Err(refusal_error(refused));
        }
        if let Refusal::NotHere { applied } = refused
            && applied > frontend.meta.applied_index()
        {
            // If the metadata group has stopped, the next question finds out.
            let _ = timeout_at(self.deadline, frontend.meta.wait_applied(applied)).await;
            return Ok(());
        }
        // A stream that has moved is in this node's metadata already.
        if matches!(refused, Refusal::NotHere { .. }) && !std::mem::replace(&mut self.looked, true) {
            return Ok(());
        }
        // A channel that begins to serve shows in this node's metadata.
        let mut channels = frontend.meta.channels_changed();
        channels.mark_unchanged();
        tokio::select! {
            () = sleep(self.pause) => self.pause = (self.pause * 2).min(PAUSE_MAX),
            Ok(()) = channels.changed() => self.pause = PAUSE_MIN,
        }
        Ok(())
    }

    /// Follows the last refusal if it was a redirect. The metadata show the move only when it is decided.
    pub(super) fn redirect(&self, frontend: &Frontend, mut resolved: Resolved) -> Resolved {
        if let Some(to) = self.moving_to.filter(|_| resolved.dormant.is_none())
            && let Ok(Some(channel)) = frontend.channels.get(to)
        {
            resolved.channel = channel;
        }
        resolved
    }
}

/// A request to the owner of a stream, over changes of the owner. Nothing was applied by an attempt that is followed by
/// another.
pub(super) struct Asking<'a> {
    frontend: &'a Frontend,
    lookup: Lookup<'a>,
    search: Search,
    /// This node's metadata were confirmed as up to date since the request began.
    confirmed: bool,
}

impl Asking<'_> {
    /// The channel to ask now.
    pub async fn owner(&mut self) -> Result<Resolved, ServiceError> {
        loop {
            let Self { frontend, lookup, .. } = *self;
            match frontend.resolve_settled(lookup).await {
                Err(error) if is_unowned(&error) => self.search.again(frontend, Refusal::Stopped).await?,
                found => return found.map(|resolved| self.search.redirect(frontend, resolved)),
            }
        }
    }

    /// Brings this node's metadata up to date. Returns `false` if that was done before.
    pub async fn confirm(&mut self) -> Result<bool, ServiceError> {
        if self.confirmed {
            return Ok(false);
        }
        self.frontend.metadata.linearize().await?;
        self.confirmed = true;
        Ok(true)
    }

    /// Handles a refusal. Returns `Ok` when it is time to ask again.
    pub async fn refused(&mut self, refused: Refusal) -> Result<(), ServiceError> {
        match refused {
            refused if refused.is_elsewhere() => self.search.again(self.frontend, refused).await,
            // The name may belong to another stream by now, without this node knowing it.
            Refusal::NotFound | Refusal::Deleting if !self.confirmed => self.confirm().await.map(drop),
            refused => Err(refusal_error(refused)),
        }
    }
}

impl Frontend {
    pub(super) fn asking<'a>(&'a self, lookup: Lookup<'a>) -> Asking<'a> {
        Asking {
            frontend: self,
            lookup,
            search: Search::new(OWNER_TIMEOUT),
            confirmed: false,
        }
    }

    /// Like [`Frontend::resolve`], with confirmed metadata if the stream is dormant: then nobody else knows better.
    pub(super) async fn resolve_settled(&self, lookup: Lookup<'_>) -> Result<Resolved, ServiceError> {
        let resolved = self.resolve(lookup).await?;
        if resolved.dormant.is_none() {
            return Ok(resolved);
        }
        if planted(Bug::DormantUnconfirmed) {
            return Ok(resolved);
        }
        self.metadata.linearize().await?;
        self.resolve(lookup).await
    }
}

/// Whether the error says that the stream has no owner at the moment.
pub(super) fn is_unowned(error: &ServiceError) -> bool {
    matches!(
        error,
        ServiceError::Code {
            code: ErrorCode::HotServer,
            ..
        }
    )
}
