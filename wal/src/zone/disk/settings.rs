//! What a node decides for all of its logs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Settings of a log. Clones share the switch for salted files, which can be turned on while logs are open.
#[derive(Debug, Clone, Default)]
pub struct LogSettings {
    /// The bytes of a deleted object leave the log's files after this long, plus the time to copy what else those files
    /// hold. With `None` they stay until their space is needed.
    pub erase_within: Option<Duration>,
    salted: Arc<AtomicBool>,
}

impl LogSettings {
    pub fn erasing_within(erase_within: Duration) -> Self {
        Self {
            erase_within: Some(erase_within),
            ..Self::default()
        }
    }

    /// Log files that are begun from now on get a salt. Releases that know only format 1 cannot open them.
    pub fn salt_new_files(&self) {
        self.salted.store(true, Ordering::Relaxed);
    }

    pub fn is_salted(&self) -> bool {
        self.salted.load(Ordering::Relaxed)
    }
}
