//! The error of reading or writing the state.

use std::sync::Arc;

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
    pub fn io(what: &'static str, cause: impl std::fmt::Display) -> Self {
        StoreError::Io {
            what,
            cause: cause.to_string().into(),
        }
    }

    pub fn corrupt(what: &'static str, why: impl std::fmt::Display) -> Self {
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
