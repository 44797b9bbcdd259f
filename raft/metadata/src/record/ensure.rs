//! The settings that a stream keeps when a new configuration omits them, because the default would delete sooner.

use millrace_api::config::RetentionPolicy;

use super::StreamRecord;

impl StreamRecord {
    /// Whether it certainly never had a record. The row of an active stream lags behind the tail.
    pub fn is_unused(&self) -> bool {
        self.open.is_none() && self.tail.seq_num == 0
    }

    /// Whether its retention is at least as long as `other`.
    pub fn retains_at_least(&self, other: RetentionPolicy) -> bool {
        match (self.config.retention, other) {
            (RetentionPolicy::Infinite, _) => true,
            (RetentionPolicy::Age(_), RetentionPolicy::Infinite) => false,
            (RetentionPolicy::Age(own), RetentionPolicy::Age(other)) => own >= other,
        }
    }

    /// Whether its delete-on-empty waits at least as long as `min_age_secs`, where 0 is forever.
    pub fn survives_empty_at_least(&self, min_age_secs: u64) -> bool {
        let own = self.config.delete_on_empty_min_age_secs;
        own == 0 || (1..=own).contains(&min_age_secs)
    }
}
