//! An append: checked once when it arrives, and then carried as the client's own bytes.
//!
//! Decoding is one pass over the wire format, which notes where the parts of each record are. Numbering a record copies
//! its headers and its body once, behind a few varints; nothing is parsed again. Input that a canonical encoder would
//! not have written is accepted and rewritten first, so that stored records are always canonical.
//!
//! Batches for encrypted streams come here twice: as the client sent them, and [encrypted](AppendBatch::encrypted).
//!
//! Not checked here: everything that depends on the stream, such as conditions, timestamps and fencing token.

mod encrypt;
mod join;
mod parser;

use bytes::{BufMut, Bytes};
use prost::Message;

use self::parser::{Limits, Parsed, Parser};
use crate::command::{Command, InvalidCommand};
use crate::durable::Conditions;
use crate::error::ErrorCode;
use crate::limits::AES_GCM_SEQ_NUM_MAX;
use crate::name::FencingToken;
use crate::proto;
use crate::wire::{self, Prefix, Reader, RecordFields, WireError, bytes_field_len, varint_len};

/// The longest encoding of `ReadBatch.tail`.
pub(crate) const TAIL_FIELD_LEN_MAX: usize = 2 + 2 * (1 + 10);

const SEQ_NUM_KEY: u8 = 0x08;
const TIMESTAMP_KEY: u8 = 0x10;
const HEADER_KEY: u8 = 0x1a;
const BODY_KEY: u8 = 0x22;
const RECORDS_KEY: u8 = 0x0a;

/// Why an append was refused. Nothing was applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The bytes are not an `AppendInput`.
    #[error("{0}")]
    BadProto(String),
    /// They are not the JSON of one.
    #[error("{0}")]
    BadJson(String),
    /// They are an `AppendInput`, but no stream accepts it.
    #[error("{0}")]
    Invalid(String),
}

impl AppendError {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::BadProto(_) => ErrorCode::BadProto,
            Self::BadJson(_) => ErrorCode::BadJson,
            Self::Invalid(_) => ErrorCode::Invalid,
        }
    }
}

impl From<WireError> for AppendError {
    fn from(error: WireError) -> Self {
        Self::BadProto(format!("invalid AppendInput: {}", error.0))
    }
}

impl From<InvalidCommand> for AppendError {
    fn from(error: InvalidCommand) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// How the records of a batch are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// As clients send and get them.
    Clear,
    /// As encrypted streams store them: see [`crate::encrypted`]. Only nodes send such batches, and only to each other.
    Encrypted,
}

/// A valid append: 1 to 1000 records, at most 1 MiB metered, every command well-formed. It keeps its input buffer
/// alive. An append of the Durable Streams protocol may be larger, and then has several [parts](Self::parts).
#[derive(Debug, Clone)]
pub struct AppendBatch {
    input: Bytes,
    form: Form,
    records: Vec<RecordSpan>,
    commands: Vec<(usize, Command)>,
    metered_bytes: u32,
    encoded_len_max: u32,
    match_seq_num: Option<u64>,
    fencing_token: Option<FencingToken>,
    /// The index of the last record that is encrypted with AES-256-GCM.
    last_with_gcm: Option<u32>,
    by_importer: bool,
    /// Further appends that were [joined](Self::join) to the first.
    joined: u16,
    key_check: Option<u64>,
    /// The last record is a `close` command, which is not among `commands`.
    closes: bool,
    durable: Option<Box<Durable>>,
}

/// What only an append of the Durable Streams protocol has.
#[derive(Debug, Clone)]
struct Durable {
    conditions: Conditions,
    /// All parts but the last.
    full_parts: Vec<Part>,
}

/// Adjacent records of a batch that are within S2's limits on a batch, and so fit one frame.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Part {
    pub records: std::ops::Range<usize>,
    pub metered_bytes: usize,
    /// As [`AppendBatch::encoded_len_max`].
    pub encoded_len_max: usize,
}

/// Where a record's parts are in the input. The header fields are adjacent and canonical.
#[derive(Debug, Clone, Copy)]
struct RecordSpan {
    timestamp: Option<u64>,
    headers_start: u32,
    headers_len: u32,
    body_start: u32,
    body_len: u32,
}

impl AppendBatch {
    /// Parses and checks a protobuf `AppendInput`.
    ///
    /// Fields may come in any order, the last of a repeated scalar counts, unknown fields are passed over.
    /// Bytes that do not decode are [`AppendError::BadProto`] even where they also break a limit. Allocates for
    /// at most 1000 records whatever the input.
    pub fn decode(input: Bytes) -> Result<Self, AppendError> {
        Self::decode_as(Form::Clear, input)
    }

    /// The same for an input whose records are written in this form.
    pub fn decode_as(form: Form, input: Bytes) -> Result<Self, AppendError> {
        /// More than the conditions of an input take.
        const PADDING_MAX: usize = 128;
        let input = match Parser::parse(&input, form, Limits::S2)? {
            Parsed::Canonical(parser) => match parser.finish(input, None)? {
                // Unknown or repeated fields would stay in memory that no budget counts.
                padded if padded.input.len() > padded.encoded_len_max() + PADDING_MAX => padded.input,
                batch => return Ok(batch),
            },
            Parsed::Rewrite => input,
        };
        let decoded = proto::AppendInput::decode(input).map_err(|e| AppendError::BadProto(e.to_string()))?;
        Self::encode(form, &decoded)
    }

    /// The same for an append of the Durable Streams protocol, whose input a node has encoded.
    pub fn decode_durable(form: Form, input: Bytes, conditions: Conditions) -> Result<Self, AppendError> {
        match Parser::parse(&input, form, Limits::DURABLE)? {
            Parsed::Canonical(batch) => batch.finish(input, Some(conditions)),
            Parsed::Rewrite => Err(WireError("headers are not canonical").into()),
        }
    }

    /// Set for an append of the Durable Streams protocol. They are not part of its [input](Self::input).
    pub fn conditions(&self) -> Option<&Conditions> {
        self.durable.as_ref().map(|durable| &durable.conditions)
    }

    /// All records in order, in at least one part.
    pub fn parts(&self) -> impl Iterator<Item = Part> + '_ {
        let full = self
            .durable
            .as_ref()
            .map_or(&[][..], |durable| &durable.full_parts);
        let mut last = Part {
            records: 0..self.len(),
            metered_bytes: self.metered_bytes(),
            encoded_len_max: self.encoded_len_max(),
        };
        for part in full {
            last.records.start = part.records.end;
            last.metered_bytes -= part.metered_bytes;
            last.encoded_len_max -= part.encoded_len_max;
        }
        full.iter().cloned().chain([last])
    }

    /// The same checks for an input that is decoded already.
    pub fn from_proto(input: proto::AppendInput) -> Result<Self, AppendError> {
        Self::encode(Form::Clear, &input)
    }

    fn encode(form: Form, input: &proto::AppendInput) -> Result<Self, AppendError> {
        let input = Bytes::from(input.encode_to_vec());
        match Parser::parse(&input, form, Limits::S2)? {
            Parsed::Canonical(batch) => batch.finish(input, None),
            Parsed::Rewrite => unreachable!("the generated encoder is canonical"),
        }
    }

    /// Sets the [check value](crate::encrypted) of the key that encrypted it, for a stream that checks keys.
    pub fn with_key_check(self, key_check: Option<u64>) -> Self {
        Self { key_check, ..self }
    }

    /// See [`with_key_check`](Self::with_key_check). It is not part of its [input](Self::input).
    pub fn key_check(&self) -> Option<u64> {
        self.key_check
    }

    /// How its records are written.
    pub fn form(&self) -> Form {
        self.form
    }

    /// The same batch, from the importer of its stream or from anybody else. This is not part of its
    /// [input](Self::input): a batch that was just decoded or encrypted is from anybody.
    pub fn with_importer(self, by_importer: bool) -> Self {
        Self { by_importer, ..self }
    }

    /// Whether it comes from the importer of its stream.
    pub fn is_by_importer(&self) -> bool {
        self.by_importer
    }

    /// The protobuf `AppendInput` that decodes to this batch, in its [form](Self::form).
    pub fn input(&self) -> &Bytes {
        &self.input
    }

    /// Number of records, at least 1.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Never true: an empty append is invalid.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Sum over all records, before encryption.
    pub fn metered_bytes(&self) -> usize {
        self.metered_bytes as usize
    }

    /// Condition on the sequence number of the first record; `None` does not check, 0 is a value.
    pub fn match_seq_num(&self) -> Option<u64> {
        self.match_seq_num
    }

    /// Condition on the token in force before this batch; `None` does not check, empty is a value.
    pub fn fencing_token(&self) -> Option<&FencingToken> {
        self.fencing_token.as_ref()
    }

    /// The fences and trims among the records, each with its record's index, in order.
    pub fn commands(&self) -> &[(usize, Command)] {
        &self.commands
    }

    /// Whether every record is a command.
    pub fn has_only_commands(&self) -> bool {
        self.commands.len() + usize::from(self.closes) == self.records.len()
    }

    pub fn has_commands(&self) -> bool {
        self.closes || !self.commands.is_empty()
    }

    /// Whether its last record is a `close` command.
    pub fn closes(&self) -> bool {
        self.closes
    }

    pub fn is_command(&self, index: usize) -> bool {
        (self.closes && index + 1 == self.len())
            || self.commands.binary_search_by_key(&index, |(at, _)| *at).is_ok()
    }

    pub(crate) fn body(&self, index: usize) -> &[u8] {
        &self.input[self.records[index].body()]
    }

    /// The timestamp that the client gave record `index`.
    pub fn timestamp(&self, index: usize) -> Option<u64> {
        self.records[index].timestamp
    }

    /// Whether its cipher allows for the sequence numbers from `first` on. AES-256-GCM has nonces of 96 bits: random
    /// ones would repeat too soon on a stream with more records.
    pub fn may_begin_at(&self, first: u64) -> bool {
        let last = self.last_with_gcm.map(|index| first.saturating_add(index.into()));
        last.is_none_or(|last| last <= AES_GCM_SEQ_NUM_MAX)
    }

    /// Each record's timestamp as the client gave it.
    pub fn timestamps(&self) -> impl ExactSizeIterator<Item = Option<u64>> + '_ {
        self.records.iter().map(|record| record.timestamp)
    }

    /// The record as a value that shares the batch's buffer; for streams that transform what they store.
    ///
    /// # Panics
    /// If `index` is not below [`len`](Self::len).
    pub fn record(&self, index: usize) -> proto::AppendRecord {
        let span = self.records[index];
        proto::AppendRecord {
            timestamp: span.timestamp,
            headers: self.headers(span),
            body: self.input.slice(span.body()),
        }
    }

    /// No less than the sum of what [`encode_record`](Self::encode_record) appends for every record, whatever the
    /// sequence numbers and timestamps.
    pub fn encoded_len_max(&self) -> usize {
        self.encoded_len_max as usize
    }

    /// Appends record `index` to `out` as one `records` field of a `ReadBatch`: key, length, and the canonical
    /// encoding of the `SequencedRecord`. Any number of these after each other is a `ReadBatch`.
    ///
    /// # Panics
    /// If `index` is not below [`len`](Self::len), or if `out` is of fixed size and full.
    #[inline]
    pub fn encode_record(&self, index: usize, seq_num: u64, timestamp: u64, out: &mut impl BufMut) {
        let span = &self.records[index];
        let mut prefix = Prefix::new();
        prefix.byte(RECORDS_KEY);
        prefix.varint(span.encoded_len(seq_num, timestamp) as u64);
        prefix.varint_field(SEQ_NUM_KEY, seq_num);
        prefix.varint_field(TIMESTAMP_KEY, timestamp);
        out.put_slice(prefix.as_slice());
        if span.headers_len != 0 {
            put_headers(&self.input[span.headers()], out);
        }
        if span.body_len != 0 {
            let mut prefix = Prefix::new();
            prefix.byte(BODY_KEY);
            prefix.varint(span.body_len.into());
            out.put_slice(prefix.as_slice());
            out.put_slice(&self.input[span.body()]);
        }
    }

    fn headers(&self, span: RecordSpan) -> Vec<proto::Header> {
        let mut headers = Vec::new();
        let mut reader = Reader::within(&self.input, span.headers());
        while !reader.is_empty() {
            let header = next_header(&mut reader);
            let (fields, _) = wire::header_fields(&self.input, header).expect(CHECKED);
            headers.push(proto::Header {
                name: self.input.slice(fields.name),
                value: self.input.slice(fields.value),
            });
        }
        headers
    }
}

const CHECKED: &str = "headers were read when the batch was decoded";

fn next_header(reader: &mut Reader<'_>) -> std::ops::Range<usize> {
    reader.key().expect(CHECKED);
    reader.bytes().expect(CHECKED)
}

/// Header fields keep their bytes; only their number differs between the two record messages.
fn put_headers(headers: &[u8], out: &mut impl BufMut) {
    let mut reader = Reader::new(headers);
    while !reader.is_empty() {
        let after_key = reader.position() + 1;
        let header = next_header(&mut reader);
        out.put_u8(HEADER_KEY);
        out.put_slice(&headers[after_key..header.end]);
    }
}

impl RecordSpan {
    fn new(record: &RecordFields) -> Self {
        let narrow = |n: usize| u32::try_from(n).expect("the input's length fits in 32 bits");
        Self {
            timestamp: record.timestamp,
            headers_start: narrow(record.headers.start),
            headers_len: narrow(record.headers.len()),
            body_start: narrow(record.body.start),
            body_len: narrow(record.body.len()),
        }
    }

    fn headers(&self) -> std::ops::Range<usize> {
        self.headers_start as usize..self.headers_start as usize + self.headers_len as usize
    }

    fn body(&self) -> std::ops::Range<usize> {
        self.body_start as usize..self.body_start as usize + self.body_len as usize
    }

    #[inline]
    fn encoded_len(&self, seq_num: u64, timestamp: u64) -> usize {
        wire::varint_field_len(seq_num)
            + wire::varint_field_len(timestamp)
            + self.headers_len as usize
            + bytes_field_len(self.body_len as usize)
    }

    /// Of the whole field, with the widest sequence number and timestamp.
    fn field_len_max(&self) -> usize {
        let len = self.encoded_len(u64::MAX, u64::MAX);
        1 + varint_len(len as u64) + len
    }
}

#[cfg(test)]
mod tests;
