//! S2S frames, in both directions.
//!
//! ```text
//! length (3 bytes, big-endian) │ flags (1 byte) │ body          the length counts flags and body
//!
//! flags: bit 7     terminal: the body is a status (2 bytes, big-endian) and the JSON of a unary error
//!        bits 6, 5 compression
//!        bit 4     advice to open another connection
//!        others    reserved: sent as zero, and ignored
//! ```
//!
//! [`decode`] reads frames however the transport has cut them. [`encode`] writes them without joining their parts.

pub mod decode;
pub mod encode;

pub use decode::{Frame, FrameDecoder, FrameError};
pub use encode::{FrameTooLong, Reconnect, encode_message, encode_terminal, put_message};

pub(crate) const LENGTH_LEN: usize = 3;
pub(crate) const FLAGS_LEN: usize = 1;
pub(crate) const TERMINAL: u8 = 0x80;
pub(crate) const COMPRESSION: u8 = 0x60;
pub(crate) const COMPRESSION_SHIFT: u32 = 5;
pub(crate) const RECONNECT: u8 = 0x10;

/// A compression algorithm for records on the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// Zstandard.
    Zstd,
    /// Gzip.
    Gzip,
}

impl Compression {
    fn to_bits(self) -> u8 {
        let number: u8 = match self {
            Self::None => 0,
            Self::Zstd => 1,
            Self::Gzip => 2,
        };
        number << COMPRESSION_SHIFT
    }

    fn from_bits(flags: u8) -> Option<Self> {
        match (flags & COMPRESSION) >> COMPRESSION_SHIFT {
            0 => Some(Self::None),
            1 => Some(Self::Zstd),
            2 => Some(Self::Gzip),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
