//! Why stored bytes are refused.

/// What is wrong with stored bytes. Reading the same copy again does not help, unless the read itself went wrong.
/// Another zone may have a good copy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("truncated: expected at least {need} bytes, got {have}")]
    Truncated { need: u64, have: u64 },
    #[error("length mismatch: the header specifies {expected} bytes, got {have}")]
    Length { expected: u64, have: u64 },
    #[error("invalid {what} magic number")]
    BadMagic { what: &'static str },
    #[error("format version {0} is not supported by this release")]
    UnknownVersion(u16),
    #[error("{what} checksum mismatch")]
    BadCrc { what: &'static str },
    #[error("{what} kind {value} is not supported by this release")]
    UnknownKind { what: &'static str, value: u8 },
    #[error("invalid value in the {what} field")]
    BadField { what: &'static str },
    #[error("length of {len} bytes exceeds the limit of {max}")]
    TooLarge { len: u64, max: u64 },
    #[error("the footer does not match the {what}")]
    Mismatch { what: &'static str },
}

impl FormatError {
    /// Whether the bytes are sound as far as can be seen, and a later release wrote them.
    pub fn is_from_later_release(&self) -> bool {
        matches!(self, Self::UnknownVersion(_) | Self::UnknownKind { .. })
    }
}
