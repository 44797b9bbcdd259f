//! The file as it is written: the shape that `s2 apply` and `s2 lite` take, in JSON or in TOML.
//!
//! `null` is the same as leaving a key out. An unknown key is refused, since what it was to set would not be set; but
//! not beside `basins`, where other programs keep theirs, such as `$schema`.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::config::{BasinConfig, Cipher, Named, RetentionPolicy, StreamConfig, TimestampingMode};
use millrace_api::json::{QueueSpec, WatchSpec};
use millrace_api::name::{BasinName, ClassName, InvalidName, StreamName};
use millrace_metadata::record::watch::Watch;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{Basin, InitError};

#[derive(Debug, Deserialize)]
pub(super) struct Spec {
    basins: Option<Vec<BasinSpec>>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BasinSpec {
    name: String,
    config: Option<BasinSettings>,
    streams: Option<Vec<StreamSpec>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct StreamSpec {
    name: String,
    config: Option<StreamSettings>,
    watch: Option<WatchSpec>,
    queue: Option<QueueSpec>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct BasinSettings {
    default_stream_config: Option<StreamSettings>,
    stream_cipher: Option<Cipher>,
    create_stream_on_append: Option<bool>,
    create_stream_on_read: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct StreamSettings {
    storage_class: Option<ClassName>,
    /// `infinite`, or an age such as `7d`.
    retention_policy: Option<String>,
    timestamping: Option<Timestamping>,
    delete_on_empty: Option<DeleteOnEmpty>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Timestamping {
    mode: Option<TimestampingModeName>,
    uncapped: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct DeleteOnEmpty {
    #[serde(default, with = "humantime_serde::option")]
    min_age: Option<Duration>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum TimestampingModeName {
    ClientPrefer,
    ClientRequire,
    Arrival,
}

impl Spec {
    pub(super) fn check(self) -> Result<Vec<Basin>, InitError> {
        let others: Vec<_> = self.others.into_keys().collect();
        let foreign = others.iter().filter(|key| !key.starts_with('$'));
        let foreign = foreign.map(String::as_str).collect::<Vec<_>>().join(", ");
        if !foreign.is_empty() {
            if self.basins.is_none() {
                return Err(InitError::NoBasins(foreign));
            }
            tracing::warn!(
                keys = foreign,
                "ignoring top-level keys other than `basins` in the init file"
            );
        }
        let basins = self.basins.unwrap_or_default().into_iter();
        basins.map(BasinSpec::check).collect()
    }
}

impl BasinSpec {
    fn check(self) -> Result<Basin, InitError> {
        let name = BasinName::new(&self.name).map_err(bad_name(&self.name))?;
        let has_config = self.config.is_some();
        let config = self.config.unwrap_or_default();
        let streams = self.streams.unwrap_or_default().into_iter();
        let streams = streams.map(|stream| {
            let config = stream.config.unwrap_or_default().check()?;
            let watch =
                validate(config.config, stream.watch, stream.queue).map_err(|cause| InitError::Entry {
                    name: format!("{name}/{}", stream.name),
                    cause,
                })?;
            Ok((
                StreamName::new(&stream.name).map_err(bad_name(&stream.name))?,
                config,
                watch,
            ))
        });
        let default = config.default_stream_config.unwrap_or_default().check()?;
        validate(default.config, None, None).map_err(|cause| InitError::Entry {
            name: name.to_string(),
            cause,
        })?;
        let config = BasinConfig {
            default_stream_config: default.config,
            stream_cipher: config.stream_cipher,
            create_stream_on_append: config.create_stream_on_append.unwrap_or_default(),
            create_stream_on_read: config.create_stream_on_read.unwrap_or_default(),
        };
        Ok(Basin {
            streams: streams.collect::<Result<_, InitError>>()?,
            config: has_config.then_some(Named {
                config,
                class_name: default.class_name,
            }),
            name,
        })
    }
}

impl StreamSettings {
    fn check(self) -> Result<Named<StreamConfig>, InitError> {
        let timestamping = self.timestamping.unwrap_or_default();
        let delete_on_empty = self.delete_on_empty.unwrap_or_default();
        let config = StreamConfig {
            storage_class: self.storage_class.as_ref().and_then(ClassName::known),
            retention: self.retention_policy.as_deref().map(retention).transpose()?,
            timestamping_mode: timestamping.mode.map(|mode| match mode {
                TimestampingModeName::ClientPrefer => TimestampingMode::ClientPrefer,
                TimestampingModeName::ClientRequire => TimestampingMode::ClientRequire,
                TimestampingModeName::Arrival => TimestampingMode::Arrival,
            }),
            timestamping_uncapped: timestamping.uncapped,
            delete_on_empty_min_age_secs: delete_on_empty.min_age.map(|age| age.as_secs()),
        };
        Ok(Named {
            config,
            class_name: self.storage_class.filter(|name| name.known().is_none()),
        })
    }
}

/// Refuses what the metadata would refuse in any state.
fn validate(
    config: StreamConfig,
    watch: Option<WatchSpec>,
    queue: Option<QueueSpec>,
) -> Result<Option<Watch>, String> {
    config.validate().map_err(|error| error.to_string())?;
    let watch = Watch::requested(watch, queue)?;
    if watch.is_some() {
        Watch::checked_config(config)?;
    }
    Ok(watch)
}

fn bad_name(name: &str) -> impl FnOnce(InvalidName) -> InitError {
    let name = name.to_owned();
    move |cause| InitError::Name { name, cause }
}

fn retention(text: &str) -> Result<RetentionPolicy, InitError> {
    if text.eq_ignore_ascii_case("infinite") {
        return Ok(RetentionPolicy::Infinite);
    }
    let age = humantime::parse_duration(text).map_err(|_| InitError::Retention(text.to_owned()))?;
    Ok(RetentionPolicy::Age(age.as_secs()))
}
