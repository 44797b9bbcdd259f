//! What a node decides for all of its logs.

use std::time::Duration;

/// Settings of a log.
#[derive(Debug, Clone, Default)]
pub struct LogSettings {
    /// The bytes of a deleted object leave the log's files after this long, plus the time to copy what else those files
    /// hold. With `None` they stay until their space is needed.
    pub erase_within: Option<Duration>,
    /// Writes files of format 1, for the tests of their reader.
    #[cfg(test)]
    pub(super) unsalted: bool,
}

impl LogSettings {
    pub fn erasing_within(erase_within: Duration) -> Self {
        Self {
            erase_within: Some(erase_within),
            #[cfg(test)]
            unsalted: false,
        }
    }
}
