//! Parses an append: finds its records and checks every limit, in one pass.

use std::ops::Range;

use bytes::Bytes;

use super::{AppendBatch, AppendError, Durable, Form, Part, RecordSpan, TAIL_FIELD_LEN_MAX};
use crate::command::{CLOSE, Command};
use crate::config::Cipher;
use crate::durable::{BODY_BYTES_MAX, Conditions, MESSAGES_MAX};
use crate::encrypted::EncryptedBody;
use crate::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX, S2S_BODY_DECOMPRESSED_MAX};
use crate::name::FencingToken;
use crate::wire::{self, Reader, RecordFields, RecordKind, WireError};

#[derive(Clone, Copy)]
pub(super) struct Limits {
    records: usize,
    metered_bytes: usize,
}

impl Limits {
    pub const S2: Self = Self {
        records: BATCH_RECORDS_MAX,
        metered_bytes: BATCH_METERED_BYTES_MAX,
    };
    /// Enough for the largest body and a `close` command.
    pub const DURABLE: Self = Self {
        records: MESSAGES_MAX + 1,
        metered_bytes: 2 * BODY_BYTES_MAX,
    };
}

#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost every append an allocation"
)]
pub(super) enum Parsed {
    Canonical(Parser),
    /// Valid, but its headers are not canonical and cannot be copied.
    Rewrite,
}

/// The records found so far. After a broken limit it reads on without collecting more, because an error in the encoding
/// takes precedence.
pub(super) struct Parser {
    form: Form,
    limits: Limits,
    full_parts: Vec<Part>,
    last_part: Part,
    closes: bool,
    records: Vec<RecordSpan>,
    record_count: usize,
    commands: Vec<(usize, Command)>,
    metered_bytes: usize,
    encoded_len_max: usize,
    match_seq_num: Option<u64>,
    fencing_token: Option<Range<usize>>,
    last_with_gcm: Option<usize>,
    canonical: bool,
    invalid: Option<AppendError>,
}

impl Parser {
    pub(super) fn parse(input: &[u8], form: Form, limits: Limits) -> Result<Parsed, AppendError> {
        if u32::try_from(input.len()).is_err() {
            return Err(AppendError::BadProto(
                "AppendInput must be smaller than 4 GiB".into(),
            ));
        }
        let mut parser = Self {
            form,
            limits,
            full_parts: Vec::new(),
            last_part: Part::default(),
            closes: false,
            records: Vec::new(),
            record_count: 0,
            commands: Vec::new(),
            metered_bytes: 0,
            encoded_len_max: 0,
            match_seq_num: None,
            fencing_token: None,
            last_with_gcm: None,
            canonical: true,
            invalid: None,
        };
        let mut reader = Reader::new(input);
        while !reader.is_empty() {
            match reader.key()? {
                (1, wire) => {
                    let range = reader.expect_bytes(wire)?;
                    let record = wire::record_fields(input, range, RecordKind::Append)?;
                    parser.add(input, &record)?;
                }
                (2, wire) => parser.match_seq_num = Some(reader.expect_varint(wire)?),
                (3, wire) => {
                    let range = reader.expect_bytes(wire)?;
                    str::from_utf8(&input[range.clone()])
                        .map_err(|_| WireError("fencing token is not valid UTF-8"))?;
                    parser.fencing_token = Some(range);
                }
                (field, wire) => reader.skip(field, wire, wire::DEPTH_MAX)?,
            }
        }
        parser.check()
    }

    fn add(&mut self, input: &[u8], record: &RecordFields) -> Result<(), WireError> {
        let index = self.record_count;
        self.record_count += 1;
        let metered_bytes = self.metered_bytes_of(input, index, record)?;
        self.metered_bytes = self.metered_bytes.saturating_add(metered_bytes);
        if self.invalid.is_some() {
            return Ok(());
        }
        let span = RecordSpan::new(record);
        if let Err(error) = self.check_record(input, index, record, &span) {
            self.invalid = Some(error);
            return Ok(());
        }
        self.canonical &= record.headers_canonical;
        let encoded_len_max = span.field_len_max();
        self.encoded_len_max += encoded_len_max;
        self.records.push(span);
        let part = &mut self.last_part;
        if part.records.len() == BATCH_RECORDS_MAX
            || (index > 0 && part.metered_bytes + metered_bytes > BATCH_METERED_BYTES_MAX)
        {
            self.full_parts.push(std::mem::take(part));
            part.records.start = index;
        }
        part.records.end = index + 1;
        part.metered_bytes += metered_bytes;
        part.encoded_len_max += encoded_len_max;
        Ok(())
    }

    /// The metered size of a record in clear.
    fn metered_bytes_of(
        &mut self,
        input: &[u8],
        index: usize,
        record: &RecordFields,
    ) -> Result<usize, WireError> {
        if self.form == Form::Clear || record.has_empty_name {
            return Ok(record.metered_bytes());
        }
        let encrypted = EncryptedBody::of_record(input, record)?;
        if encrypted.cipher == Cipher::Aes256Gcm {
            self.last_with_gcm = Some(index);
        }
        Ok(encrypted.metered_bytes)
    }

    fn check_record(
        &mut self,
        input: &[u8],
        index: usize,
        record: &RecordFields,
        span: &RecordSpan,
    ) -> Result<(), AppendError> {
        let Limits {
            records,
            metered_bytes,
        } = self.limits;
        if self.closes {
            return Err(AppendError::Invalid(
                "a close command must be the last record of its batch".into(),
            ));
        }
        if index >= records {
            return Err(AppendError::Invalid(format!(
                "a batch must have at most {records} records"
            )));
        }
        if self.metered_bytes > metered_bytes {
            return Err(AppendError::Invalid(format!(
                "a batch must have at most {metered_bytes} metered bytes"
            )));
        }
        // Only reached by a record that consists of headers of a byte or two. An encrypted one was judged in clear, which
        // is how it leaves in a frame.
        if self.form == Form::Clear
            && record.headers_canonical
            && span.field_len_max() + TAIL_FIELD_LEN_MAX > S2S_BODY_DECOMPRESSED_MAX
        {
            return Err(AppendError::Invalid(
                "a record has too many headers to fit in one frame".into(),
            ));
        }
        if record.has_empty_name {
            let command = match record.header_count {
                1 if input[record.first_header.value.clone()] == *CLOSE => {
                    if !record.body.is_empty() {
                        return Err(AppendError::Invalid(
                            "the body of a close command must be empty".into(),
                        ));
                    }
                    self.closes = true;
                    return Ok(());
                }
                1 => Command::parse(
                    &input[record.first_header.value.clone()],
                    &input[record.body.clone()],
                )?,
                _ => return Err(Command::not_alone().into()),
            };
            self.commands.push((index, command));
        }
        Ok(())
    }

    fn check(self) -> Result<Parsed, AppendError> {
        if self.record_count == 0 {
            return Err(AppendError::Invalid(
                "a batch must have at least one record".into(),
            ));
        }
        if let Some(error) = self.invalid {
            return Err(error);
        }
        if self.canonical {
            Ok(Parsed::Canonical(self))
        } else {
            Ok(Parsed::Rewrite)
        }
    }

    /// The batch in `input`, which must be the bytes that were parsed.
    pub(super) fn finish(
        mut self,
        input: Bytes,
        conditions: Option<Conditions>,
    ) -> Result<AppendBatch, AppendError> {
        let fencing_token = match self.fencing_token {
            None => None,
            Some(range) => {
                let text = str::from_utf8(&input[range]).expect("checked where it was read");
                Some(FencingToken::new(text).map_err(|error| AppendError::Invalid(error.to_string()))?)
            }
        };
        if conditions.is_some() {
            self.records.shrink_to_fit();
        }
        let narrow = |bytes: usize| u32::try_from(bytes).expect("a valid batch has a few MiB at most");
        Ok(AppendBatch {
            input,
            form: self.form,
            records: self.records,
            commands: self.commands,
            metered_bytes: narrow(self.metered_bytes),
            encoded_len_max: narrow(self.encoded_len_max),
            match_seq_num: self.match_seq_num,
            fencing_token,
            last_with_gcm: self.last_with_gcm.map(narrow),
            by_importer: false,
            joined: 0,
            key_check: None,
            closes: self.closes,
            durable: conditions.map(|conditions| {
                Box::new(Durable {
                    conditions,
                    full_parts: self.full_parts,
                })
            }),
        })
    }
}
