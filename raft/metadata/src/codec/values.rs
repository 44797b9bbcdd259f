//! Ids, names and other small values that many messages contain.

use std::time::Duration;

use millrace_api::durable::ContentType;
use millrace_api::id::*;
use millrace_api::name::{AccessTokenId, BasinName, ClassName, FencingToken, LocationName, StreamName};
use millrace_api::position::StreamPosition;

use super::{DecodeError, Proto, from_proto};
use crate::id::{ClusterId, DirectoryId};
use crate::pb;
use crate::record::{AuditRun, DeclaredSetting, Duties, Fencing, Owner, Security, Slot};
use crate::version::Version;

newtypes! {
    ChannelId.0 = u32;
    ChunkSeq.0 = u64;
    Epoch.0 = u64;
    FlushSeq.0 = u64;
    NodeId.0 = u64;
    StreamletId.0 = u64;
    Version.0 = u32;
}

tuples! {
    Vec<DeclaredSetting> = pb::DeclaredSettings { settings };
}

messages! {
    AuditRun = pb::AuditRun { run, since_ms };
    DeclaredSetting = pb::DeclaredSetting { name, value };
    Duties = pb::Duties { channels, skipped_tasks };
    Fencing = pb::Fencing { token, seq_num, closed_at };
    Owner = pb::Owner { node, incarnation };
    Security = pb::Security { tokens, metrics, audit };
    Slot = pb::Slot { epoch, slot };
    StreamPosition = pb::StreamPosition { seq_num, timestamp };
}

required! {
    Duties = pb::Duties, "duties";
    Fencing = pb::Fencing, "fencing";
    Owner = pb::Owner, "owner";
    Slot = pb::Slot, "checkpoint";
    StreamPosition = pb::StreamPosition, "position";
}

/// Ids of 128 bits, in big-endian order.
macro_rules! ids {
    ($($id:ident, $what:literal;)*) => {$(
        impl Proto<Vec<u8>> for $id {
            fn to_proto(&self) -> Vec<u8> {
                self.0.to_proto()
            }

            fn from_proto(bytes: Vec<u8>) -> Result<Self, DecodeError> {
                array(&bytes, $what).map(u128::from_be_bytes).map(Self)
            }
        }
    )*};
}

ids! {
    BasinId, "basin id";
    ClusterId, "cluster";
    DirectoryId, "directory";
    Incarnation, "incarnation";
    StreamId, "stream id";
    ZoneGen, "zone gen";
}

/// The cell's id is the only one without a type of its own.
impl Proto<Vec<u8>> for u128 {
    fn to_proto(&self) -> Vec<u8> {
        self.to_be_bytes().to_vec()
    }

    fn from_proto(bytes: Vec<u8>) -> Result<Self, DecodeError> {
        array(&bytes, "cell id").map(Self::from_be_bytes)
    }
}

impl<const N: usize> Proto<Vec<u8>> for [u8; N] {
    fn to_proto(&self) -> Vec<u8> {
        self.to_vec()
    }

    fn from_proto(bytes: Vec<u8>) -> Result<Self, DecodeError> {
        array(&bytes, "hash")
    }
}

fn array<const N: usize>(bytes: &[u8], what: &'static str) -> Result<[u8; N], DecodeError> {
    bytes
        .try_into()
        .map_err(|_| DecodeError::unknown(what, format_args!("{} bytes", bytes.len())))
}

/// A validated name, in a message or in a key.
pub trait Name: Sized {
    fn decode(text: &str) -> Result<Self, DecodeError>;
}

macro_rules! names {
    ($($name:ident, $what:literal;)*) => {$(
        impl Name for $name {
            fn decode(text: &str) -> Result<Self, DecodeError> {
                Self::new(text).map_err(|error| DecodeError::unknown($what, error))
            }
        }

        impl Proto<String> for $name {
            fn to_proto(&self) -> String {
                self.to_string()
            }

            fn from_proto(text: String) -> Result<Self, DecodeError> {
                Self::decode(&text)
            }
        }
    )*};
}

names! {
    AccessTokenId, "access token id";
    BasinName, "basin name";
    ClassName, "storage class name";
    ContentType, "content type";
    FencingToken, "fencing token";
    LocationName, "location";
    StreamName, "stream name";
}

/// In milliseconds.
impl Proto<u64> for Duration {
    fn to_proto(&self) -> u64 {
        u64::try_from(self.as_millis()).unwrap_or(u64::MAX)
    }

    fn from_proto(ms: u64) -> Result<Self, DecodeError> {
        Ok(Self::from_millis(ms))
    }
}
