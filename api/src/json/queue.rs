//! Queues: the requests and responses with which workers share the streams under a prefix.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::id::StreamId;
use crate::limits::{ALARM_AHEAD_MAX, ALARM_AHEAD_MIN, QUEUE_ATTEMPTS_DEFAULT, QUEUE_SUFFIX_LEN_MAX};
use crate::name::StreamName;
use crate::position::{SeqNum, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a queue: an object with a `prefix`")]
pub struct QueueSpec {
    pub prefix: String,
    /// Only names that also end with this are delivered.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub suffix: String,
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
        if self.suffix.len() > QUEUE_SUFFIX_LEN_MAX {
            let len = self.suffix.len();
            return Err(format!(
                "a queue's suffix must be at most {QUEUE_SUFFIX_LEN_MAX} bytes (got {len})"
            ));
        }
        Self::check_max_attempts(self.max_attempts)
    }

    pub fn check_max_attempts(max_attempts: u32) -> Result<(), String> {
        match max_attempts {
            0 => Err("a queue's max_attempts must be at least 1 (got 0)".into()),
            _ => Ok(()),
        }
    }
}

/// The member `queue` of `PATCH /streams/{queue}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "an object with `max_attempts`, which is all that a queue can change"
)]
pub struct QueueReconfiguration {
    pub max_attempts: u32,
}

/// The time at which a requested alarm is stored.
pub fn alarm_time(requested: Timestamp, now: Timestamp) -> Result<Timestamp, String> {
    const IN_MILLISECONDS_MIN: Timestamp = 1_000_000_000_000;
    if requested < IN_MILLISECONDS_MIN {
        return Err(format!(
            "alarm_at must be in milliseconds since 1970, not seconds or a duration (got {requested})"
        ));
    }
    if requested > now.saturating_add(ALARM_AHEAD_MAX.as_millis() as u64) {
        return Err(format!(
            "alarm_at must be at most 366 days ahead (got {requested}; it is now {now})"
        ));
    }
    Ok(requested.max(now + ALARM_AHEAD_MIN.as_millis() as u64))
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
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
pub struct ClaimRequest {
    /// In seconds.
    pub wait: Option<u32>,
    pub lease_secs: Option<u32>,
    pub count: Option<u32>,
    /// A label for the queue's list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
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
    /// The cluster's time at the claim. `None` below cluster version 7.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub now: Option<Timestamp>,
    /// The stream's alarm. If it is at or before `now`, acknowledging this job consumes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alarm_at: Option<Timestamp>,
}

impl Claimed {
    pub fn has_due_alarm(&self) -> bool {
        self.alarm_at.zip(self.now).is_some_and(|(at, now)| at <= now)
    }
}

/// `POST /streams/{queue}/ack`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `lease` and `next`")]
pub struct AckRequest {
    pub lease: Lease,
    pub next: SeqNum,
    /// Asks for a job at this time, unless the stream has an earlier alarm.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alarm_at: Option<Timestamp>,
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
    /// Replaces the delay before the next attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_secs: Option<u32>,
}

/// `POST /streams/{queue}/seek`
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `streams`")]
pub struct SeekRequest {
    pub streams: Vec<SeekTarget>,
    /// Only with exactly one stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expected: Option<ExpectedPosition>,
    /// Ends leases instead of refusing their streams.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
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
    /// As in [`AckRequest`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alarm_at: Option<Timestamp>,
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
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListQueuedResponse {
    pub counts: QueueCounts,
    /// Records that were removed before they were handled, since the queue's creation.
    #[serde(default)]
    pub skipped: u64,
    /// How long the oldest work has waited for a worker; 0 if none waits.
    #[serde(default)]
    pub oldest_wait_secs: u64,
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
    /// The label of the latest lease since the last progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    /// The start of the state, if it is known and the stream is not idle.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// The end of a lease or delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alarm_at: Option<Timestamp>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::name::FencingToken;

    #[test]
    fn an_alarm_is_in_milliseconds_and_from_a_second_to_a_year_ahead() {
        const NOW: u64 = 1_800_000_000_000;
        const LAST: u64 = NOW + 366 * 86_400_000;
        for (requested, stored) in [(NOW - 5000, NOW + 1000), (NOW + 1001, NOW + 1001), (LAST, LAST)] {
            assert_eq!(alarm_time(requested, NOW), Ok(stored));
        }
        for (requested, cause) in [
            (NOW / 1000, "milliseconds"),
            (LAST + 1, "366 days"),
            (u64::MAX, "366 days"),
        ] {
            assert!(alarm_time(requested, NOW).unwrap_err().contains(cause));
        }
    }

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
