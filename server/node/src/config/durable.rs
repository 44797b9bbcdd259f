//! Settings of the Durable Streams protocol.

use std::time::Duration;

use millrace_api::name::BasinName;
use millrace_server_protocols::http::DurableOptions;

use super::{ConfigError, Settings};

pub(super) fn resolve(settings: &Settings) -> Result<DurableOptions, ConfigError> {
    let long_poll_timeout = settings.long_poll_timeout.unwrap_or(Duration::from_secs(20));
    if !(Duration::from_millis(100)..=Duration::from_secs(600)).contains(&long_poll_timeout) {
        let got = humantime::format_duration(long_poll_timeout);
        return Err(ConfigError::Invalid(format!(
            "long-poll-timeout must be from 100ms to 10m (got {got})"
        )));
    }
    let default_basin = settings.default_basin.as_deref().map(BasinName::new).transpose();
    Ok(DurableOptions {
        default_basin: default_basin
            .map_err(|error| ConfigError::Invalid(format!("default-basin: {error}")))?,
        long_poll_timeout,
        fork_bytes: settings.fork_bytes.map_or(256 << 20, |size| size.as_u64()),
    })
}
