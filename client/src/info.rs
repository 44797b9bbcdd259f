//! Descriptions of basins and streams.

use std::time::{SystemTime, UNIX_EPOCH};

use millrace_api::config::Cipher;
use millrace_api::grpc;

use crate::error::Error;
use crate::list::Named;

/// The effect of [`Basin::ensure`](crate::Basin::ensure) or [`Stream::ensure`](crate::Stream::ensure).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The basin or stream was created.
    Created,
    /// Its configuration was replaced.
    Updated,
    /// It already had this configuration, possibly from an earlier attempt of the same call.
    Unchanged,
}

/// A basin's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BasinInfo {
    /// The basin's name.
    pub name: String,
    /// The name of its [`Location`](crate::Location), if the server reports one.
    pub location: Option<String>,
    /// The creation time, in milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// The deletion time, in milliseconds since the Unix epoch, if the basin is being deleted.
    pub deleted_at_ms: Option<u64>,
}

/// A stream's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamInfo {
    /// The stream's name.
    pub name: String,
    /// The creation time, in milliseconds since the Unix epoch.
    pub created_at_ms: u64,
    /// The deletion time, in milliseconds since the Unix epoch, if the stream is being deleted.
    pub deleted_at_ms: Option<u64>,
    /// The cipher, if the stream is encrypted.
    pub cipher: Option<Cipher>,
    /// The media type, if the stream was created through the Durable Streams protocol.
    pub content_type: Option<String>,
    /// The number of seconds without a read or an append after which the stream is deleted.
    pub ttl_secs: Option<u64>,
    /// The expiry time, in milliseconds since the Unix epoch. With a TTL, this is the earliest possible time.
    pub expires_at_ms: Option<u64>,
    /// The stream that this one was forked from, if it is within the access token's scope.
    pub forked_from: Option<String>,
    /// Distinguishes the stream from earlier ones of its name. Older servers do not report it.
    pub tag: Option<String>,
    /// The prefix of the streams that it reports, if the stream is a [watch](crate::Stream::create_watch).
    pub watch_prefix: Option<String>,
    /// The prefix of the streams that it delivers, if the stream is a [queue](crate::Queue).
    pub queue_prefix: Option<String>,
    /// Their suffix, which may be empty, if the stream is a queue.
    pub queue_suffix: Option<String>,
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
            tag: info.tag,
            watch_prefix: info.watch.map(|watch| watch.prefix),
            queue_suffix: info.queue.as_ref().map(|queue| queue.suffix.clone()),
            queue_prefix: info.queue.map(|queue| queue.prefix),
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
