//! The `erase-within` setting, and the other delays that must fit into it.

use std::str::FromStr;
use std::time::Duration;

use humantime::{format_duration, parse_duration};
use millrace_server_maintenance::erasure::Deadline;
use millrace_server_stores::logs;
use serde::Deserialize;

use super::{ConfigError, NodeConfig};

const DEFAULT: Duration = Duration::from_secs(30 * 24 * 3600);
/// The fixed intervals of the tasks that purge, trim and delete.
const POLLS: Duration = Duration::from_secs(5);
/// Keeps sums of absurd settings from overflowing.
const DELAY_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
const DELAYS: &str =
    "sweep-interval, reader-grace, trim-grace, deletion-grace, flush-interval and housekeeping-interval";

/// `Duration::MAX` for `never`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct EraseWithin(pub Duration);

impl FromStr for EraseWithin {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let within = if text == "never" {
            Ok(Duration::MAX)
        } else {
            parse_duration(text)
        };
        within
            .map(Self)
            .map_err(|_| "expected a duration such as 30d, or `never`".into())
    }
}

impl TryFrom<String> for EraseWithin {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

pub(super) fn check(config: &NodeConfig) -> Result<(), ConfigError> {
    let least = config.erase_within_min();
    match config.erase_within.filter(|within| *within < least) {
        Some(within) => Err(ConfigError::Invalid(format!(
            "erase-within must be at least {} (got {}); raise it, or shorten the delays that it includes: {DELAYS}",
            format_duration(least),
            format_duration(within)
        ))),
        None => Ok(()),
    }
}

impl NodeConfig {
    pub fn erasure(&self) -> Deadline {
        Deadline {
            within: self.erase_within.unwrap_or(DEFAULT.max(self.erase_within_min())),
            delays: self.erasure_delays(),
        }
    }

    /// Settings from before `erase-within` must still start a node.
    pub(crate) fn erasure_warning(&self) -> Option<String> {
        let within = self.erasure().within;
        (self.erase_within.is_none() && within > DEFAULT).then(|| {
            format!(
                "erase-within is {} instead of 30d, because it includes {DELAYS}",
                format_duration(within)
            )
        })
    }

    /// How long a reader may go on with trimmed records.
    pub(crate) fn longest_trim_grace(&self) -> Duration {
        self.trims.readers.max(self.trims.own_batch)
    }

    fn erasure_delays(&self) -> Duration {
        let delays = [
            (1, self.flush.interval),
            (1, self.deletion_grace),
            // Retention, and the rewrite.
            (2, self.housekeeping_interval),
            // Twice until trimmed segments are dropped, and once until a dead object is deleted.
            (3, self.trims.readers),
            (1, self.longest_trim_grace()),
            (1, logs::erase_within(&self.flush, &self.trims)),
            (1, POLLS),
        ];
        delays
            .into_iter()
            .map(|(times, delay)| delay.min(DELAY_MAX) * times)
            .sum()
    }

    /// An orphan takes two sweeps, and a mark waits for as long as the delays, so that rewrites stay rare.
    fn erase_within_min(&self) -> Duration {
        let delays = self.erasure_delays();
        delays + delays.max(self.sweep_interval.min(DELAY_MAX) * 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    fn resolve(within: Option<&str>, sweep: &str) -> Result<NodeConfig, ConfigError> {
        NodeConfig::resolve(Settings {
            erase_within: within.map(|it| it.parse().unwrap()),
            sweep_interval: parse_duration(sweep).ok(),
            ..Settings::default()
        })
    }

    #[test]
    fn a_value_that_the_delays_do_not_fit_into_is_refused() {
        for (within, sweep, error) in [
            ("2h", "1h", "at least 2h 9m 15s (got 2h)"),
            ("0s", "1s", "at least 18m 30s"),
        ] {
            let found = resolve(Some(within), sweep).err().unwrap().to_string();
            assert!(found.contains(error), "{found}");
        }
        for within in ["2h 9m 15s", "never"] {
            assert_eq!(
                resolve(Some(within), "1h").unwrap().erasure().within,
                EraseWithin::from_str(within).unwrap().0
            );
        }
    }

    #[test]
    fn the_default_grows_with_a_warning() {
        let [usual, slow] = ["1h", "20d"].map(|sweep| resolve(None, sweep).unwrap());
        assert_eq!((usual.erasure().within, usual.erasure_warning()), (DEFAULT, None));
        assert!(slow.erasure().within > 2 * slow.sweep_interval && slow.erasure_warning().is_some());
    }
}
