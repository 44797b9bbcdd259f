//! The owner's answer for all sessions that wait for the same record, encoded once for each protocol.

use std::sync::OnceLock;

use bytes::Bytes;
use millrace_api::position::SeqNum;
use millrace_api::read::ReadLimits;
use millrace_server_channel::message::{ReadReply, ReadView, Refusal};
use tokio::time::Instant;

use crate::operations::cut::{FirstRecord, Remaining, next_batch};
use crate::operations::types::RecordBatch;

/// The encodings of records that sessions can share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    S2s,
    S2sZstd,
    S2sGzip,
    EventsRaw,
    EventsBase64,
    DurableJson,
    DurableText,
    DurableBase64,
    GrpcZstd,
    GrpcGzip,
    Grpc,
}

const FORMS: usize = Form::Grpc as usize + 1;

/// The answer to all sessions that waited for the record at `seq_num`.
pub struct EncodedReply {
    seq_num: SeqNum,
    pub reply: Result<ReadReply, Refusal>,
    /// By [`Form`]; each is encoded when the first session asks for it.
    written: [OnceLock<Option<Box<Written>>>; FORMS],
}

/// Encoded records, for every session that waits at `seq_num` and has no limits.
pub struct Written {
    /// At least one.
    pub batches: Vec<SharedBatch>,
    /// The number after that of the last record.
    pub end: SeqNum,
    pub view: ReadView,
    pub at: Instant,
}

/// One encoded batch.
pub struct SharedBatch {
    pub chunks: Vec<Bytes>,
    pub count: usize,
    pub metered_bytes: usize,
    pub last_seq_num: SeqNum,
}

impl EncodedReply {
    pub fn new(seq_num: SeqNum, reply: Result<ReadReply, Refusal>) -> Self {
        Self {
            seq_num,
            reply,
            written: Default::default(),
        }
    }

    /// The records in this form. Only the first caller's `encode` is used. `None` if the answer has no records, or none
    /// that can be read: then each session handles the answer by itself.
    pub fn written(
        &self,
        form: Form,
        encode: impl FnMut(RecordBatch) -> Option<Vec<Bytes>>,
    ) -> Option<&Written> {
        self.written[form as usize]
            .get_or_init(|| self.write(encode).map(Box::new))
            .as_deref()
    }

    fn write(&self, mut encode: impl FnMut(RecordBatch) -> Option<Vec<Bytes>>) -> Option<Written> {
        let Ok(ReadReply::Frames { frames, view }) = &self.reply else {
            return None;
        };
        let mut written = Written {
            batches: Vec::new(),
            end: self.seq_num.max(view.trim),
            view: *view,
            at: Instant::now(),
        };
        let mut frames = frames.iter().cloned().collect();
        let mut endless = Remaining::new(&ReadLimits::default());
        loop {
            let batch = next_batch(&mut frames, FirstRecord::at(written.end), &mut endless);
            let Some(batch) = batch.ok()? else {
                break;
            };
            written.end = batch.end_seq();
            written.batches.push(SharedBatch {
                count: batch.count,
                metered_bytes: batch.metered_bytes,
                last_seq_num: batch.last_seq_num,
                chunks: encode(batch.up_to(Some(view.tail)))?,
            });
        }
        (!written.batches.is_empty()).then_some(written)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use millrace_api::position::StreamPosition;
    use millrace_server_channel::fixture::batch;

    use super::*;

    const VIEW: ReadView = ReadView {
        closed_at: None,
        tail: StreamPosition::new(13, 1012),
        trim: 0,
        trim_point: 0,
        tag: 1,
        unflushed: millrace_server_channel::message::Unflushed {
            records: 0,
            metered_bytes: 0,
        },
    };

    #[test]
    fn records_are_written_once_for_all() {
        let frames = Arc::from([batch(7, 2), batch(9, 1), batch(12, 1)]);
        let answered = EncodedReply::new(7, Ok(ReadReply::Frames { frames, view: VIEW }));
        let mut events = Vec::new();
        for form in [Form::S2s, Form::Grpc, Form::S2s] {
            let written = answered.written(form, |batch| {
                events.push((form, batch.count, batch.tail));
                Some(batch.parts)
            });
            let written = written.expect("there are records");
            let batches = written.batches.iter();
            let ids: Vec<_> = batches
                .map(|it| (it.last_seq_num, it.count, it.metered_bytes))
                .collect();
            assert_eq!((ids, written.end), (vec![(9, 3, 200), (12, 1, 100)], 13));
        }
        // What lay between was trimmed: no event has a gap. The tail comes with the record before it.
        let both = [Form::S2s, Form::Grpc].into_iter();
        let expected = both.flat_map(|form| [(form, 3, None), (form, 1, Some(VIEW.tail))]);
        assert!(events.into_iter().eq(expected));
    }

    #[test]
    fn what_is_not_records_is_not_written() {
        let error = |_| None;
        for reply in [Ok(ReadReply::AtTail { view: VIEW }), Err(Refusal::Stopped)] {
            assert!(EncodedReply::new(7, reply).written(Form::S2s, error).is_none());
        }
        let frames = Arc::from([batch(7, 2)]);
        let broken = EncodedReply::new(7, Ok(ReadReply::Frames { frames, view: VIEW }));
        assert!(broken.written(Form::S2s, error).is_none());
    }
}
