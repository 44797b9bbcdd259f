//! The JSON of the S2 v1 API: requests, replies and error bodies. Each is a type whose fields are the members.
//!
//! Unknown members are ignored. A wrong type, a negative number or an unknown word is a [`BadJson`]. A value of the
//! right type that is not allowed is an error of the type that it is converted to.

mod access;
mod append;
mod config;
mod encoding;
mod error;
mod export;
mod halves;
mod import;
mod layout;
mod name;
mod queue;
mod read;
mod resource;
mod time;
mod usage;
mod watch;
mod write;

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Serialize};

pub use access::{
    AccessTokenInfo, IssueAccessTokenRequest, IssueAccessTokenResponse, ListAccessTokensResponse,
    RevokeAccessTokensResponse,
};
pub use append::{AppendAck, parse_append};
pub use config::{
    BasinConfig, BasinReconfiguration, DeleteOnEmptyConfig, DeleteOnEmptyReconfiguration, RetentionPolicy,
    StreamConfig, StreamReconfiguration, TimestampingConfig, TimestampingReconfiguration,
};
pub use encoding::Format;
pub use error::{ConditionFailed, ErrorBody, TailResponse};
pub use export::{ExportedFork, StreamExport, StreamSeq};
pub use import::{
    BasinImport, BeginImportRequest, EndImportRequest, IMPORT_HEADER, IMPORT_ORIGIN_LEN_MAX, ImportId,
    ImportInfo, ImportSupport, InvalidImportId, ListImportsResponse, SkipImportRequest, StreamImport,
    VerifiedImportRequest,
};
pub use layout::ConfigLayout;
pub use queue::{
    AckRequest, ClaimRequest, Claimed, ExpectedPosition, ExtendRequest, FailRequest, InvalidLease, Lease,
    ListQueuedResponse, QueueCounts, QueueReconfiguration, QueueSpec, QueueStatus, QueuedStream, RefusedSeek,
    SeekRefusal, SeekRequest, SeekResponse, SeekTarget, alarm_time,
};
pub use read::{ReadBatch, SequencedRecord, first_binary_record, write_claimed, write_read_batch};
pub use resource::{
    BasinInfo, CreateBasinRequest, CreateStreamRequest, DurableInfo, EnsureBasinRequest, ListBasinsResponse,
    ListStreamsResponse, LocationInfo, State, StreamInfo, StreamSummary,
};
pub use time::Rfc3339;
pub use usage::{Accumulation, Gauge, Interval, Label, Metric, MetricsResponse, Point, Unit};
pub use watch::{ListWatchedResponse, WatchEvent, WatchSpec, WatchedStream};

use crate::error::ErrorCode;

/// Text that is no JSON, or JSON of another shape. The message is for the client.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadJson(#[from] serde_json::Error);

impl BadJson {
    pub fn code(&self) -> ErrorCode {
        ErrorCode::BadJson
    }
}

/// Parses a body that must be present. It must be an object, because all bodies of the API have members with names. The
/// depth of nesting costs no stack.
pub fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, BadJson> {
    let error = match read(body) {
        Ok(value) => return Ok(value),
        Err(error) => error,
    };
    // The parser has no good word for it.
    match halves::replaced(body).map(|whole| read::<T>(&whole)) {
        None => Err(error),
        Some(Err(other)) => Err(other),
        Some(Ok(_)) => Err(BadJson(Error::custom(
            "invalid name: it contains an unpaired surrogate in a \\u escape",
        ))),
    }
}

fn read<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, BadJson> {
    if body.trim_ascii_start().starts_with(b"[") {
        return Err(BadJson(Error::custom("expected an object, not an array")));
    }
    Ok(serde_json::from_slice(body)?)
}

/// Reads a body that may be missing: `None` for no bytes, for white space, and for `null`.
pub fn parse_optional<T: DeserializeOwned>(body: &[u8]) -> Result<Option<T>, BadJson> {
    match body.trim_ascii() {
        [] => Ok(None),
        body => parse(body),
    }
}

/// Writes a body, on one line.
///
/// # Panics
/// If the type cannot be JSON, such as a map whose keys are not text; none of this module's is like that.
pub fn to_vec(body: &impl Serialize) -> Vec<u8> {
    // Enough for an acknowledgement or an error.
    let mut out = Vec::with_capacity(256);
    write::write(&mut out, body);
    out
}

#[cfg(test)]
mod tests;
