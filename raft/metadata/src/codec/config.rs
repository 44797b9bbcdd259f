//! Configurations of basins and streams, and changes to them.

use millrace_api::config::*;

use super::{DecodeError, Proto, from_proto, required};
use crate::pb;

enums! {
    Cipher = pb::Cipher { Aegis256, Aes256Gcm }, "cipher";
    StorageClass = pb::StorageClass { Standard, Express }, "storage class";
    TimestampingMode = pb::TimestampingMode { ClientPrefer, ClientRequire, Arrival }, "timestamping mode";
}

messages! {
    StreamConfig = pb::StreamConfig {
        storage_class, retention, timestamping_mode, timestamping_uncapped, delete_on_empty_min_age_secs,
    };
    StreamReconfiguration = pb::StreamChange {
        storage_class, retention, timestamping_mode, timestamping_uncapped, delete_on_empty_min_age_secs,
    };
    BasinReconfiguration = pb::BasinChange {
        default_stream_config, stream_cipher, create_stream_on_append, create_stream_on_read,
    };
}

required! {
    BasinConfig = pb::BasinConfig, "basin config";
    BasinReconfiguration = pb::BasinChange, "change";
    ResolvedStreamConfig = pb::StreamConfig, "stream config";
    RetentionPolicy = pb::Retention, "retention";
    StreamConfig = pb::StreamConfig, "stream config";
    StreamReconfiguration = pb::StreamChange, "change";
}

/// A patch is an optional message with the fields `clear` and `value`.
macro_rules! patches {
    ($($rust:ty = pb::$proto:ident;)*) => {$(
        impl Proto<Option<pb::$proto>> for $rust {
            fn to_proto(&self) -> Option<pb::$proto> {
                match self {
                    Patch::Keep => None,
                    Patch::Clear => Some(pb::$proto { clear: true, value: Default::default() }),
                    Patch::Set(value) => Some(pb::$proto { clear: false, value: value.to_proto() }),
                }
            }

            fn from_proto(proto: Option<pb::$proto>) -> Result<Self, DecodeError> {
                Ok(match proto {
                    None => Patch::Keep,
                    Some(patch) if patch.clear => Patch::Clear,
                    Some(patch) => Patch::Set(from_proto(patch.value)?),
                })
            }
        }
    )*};
}

patches! {
    Patch<bool> = pb::BoolPatch;
    Patch<u64> = pb::Uint64Patch;
    Patch<Cipher> = pb::CipherPatch;
    Patch<RetentionPolicy> = pb::RetentionPatch;
    Patch<StorageClass> = pb::StorageClassPatch;
    Patch<StreamReconfiguration> = pb::StreamChangePatch;
    Patch<TimestampingMode> = pb::TimestampingModePatch;
}

/// Zero means infinite. Validation rejects an age of zero before it gets here.
impl Proto<pb::Retention> for RetentionPolicy {
    fn to_proto(&self) -> pb::Retention {
        let age_secs = match *self {
            Self::Age(age) => age,
            Self::Infinite => 0,
        };
        pb::Retention { age_secs }
    }

    fn from_proto(m: pb::Retention) -> Result<Self, DecodeError> {
        Ok(match m.age_secs {
            0 => Self::Infinite,
            age => Self::Age(age),
        })
    }
}

/// A stream configuration with every field set.
impl Proto<pb::StreamConfig> for ResolvedStreamConfig {
    fn to_proto(&self) -> pb::StreamConfig {
        StreamConfig::from(*self).to_proto()
    }

    fn from_proto(m: pb::StreamConfig) -> Result<Self, DecodeError> {
        let config: StreamConfig = from_proto(m)?;
        Ok(Self {
            storage_class: required(config.storage_class, "storage class")?,
            retention: required(config.retention, "retention")?,
            timestamping_mode: required(config.timestamping_mode, "timestamping mode")?,
            timestamping_uncapped: required(config.timestamping_uncapped, "timestamping uncapped")?,
            delete_on_empty_min_age_secs: required(
                config.delete_on_empty_min_age_secs,
                "delete-on-empty age",
            )?,
        })
    }
}

/// Missing stream defaults are read as empty.
impl Proto<pb::BasinConfig> for BasinConfig {
    fn to_proto(&self) -> pb::BasinConfig {
        pb::BasinConfig {
            default_stream_config: self.default_stream_config.to_proto(),
            stream_cipher: self.stream_cipher.to_proto(),
            create_stream_on_append: self.create_stream_on_append,
            create_stream_on_read: self.create_stream_on_read,
        }
    }

    fn from_proto(m: pb::BasinConfig) -> Result<Self, DecodeError> {
        Ok(Self {
            default_stream_config: from_proto(m.default_stream_config.unwrap_or_default())?,
            stream_cipher: from_proto(m.stream_cipher)?,
            create_stream_on_append: m.create_stream_on_append,
            create_stream_on_read: m.create_stream_on_read,
        })
    }
}
