//! The state of the Durable Streams protocol that a copy takes from one cell to another.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::durable::{ContentType, Expiry, Tags};
use crate::name::StreamName;
use crate::position::SeqNum;

/// `GET /streams/{stream}/export`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamExport {
    pub content_type: ContentType,
    pub expiry: Option<Expiry>,
    pub tags: Tags,
    pub fork: Option<ExportedFork>,
    /// The sequence number of the `close` command, even if it is trimmed.
    pub closed_at: Option<SeqNum>,
    /// Reported only on request, because it takes a flush.
    pub stream_seq: Option<StreamSeq>,
}

/// The request that created a fork.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedFork {
    pub source: StreamName,
    pub offset: Option<SeqNum>,
    pub sub_offset: u64,
}

/// A `Stream-Seq`, in base64.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamSeq(pub Vec<u8>);

impl Serialize for StreamSeq {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for StreamSeq {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(deserializer)?);
        bytes
            .map(Self)
            .map_err(|error| D::Error::custom(format!("stream_seq is not valid base64: {error}")))
    }
}

impl Serialize for ContentType {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ContentType {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(&String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}
