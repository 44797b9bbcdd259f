//! Conversions between the types of this crate and its protobuf messages. Decoding refuses what no release wrote, and
//! names the value.
//!
//! openraft is pinned to one exact alpha version, and none of its types is stored, sent, or seen outside this crate.
//! Enumerations are matched without a catch-all, so that a change in the library fails to compile here instead of
//! changing what is on disk. To upgrade it, read its changes, raise the version, adapt this module and
//! [`crate::network`], and run `raft/src/tests/crash.rs` and `raft/tests/raft/cluster`. The 0.9 line has no pre-vote and
//! another storage interface.

pub mod command;
pub mod common;
pub mod forward;
pub mod index;
pub mod log;
pub mod record;
pub mod refused;
pub mod response;
pub mod rpc;
pub mod security;
pub mod segments;
pub mod tokens;
pub mod usage;

use prost::Message;

use crate::error::StoreError;
use crate::version::TooNew;

/// Bytes that no release wrote, or only a later one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("invalid protobuf message: {0}")]
    Message(#[from] prost::DecodeError),
    #[error("{0} is missing")]
    Missing(&'static str),
    /// Values that only a later release knows are among these.
    #[error("{what} has a value that this release does not support: {value}")]
    Unknown { what: &'static str, value: String },
    #[error(transparent)]
    TooNew(#[from] TooNew),
}

impl DecodeError {
    pub fn unknown(what: &'static str, value: impl ToString) -> Self {
        DecodeError::Unknown {
            what,
            value: value.to_string(),
        }
    }

    pub fn in_store(self, what: &'static str) -> StoreError {
        match self {
            DecodeError::TooNew(why) => StoreError::TooNew { what, why },
            error => StoreError::corrupt(what, error),
        }
    }
}

/// Decodes what makes a state. A field that this release does not know is refused: without it the state would be another
/// one than its writer has. A message had such a field if it encodes shorter than it came, and counting takes much less
/// than decoding.
pub fn strictly<M: Message + Default, T>(
    what: &'static str,
    bytes: &[u8],
    convert: impl FnOnce(M) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    let message = M::decode(bytes)?;
    let known = message.encoded_len();
    // First, because it names a kind that it does not know.
    let converted = convert(message)?;
    if known < bytes.len() {
        Err(DecodeError::unknown(what, "a field from a newer release"))
    } else {
        Ok(converted)
    }
}

/// A message field that every writer sets.
pub fn required<T>(value: Option<T>, what: &'static str) -> Result<T, DecodeError> {
    value.ok_or(DecodeError::Missing(what))
}
