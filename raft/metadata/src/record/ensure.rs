//! The settings that a basin or stream keeps when a new configuration omits them, because the default would delete
//! sooner or store plaintext.

use millrace_api::config::{BasinConfig, RetentionPolicy};

use super::{BasinRecord, StreamRecord};

impl BasinRecord {
    /// Its configuration after it is ensured with `asked`.
    pub fn ensured_config(&self, mut asked: BasinConfig) -> BasinConfig {
        let retention = &mut asked.default_stream_config.retention;
        *retention = retention.or(self.config.default_stream_config.retention);
        asked.stream_cipher = asked.stream_cipher.or(self.config.stream_cipher);
        asked
    }
}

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
