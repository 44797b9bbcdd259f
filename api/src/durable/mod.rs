//! Values of the Durable Streams protocol, the second HTTP API on the same streams.

mod body;
mod content_type;
mod offset;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::body::{BODY_BYTES_MAX, InvalidBody, MESSAGES_MAX, parse_body, require_json};
pub use self::content_type::ContentType;
pub use self::offset::{InheritedTag, Offset, Tags};
use crate::position::SeqNum;

pub const STREAM_SEQ_LEN_MAX: usize = 256;

/// When a stream is deleted automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expiry {
    /// After this many seconds without a read or an append.
    TtlSecs(u64),
    /// At this time, in milliseconds since the Unix epoch.
    AtMs(u64),
}

/// The headers of an idempotent producer's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    /// A cryptographic hash of its ID. Never 0.
    pub key: u128,
    pub epoch: u64,
    pub seq: u64,
}

/// The conditions of an append through this protocol.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Conditions {
    pub producer: Option<Producer>,
    /// Must be greater, bytewise, than that of any earlier append.
    pub stream_seq: Option<Bytes>,
    /// The append completes the creation of its stream, which must have no record yet.
    pub is_first: bool,
    /// The frontend sends a producer's request again, because the answer was lost. The producer has not repeated it.
    pub is_resent: bool,
}

impl Conditions {
    /// Whether the stream has to remember something of the append.
    pub fn are_remembered(&self) -> bool {
        self.producer.is_some() || self.stream_seq.is_some()
    }
}

/// The answer to an append that stored nothing because of the stream's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Declined {
    pub reason: Reason,
    /// The end of the stream's data. For a duplicate on an open stream, the end of the producer's latest append.
    pub end: SeqNum,
    pub is_closed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    #[error("the stream is closed and accepts no more records")]
    Closed,
    #[error("the request is already stored; the producer's highest sequence number is {0}")]
    Duplicate(u64),
    #[error("Producer-Epoch is stale: the current epoch is {0}")]
    StaleEpoch(u64),
    #[error("a new Producer-Epoch must start with Producer-Seq 0")]
    EpochNotAtZero,
    #[error("Producer-Seq leaves a gap: expected {0}")]
    Gap(u64),
    /// The frontend sends the request again.
    #[error("the stream is waiting for earlier requests of this producer; retry")]
    AwaitsEarlier,
    #[error(
        "the stream does not know this producer's earlier requests, and may have been recreated or restored; continue with a new epoch"
    )]
    Forgotten,
    #[error("Stream-Seq must be greater than that of the previous append")]
    StreamSeq,
}
