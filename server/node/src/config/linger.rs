//! How `linger` and `strict-linger` limit a channel's writes.

use std::time::Duration;

use millrace_server_base::config::WriteBudget;

use super::{ConfigError, NodeConfig};

/// On a bucket, a quiet channel saves up the writes of this much time.
const BURST: Duration = Duration::from_secs(5);
/// So that a fork, or a client that sends one large batch at a time, is not slowed.
const EXEMPT_BYTES: u64 = 512 << 10;

impl NodeConfig {
    /// For the channels with this `linger`. `is_billed` if their chunks go to a bucket.
    pub(crate) fn write_budget(&self, linger: Duration, is_billed: bool) -> Option<WriteBudget> {
        let (burst, exempt_bytes) = match self.strict_linger {
            true => (Duration::ZERO, u64::MAX),
            false if is_billed => (BURST, EXEMPT_BYTES),
            false => return None,
        };
        Some(WriteBudget {
            interval: linger.min(self.wait_max()),
            burst,
            exempt_bytes,
        })
    }

    /// Every append may wait this long for the budget, and must still have time for its write.
    fn wait_max(&self) -> Duration {
        Duration::from_secs(5).min(self.appends.timeout / 2)
    }
}

pub(super) fn check(config: &NodeConfig) -> Result<(), ConfigError> {
    let express = config.express.as_ref().map(|express| express.linger);
    let (longest, max) = (config.linger.max(express.unwrap_or_default()), config.wait_max());
    if config.strict_linger && longest > max {
        let why = format!(
            "with strict-linger, linger and express-linger must be at most {max:?} (got {longest:?})"
        );
        return Err(ConfigError::Invalid(why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_buckets_and_strict_linger_have_a_budget() {
        for (settings, expected_ms) in [
            ("linger = '1s'", None),
            ("strict-linger = true", Some((2, 0))),
            ("store = 's3://b'", Some((72, 5000))),
            ("store = 's3://b'\nlinger = '1h'", Some((5000, 5000))),
        ] {
            let config = NodeConfig::resolve(toml::from_str(settings).unwrap()).unwrap();
            let budget = config.write_budget(config.linger, config.is_store_billed);
            let budget_ms = budget.map(|it| (it.interval.as_millis(), it.burst.as_millis()));
            assert_eq!(budget_ms, expected_ms, "{settings}");
        }
    }
}
