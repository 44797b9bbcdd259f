//! Queues: the requests and responses with which workers share the streams under a prefix.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::id::StreamId;
use crate::limits::QUEUE_ATTEMPTS_DEFAULT;
use crate::name::StreamName;
use crate::position::SeqNum;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a queue: an object with a `prefix`")]
pub struct QueueSpec {
    pub prefix: String,
    /// A stream is parked after this many failures without progress.
    #[serde(default = "attempts_default")]
    pub max_attempts: u32,
}

fn attempts_default() -> u32 {
    QUEUE_ATTEMPTS_DEFAULT
}

impl QueueSpec {
    pub fn validate(&self) -> Result<(), String> {
        StreamName::check_prefix(&self.prefix).map_err(|error| format!("invalid queue prefix: {error}"))?;
        if self.max_attempts == 0 {
            return Err("a queue's max_attempts must be at least 1 (got 0)".into());
        }
        Ok(())
    }
}

/// The right to move one stream's position. Its text is short enough for a fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Lease {
    pub stream: StreamId,
    /// Random, so that no restore repeats a lease.
    pub nonce: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid lease: pass the `lease` of a claim unchanged")]
pub struct InvalidLease;

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = [&self.stream.to_bytes()[..], &self.nonce.to_be_bytes()].concat();
        f.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Lease {
    type Err = InvalidLease;

    fn from_str(text: &str) -> Result<Self, InvalidLease> {
        let mut bytes = [0; 24];
        if URL_SAFE_NO_PAD.decode_slice(text, &mut bytes) != Ok(bytes.len()) {
            return Err(InvalidLease);
        }
        Ok(Self {
            stream: StreamId::from_bytes(std::array::from_fn(|at| bytes[at])),
            nonce: u64::from_be_bytes(std::array::from_fn(|at| bytes[16 + at])),
        })
    }
}

impl TryFrom<String> for Lease {
    type Error = InvalidLease;

    fn try_from(text: String) -> Result<Self, InvalidLease> {
        text.parse()
    }
}

impl From<Lease> for String {
    fn from(lease: Lease) -> Self {
        lease.to_string()
    }
}

/// `POST /streams/{queue}/claim`; the body may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct ClaimRequest {
    /// In seconds.
    pub wait: Option<u32>,
    pub lease_secs: Option<u32>,
    pub count: Option<u32>,
    /// A larger job is left to another claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u32>,
    /// Is committed first. The claim then does not wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack: Option<AckRequest>,
}

/// The response to a claim, apart from its `records`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claimed {
    pub stream: StreamName,
    /// With the name and a sequence number, it identifies a record, also after a deletion or a restore.
    pub tag: String,
    /// The position that acknowledges this whole delivery.
    pub next: SeqNum,
    pub lease: Lease,
    /// From 1.
    pub attempt: u32,
    /// Records, other than commands, that were trimmed or had expired before their delivery.
    pub skipped: u64,
    /// The delivery includes the stream's close.
    pub closed: bool,
}

/// `POST /streams/{queue}/ack`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `lease` and `next`")]
pub struct AckRequest {
    pub lease: Lease,
    pub next: SeqNum,
}

/// `POST /streams/{queue}/extend`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a `lease`")]
pub struct ExtendRequest {
    pub lease: Lease,
    pub lease_secs: Option<u32>,
}

/// `POST /streams/{queue}/fail`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a `lease`")]
pub struct FailRequest {
    pub lease: Lease,
    pub error: Option<String>,
}

/// `POST /streams/{queue}/seek`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `streams`")]
pub struct SeekRequest {
    pub streams: Vec<SeekTarget>,
    /// Only with exactly one stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expected: Option<ExpectedPosition>,
}

/// The values of a [`QueuedStream`]. If they have changed, a seek fails with `position_changed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `tag` and `next`")]
pub struct ExpectedPosition {
    pub tag: String,
    pub next: SeqNum,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a `stream`")]
pub struct SeekTarget {
    pub stream: StreamName,
    /// `None` keeps the position.
    pub next: Option<SeqNum>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SeekResponse {
    /// The streams that are unchanged.
    pub refused: Vec<RefusedSeek>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedSeek {
    pub stream: StreamName,
    pub reason: SeekRefusal,
}

macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($variant:ident $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        pub enum $name { $(#[serde(rename = $text)] $variant),* }

        impl $name {
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text),* }
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                match text {
                    $($text => Ok(Self::$variant),)*
                    _ => Err(format!("expected one of {} (got {text:?})", [$($text),*].join(", "))),
                }
            }
        }
    };
}

words! {
    SeekRefusal {
        NotFound "not_found",
        Leased "leased",
        BeyondTail "beyond_tail",
    }
}

words! {
    /// The state of a stream in a queue.
    QueueStatus {
        Idle "idle",
        Ready "ready",
        Leased "leased",
        Delayed "delayed",
        Parked "parked",
    }
}

/// A page of `GET /streams/{queue}/watched`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListQueuedResponse {
    pub counts: QueueCounts,
    /// Records that were removed before they were handled, since the queue's creation.
    #[serde(default)]
    pub skipped: u64,
    pub streams: Vec<QueuedStream>,
    /// The `start_after` of the next page; `None` on the last one.
    pub next_start_after: Option<String>,
}

/// Streams by state. Idle ones are not counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct QueueCounts {
    pub ready: u64,
    pub leased: u64,
    pub delayed: u64,
    pub parked: u64,
}

impl QueueCounts {
    pub fn by_status(self) -> [(QueueStatus, u64); 4] {
        [
            (QueueStatus::Ready, self.ready),
            (QueueStatus::Leased, self.leased),
            (QueueStatus::Delayed, self.delayed),
            (QueueStatus::Parked, self.parked),
        ]
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuedStream {
    pub stream: StreamName,
    pub tag: String,
    /// The committed position.
    pub next: SeqNum,
    pub tail: SeqNum,
    pub state: QueueStatus,
    /// Failures since the last progress.
    pub attempts: u32,
    /// Of the last of them.
    pub error: Option<String>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::name::FencingToken;

    proptest! {
        #[test]
        fn a_lease_survives_its_text_and_fits_a_fencing_token(stream: u128, nonce: u64, cut in 0usize..32) {
            let lease = Lease { stream: StreamId(stream), nonce };
            let text = lease.to_string();
            prop_assert_eq!(text.parse(), Ok(lease));
            prop_assert!(FencingToken::new(&text).is_ok());
            prop_assert_eq!(text[..cut].parse::<Lease>(), Err(InvalidLease));
            prop_assert_eq!(format!("{text}{}", &text[cut..]).parse::<Lease>(), Err(InvalidLease));
        }
    }
}
