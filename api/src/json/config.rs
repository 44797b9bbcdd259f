//! Configurations in their nested JSON form, to and from the flat types of [`crate::config`]. A storage class is text
//! here, whether there is one of that name or not.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::config::{self, Cipher, Named, Patch, ResolvedStreamConfig, TimestampingMode};
use crate::name::ClassName;

/// The configuration of a stream, or the default of a basin. A missing member and null both mean that nothing was
/// chosen.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamConfig {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_class: Option<ClassName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_policy: Option<RetentionPolicy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timestamping: Option<TimestampingConfig>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delete_on_empty: Option<DeleteOnEmptyConfig>,
}

/// `{"age": seconds}` or `{"infinite": {}}`. An age of 0 is JSON like any other and refused by
/// [`config::StreamConfig::validate`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RetentionPolicy {
    Age(u64),
    Infinite {},
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TimestampingConfig {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<TimestampingMode>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncapped: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeleteOnEmptyConfig {
    /// 0, also where it is missing, turns it off.
    pub min_age_secs: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BasinConfig {
    pub default_stream_config: Option<StreamConfig>,
    pub stream_cipher: Option<Cipher>,
    #[serde(deserialize_with = "null_is_default")]
    pub create_stream_on_append: bool,
    #[serde(deserialize_with = "null_is_default")]
    pub create_stream_on_read: bool,
}

/// Change of a stream's configuration, member by member: missing keeps, null clears, a value sets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamReconfiguration {
    #[serde(skip_serializing_if = "is_keep")]
    pub storage_class: Patch<ClassName>,
    #[serde(skip_serializing_if = "is_keep")]
    pub retention_policy: Patch<RetentionPolicy>,
    #[serde(skip_serializing_if = "is_keep")]
    pub timestamping: Patch<TimestampingReconfiguration>,
    #[serde(skip_serializing_if = "is_keep")]
    pub delete_on_empty: Patch<DeleteOnEmptyReconfiguration>,
    /// Only in the `PATCH` of a queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<super::QueueReconfiguration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TimestampingReconfiguration {
    #[serde(skip_serializing_if = "is_keep")]
    pub mode: Patch<TimestampingMode>,
    #[serde(skip_serializing_if = "is_keep")]
    pub uncapped: Patch<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeleteOnEmptyReconfiguration {
    #[serde(skip_serializing_if = "is_keep")]
    pub min_age_secs: Patch<u64>,
}

/// Change of a basin's configuration. The two switches inherit from nowhere, so that null keeps them, too.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BasinReconfiguration {
    #[serde(skip_serializing_if = "is_keep")]
    pub default_stream_config: Patch<StreamReconfiguration>,
    #[serde(skip_serializing_if = "is_keep")]
    pub stream_cipher: Patch<Cipher>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_stream_on_append: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_stream_on_read: Option<bool>,
}

fn is_keep<T>(patch: &Patch<T>) -> bool {
    matches!(patch, Patch::Keep)
}

fn null_is_default<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Patch<T> {
    /// Of a member that is there; one that is not is the default, `Keep`.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match Option::deserialize(deserializer)? {
            None => Patch::Clear,
            Some(value) => Patch::Set(value),
        })
    }
}

impl<T: Serialize> Serialize for Patch<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Patch::Set(value) => serializer.serialize_some(value),
            // `Keep` does not get here: its member is left out.
            Patch::Keep | Patch::Clear => serializer.serialize_none(),
        }
    }
}

impl From<RetentionPolicy> for config::RetentionPolicy {
    fn from(policy: RetentionPolicy) -> Self {
        match policy {
            RetentionPolicy::Age(secs) => Self::Age(secs),
            RetentionPolicy::Infinite {} => Self::Infinite,
        }
    }
}

impl From<config::RetentionPolicy> for RetentionPolicy {
    fn from(policy: config::RetentionPolicy) -> Self {
        match policy {
            config::RetentionPolicy::Age(secs) => Self::Age(secs),
            config::RetentionPolicy::Infinite => Self::Infinite {},
        }
    }
}

impl From<StreamConfig> for Named<config::StreamConfig> {
    fn from(json: StreamConfig) -> Self {
        let config = config::StreamConfig {
            storage_class: json.storage_class.as_ref().and_then(ClassName::known),
            retention: json.retention_policy.map(Into::into),
            timestamping_mode: json.timestamping.and_then(|t| t.mode),
            timestamping_uncapped: json.timestamping.and_then(|t| t.uncapped),
            delete_on_empty_min_age_secs: json.delete_on_empty.map(|d| d.min_age_secs),
        };
        Self {
            config,
            class_name: json.storage_class.filter(|name| name.known().is_none()),
        }
    }
}

impl From<Named<config::StreamConfig>> for StreamConfig {
    fn from(Named { config, class_name }: Named<config::StreamConfig>) -> Self {
        let timestamping = TimestampingConfig {
            mode: config.timestamping_mode,
            uncapped: config.timestamping_uncapped,
        };
        Self {
            storage_class: class_name.or(config.storage_class.map(Into::into)),
            retention_policy: config.retention.map(Into::into),
            timestamping: (timestamping != TimestampingConfig::default()).then_some(timestamping),
            delete_on_empty: config
                .delete_on_empty_min_age_secs
                .map(|min_age_secs| DeleteOnEmptyConfig { min_age_secs }),
        }
    }
}

impl From<Named<ResolvedStreamConfig>> for StreamConfig {
    fn from(Named { config, class_name }: Named<ResolvedStreamConfig>) -> Self {
        let config = config::StreamConfig::from(config);
        Named { config, class_name }.into()
    }
}

impl From<BasinConfig> for Named<config::BasinConfig> {
    fn from(json: BasinConfig) -> Self {
        let default = Named::<config::StreamConfig>::from(json.default_stream_config.unwrap_or_default());
        let config = config::BasinConfig {
            default_stream_config: default.config,
            stream_cipher: json.stream_cipher,
            create_stream_on_append: json.create_stream_on_append,
            create_stream_on_read: json.create_stream_on_read,
        };
        Self {
            config,
            class_name: default.class_name,
        }
    }
}

impl From<Named<config::BasinConfig>> for BasinConfig {
    fn from(Named { config, class_name }: Named<config::BasinConfig>) -> Self {
        let default = StreamConfig::from(Named {
            config: config.default_stream_config,
            class_name,
        });
        Self {
            default_stream_config: Some(default).filter(|default| *default != StreamConfig::default()),
            stream_cipher: config.stream_cipher,
            create_stream_on_append: config.create_stream_on_append,
            create_stream_on_read: config.create_stream_on_read,
        }
    }
}

impl From<StreamReconfiguration> for Named<config::StreamReconfiguration> {
    fn from(json: StreamReconfiguration) -> Self {
        let (storage_class, class_name) = match json.storage_class {
            Patch::Keep => (Patch::Keep, None),
            Patch::Clear => (Patch::Clear, None),
            Patch::Set(name) => match name.known() {
                Some(class) => (Patch::Set(class), None),
                None => (Patch::Clear, Some(name)),
            },
        };
        let config = config::StreamReconfiguration {
            storage_class,
            retention: map(json.retention_policy, Into::into),
            timestamping_mode: member(json.timestamping, |t| t.mode),
            timestamping_uncapped: member(json.timestamping, |t| t.uncapped),
            delete_on_empty_min_age_secs: member(json.delete_on_empty, |d| d.min_age_secs),
        };
        Self { config, class_name }
    }
}

impl From<Named<config::StreamReconfiguration>> for StreamReconfiguration {
    fn from(change: Named<config::StreamReconfiguration>) -> Self {
        let Named { config, class_name } = change;
        let timestamping = TimestampingReconfiguration {
            mode: config.timestamping_mode,
            uncapped: config.timestamping_uncapped,
        };
        let delete_on_empty = DeleteOnEmptyReconfiguration {
            min_age_secs: config.delete_on_empty_min_age_secs,
        };
        Self {
            queue: None,
            storage_class: class_name.map_or_else(|| map(config.storage_class, Into::into), Patch::Set),
            retention_policy: map(config.retention, Into::into),
            timestamping: unless_default(timestamping),
            delete_on_empty: unless_default(delete_on_empty),
        }
    }
}

impl From<BasinReconfiguration> for Named<config::BasinReconfiguration> {
    fn from(json: BasinReconfiguration) -> Self {
        let (default_stream_config, class_name) = match json.default_stream_config {
            Patch::Keep => (Patch::Keep, None),
            Patch::Clear => (Patch::Clear, None),
            Patch::Set(change) => {
                let change = Named::<config::StreamReconfiguration>::from(change);
                (Patch::Set(change.config), change.class_name)
            }
        };
        let config = config::BasinReconfiguration {
            default_stream_config,
            stream_cipher: json.stream_cipher,
            create_stream_on_append: json.create_stream_on_append,
            create_stream_on_read: json.create_stream_on_read,
        };
        Self { config, class_name }
    }
}

fn map<T, U>(patch: Patch<T>, f: impl FnOnce(T) -> U) -> Patch<U> {
    match patch {
        Patch::Keep => Patch::Keep,
        Patch::Clear => Patch::Clear,
        Patch::Set(value) => Patch::Set(f(value)),
    }
}

/// A member of a patched object: clearing the object clears it.
fn member<T, U>(object: Patch<T>, f: impl FnOnce(T) -> Patch<U>) -> Patch<U> {
    match object {
        Patch::Keep => Patch::Keep,
        Patch::Clear => Patch::Clear,
        Patch::Set(object) => f(object),
    }
}

/// An object none of whose members changes is left out.
fn unless_default<T: Default + PartialEq>(object: T) -> Patch<T> {
    if object == T::default() {
        Patch::Keep
    } else {
        Patch::Set(object)
    }
}
