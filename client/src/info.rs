//! Descriptions of basins and streams.

use std::time::{SystemTime, UNIX_EPOCH};

use millrace_api::config::Cipher;
use millrace_api::grpc;

use crate::error::Error;
use crate::list::Named;

/// What a request to create or ensure found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// It did not exist.
    Created,
    /// It existed, with another configuration.
    Updated,
    /// It was as asked for already. Also the answer to a request that was made again by the client, when the first
    /// try had been applied.
    Unchanged,
}

/// A basin, as it was when the server answered.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BasinInfo {
    /// Its name.
    pub name: String,
    /// Where it is, if the server says so.
    pub location: Option<String>,
    /// Milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// Milliseconds since the Unix epoch; set from the moment of deletion until the name is free.
    pub deleted_at_ms: Option<u64>,
}

/// A stream, as it was when the server answered.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamInfo {
    /// Its name.
    pub name: String,
    /// Milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// Milliseconds since the Unix epoch; set from the moment of deletion until the name is free.
    pub deleted_at_ms: Option<u64>,
    /// What its records are encrypted with, if they are.
    pub cipher: Option<Cipher>,
    /// Its media type, if the Durable Streams protocol created it.
    pub content_type: Option<String>,
    /// It is deleted after this many seconds without a read or an append.
    pub ttl_secs: Option<u64>,
    /// When it is deleted, in milliseconds since the Unix epoch. With a TTL, only the earliest possible time.
    pub expires_at_ms: Option<u64>,
    /// The source of a fork, if it is within the token's scope.
    pub forked_from: Option<String>,
}

impl Named for BasinInfo {
    fn name(&self) -> &str {
        &self.name
    }
}

impl Named for StreamInfo {
    fn name(&self) -> &str {
        &self.name
    }
}

impl TryFrom<grpc::BasinInfo> for BasinInfo {
    type Error = Error;

    fn try_from(info: grpc::BasinInfo) -> Result<Self, Error> {
        Ok(Self {
            name: info.name,
            location: info.location,
            created_at_ms: info.created_at_ms,
            deleted_at_ms: info.deleted_at_ms,
        })
    }
}

impl TryFrom<grpc::StreamInfo> for StreamInfo {
    type Error = Error;

    fn try_from(info: grpc::StreamInfo) -> Result<Self, Error> {
        let cipher = match info.cipher.map(grpc::Cipher::try_from).transpose() {
            Ok(None) => None,
            Ok(Some(grpc::Cipher::Aegis256)) => Some(Cipher::Aegis256),
            Ok(Some(grpc::Cipher::Aes256Gcm)) => Some(Cipher::Aes256Gcm),
            Ok(Some(grpc::Cipher::Unspecified)) | Err(_) => {
                return Err(Error::corrupt(
                    "the stream uses a cipher that this client does not support",
                ));
            }
        };
        Ok(Self {
            name: info.name,
            created_at_ms: info.created_at_ms,
            deleted_at_ms: info.deleted_at_ms,
            cipher,
            content_type: info.content_type,
            ttl_secs: info.ttl_secs,
            expires_at_ms: info.expires_at_ms,
            forked_from: info.forked_from,
        })
    }
}

pub(crate) fn outcome(number: i32) -> Result<Outcome, Error> {
    match grpc::Outcome::try_from(number) {
        Ok(grpc::Outcome::Created) => Ok(Outcome::Created),
        Ok(grpc::Outcome::Updated) => Ok(Outcome::Updated),
        Ok(grpc::Outcome::Noop) => Ok(Outcome::Unchanged),
        Ok(grpc::Outcome::Unspecified) | Err(_) => Err(Error::corrupt(format!("unknown outcome {number}"))),
    }
}

/// Milliseconds since the Unix epoch; 0 for earlier times.
pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}

/// The result of a creation, with `false` in place of the error for a name that is taken.
pub(crate) fn was_missing<T>(created: Result<T, Error>) -> Result<bool, Error> {
    match created {
        Err(error) if error.code() == Some("resource_already_exists") => Ok(false),
        created => created.map(|_| true),
    }
}

/// The result of a deletion, with `false` in place of the errors that say that there was nothing to delete.
pub(crate) fn existed(deleted: Result<(), Error>) -> Result<bool, Error> {
    match deleted {
        Err(error)
            if matches!(
                error.code(),
                Some("stream_not_found" | "basin_not_found" | "basin_deletion_pending")
            ) =>
        {
            Ok(false)
        }
        deleted => deleted.map(|()| true),
    }
}

/// A field that the protocol always sets.
pub(crate) fn present<T>(part: Option<T>, name: &str) -> Result<T, Error> {
    part.ok_or_else(|| Error::corrupt(format!("missing field `{name}`")))
}
