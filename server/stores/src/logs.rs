//! The settings of a node's local logs: that of a standalone node's store, and those of `disk://`.

use std::time::Duration;

use millrace_metadata::version::Feature;
use millrace_raft::group::Meta;
use millrace_server_base::config::{FlushLimits, TrimGrace};
use millrace_wal::LogSettings;

/// Keeps very short settings from making a log begin new files all the time.
const ERASE_WITHIN_MIN: Duration = Duration::from_secs(2);
const VERSION_PAUSE: Duration = Duration::from_secs(1);

/// A chunk is deleted `flush-interval` plus `reader-grace` after it was written. With twice that time to erase it, the
/// chunks beside it are deleted too by then, and hardly any are copied.
pub fn erase_within(flush: &FlushLimits, trims: &TrimGrace) -> Duration {
    let lifetime = flush.interval.saturating_add(trims.readers);
    lifetime.saturating_mul(2).max(ERASE_WITHIN_MIN)
}

pub fn settings(flush: &FlushLimits, trims: &TrimGrace, meta: &Meta) -> LogSettings {
    let settings = LogSettings::erasing_within(erase_within(flush, trims));
    salt_if_allowed(&settings, meta);
    settings
}

/// Turns salting on when the cluster version is raised, and ends then.
pub async fn follow_version(settings: LogSettings, meta: Meta) {
    while !settings.is_salted() {
        tokio::time::sleep(VERSION_PAUSE).await;
        salt_if_allowed(&settings, &meta);
    }
}

fn salt_if_allowed(settings: &LogSettings, meta: &Meta) {
    // A node whose metadata cannot be read stops.
    if meta
        .version()
        .is_ok_and(|version| version.has(Feature::SaltedLogs))
    {
        settings.salt_new_files();
    }
}
