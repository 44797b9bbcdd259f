//! Errors between a caller and the group. Each variant stands for one remedy.

use std::sync::Arc;

use millrace_metadata::error::StoreError;
use millrace_metadata::refused::Refused;

use crate::identity::Fenced;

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
