//! Turns the body of a request into records: one for each JSON message, or pieces of the largest record size.

use std::fmt;

use bytes::Bytes;
use prost::encoding::message;
use serde::Deserializer as _;
use serde::de::{Error as _, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::{Conditions, ContentType};
use crate::batch::{AppendBatch, AppendError, Form};
use crate::command::close_record;
use crate::limits::BATCH_METERED_BYTES_MAX;
use crate::record::{AppendRecord, metered_bytes};

pub const BODY_BYTES_MAX: usize = 4 << 20;
/// JSON messages in one request.
pub const MESSAGES_MAX: usize = 200_000;
const RECORD_BYTES_MAX: usize = BATCH_METERED_BYTES_MAX - metered_bytes(0, 0, 0);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBody {
    #[error("the body is not valid JSON: {0}")]
    Json(String),
    #[error("a JSON message must be at most {RECORD_BYTES_MAX} bytes (got {0})")]
    MessageTooLarge(usize),
    #[error("a request must have at most {MESSAGES_MAX} JSON messages")]
    TooManyMessages,
    #[error("the request body exceeds the limit of {BODY_BYTES_MAX} bytes")]
    TooLarge,
}

/// The records of `body`, followed by a `close` command if `closes`. `None` if that is no record at all.
pub fn parse_body(
    body: &Bytes,
    content_type: &ContentType,
    closes: bool,
    conditions: Conditions,
) -> Result<Option<AppendBatch>, InvalidBody> {
    if body.len() > BODY_BYTES_MAX {
        return Err(InvalidBody::TooLarge);
    }
    let mut records = Records {
        body,
        encoded: Vec::with_capacity(body.len() + 32),
        count: 0,
        exceeded: None,
    };
    if content_type.is_json() && !body.is_empty() {
        records.push_messages()?;
    } else {
        records.push_pieces(content_type.is_text())?;
    }
    let mut encoded = records.encoded;
    if closes {
        message::encode(1, &close_record(), &mut encoded);
    }
    if encoded.is_empty() {
        return Ok(None);
    }
    encoded.shrink_to_fit();
    let batch = AppendBatch::decode_durable(Form::Clear, encoded.into(), conditions);
    Ok(Some(batch.expect("its limits were checked above")))
}

/// Checks that every data record of an unencrypted batch is one JSON value.
pub fn require_json(batch: &AppendBatch) -> Result<(), AppendError> {
    for index in (0..batch.len()).filter(|index| !batch.is_command(*index)) {
        if let Err(error) = serde_json::from_slice::<&RawValue>(batch.body(index)) {
            return Err(AppendError::Invalid(format!(
                "the stream's type is application/json, but the body of record {index} is not one JSON value: {error}"
            )));
        }
    }
    Ok(())
}

struct Records<'a> {
    body: &'a Bytes,
    /// A protobuf `AppendInput`.
    encoded: Vec<u8>,
    count: usize,
    /// The limit that stopped the JSON parser.
    exceeded: Option<InvalidBody>,
}

impl Records<'_> {
    fn push(&mut self, part: &[u8]) -> Result<(), InvalidBody> {
        if part.len() > RECORD_BYTES_MAX {
            return Err(InvalidBody::MessageTooLarge(part.len()));
        }
        if self.count == MESSAGES_MAX {
            return Err(InvalidBody::TooManyMessages);
        }
        let record = AppendRecord {
            body: self.body.slice_ref(part),
            ..AppendRecord::default()
        };
        message::encode(1, &record, &mut self.encoded);
        self.count += 1;
        Ok(())
    }

    fn push_messages(&mut self) -> Result<(), InvalidBody> {
        let invalid = |error: serde_json::Error| InvalidBody::Json(error.to_string());
        let body = self.body;
        if !body.trim_ascii_start().starts_with(b"[") {
            let value: &RawValue = serde_json::from_slice(body).map_err(invalid)?;
            return self.push(value.get().as_bytes());
        }
        let mut parser = serde_json::Deserializer::from_slice(body);
        let parsed = parser.deserialize_seq(&mut *self).and_then(|()| parser.end());
        parsed.map_err(|error| self.exceeded.take().unwrap_or_else(|| invalid(error)))
    }

    /// Text is cut between characters, because each record may become an event of its own.
    fn push_pieces(&mut self, is_text: bool) -> Result<(), InvalidBody> {
        let mut rest: &[u8] = self.body;
        while !rest.is_empty() {
            let mut len = rest.len().min(RECORD_BYTES_MAX);
            if is_text && len < rest.len() {
                let is_boundary = |at: &usize| rest[*at] & 0xc0 != 0x80 && rest[at - 1..=*at] != *b"\r\n";
                len = (len - 3..=len).rfind(is_boundary).unwrap_or(len);
            }
            self.push(&rest[..len])?;
            rest = &rest[len..];
        }
        Ok(())
    }
}

impl<'de> Visitor<'de> for &mut Records<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of messages")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut messages: A) -> Result<(), A::Error> {
        while let Some(value) = messages.next_element::<&RawValue>()? {
            if let Err(limit) = self.push(value.get().as_bytes()) {
                return Err(A::Error::custom(self.exceeded.insert(limit)));
            }
        }
        Ok(())
    }
}
