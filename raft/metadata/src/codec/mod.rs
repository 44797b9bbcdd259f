//! Conversions between the types of this crate and its protobuf messages. Decoding refuses what no release wrote, and
//! names the value.
//!
//! Each message is declared once, with one of the macros, which implements both directions of [`Proto`]. Only a
//! message whose shape differs from its Rust type has a hand-written implementation.

// First, so that the other modules see its macros.
#[macro_use]
mod macros;

mod account;
pub mod command;
mod config;
mod convert;
mod durable;
mod members;
mod queue;
mod record;
mod refused;
mod response;
mod segments;
mod tokens;
mod usage;
mod values;
mod watch;

use prost::Message;

pub use self::convert::{Proto, Row, from_proto};
pub use self::values::Name;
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

/// A `oneof` to which a later release may add variants. Protobuf decodes those as `None`.
pub fn known_variant<T>(value: Option<T>, what: &'static str) -> Result<T, DecodeError> {
    value.ok_or_else(|| DecodeError::unknown(what, "a variant from a newer release"))
}
