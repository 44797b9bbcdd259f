//! Configurations of basins and streams: as requested, as resolved, and as changed.
//!
//! The configuration of a stream is resolved once, when it is created or replaced: the request over the basin's default
//! over the system's default. Later changes of the basin do not reach existing streams.

use serde::{Deserialize, Serialize};

use crate::limits::RETENTION_AGE_DEFAULT_SECS;
use crate::name::ClassName;

/// Where an append is stored before it is acknowledged. This affects latency, but not the guarantees.
///
/// If the server has only one kind of storage, all streams use it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StorageClass {
    /// In the main store, which is a bucket or a directory.
    Standard,
    /// In two of three faster replica stores.
    Express,
}

impl StorageClass {
    /// Returns the name used in the HTTP API, such as `express`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Standard => "standard",
            Self::Express => "express",
        }
    }
}

/// How long a stream keeps its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RetentionPolicy {
    /// Records expire this many seconds after they are appended. Must be greater than 0.
    Age(u64),
    /// Records never expire.
    Infinite,
}

/// The source of record timestamps. A timestamp lower than the previous record's is raised to match it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TimestampingMode {
    /// Use the client's timestamp if there is one, and otherwise the arrival time.
    ClientPrefer,
    /// Use the client's timestamp, and refuse records without one.
    ClientRequire,
    /// Always use the arrival time.
    Arrival,
}

/// An algorithm for encrypting records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Cipher {
    /// AEGIS-256.
    #[serde(rename = "aegis-256")]
    Aegis256,
    /// AES-256-GCM, which limits a stream to 2³² records.
    #[serde(rename = "aes-256-gcm")]
    Aes256Gcm,
}

impl Cipher {
    /// Returns the name used in the HTTP API, such as `aegis-256`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Aegis256 => "aegis-256",
            Self::Aes256Gcm => "aes-256-gcm",
        }
    }
}

/// A stream's configuration, or a basin's defaults for new streams.
///
/// When a stream is created, a field that is `None` takes the basin's default, or else the default given here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct StreamConfig {
    /// The storage class. Default: Express.
    pub storage_class: Option<StorageClass>,
    /// How long records are kept. **Default: seven days,** but a basin that `millrace-client` creates keeps its records.
    pub retention: Option<RetentionPolicy>,
    /// The source of timestamps. Default: [`TimestampingMode::ClientPrefer`].
    pub timestamping_mode: Option<TimestampingMode>,
    /// Whether a client's timestamp may be later than the arrival time. By default it is lowered to that time.
    pub timestamping_uncapped: Option<bool>,
    /// Deletes the stream once it has been empty for this many seconds. 0, the default, disables this.
    pub delete_on_empty_min_age_secs: Option<u64>,
}

/// A stream's configuration in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ResolvedStreamConfig {
    pub storage_class: StorageClass,
    pub retention: RetentionPolicy,
    pub timestamping_mode: TimestampingMode,
    pub timestamping_uncapped: bool,
    /// Seconds; 0 is off.
    pub delete_on_empty_min_age_secs: u64,
}

impl Default for ResolvedStreamConfig {
    fn default() -> Self {
        Self {
            storage_class: StorageClass::Express,
            retention: RetentionPolicy::Age(RETENTION_AGE_DEFAULT_SECS),
            timestamping_mode: TimestampingMode::ClientPrefer,
            timestamping_uncapped: false,
            delete_on_empty_min_age_secs: 0,
        }
    }
}

impl StreamConfig {
    /// Fills in unset fields from the basin's defaults, then from the built-in defaults.
    pub fn resolve(&self, basin_default: &StreamConfig) -> ResolvedStreamConfig {
        let system = ResolvedStreamConfig::default();
        ResolvedStreamConfig {
            storage_class: self
                .storage_class
                .or(basin_default.storage_class)
                .unwrap_or(system.storage_class),
            retention: self
                .retention
                .or(basin_default.retention)
                .unwrap_or(system.retention),
            timestamping_mode: self
                .timestamping_mode
                .or(basin_default.timestamping_mode)
                .unwrap_or(system.timestamping_mode),
            timestamping_uncapped: self
                .timestamping_uncapped
                .or(basin_default.timestamping_uncapped)
                .unwrap_or(system.timestamping_uncapped),
            delete_on_empty_min_age_secs: self
                .delete_on_empty_min_age_secs
                .or(basin_default.delete_on_empty_min_age_secs)
                .unwrap_or(system.delete_on_empty_min_age_secs),
        }
    }

    /// Checks that the retention age is not 0.
    pub fn validate(&self) -> Result<(), InvalidConfig> {
        match self.retention {
            Some(RetentionPolicy::Age(0)) => {
                Err(InvalidConfig("retention age must be greater than 0 seconds"))
            }
            _ => Ok(()),
        }
    }
}

impl From<ResolvedStreamConfig> for StreamConfig {
    fn from(resolved: ResolvedStreamConfig) -> Self {
        Self {
            storage_class: Some(resolved.storage_class),
            retention: Some(resolved.retention),
            timestamping_mode: Some(resolved.timestamping_mode),
            timestamping_uncapped: Some(resolved.timestamping_uncapped),
            delete_on_empty_min_age_secs: Some(resolved.delete_on_empty_min_age_secs),
        }
    }
}

/// A basin's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct BasinConfig {
    /// The defaults for new streams. Changing them does not affect existing streams.
    pub default_stream_config: StreamConfig,
    /// The cipher for new streams. With `None`, they are not encrypted.
    pub stream_cipher: Option<Cipher>,
    /// Whether appending to a missing stream creates it.
    pub create_stream_on_append: bool,
    /// Whether reading a missing stream creates it.
    pub create_stream_on_read: bool,
}

impl BasinConfig {
    /// The configuration with which Millrace's own tools create a basin: unless it sets a retention, records are kept.
    pub fn keeping_records(mut self) -> Self {
        self.default_stream_config
            .retention
            .get_or_insert(RetentionPolicy::Infinite);
        self
    }
}

/// A change to one optional field of a configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Patch<T> {
    /// Leave the field unchanged.
    #[default]
    Keep,
    /// Unset the field, so that its default applies.
    Clear,
    /// Set the field to this value.
    Set(T),
}

impl<T> Patch<T> {
    /// Returns the field's value after the change.
    pub fn apply(self, current: Option<T>) -> Option<T> {
        match self {
            Patch::Keep => current,
            Patch::Clear => None,
            Patch::Set(value) => Some(value),
        }
    }
}

/// A partial update of a [`StreamConfig`]. The default changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct StreamReconfiguration {
    /// Changes [`StreamConfig::storage_class`].
    pub storage_class: Patch<StorageClass>,
    /// Changes [`StreamConfig::retention`].
    pub retention: Patch<RetentionPolicy>,
    /// Changes [`StreamConfig::timestamping_mode`].
    pub timestamping_mode: Patch<TimestampingMode>,
    /// Changes [`StreamConfig::timestamping_uncapped`].
    pub timestamping_uncapped: Patch<bool>,
    /// Changes [`StreamConfig::delete_on_empty_min_age_secs`].
    pub delete_on_empty_min_age_secs: Patch<u64>,
}

impl StreamReconfiguration {
    /// Returns the configuration after the update.
    pub fn apply(self, current: &StreamConfig) -> StreamConfig {
        StreamConfig {
            storage_class: self.storage_class.apply(current.storage_class),
            retention: self.retention.apply(current.retention),
            timestamping_mode: self.timestamping_mode.apply(current.timestamping_mode),
            timestamping_uncapped: self.timestamping_uncapped.apply(current.timestamping_uncapped),
            delete_on_empty_min_age_secs: self
                .delete_on_empty_min_age_secs
                .apply(current.delete_on_empty_min_age_secs),
        }
    }
}

/// A partial update of a [`BasinConfig`]. The default changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct BasinReconfiguration {
    /// Changes some of the defaults for new streams, or clears all of them.
    pub default_stream_config: Patch<StreamReconfiguration>,
    /// Changes [`BasinConfig::stream_cipher`].
    pub stream_cipher: Patch<Cipher>,
    /// If set, replaces [`BasinConfig::create_stream_on_append`].
    pub create_stream_on_append: Option<bool>,
    /// If set, replaces [`BasinConfig::create_stream_on_read`].
    pub create_stream_on_read: Option<bool>,
}

impl BasinReconfiguration {
    /// Returns the configuration after the update.
    pub fn apply(self, current: &BasinConfig) -> BasinConfig {
        BasinConfig {
            default_stream_config: match self.default_stream_config {
                Patch::Keep => current.default_stream_config,
                Patch::Clear => StreamConfig::default(),
                Patch::Set(change) => change.apply(&current.default_stream_config),
            },
            stream_cipher: self.stream_cipher.apply(current.stream_cipher),
            create_stream_on_append: self
                .create_stream_on_append
                .unwrap_or(current.create_stream_on_append),
            create_stream_on_read: self
                .create_stream_on_read
                .unwrap_or(current.create_stream_on_read),
        }
    }
}

/// A configuration, or a change of one, with the name of the storage class where that is none of [`StorageClass`].
///
/// Such a name is kept and shown, and the stream is served as if no class had been chosen. So it stands beside `None`
/// where a class is asked for, beside [`Patch::Clear`] in a change, and beside the class that serves a stream where
/// that is resolved.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Named<C> {
    pub config: C,
    pub class_name: Option<ClassName>,
}

impl<C> From<C> for Named<C> {
    fn from(config: C) -> Self {
        Self {
            config,
            class_name: None,
        }
    }
}

/// A configuration that no basin or stream may have. The text is for the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidConfig(pub &'static str);
