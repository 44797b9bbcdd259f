//! An init file keeps data for a shorter time only if the voters agree on the file. Otherwise one node with an outdated
//! copy would delete records for all.

use millrace_api::config::{ResolvedStreamConfig, RetentionPolicy, StreamConfig};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::shared_settings::{Setting, SharedSettings};

use super::Declaration;

impl Declaration {
    /// Drops the configurations that would delete data earlier, unless the voters have the same file.
    pub fn drop_contested(&mut self, settings: &SharedSettings, meta: &Meta) -> Result<(), MetaError> {
        if settings.is_agreed(Setting::InitFile)? {
            return Ok(());
        }
        let state = meta.state();
        for basin in &mut self.basins {
            // What is being deleted comes back new.
            let Some(existing) = state.basin(&basin.name)?.filter(|it| it.deleted_at_ms.is_none()) else {
                continue;
            };
            let of_new_streams = |defaults: &StreamConfig| StreamConfig::default().resolve(defaults);
            let (mut defaults, mut is_skipped) = (existing.config.default_stream_config, false);
            if let Some(declared) = &basin.config {
                let declared = existing.ensured_config(declared.config).default_stream_config;
                if deletes_earlier(&of_new_streams(&declared), &of_new_streams(&defaults)) {
                    warn(&basin.name);
                    (basin.config, is_skipped) = (None, true);
                } else {
                    defaults = declared;
                }
            }
            for stream in std::mem::take(&mut basin.streams) {
                let found = state.stream(existing.id, &stream.0)?;
                // A new stream would keep the basin's old settings for good, such as having no cipher.
                let is_contested = found
                    .filter(|it| it.deletion.is_none())
                    .map_or(is_skipped, |record| {
                        // An omitted retention is shortened only for an unused stream.
                        let kept = (!record.is_unused()).then_some(record.config.retention);
                        let declared = StreamConfig {
                            retention: stream.1.config.retention.or(kept),
                            ..stream.1.config
                        };
                        deletes_earlier(&declared.resolve(&defaults), &record.config)
                    });
                if is_contested {
                    warn(&format!("{}/{}", basin.name, stream.0));
                } else {
                    basin.streams.push(stream);
                }
            }
        }
        Ok(())
    }
}

fn warn(name: &str) {
    tracing::warn!(
        name,
        "skipping this configuration of the init file, because it would delete data earlier; it is applied by \
         the first start at which all voters have this file"
    );
}

fn deletes_earlier(new: &ResolvedStreamConfig, old: &ResolvedStreamConfig) -> bool {
    let records = |config: &ResolvedStreamConfig| match config.retention {
        RetentionPolicy::Age(secs) => secs,
        RetentionPolicy::Infinite => u64::MAX,
    };
    let when_empty = |config: &ResolvedStreamConfig| match config.delete_on_empty_min_age_secs {
        0 => u64::MAX,
        secs => secs,
    };
    records(new) < records(old) || when_empty(new) < when_empty(old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_retention_or_a_new_or_shorter_delete_on_empty_deletes_earlier() {
        let config = |(retention, delete_on_empty_min_age_secs)| ResolvedStreamConfig {
            retention,
            delete_on_empty_min_age_secs,
            ..ResolvedStreamConfig::default()
        };
        let (age, infinite) = (RetentionPolicy::Age, RetentionPolicy::Infinite);
        let ever_longer = [(age(5), 5), (age(5), 9), (age(5), 0), (age(9), 0), (infinite, 0)].map(config);
        for (at, new) in ever_longer.iter().enumerate() {
            for (other, old) in ever_longer.iter().enumerate() {
                assert_eq!(deletes_earlier(new, old), at < other, "{new:?} after {old:?}");
            }
        }
    }
}
