//! Records to append.

use bytes::Bytes;
use millrace_api::command::{Command, close_record};
use millrace_api::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX};
use millrace_api::name::FencingToken;
use millrace_api::position::{SeqNum, Timestamp};
use millrace_api::proto::{AppendInput, AppendRecord, Header};
use prost::Message;

use crate::error::Error;

/// A record to append, with a body, optional headers and an optional timestamp.
///
/// Anything that converts into [`Bytes`], such as a `String` or `Vec<u8>`, also converts into a record.
#[derive(Debug, Clone, PartialEq)]
pub struct Record(pub(crate) AppendRecord);

impl Record {
    /// Creates a record with this body and no headers.
    pub fn new(body: impl Into<Bytes>) -> Self {
        Self(AppendRecord {
            timestamp: None,
            headers: Vec::new(),
            body: body.into(),
        })
    }

    /// Adds a header. Headers keep their order. Names may repeat, but must not be empty.
    #[must_use]
    pub fn header(mut self, name: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.0.headers.push(Header {
            name: name.into(),
            value: value.into(),
        });
        self
    }

    /// Sets the timestamp, in milliseconds since the Unix epoch. The stream's
    /// [`TimestampingMode`](crate::TimestampingMode) determines whether it is optional, required or ignored.
    #[must_use]
    pub fn timestamp(mut self, timestamp: Timestamp) -> Self {
        self.0.timestamp = Some(timestamp);
        self
    }

    /// Returns the size that counts toward limits and usage: 8 bytes, plus 2 per header, plus the lengths of the header
    /// names, header values and body.
    pub fn metered_bytes(&self) -> usize {
        self.0.metered_bytes()
    }

    pub(crate) fn command(command: &Command) -> Self {
        Self(command.to_record())
    }

    pub(crate) fn close() -> Self {
        Self(close_record())
    }
}

impl<T: Into<Bytes>> From<T> for Record {
    fn from(body: T) -> Self {
        Self::new(body)
    }
}

/// Records that are appended atomically and get consecutive sequence numbers.
#[derive(Debug, Clone, PartialEq)]
pub struct Batch {
    input: AppendInput,
    metered_bytes: usize,
}

impl Batch {
    /// Creates a batch.
    ///
    /// # Errors
    /// [`Error::Invalid`] unless there are 1 to 1,000 records with a total [metered size](Record::metered_bytes) of at
    /// most 1 MiB.
    pub fn new<R: Into<Record>>(records: impl IntoIterator<Item = R>) -> Result<Self, Error> {
        let records: Vec<_> = records
            .into_iter()
            .take(BATCH_RECORDS_MAX + 1)
            .map(|record| record.into().0)
            .collect();
        if records.is_empty() {
            return Err(Error::invalid("a batch must have at least one record"));
        }
        if records.len() > BATCH_RECORDS_MAX {
            return Err(Error::invalid(format!(
                "a batch must have at most {BATCH_RECORDS_MAX} records"
            )));
        }
        let metered_bytes = records.iter().map(AppendRecord::metered_bytes).sum();
        if metered_bytes > BATCH_METERED_BYTES_MAX {
            return Err(Error::invalid(format!(
                "a batch must have at most {BATCH_METERED_BYTES_MAX} metered bytes (got {metered_bytes})"
            )));
        }
        Ok(Self {
            input: AppendInput {
                records,
                match_seq_num: None,
                fencing_token: None,
            },
            metered_bytes,
        })
    }

    /// Makes the append fail with [`Error::SeqNumMismatch`] unless its first record would get this sequence number.
    #[must_use]
    pub fn match_seq_num(mut self, seq_num: SeqNum) -> Self {
        self.input.match_seq_num = Some(seq_num);
        self
    }

    /// Makes the append fail with [`Error::FencingTokenMismatch`] unless this is the stream's current
    /// [fencing token](crate::Stream::fence). An empty token matches a stream that is not fenced.
    #[must_use]
    pub fn fencing_token(mut self, token: &FencingToken) -> Self {
        self.input.fencing_token = Some(token.to_string());
        self
    }

    /// Adds a `close` command, so that these records are stored and the stream is [closed](crate::Stream::close) in one
    /// step. The command takes the last record's timestamp. Appending the batch to a closed stream fails with `invalid`.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the batch has no room for another record of 15 metered bytes.
    pub fn close_stream(mut self) -> Result<Self, Error> {
        let mut close = Record::close();
        close.0.timestamp = self.input.records.last().and_then(|last| last.timestamp);
        let closing = Self::new(self.input.records.into_iter().map(Record).chain([close]))?;
        self.input.records = closing.input.records;
        self.metered_bytes = closing.metered_bytes;
        Ok(self)
    }

    /// Returns the number of records.
    pub fn records(&self) -> usize {
        self.input.records.len()
    }

    /// Returns the total [metered size](Record::metered_bytes) of the records.
    pub fn metered_bytes(&self) -> usize {
        self.metered_bytes
    }

    pub(crate) fn is_matched(&self) -> bool {
        self.input.match_seq_num.is_some()
    }

    pub(crate) fn one(record: Record) -> Result<Self, Error> {
        Self::new([record])
    }

    /// The bytes that are sent, however often.
    pub(crate) fn encode(&self) -> Bytes {
        self.input.encode_to_vec().into()
    }

    pub(crate) fn encoded_len(&self) -> usize {
        self.input.encoded_len()
    }
}

impl TryFrom<Record> for Batch {
    type Error = Error;

    fn try_from(record: Record) -> Result<Self, Error> {
        Self::one(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_no_stream_takes_is_refused() {
        assert!(Batch::new::<Record>([]).is_err());
        assert!(Batch::new(vec!["x"; 1000]).is_ok());
        assert!(Batch::new(vec!["x"; 1001]).is_err());
        assert!(Batch::new(vec!["x"; 1000]).unwrap().close_stream().is_err());
        assert!(Batch::new(std::iter::repeat("x")).is_err());
        assert!(Batch::new([vec![0; BATCH_METERED_BYTES_MAX - 8]]).is_ok());
        assert!(Batch::new([vec![0; BATCH_METERED_BYTES_MAX - 7]]).is_err());
    }
}
