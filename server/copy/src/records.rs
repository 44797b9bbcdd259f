//! What is done to records: cutting, renumbering, encoding and hashing them.

use std::hash::Hasher;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use millrace_api::command::{Command, StoredCommand};
use millrace_api::position::SeqNum;
use millrace_api::proto::{AppendInput, AppendRecord, SequencedRecord};
use millrace_api::s2s::{FrameTooLong, put_message};
use twox_hash::XxHash3_64;

/// How many records at the front of a batch are consecutive and before `end`. A `close` command ends them, as it must
/// end an append.
pub fn consecutive(records: &[SequencedRecord], end: SeqNum) -> usize {
    let first = records.first().map_or(0, |record| record.seq_num);
    let numbered = records.iter().zip(first..end);
    let count = numbered
        .take_while(|(record, number)| record.seq_num == *number)
        .count();
    let is_close = |record| StoredCommand::of(record) == Some(StoredCommand::Close);
    records[..count]
        .iter()
        .position(is_close)
        .map_or(count, |at| at + 1)
}

/// The point to which this record trims its stream, if it is a trim command.
pub fn trim_point(record: &SequencedRecord) -> Option<SeqNum> {
    let headers = record
        .headers
        .iter()
        .map(|header| (&header.name[..], &header.value[..]));
    match Command::of(headers, &record.body) {
        Ok(Some(Command::Trim(point))) => Some(point.min(record.seq_num.saturating_add(1))),
        _ => None,
    }
}

/// Lowers the record's number by `offset`, and the number in a trim command with it.
pub fn renumber(record: &mut SequencedRecord, offset: u64) {
    if offset == 0 {
        return;
    }
    if let Some(point) = trim_point(record) {
        record.body = Command::Trim(point.saturating_sub(offset)).to_record().body;
    }
    record.seq_num = record.seq_num.saturating_sub(offset);
}

/// The frame that appends consecutive records under their own numbers and timestamps, or not at all.
pub fn append_frame(records: Vec<SequencedRecord>) -> Result<Bytes, FrameTooLong> {
    let match_seq_num = records.first().map(|record| record.seq_num);
    let records = records.into_iter().map(|record| AppendRecord {
        timestamp: Some(record.timestamp),
        headers: record.headers,
        body: record.body,
    });
    let input = AppendInput {
        records: records.collect(),
        match_seq_num,
        fencing_token: None,
    };
    let mut frame = BytesMut::new();
    put_message(&input, &mut frame)?;
    Ok(frame.freeze())
}

/// The hash of consecutive records. It does not depend on how they were batched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Digest {
    pub range: Range<SeqNum>,
    pub hash: u64,
}

pub struct Digester {
    range: Range<SeqNum>,
    hasher: XxHash3_64,
}

impl Digester {
    pub fn at(start: SeqNum) -> Self {
        Self {
            range: start..start,
            hasher: XxHash3_64::new(),
        }
    }

    /// The number after the last record.
    pub fn end(&self) -> SeqNum {
        self.range.end
    }

    /// Adds records. After a gap, the digest covers only what follows it.
    pub fn add(&mut self, records: &[SequencedRecord]) {
        for record in records {
            if record.seq_num != self.range.end {
                *self = Self::at(record.seq_num);
            }
            self.range.end += 1;
            self.hasher.write_u64(record.seq_num);
            self.hasher.write_u64(record.timestamp);
            self.hasher.write_usize(record.headers.len());
            let headers = record
                .headers
                .iter()
                .flat_map(|header| [&header.name, &header.value]);
            for part in headers.chain([&record.body]) {
                self.hasher.write_usize(part.len());
                self.hasher.write(part);
            }
        }
    }

    pub fn finish(self) -> Digest {
        Digest {
            hash: self.hasher.finish(),
            range: self.range,
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::batch::AppendBatch;
    use millrace_api::limits::BATCH_METERED_BYTES_MAX;
    use millrace_api::proto::Header;
    use millrace_api::s2s::{Frame, FrameDecoder};

    use super::*;

    fn record(seq_num: u64, header: (&'static str, &'static str), body: &'static str) -> SequencedRecord {
        SequencedRecord {
            seq_num,
            timestamp: 0,
            headers: vec![Header {
                name: header.0.into(),
                value: header.1.into(),
            }],
            body: body.into(),
        }
    }

    fn numbered(numbers: &[u64]) -> Vec<SequencedRecord> {
        numbers
            .iter()
            .map(|number| record(*number, ("a", "b"), "c"))
            .collect()
    }

    fn trim(seq_num: u64, point: u64) -> SequencedRecord {
        let AppendRecord { headers, body, .. } = Command::Trim(point).to_record();
        SequencedRecord {
            seq_num,
            timestamp: 0,
            headers,
            body,
        }
    }

    fn digest(batches: &[&[SequencedRecord]]) -> Digest {
        let mut digester = Digester::at(0);
        for batch in batches {
            digester.add(batch);
        }
        digester.finish()
    }

    #[test]
    fn a_batch_is_cut_at_a_gap_at_the_end_or_after_a_close() {
        let closed = [trim(3, 0), record(4, ("", "close"), ""), trim(5, 0)];
        assert_eq!((consecutive(&closed, 9), consecutive(&closed, 4)), (2, 1));
        assert_eq!(consecutive(&numbered(&[3, 4, 6]), 9), 2);
        assert_eq!(consecutive(&numbered(&[3, 4, 5]), 4), 1);
        assert_eq!(consecutive(&numbered(&[3, 4, 5]), 2), 0);
        assert_eq!(consecutive(&[], 9), 0);
    }

    #[test]
    fn the_hash_covers_every_field_and_its_bounds() {
        let base = record(0, ("ab", "c"), "d");
        let others = [
            record(1, ("ab", "c"), "d"),
            record(0, ("ax", "c"), "d"),
            record(0, ("ab", "x"), "d"),
            record(0, ("a", "bc"), "d"),
            record(0, ("ab", ""), "cd"),
            record(0, ("ab", "c"), "e"),
            SequencedRecord {
                timestamp: 1,
                ..base.clone()
            },
        ];
        let hash = digest(&[&[base]]).hash;
        for other in others {
            assert_ne!(digest(&[std::slice::from_ref(&other)]).hash, hash, "{other:?}");
        }
    }

    #[test]
    fn the_hash_ignores_batches_and_restarts_after_a_gap() {
        let all = numbered(&[0, 1, 2, 3]);
        assert_eq!(digest(&[&all]), digest(&[&all[..1], &all[1..]]));
        assert_eq!(digest(&[&all[..1], &all[2..]]), digest(&[&all[2..]]));
        assert_eq!(digest(&[&all[2..]]).range, 2..4);
    }

    #[test]
    fn renumbering_moves_trim_points_with_the_records() {
        for (point, expected) in [(3, 0), (12, 2), (u64::MAX, 6)] {
            let mut record = trim(15, point);
            renumber(&mut record, 10);
            assert_eq!(record, trim(5, expected));
        }
        let mut kept = trim(15, u64::MAX);
        renumber(&mut kept, 0);
        assert_eq!(kept, trim(15, u64::MAX));
    }

    #[test]
    fn the_largest_record_is_appended_with_its_number_and_a_timestamp_of_zero() {
        let largest = SequencedRecord {
            seq_num: 7,
            body: vec![1u8; BATCH_METERED_BYTES_MAX - 8].into(),
            ..SequencedRecord::default()
        };
        let mut frame = append_frame(vec![largest]).unwrap();
        let Some(Frame::Message(input)) = FrameDecoder::new().decode(&mut frame).unwrap() else {
            panic!("not a message")
        };
        let batch = AppendBatch::decode(input).unwrap();
        assert_eq!(batch.metered_bytes(), BATCH_METERED_BYTES_MAX);
        assert_eq!(
            (batch.match_seq_num(), batch.record(0).timestamp),
            (Some(7), Some(0))
        );
    }
}
