//! The settings of a node's local logs: that of a standalone node's store, and those of `disk://`.

use std::time::Duration;

use millrace_server_base::config::{FlushLimits, TrimGrace};

/// Keeps very short settings from making a log begin new files all the time.
const ERASE_WITHIN_MIN: Duration = Duration::from_secs(2);

/// A chunk is deleted `flush-interval` plus `reader-grace` after it was written. With twice that time to erase it, the
/// chunks beside it are deleted too by then, and hardly any are copied.
pub fn erase_within(flush: &FlushLimits, trims: &TrimGrace) -> Duration {
    let lifetime = flush.interval.saturating_add(trims.readers);
    lifetime.saturating_mul(2).max(ERASE_WITHIN_MIN)
}
