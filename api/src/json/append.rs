//! Appends in JSON. The body is converted to its protobuf form directly, without a value for each text, because it may
//! have hundreds of thousands of headers.

use std::borrow::Cow;
use std::fmt;

use prost::encoding::encode_varint;
use serde::de::{Deserializer, Error, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};

use super::{BadJson, Format, halves, parse, read};
use crate::batch::{AppendBatch, AppendError};
use crate::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX};
use crate::position::StreamPosition;
use crate::proto;
use crate::record::metered_bytes;
use crate::wire::bytes_field_len;

/// The batch in a JSON body, with the same checks as for a protobuf one. Bad base64 is invalid.
///
/// Half of a character, which remains where text was cut between two UTF-16 units, becomes U+FFFD in records. In a
/// fencing token it is refused: two tokens that become the same would not fence each other.
pub fn parse_append(body: &[u8], format: Format) -> Result<AppendBatch, AppendError> {
    let error = match read::<AppendInput<'_>>(body) {
        Ok(input) => return input.into_batch(format),
        Err(error) => error,
    };
    let whole = halves::replaced(body).ok_or(error)?;
    parse::<Conditions>(body)?;
    read::<AppendInput<'_>>(&whole)?.into_batch(format)
}

impl From<BadJson> for AppendError {
    fn from(error: BadJson) -> Self {
        Self::BadJson(error.to_string())
    }
}

#[derive(Deserialize)]
struct AppendInput<'a> {
    /// One more than a batch may have at most: whatever else was sent was checked and dropped.
    #[serde(borrow, deserialize_with = "bounded_records")]
    records: Vec<AppendRecord<'a>>,
    match_seq_num: Option<u64>,
    fencing_token: Option<String>,
}

/// What is not text of records.
#[derive(Deserialize)]
struct Conditions {
    #[serde(rename = "fencing_token")]
    _fencing_token: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AppendRecord<'a> {
    timestamp: Option<u64>,
    headers: Headers,
    #[serde(borrow)]
    body: Text<'a>,
}

impl AppendInput<'_> {
    fn into_batch(self, format: Format) -> Result<AppendBatch, AppendError> {
        let conditions = proto::AppendInput {
            records: Vec::new(),
            match_seq_num: self.match_seq_num,
            fencing_token: self.fencing_token,
        };
        let mut input = prost::Message::encode_to_vec(&conditions);
        let expected: usize = self.records.iter().map(|item| item.len_hint(format)).sum();
        input.reserve_exact(expected.min(BATCH_METERED_BYTES_MAX));
        let mut record = Vec::new();
        let mut metered = 0;
        for item in &self.records {
            record.clear();
            record.reserve(item.len_hint(format).min(BATCH_METERED_BYTES_MAX));
            metered += item.write(format, &mut record)?;
            input.push(field::RECORDS);
            encode_varint(record.len() as u64, &mut input);
            input.extend_from_slice(&record);
            if metered > BATCH_METERED_BYTES_MAX {
                // It is refused for what is there already.
                break;
            }
        }
        AppendBatch::decode(input.into())
    }
}

/// Keys of the length-delimited fields.
mod field {
    pub const RECORDS: u8 = 0x0a;
    pub const HEADERS: u8 = 0x12;
    pub const BODY: u8 = 0x1a;
    pub const NAME: u8 = 0x0a;
    pub const VALUE: u8 = 0x12;
}

impl AppendRecord<'_> {
    /// About the length of its protobuf form, with keys, lengths and a timestamp. It only sizes buffers.
    fn len_hint(&self, format: Format) -> usize {
        let text = self.headers.text.len() + self.body.0.len();
        let bytes = match format {
            Format::Raw => text,
            Format::Base64 => text / 4 * 3,
        };
        16 + 6 * self.headers.lens.len() + bytes
    }

    /// Appends the fields of a `proto::AppendRecord`; answers what they are metered as.
    fn write(&self, format: Format, out: &mut Vec<u8>) -> Result<usize, AppendError> {
        if let Some(timestamp) = &self.timestamp {
            prost::encoding::uint64::encode(1, timestamp, out);
        }
        let mut header_bytes = 0;
        for (name, value) in self.headers.iter() {
            let (name, value) = (format.decode(name)?, format.decode(value)?);
            header_bytes += name.len() + value.len();
            out.push(field::HEADERS);
            encode_varint(
                (bytes_field_len(name.len()) + bytes_field_len(value.len())) as u64,
                out,
            );
            write_bytes(field::NAME, &name, out);
            write_bytes(field::VALUE, &value, out);
        }
        let body = format.decode(&self.body.0)?;
        write_bytes(field::BODY, &body, out);
        Ok(metered_bytes(self.headers.lens.len(), header_bytes, body.len()))
    }
}

/// As the generated encoder has it: nothing for nothing.
fn write_bytes(key: u8, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        out.push(key);
        encode_varint(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    }
}

/// Text that is copied only if it has escapes.
#[derive(Default)]
struct Text<'a>(Cow<'a, str>);

impl<'de: 'a, 'a> Deserialize<'de> for Text<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Borrowing;

        impl<'de> Visitor<'de> for Borrowing {
            type Value = Text<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }

            fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Text<'de>, E> {
                Ok(Text(text.into()))
            }

            fn visit_str<E>(self, text: &str) -> Result<Text<'de>, E> {
                Ok(Text(text.to_owned().into()))
            }
        }

        deserializer.deserialize_str(Borrowing)
    }
}

/// Names and values of a record's headers, all in one text.
#[derive(Default)]
struct Headers {
    text: String,
    /// Of each name, and of the value behind it.
    lens: Vec<(u32, u32)>,
}

impl Headers {
    fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut rest = &self.text[..];
        let mut next = move |len: u32| {
            let (next, behind) = rest.split_at(len as usize);
            rest = behind;
            next
        };
        self.lens
            .iter()
            .map(move |(name, value)| (next(*name), next(*value)))
    }
}

impl<'de> Deserialize<'de> for Headers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Pairs;

        impl<'de> Visitor<'de> for Pairs {
            type Value = Headers;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an array of headers, each a [name, value] array")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Headers, A::Error> {
                let mut headers = Headers::default();
                while let Some((name, value)) = items.next_element::<(Text<'de>, Text<'de>)>()? {
                    let mut add = |text: &str| {
                        headers.text.push_str(text);
                        u32::try_from(text.len())
                            .map_err(|_| A::Error::custom("a header must be smaller than 4 GiB"))
                    };
                    let lens = (add(&name.0)?, add(&value.0)?);
                    headers.lens.push(lens);
                }
                Ok(headers)
            }
        }

        deserializer.deserialize_seq(Pairs)
    }
}

fn bounded_records<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<AppendRecord<'de>>, D::Error> {
    struct Records;

    impl<'de> Visitor<'de> for Records {
        type Value = Vec<AppendRecord<'de>>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an array of records")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
            let mut records = Vec::new();
            while let Some(record) = items.next_element()? {
                if records.len() <= BATCH_RECORDS_MAX {
                    records.push(record);
                }
            }
            Ok(records)
        }
    }

    deserializer.deserialize_seq(Records)
}

/// The reply to an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendAck {
    /// Position of the first record.
    pub start: StreamPosition,
    /// The sequence number after the last record, with the timestamp of the last record.
    pub end: StreamPosition,
    /// The tail of the stream. It is later than `end` if others append, too.
    pub tail: StreamPosition,
}

impl From<AppendAck> for proto::AppendAck {
    fn from(ack: AppendAck) -> Self {
        Self {
            start: Some(ack.start.into()),
            end: Some(ack.end.into()),
            tail: Some(ack.tail.into()),
        }
    }
}

impl From<proto::AppendAck> for AppendAck {
    /// A position that is missing is `{0, 0}`, whose encoding it is.
    fn from(ack: proto::AppendAck) -> Self {
        let position = |p: Option<proto::StreamPosition>| p.unwrap_or_default().into();
        Self {
            start: position(ack.start),
            end: position(ack.end),
            tail: position(ack.tail),
        }
    }
}
