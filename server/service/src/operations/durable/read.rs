//! Reads: a session that yields pages without gaps. Where S2's readers would skip trimmed records, it fails.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use millrace_api::durable::Offset;
use millrace_api::error::ErrorCode;
use millrace_api::position::{SeqNum, Timestamp};
use millrace_api::proto::{ReadBatch, SequencedRecord};
use millrace_api::read::{ReadLimits, ReadRequest, ReadStart};
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::LimitedSession;
use prost::Message;
use sha2::{Digest, Sha256};

use super::{DurableError, StreamState};
use crate::operations::types::{ReadEvent, RecordBatch};
use crate::operations::{Form, Frontend, Lookup, ReadMemory, ReadSession, SharedBatch, read_error};

pub(super) const TRIMMED: DurableError = DurableError::Gone("the records at this offset have been trimmed");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The first record that is not trimmed.
    First,
    Now,
    At(Offset),
}

pub struct Reader {
    /// When the read began.
    pub state: StreamState,
    pub start: SeqNum,
    next: SeqNum,
    /// Where a read that is not live ends.
    stop: Option<SeqNum>,
    tail_timestamp: Timestamp,
    cell: Option<u128>,
    session: Box<ReadSession>,
}

pub struct Page {
    /// Including fences and trims.
    pub(super) records: Vec<SequencedRecord>,
    pub next: SeqNum,
    pub is_up_to_date: bool,
    /// Nothing will ever follow.
    pub is_closed: bool,
    /// Of its last record.
    pub timestamp: Timestamp,
}

impl Page {
    /// The page for all followers at `start`, if the batch leads from there to the tail of an open stream.
    fn shared(batch: RecordBatch, start: SeqNum) -> Option<Self> {
        let tail = batch.tail?;
        let records = decode(batch).ok()?;
        // A trim leaves a gap, and a command may close the stream.
        if records.first()?.seq_num != start || !records.iter().all(is_data) {
            return None;
        }
        Some(Self {
            records,
            next: tail.seq_num,
            is_up_to_date: true,
            is_closed: false,
            timestamp: tail.timestamp,
        })
    }

    pub fn first_timestamp(&self) -> Option<Timestamp> {
        self.records.first().map(|record| record.timestamp)
    }

    pub fn bodies(&self) -> impl Iterator<Item = &Bytes> {
        self.records
            .iter()
            .filter(|record| is_data(record))
            .map(|record| &record.body)
    }
}

fn decode(batch: RecordBatch) -> Result<Vec<SequencedRecord>, ServiceError> {
    let mut decoded = ReadBatch::default();
    for part in batch.parts {
        decoded
            .merge(part)
            .map_err(|error| ServiceError::new(ErrorCode::Storage, error.to_string()))?;
    }
    Ok(decoded.records)
}

pub(super) fn is_data(record: &SequencedRecord) -> bool {
    record
        .headers
        .first()
        .is_none_or(|header| !header.name.is_empty())
}

impl Frontend {
    pub(crate) async fn durable_read(
        self: &Arc<Self>,
        lookup: Lookup<'_>,
        start: Start,
        live: bool,
        limited: Option<LimitedSession>,
    ) -> Result<Reader, DurableError> {
        let request = ReadRequest {
            start: ReadStart::SeqNum(match start {
                Start::First => 0,
                Start::Now => SeqNum::MAX,
                Start::At(offset) => offset.seq_num,
            }),
            clamp: true,
            // A session with a limit does not follow, and so does not activate a dormant stream.
            limits: ReadLimits {
                count: (!live).then_some(usize::MAX),
                ..ReadLimits::default()
            },
            wait: None,
        };
        let session = Box::new(self.open_session(lookup, request).await?.within(limited));
        let view = session.view();
        let state = StreamState::new(session.record().clone(), view).finished()?;
        let first = view.trim.min(state.end);
        let start = match start {
            Start::First => first,
            Start::Now => state.end,
            Start::At(offset) if !state.settings().tags.accepts(offset) => {
                return Err(DurableError::Gone(
                    "the offset belongs to another stream with this name, or to records that a restore or repair has lost; read from -1",
                ));
            }
            Start::At(offset) if offset.seq_num > state.end => {
                return Err(DurableError::BadRequest(
                    "the offset is beyond the end of the stream".into(),
                ));
            }
            Start::At(offset) if offset.seq_num < first => return Err(TRIMMED),
            Start::At(offset) => offset.seq_num,
        };
        let mut reader = Reader {
            start,
            next: start,
            stop: None,
            tail_timestamp: view.tail.timestamp,
            cell: self
                .meta
                .state()
                .cell_id()
                .map_err(|error| read_error(&error.into()))?,
            session,
            state,
        };
        if !live {
            reader.stop_at(reader.state.end);
        }
        Ok(reader)
    }
}

impl Reader {
    /// Call it before the first page.
    pub(super) fn stop_at(&mut self, stop: SeqNum) {
        self.stop = Some(stop);
        self.session.limit_to(stop - self.start);
    }

    /// Starts over. A live read becomes one that ends at the latest known end.
    pub fn rewind(&mut self) {
        let view = self.session.view();
        // Without an owner, the view ends with the segments.
        if self.stop.is_none() && view.end() > self.state.end {
            self.state = StreamState::new(self.state.record.clone(), view);
            self.tail_timestamp = view.tail.timestamp;
        }
        self.next = self.start;
        self.session
            .rewind(self.start..*self.stop.get_or_insert(self.state.end));
    }

    /// From now on each page has a reservation, which [`until_sent`](Self::until_sent) moves to its encoded form.
    pub fn reserve_in(&mut self, memory: ReadMemory) {
        self.session.reserve_in(memory);
    }

    pub fn until_sent(&mut self, mut encoded: Vec<u8>) -> Bytes {
        encoded.shrink_to_fit();
        let mut bytes = Bytes::from(encoded);
        self.session.until_sent(std::slice::from_mut(&mut bytes));
        bytes
    }

    /// The next records, or an empty page at the end and every few seconds while none come. Cancel safe.
    pub async fn next_page(&mut self) -> Result<Page, DurableError> {
        let mut records = Vec::new();
        let mut is_confirmed = true;
        if self.stop.or(self.session.view().closed_at) != Some(self.next) {
            match self.session.next().await.transpose()? {
                Some(ReadEvent::Batch(batch)) => records = decode(batch)?,
                Some(ReadEvent::KeepAlive { .. }) => is_confirmed = false,
                Some(ReadEvent::Heartbeat { .. }) | None => {}
            }
        }
        let view = self.session.view();
        let end = self.stop.unwrap_or(view.end());
        records.retain(|record| record.seq_num < end);
        if is_confirmed && records.first().map_or(end, |first| first.seq_num) > self.next {
            return Err(TRIMMED);
        }
        self.next += records.len() as u64;
        Ok(Page {
            next: self.next,
            is_up_to_date: is_confirmed && self.next >= end,
            is_closed: view.closed_at == Some(self.next),
            timestamp: records.last().map_or(0, |last| last.timestamp),
            records,
        })
    }

    /// The next page as one follower's `encode` wrote it for all with this `form`, and the position after it. Such a page is
    /// up to date and not closed. `None` leaves the next page to [`next_page`](Self::next_page).
    pub fn poll_shared_page(
        &mut self,
        cx: &mut Context<'_>,
        form: Form,
        encode: impl Fn(&Page) -> Option<Bytes>,
    ) -> Poll<Option<(Bytes, SeqNum)>> {
        let start = self.next;
        let is_behind = start < self.session.view().end();
        if is_behind || self.stop.is_some() || !self.session.is_at_tail() || self.session.position() != start
        {
            return Poll::Ready(None);
        }
        let encode = |batch: RecordBatch| Some(vec![encode(&Page::shared(batch, start)?)?]);
        let mut page = None;
        let deliver = |batch: &SharedBatch| page = Some((batch.chunks[0].clone(), batch.last_seq_num + 1));
        ready!(self.session.poll_at_tail(cx, form, encode, deliver));
        Poll::Ready(page.inspect(|(_, next)| self.next = *next))
    }

    /// Describes everything from the start to where the stream ended when the read began, without the records.
    pub fn whole(&self) -> Page {
        Page {
            records: Vec::new(),
            next: self.state.end,
            is_up_to_date: true,
            is_closed: self.state.is_closed,
            timestamp: self.tail_timestamp,
        }
    }

    /// Identifies a response from the start through `page`. A restore or a lossy recovery reuses sequence numbers, but in
    /// another cell or with another tag or other timestamps.
    pub fn etag(&self, page: &Page) -> String {
        let flags = u64::from(page.is_up_to_date) | u64::from(page.is_closed) << 1;
        let mut hash = Sha256::new();
        hash.update(self.cell.unwrap_or(0).to_be_bytes());
        hash.update(self.state.record.id.to_bytes());
        for number in [
            self.start,
            page.next,
            self.state.offset(page.next).tag,
            page.timestamp,
            flags,
        ] {
            hash.update(number.to_be_bytes());
        }
        format!("\"{:.32x}\"", hash.finalize())
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::position::StreamPosition;
    use millrace_api::proto::Header;

    use super::*;

    #[test]
    fn a_page_is_shared_only_if_it_has_data_from_the_start_to_the_tail() {
        // Records 7 and 8. A header without a name makes the second one a command.
        let next = |start, headers: Vec<Header>, tail| {
            let record = |seq_num, headers| SequencedRecord {
                seq_num,
                headers,
                ..SequencedRecord::default()
            };
            let records = vec![record(7, Vec::new()), record(8, headers)];
            let parts = vec![ReadBatch { records, tail: None }.encode_to_vec().into()];
            Page::shared(
                RecordBatch {
                    parts,
                    tail,
                    ..RecordBatch::default()
                },
                start,
            )
            .map(|page| page.next)
        };
        let tail = Some(StreamPosition::new(9, 0));
        assert_eq!(next(7, Vec::new(), tail), Some(9));
        assert_eq!(next(6, Vec::new(), tail), None, "record 6 was trimmed");
        assert_eq!(next(7, vec![Header::default()], tail), None, "it may be closed");
        assert_eq!(next(7, Vec::new(), None), None, "it is not up to date");
    }
}
