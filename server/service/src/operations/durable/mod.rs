//! The operations of the Durable Streams protocol, on the streams that S2's API serves.
//!
//! A stream whose creation or fork is unfinished counts as missing.
//!
//! The state that this protocol adds to a stream changes only together with a record. Flushes, moves and backups
//! compare positions in the stream, so they need no second counter, and an append needs no metadata entry.
//!
//! - Closing is a command record. Its position is kept with the fencing token, so it outlives a trim.
//! - All frames of a `POST` go into one chunk. A flush commits a stream's part of a chunk as a whole, so neither a
//!   takeover nor a flush can split them.
//! - A `PUT` with records creates a row that awaits its first append, and the channel refuses other appends until then.
//!   Such a row is replaced or removed only while the stream is dormant, because its tail may lag otherwise.
//! - A deleted stream that has forks keeps its row and its name, but no records.
//! - A fork copies its source's records. If it shared them, trims, retention and backups would have to keep them for
//!   it.

mod append;
mod create;
mod fork;
mod read;
mod writers;

use std::borrow::Cow;
use std::sync::Arc;

use millrace_api::access::Operation;
use millrace_api::durable::{InvalidBody, Offset};
use millrace_api::error::ErrorCode;
use millrace_api::position::SeqNum;
use millrace_metadata::command::{DeleteStream, Outcome};
use millrace_metadata::query::{DurableSettings, StreamRecord};
use millrace_server_base::deletions::Cause;
use millrace_server_base::error::ServiceError;
use millrace_server_base::usage::counter::Counter;
use millrace_server_channel::message::ReadView;

pub(crate) use self::append::PATIENCE;
pub use self::append::{Appended, Post};
pub(crate) use self::create::Creation;
pub use self::create::Put;
pub use self::fork::Fork;
pub use self::read::{Page, Reader, Start};
pub(super) use self::writers::IdleWriters;
use super::streams::stream_not_found;
use super::{Frontend, Lookup, change_error};
use crate::audit::Subject;

/// Adds the refusals that S2's API has no status for. They store nothing, and their texts name no stream.
#[derive(Debug, Clone)]
pub enum DurableError {
    Service(ServiceError),
    BadRequest(String),
    Conflict(String),
    /// The stream exists, but has another value for the header with this name.
    Differs(&'static str),
    Gone(&'static str),
    TooLarge(String),
}

impl DurableError {
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Service(error) => error.code(),
            _ => None,
        }
    }

    fn is_missing(&self) -> bool {
        matches!(
            self.code(),
            Some(ErrorCode::StreamNotFound | ErrorCode::StreamDeletionPending)
        )
    }
}

impl From<ServiceError> for DurableError {
    fn from(error: ServiceError) -> Self {
        Self::Service(error)
    }
}

impl From<InvalidBody> for DurableError {
    fn from(error: InvalidBody) -> Self {
        match error {
            InvalidBody::Json(_) => Self::BadRequest(error.to_string()),
            _ => Self::TooLarge(error.to_string()),
        }
    }
}

/// A stream at one moment.
pub struct StreamState {
    record: Arc<StreamRecord>,
    /// The end of its data.
    pub end: SeqNum,
    pub is_closed: bool,
}

impl StreamState {
    fn new(record: Arc<StreamRecord>, view: ReadView) -> Self {
        Self {
            record,
            end: view.end(),
            is_closed: view.closed_at.is_some(),
        }
    }

    pub fn settings(&self) -> Cow<'_, DurableSettings> {
        self.record.durable_settings()
    }

    pub fn offset(&self, seq_num: SeqNum) -> Offset {
        self.settings().tags.offset(seq_num)
    }

    pub fn is_encrypted(&self) -> bool {
        self.record.cipher.is_some()
    }

    fn is_unfinished(&self) -> bool {
        self.record.has_first_append() && self.end == 0 && !self.is_closed
    }

    fn finished(self) -> Result<Self, ServiceError> {
        if self.is_unfinished() {
            Err(stream_not_found(&self.record.name))
        } else {
            Ok(self)
        }
    }
}

impl Frontend {
    pub(crate) async fn durable_state(&self, lookup: Lookup<'_>) -> Result<StreamState, DurableError> {
        let state = self.inspect(lookup).await?.finished()?;
        self.usage.basin_did(lookup.basin, Counter::CheckTail);
        Ok(state)
    }

    pub(crate) async fn durable_delete(&self, lookup: Lookup<'_>) -> Result<(), DurableError> {
        let Lookup {
            ctx, basin, stream, ..
        } = lookup;
        let command = DeleteStream {
            basin: basin.clone(),
            name: stream.clone(),
            id: Some(self.inspect(lookup).await?.finished()?.record.id),
            now_ms: self.env.now_ms(),
        };
        let subject = Subject::stream(basin, stream);
        let reply = self
            .metadata
            .propose(ctx, command, |_| Some((Operation::DeleteStream, subject)))
            .await;
        let reply = reply.map_err(|error| change_error(&error))?;
        if reply.outcome == Outcome::Noop {
            return Err(self.deleting(&reply.stream).await.into());
        }
        self.deletions.count(Cause::Request);
        self.refresh(&reply.stream).await?;
        self.usage.basin_did(basin, Counter::DeleteStream);
        Ok(())
    }

    /// One linearizable read of the stream's end and closedness.
    async fn inspect(&self, lookup: Lookup<'_>) -> Result<StreamState, DurableError> {
        let (resolved, view) = self.owner_and_view(lookup).await?;
        Ok(StreamState::new(resolved.record, view))
    }

    /// Translates what S2's API would say about a deleted stream or an unfinished fork.
    pub(crate) fn explain_missing(&self, lookup: Lookup<'_>, error: DurableError) -> DurableError {
        let is_importing = matches!(error, DurableError::Service(ServiceError::Importing));
        if !is_importing && !error.is_missing() {
            return error;
        }
        let found = self.look_up(lookup.basin, lookup.stream).ok().flatten();
        let is_fork = |it: &StreamRecord| it.durable.as_ref().is_some_and(|it| it.fork.is_some());
        match found.as_deref() {
            Some(found) if found.deletion.is_some() && found.forks > 0 => {
                DurableError::Gone(DELETED_WITH_FORKS)
            }
            found if is_importing && !found.is_some_and(is_fork) => error,
            _ => stream_not_found(lookup.stream).into(),
        }
    }
}

const DELETED_WITH_FORKS: &str =
    "the stream is deleted, and its name stays taken until its forks are deleted";
