//! Imports: Millrace's addition to the API, with which a stream is copied from another server under its own sequence
//! numbers.

use std::fmt;
use std::str::FromStr;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{StreamConfig, StreamExport};
use crate::config::Cipher;
use crate::id::StreamId;
use crate::name::{FencingToken, StreamName};
use crate::position::{SeqNum, StreamPosition};

/// The header with which the importer marks its requests. Its value is an [`ImportId`].
pub const IMPORT_HEADER: &str = "millrace-import";

/// Most bytes of [`BeginImportRequest::origin`].
pub const IMPORT_ORIGIN_LEN_MAX: usize = 256;

/// Names one import of one stream: the ID of the stream that it created, as 32 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ImportId(pub StreamId);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an import ID must be 32 hexadecimal digits")]
pub struct InvalidImportId;

impl fmt::Display for ImportId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0.0)
    }
}

impl FromStr for ImportId {
    type Err = InvalidImportId;

    fn from_str(text: &str) -> Result<Self, InvalidImportId> {
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(InvalidImportId);
        }
        let id = u128::from_str_radix(text, 16).map_err(|_| InvalidImportId)?;
        Ok(Self(StreamId(id)))
    }
}

impl Serialize for ImportId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ImportId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(D::Error::custom)
    }
}

/// `GET /import`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportSupport {
    /// `false` until the cluster's upgrade is finalized.
    pub imports_enabled: bool,
    /// Whether the cell has `close`, exports and [`EndImportRequest::durable`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub durable_streams_enabled: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub watches_enabled: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub queues_enabled: bool,
    /// Whether queues have alarms and suffixes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub alarms_enabled: bool,
}

/// The reply to `GET` and `PUT /basins/{basin}/import`, and the body of the `PUT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BasinImport {
    /// Only imports create streams in the basin, and requests for missing streams are told to retry.
    pub importing: bool,
    /// How often `importing` has changed. A `PUT` with another revision than the current one changes nothing.
    pub revision: u64,
}

/// `PUT /streams/{stream}/import`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginImportRequest {
    /// Identifies the source stream. An import is resumed only with the same text.
    pub origin: String,
    /// The tail and trim point of the new stream. No record gets an earlier timestamp.
    pub start: StreamPosition,
    /// `None` is not encrypted, whatever the basin's cipher is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cipher: Option<Cipher>,
    /// Accepts only records that are one JSON value each. Required to end the import with the type `application/json`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub json: bool,
    /// Only its storage class applies during the import.
    #[serde(default)]
    pub config: StreamConfig,
}

/// `POST /streams/{stream}/import/skip`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipImportRequest {
    /// Earlier records are trimmed. If it is beyond the tail, it becomes the tail.
    pub to: StreamPosition,
}

/// `POST /streams/{stream}/import/verified`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedImportRequest {
    /// Raises [`ImportInfo::verified`].
    pub verified: SeqNum,
}

/// `POST /streams/{stream}/import/end`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndImportRequest {
    /// The source's tail, which must be the stream's.
    pub tail: StreamPosition,
    /// The source's token; empty if it has none.
    pub fencing_token: FencingToken,
    /// The source's export, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<StreamExport>,
    /// Omitted fields take the server's defaults, not the basin's.
    #[serde(default)]
    pub config: StreamConfig,
}

/// A stream, with the import that created it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamImport {
    pub name: StreamName,
    /// `None` if the stream was created in another way.
    pub import: Option<ImportInfo>,
    pub cipher: Option<Cipher>,
    /// The stream is being deleted, and its name is not free yet.
    pub deleting: bool,
    /// `None` while the stream is in use: then only a check of the tail shows it.
    pub tail: Option<StreamPosition>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportInfo {
    pub id: ImportId,
    pub origin: String,
    /// The importer's own note: it has compared all earlier records with the source.
    pub verified: SeqNum,
    /// The tail at which the import ended; `None` while it is under way.
    pub ended_at: Option<SeqNum>,
    /// See [`BeginImportRequest::json`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub json: bool,
}

/// A page of `GET /imports`, in order of names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListImportsResponse {
    pub streams: Vec<StreamImport>,
    /// Whether more names match after the last one.
    pub has_more: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_id_is_exactly_32_hexadecimal_digits() {
        for id in [0, 0xabc, u128::MAX].map(|id| ImportId(StreamId(id))) {
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        let signed = format!("+{}", "0".repeat(31));
        for text in ["", "abc", &signed, &"g".repeat(32), &"0".repeat(33)] {
            assert_eq!(text.parse::<ImportId>(), Err(InvalidImportId), "{text}");
        }
    }
}
