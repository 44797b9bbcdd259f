//! Encodes and hashes records.

use std::hash::Hasher;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use millrace_api::position::SeqNum;
use millrace_api::proto::{AppendInput, AppendRecord, SequencedRecord};
use millrace_api::s2s::{FrameTooLong, put_message};
use twox_hash::XxHash3_64;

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

    fn digest(batches: &[&[SequencedRecord]]) -> Digest {
        let mut digester = Digester::at(0);
        for batch in batches {
            digester.add(batch);
        }
        digester.finish()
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
