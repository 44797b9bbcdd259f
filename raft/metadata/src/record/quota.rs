//! The counts that limits on tokens, basins and streams are checked against.

use millrace_api::name::StreamName;

/// What the tokens with one ID, and all tokens below them, have created and still exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Holdings {
    /// Expired ones count until they are removed.
    pub tokens: u64,
    /// Without those that are being deleted.
    pub basins: u64,
}

/// The streams of a basin that are not being deleted, or whose names forks hold. Kept from the first
/// [`crate::command::CountStreams`] on.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StreamCount {
    pub streams: u64,
    /// Later names are not counted yet. `None`: all are.
    pub through: Option<StreamName>,
}

impl StreamCount {
    pub fn is_complete(&self) -> bool {
        self.through.is_none()
    }

    /// Whether a stream with this name belongs in the count.
    pub fn covers(&self, name: &StreamName) -> bool {
        self.through.as_ref().is_none_or(|through| name <= through)
    }
}
