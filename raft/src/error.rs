//! Errors between a caller and the group. Each variant stands for one remedy.

use std::sync::Arc;

use crate::identity::Fenced;
use crate::refused::Refused;
use crate::version::TooNew;

/// A store that cannot be read or written, or whose content is wrong. The node stops; nothing is guessed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// The disk or the database reports an error.
    #[error("failed to {what}: {cause}")]
    Io { what: &'static str, cause: Arc<str> },
    /// Bytes that no release of this program wrote, or two values that contradict each other.
    #[error("corrupt {what}: {why}")]
    Corrupt { what: &'static str, why: Arc<str> },
    /// A later release wrote it, and this one does not know what it means.
    #[error("{what}: {why}")]
    TooNew { what: &'static str, why: TooNew },
}

impl StoreError {
    pub(crate) fn io(what: &'static str, cause: impl std::fmt::Display) -> Self {
        StoreError::Io {
            what,
            cause: cause.to_string().into(),
        }
    }

    pub(crate) fn corrupt(what: &'static str, why: impl std::fmt::Display) -> Self {
        StoreError::Corrupt {
            what,
            why: why.to_string().into(),
        }
    }
}

impl From<StoreError> for std::io::Error {
    fn from(error: StoreError) -> Self {
        std::io::Error::other(error)
    }
}

/// Errors of [`crate::group::Meta`].
#[derive(Debug, Clone, thiserror::Error)]
pub enum MetaError {
    /// Nothing was applied, and nothing will be. Ask again, here or elsewhere.
    #[error("temporarily unavailable: {0}")]
    Retry(Arc<str>),
    /// It may have been applied, or may still be. Look at the state before you ask again.
    #[error("outcome unknown: {0}")]
    Unknown(Arc<str>),
    /// This node's group has stopped, and stays so until a restart. The outcome is unknown.
    #[error("the metadata group has stopped: {0}")]
    Closed(Arc<str>),
    /// The log has decided against it, or would never take it. Nothing was applied.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// Another member sent damaged or unknown bytes. Nothing was changed, and this member goes on.
    #[error("invalid message from another member: {0}")]
    Invalid(Arc<str>),
    /// The directory cannot be used as asked: another process has it, or another node or a later release wrote it.
    #[error("{0}")]
    Unusable(Arc<str>),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<Fenced> for MetaError {
    fn from(fenced: Fenced) -> Self {
        Self::Unusable(fenced.to_string().into())
    }
}

impl MetaError {
    /// Whether the same call may succeed later without change. Holds for [`MetaError::Unknown`] too: proposing a
    /// command again is safe as far as its documentation says so.
    pub fn retryable(&self) -> bool {
        matches!(self, MetaError::Retry(_) | MetaError::Unknown(_))
    }

    /// Whether the command may have been applied although this error was returned. `false` is a promise.
    pub fn may_have_happened(&self) -> bool {
        matches!(self, MetaError::Unknown(_) | MetaError::Closed(_))
    }
}
