//! The stored form of a record in an encrypted stream.
//!
//! Sequence number and timestamp stay clear, and so do commands, as a whole. A data record has no headers there, and
//! this body:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 1 | version: 1 |
//! | 1 | 1 | cipher: 1 AEGIS-256, 2 AES-256-GCM |
//! | 2 | 4 | metered size of the record in clear, big-endian |
//! | 6 | 32 or 12 | nonce, for AEGIS-256 or AES-256-GCM |
//! | | 0 or more | ciphertext of the fields `headers` and `body` of the `SequencedRecord` in clear |
//! | | 16 | tag |
//!
//! - **Nonces** are random: sequence numbers are given out again after a crash.
//! - **Associated data**: the id of the stream (16 bytes, big-endian), then bytes 0 to 6 of the body.
//! - **Key**: HKDF-SHA256 of the client's key, without salt. Its info is `millrace record`, byte 1 of the body, and the
//!   id of the stream. So a key serves one stream, and a stream that is created again under an old name has another.
//! - **Check value**: the first 8 bytes, big-endian, of the same derivation with `key check` appended to the info. A
//!   stream stores it once, and refuses appends with another.
//!
//! Each record stands alone: frames of a stream without a check value may hold records under several keys. With the metered size in
//! clear, the limits of appends and reads are the same with and without a key. Versions and ciphers never get a second
//! meaning.

use std::ops::Range;

use bytes::{BufMut, BytesMut};

use crate::config::Cipher;
use crate::id::StreamId;
use crate::position::StreamPosition;
use crate::scan::{RecordScanner, ScanError};
use crate::wire::{Prefix, RecordFields, WireError, varint_field_len, varint_len};

const VERSION: u8 = 1;
/// Bytes before the nonce.
const HEAD_LEN: usize = 6;
pub const TAG_LEN: usize = 16;
/// What the info of a key begins with.
const KEY_LABEL: &[u8; 15] = b"millrace record";
/// What follows [`key_info`] in the info of a check value.
pub const KEY_CHECK_LABEL: &[u8] = b"key check";

/// The head of a stored body.
pub type Head = [u8; HEAD_LEN];

impl Cipher {
    /// Bytes of a nonce.
    pub const fn nonce_len(self) -> usize {
        match self {
            Self::Aegis256 => 32,
            Self::Aes256Gcm => 12,
        }
    }

    const fn number(self) -> u8 {
        match self {
            Self::Aegis256 => 1,
            Self::Aes256Gcm => 2,
        }
    }

    /// The bytes that a body has more than what is encrypted in it.
    pub(crate) const fn overhead(self) -> usize {
        HEAD_LEN + self.nonce_len() + TAG_LEN
    }
}

/// The info that a stream's key is derived with.
pub fn key_info(cipher: Cipher, stream: StreamId) -> [u8; KEY_LABEL.len() + 17] {
    let mut info = [0; KEY_LABEL.len() + 17];
    info[..KEY_LABEL.len()].copy_from_slice(KEY_LABEL);
    info[KEY_LABEL.len()] = cipher.number();
    info[KEY_LABEL.len() + 1..].copy_from_slice(&stream.0.to_be_bytes());
    info
}

/// The data that a record is authenticated with, besides its own.
pub fn associated_data(stream: StreamId, head: Head) -> [u8; 16 + HEAD_LEN] {
    let mut data = [0; 16 + HEAD_LEN];
    data[..16].copy_from_slice(&stream.0.to_be_bytes());
    data[16..].copy_from_slice(&head);
    data
}

pub(crate) fn head(cipher: Cipher, metered_bytes: u32) -> Head {
    let [a, b, c, d] = metered_bytes.to_be_bytes();
    [VERSION, cipher.number(), a, b, c, d]
}

/// A record that is to be encrypted where it stands.
#[derive(Debug)]
pub struct ToEncrypt<'a> {
    pub head: Head,
    /// To be filled at random. Its length is that of the cipher's nonces.
    pub nonce: &'a mut [u8],
    pub text: &'a mut [u8],
    /// To be filled.
    pub tag: &'a mut [u8],
}

/// A record that is to be decrypted where it stands.
#[derive(Debug)]
pub struct ToDecrypt<'a> {
    pub head: Head,
    pub nonce: &'a [u8],
    pub text: &'a mut [u8],
    pub tag: &'a [u8; TAG_LEN],
}

/// The parts of a stored body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EncryptedBody<'a> {
    pub(crate) cipher: Cipher,
    /// Of the record in clear.
    pub(crate) metered_bytes: usize,
    head: Head,
    nonce: &'a [u8],
    text: &'a [u8],
    tag: &'a [u8; TAG_LEN],
}

impl<'a> EncryptedBody<'a> {
    /// The body of a record that is no command.
    pub(crate) fn of_record(input: &'a [u8], record: &RecordFields) -> Result<Self, WireError> {
        match record.header_count {
            0 => Self::parse(&input[record.body.clone()]).ok_or(WireError("not an encrypted record")),
            _ => Err(WireError("an encrypted record must not have plaintext headers")),
        }
    }

    fn parse(body: &'a [u8]) -> Option<Self> {
        let (head, rest) = body.split_first_chunk::<HEAD_LEN>()?;
        let cipher = match head[..2] {
            [VERSION, 1] => Cipher::Aegis256,
            [VERSION, 2] => Cipher::Aes256Gcm,
            _ => return None,
        };
        let (nonce, rest) = rest.split_at_checked(cipher.nonce_len())?;
        let (text, tag) = rest.split_last_chunk::<TAG_LEN>()?;
        let metered_bytes = u32::from_be_bytes([head[2], head[3], head[4], head[5]]);
        Some(Self {
            cipher,
            metered_bytes: metered_bytes as usize,
            head: *head,
            nonce,
            text,
            tag,
        })
    }
}

/// A record as an encrypted stream stores it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredRecord<'a> {
    pub position: StreamPosition,
    /// Of the record in clear.
    pub metered_bytes: usize,
    content: Content<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Content<'a> {
    /// The whole field of a command.
    Clear(&'a [u8]),
    Encrypted(EncryptedBody<'a>),
}

impl StoredRecord<'_> {
    /// `None` if the record is a command.
    pub fn cipher(&self) -> Option<Cipher> {
        match self.content {
            Content::Clear(_) => None,
            Content::Encrypted(body) => Some(body.cipher),
        }
    }

    /// Bytes that [`put_clear`](Self::put_clear) appends.
    pub fn clear_len(&self) -> usize {
        match self.content {
            Content::Clear(field) => field.len(),
            Content::Encrypted(body) => {
                let len = self.record_len(&body);
                1 + varint_len(len as u64) + len
            }
        }
    }

    fn record_len(&self, body: &EncryptedBody<'_>) -> usize {
        let StreamPosition { seq_num, timestamp } = self.position;
        varint_field_len(seq_num) + varint_field_len(timestamp) + body.text.len()
    }

    /// Appends the record as a reader gets it, one `records` field of a `ReadBatch`. If `decrypt` says that it could not,
    /// nothing is appended, and the answer is `false`.
    #[must_use]
    pub fn put_clear(&self, out: &mut BytesMut, decrypt: impl FnOnce(ToDecrypt<'_>) -> bool) -> bool {
        let body = match self.content {
            Content::Clear(field) => {
                out.put_slice(field);
                return true;
            }
            Content::Encrypted(body) => body,
        };
        let begin = out.len();
        let mut prefix = Prefix::new();
        prefix.byte(0x0a);
        prefix.varint(self.record_len(&body) as u64);
        prefix.varint_field(0x08, self.position.seq_num);
        prefix.varint_field(0x10, self.position.timestamp);
        out.put_slice(prefix.as_slice());
        let text_at = out.len();
        out.put_slice(body.text);
        let decrypted = decrypt(ToDecrypt {
            head: body.head,
            nonce: body.nonce,
            text: &mut out[text_at..],
            tag: body.tag,
        });
        if !decrypted {
            out.truncate(begin);
        }
        decrypted
    }
}

/// Iterates over the records of an encrypted stream in their stored form; ends after the first error.
#[derive(Debug, Clone)]
pub struct StoredRecords<'a> {
    encoded: &'a [u8],
    scanner: RecordScanner<'a>,
}

impl<'a> StoredRecords<'a> {
    pub fn new(encoded: &'a [u8]) -> Self {
        Self {
            encoded,
            scanner: RecordScanner::new(encoded),
        }
    }
}

impl<'a> Iterator for StoredRecords<'a> {
    type Item = Result<StoredRecord<'a>, ScanError>;

    fn next(&mut self) -> Option<Self::Item> {
        let (span, fields) = match self.scanner.next_fields()? {
            Ok(found) => found,
            Err(error) => return Some(Err(error)),
        };
        let position = span.position();
        if fields.has_empty_name {
            let field: Range<usize> = span.start..span.end;
            return Some(Ok(StoredRecord {
                position,
                metered_bytes: span.metered_bytes,
                content: Content::Clear(&self.encoded[field]),
            }));
        }
        let encrypted = EncryptedBody::of_record(self.encoded, &fields).map(|body| StoredRecord {
            position,
            metered_bytes: body.metered_bytes,
            content: Content::Encrypted(body),
        });
        Some(encrypted.map_err(|WireError(reason)| {
            self.scanner = RecordScanner::new(&[]);
            ScanError::new(span.start, reason)
        }))
    }
}

#[cfg(test)]
mod tests;
