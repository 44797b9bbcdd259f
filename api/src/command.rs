//! Command records: what a client tells the stream itself, in line with its data.
//!
//! A command is a record with exactly one header. The name of the header is empty, its value names the operation. It
//! has a sequence number, is metered and is read back like any other record, and is never encrypted.

use bytes::Bytes;

use crate::limits::FENCING_TOKEN_LEN_MAX;
use crate::name::FencingToken;
use crate::position::SeqNum;
use crate::proto;

const FENCE: &[u8] = b"fence";
const TRIM: &[u8] = b"trim";
pub(crate) const CLOSE: &[u8] = b"close";

/// A fence or trim, stored in the stream as a command record.
///
/// A command record has exactly one header, whose name is empty and whose value is the operation. It gets a sequence
/// number and is read like any other record.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Command {
    /// Sets the fencing token, so that later appends with a different token fail. An empty token removes the fence.
    Fence(FencingToken),
    /// Marks the records before this sequence number for deletion. Records after the command are never affected.
    Trim(SeqNum),
}

/// A record that begins like a command and is none. The text is for the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid command record: {0}")]
pub struct InvalidCommand(String);

impl Command {
    /// Parses a record's headers and body as a command. Returns `None` for a data record.
    ///
    /// # Errors
    /// Fails if a header with an empty name is not the only header, or if [`parse`](Self::parse) fails, as it does for
    /// `close`.
    pub fn of<'a>(
        headers: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
        body: &[u8],
    ) -> Result<Option<Self>, InvalidCommand> {
        let mut operation = None;
        let mut count = 0usize;
        for (name, value) in headers {
            count += 1;
            if name.is_empty() {
                operation = Some(value);
            }
        }
        match operation {
            None => Ok(None),
            Some(operation) if count == 1 => Self::parse(operation, body).map(Some),
            Some(_) => Err(Self::not_alone()),
        }
    }

    /// Parses a command from its header value, which must be `fence` or `trim`, and its body.
    ///
    /// The body of a fence is a UTF-8 token of up to 36 bytes. That of a trim is a big-endian 64-bit sequence number.
    pub fn parse(operation: &[u8], body: &[u8]) -> Result<Self, InvalidCommand> {
        match operation {
            FENCE => Self::parse_fence(body),
            TRIM => match body.try_into() {
                Ok(seq_num) => Ok(Self::Trim(u64::from_be_bytes(seq_num))),
                Err(_) => Err(InvalidCommand(format!(
                    "the body of a trim command must be 8 bytes (got {})",
                    body.len()
                ))),
            },
            _ => Err(InvalidCommand("unknown operation".into())),
        }
    }

    pub(crate) fn not_alone() -> InvalidCommand {
        InvalidCommand("a header with an empty name must be the record's only header".into())
    }

    fn parse_fence(body: &[u8]) -> Result<Self, InvalidCommand> {
        if body.len() > FENCING_TOKEN_LEN_MAX {
            return Err(InvalidCommand(format!(
                "a fencing token must be at most {FENCING_TOKEN_LEN_MAX} bytes (got {})",
                body.len()
            )));
        }
        let token =
            str::from_utf8(body).map_err(|_| InvalidCommand("fencing token is not valid UTF-8".into()))?;
        let token = FencingToken::new(token).map_err(|error| InvalidCommand(error.to_string()))?;
        Ok(Self::Fence(token))
    }

    /// Encodes the command as a record without a timestamp.
    pub fn to_record(&self) -> proto::AppendRecord {
        let (operation, body) = match self {
            Self::Fence(token) => (FENCE, Bytes::copy_from_slice(token.as_bytes())),
            Self::Trim(seq_num) => (TRIM, Bytes::copy_from_slice(&seq_num.to_be_bytes())),
        };
        proto::AppendRecord {
            timestamp: None,
            headers: vec![proto::Header {
                name: Bytes::new(),
                value: Bytes::from_static(operation),
            }],
            body,
        }
    }
}

/// The command that ends a stream for good. It must be the last record of its batch.
pub fn close_record() -> proto::AppendRecord {
    proto::AppendRecord {
        headers: vec![proto::Header {
            name: Bytes::new(),
            value: Bytes::from_static(CLOSE),
        }],
        ..Default::default()
    }
}

/// Any command that a stream can hold. [`Command`] is part of the client's stable API and cannot gain a variant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoredCommand {
    Fence(FencingToken),
    Trim(SeqNum),
    Close,
}

impl StoredCommand {
    /// `None` for a data record. Only valid commands are ever stored.
    pub fn of(record: &proto::SequencedRecord) -> Option<Self> {
        let operation = match &record.headers[..] {
            [header] if header.name.is_empty() => &header.value,
            _ => return None,
        };
        if operation == CLOSE {
            return Some(Self::Close);
        }
        Some(match Command::parse(operation, &record.body).ok()? {
            Command::Fence(token) => Self::Fence(token),
            Command::Trim(point) => Self::Trim(point),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(record: &proto::AppendRecord) -> Result<Option<Command>, InvalidCommand> {
        Command::of(
            record.headers.iter().map(|h| (&h.name[..], &h.value[..])),
            &record.body,
        )
    }

    #[test]
    fn commands_survive_their_record_and_weigh_what_they_should() {
        let fence = Command::Fence(FencingToken::new("token").unwrap());
        assert_eq!(of(&fence.to_record()), Ok(Some(fence.clone())));
        assert_eq!(fence.to_record().metered_bytes(), 15 + 5);
        let trim = Command::Trim(u64::MAX - 1);
        assert_eq!(of(&trim.to_record()), Ok(Some(trim.clone())));
        assert_eq!(trim.to_record().metered_bytes(), 22);
    }

    #[test]
    fn api_069_fence_with_empty_body_clears() {
        assert_eq!(
            Command::parse(b"fence", b""),
            Ok(Command::Fence(FencingToken::default()))
        );
    }

    #[test]
    fn api_070_fence_body_is_utf8_of_at_most_36_bytes() {
        assert!(Command::parse(b"fence", &[b'x'; 36]).is_ok());
        assert!(Command::parse(b"fence", &[b'x'; 37]).is_err());
        assert!(Command::parse(b"fence", &[0xff]).is_err());
    }

    #[test]
    fn api_072_unknown_operation_or_company_is_refused() {
        assert!(Command::parse(b"Fence", b"").is_err());
        assert!(Command::parse(b"", b"").is_err());
        let pair: [(&[u8], &[u8]); 2] = [(b"a", b"b"), (b"", b"fence")];
        assert!(Command::of(pair, b"").is_err());
        assert_eq!(Command::of([(&b"a"[..], &b"fence"[..])], b""), Ok(None));
        assert_eq!(Command::of([], b""), Ok(None));
    }

    #[test]
    fn api_073_trim_body_is_8_bytes_big_endian() {
        assert_eq!(
            Command::parse(b"trim", &[0, 0, 0, 0, 0, 0, 1, 2]),
            Ok(Command::Trim(258))
        );
        for len in [0, 7, 9] {
            assert!(Command::parse(b"trim", &vec![0; len]).is_err());
        }
    }
}
