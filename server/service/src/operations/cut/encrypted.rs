//! The next batch of an encrypted stream, in clear.
//!
//! Only records that go into the batch are decrypted. So what a reader gets does not depend on how records were joined
//! to frames: a record under another key fails when the read comes to it, and not before.

use std::collections::VecDeque;

use bytes::BytesMut;
use millrace_api::encrypted::{StoredRecord, StoredRecords};
use millrace_api::error::ErrorCode;
use millrace_api::scan::CutLimits;
use millrace_server_base::error::ServiceError;
use millrace_wal::Frame;

use super::{FirstRecord, Remaining};
use crate::cipher::StreamKey;
use crate::operations::types::RecordBatch;

/// As [`next_batch`](super::next_batch), for a reader with this key.
///
/// # Errors
///
/// If the first record of the batch cannot be decrypted. Then it stays in `frames`.
pub fn next_decrypted_batch(
    frames: &mut VecDeque<Frame>,
    wanted: FirstRecord,
    remaining: &mut Remaining,
    key: &StreamKey,
) -> Result<Option<RecordBatch>, ServiceError> {
    let mut decrypter = Decrypter {
        key,
        remaining,
        room: CutLimits::default(),
        len: 0,
        text: BytesMut::new(),
        batch: RecordBatch::default(),
    };
    while let Some(frame) = frames.front() {
        if !decrypter.take(frame, wanted)? {
            break;
        }
        frames.pop_front();
    }
    Ok(decrypter.finish())
}

struct Decrypter<'a> {
    key: &'a StreamKey,
    remaining: &'a mut Remaining,
    room: CutLimits,
    /// Of the batch so far, encoded.
    len: usize,
    /// Its last part, with the records that came last.
    text: BytesMut,
    batch: RecordBatch,
}

impl Decrypter<'_> {
    /// Adds the wanted records of the frame, as far as they fit. `false` if some are left.
    fn take(&mut self, frame: &Frame, wanted: FirstRecord) -> Result<bool, ServiceError> {
        if frame.header.end_seq() <= wanted.seq_num {
            return Ok(true);
        }
        let engine = self.key.engine();
        let body = frame.body();
        for record in StoredRecords::new(&body) {
            let record = record.map_err(|error| damaged(&error))?;
            let is_before = record.position.seq_num < wanted.seq_num
                || wanted
                    .timestamp
                    .is_some_and(|wanted| record.position.timestamp < wanted);
            if is_before {
                continue;
            }
            if !self.has_room(&record) {
                return Ok(false);
            }
            if let Some(cipher) = record.cipher()
                && cipher != self.key.cipher()
            {
                let (is, asked) = (cipher.name(), self.key.cipher().name());
                return Err(damaged(&format!(
                    "it is encrypted with {is}, but the stream uses {asked}"
                )));
            }
            self.make_room(record.clear_len());
            if record.put_clear(&mut self.text, |record| engine.decrypt(record)) {
                self.add(&record);
            } else if self.batch.count > 0 {
                // The reader gets what is before it first.
                return Ok(false);
            } else {
                return Err(ServiceError::new(
                    ErrorCode::DecryptionFailed,
                    format!(
                        "failed to decrypt record {}: it was encrypted with a different key",
                        record.position.seq_num
                    ),
                ));
            }
        }
        Ok(true)
    }

    /// Begins another part if the last one is full, as long as all before it: a longer buffer would have to be filled with a
    /// copy.
    fn make_room(&mut self, len: usize) {
        if self.text.capacity() - self.text.len() < len {
            self.end_part();
            self.text = BytesMut::with_capacity(len.max(self.len));
        }
    }

    fn end_part(&mut self) {
        if !self.text.is_empty() {
            self.batch.parts.push(std::mem::take(&mut self.text).freeze());
        }
    }

    /// Whether the record belongs to this batch. Notes if a limit of the read ends before it.
    fn has_room(&mut self, record: &StoredRecord<'_>) -> bool {
        if self.remaining.is_exhausted() {
            return false;
        }
        let is_beyond = self
            .remaining
            .until
            .is_some_and(|until| record.position.timestamp >= until)
            || record.metered_bytes > self.remaining.metered_bytes();
        if is_beyond {
            self.remaining.ended = true;
            return false;
        }
        let is_behind_gap = self.batch.count > 0 && record.position.seq_num != self.batch.end_seq();
        !is_behind_gap
            && self.batch.count < self.room.records
            && self.batch.metered_bytes + record.metered_bytes <= self.room.metered_bytes
            && self.len + record.clear_len() <= self.room.encoded_bytes
    }

    fn add(&mut self, record: &StoredRecord<'_>) {
        self.remaining.spend(1, record.metered_bytes);
        self.batch.count += 1;
        self.batch.metered_bytes += record.metered_bytes;
        self.batch.last_seq_num = record.position.seq_num;
        self.len += record.clear_len();
    }

    fn finish(mut self) -> Option<RecordBatch> {
        self.end_part();
        (self.batch.count > 0).then_some(self.batch)
    }
}

fn damaged(why: &dyn std::fmt::Display) -> ServiceError {
    ServiceError::new(
        ErrorCode::Storage,
        format!("invalid record in an encrypted stream: {why}"),
    )
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use http::{HeaderMap, HeaderValue};
    use millrace_api::batch::AppendBatch;
    use millrace_api::config::Cipher;
    use millrace_api::id::{StreamId, StreamletId, WriterId};
    use millrace_api::proto::{AppendInput, AppendRecord, ReadBatch};
    use millrace_api::read::ReadLimits;
    use millrace_wal::{FrameFlags, FrameHeader, FrameKind, FrameWriter};
    use prost::Message;

    use super::*;
    use crate::cipher::RequestKey;

    const STREAM: StreamId = StreamId(7);

    fn key(byte: u8, cipher: Cipher) -> StreamKey {
        let mut headers = HeaderMap::new();
        let text = STANDARD.encode([byte; 32]);
        headers.insert("s2-encryption-key", HeaderValue::from_str(&text).unwrap());
        let key = RequestKey::of(&headers).unwrap();
        key.for_stream(STREAM, Some(cipher)).unwrap().unwrap()
    }

    /// A frame as a flush joins it: a record of one byte, which is its number, under each of the keys.
    fn joined(first_seq: u64, keys: &[&StreamKey]) -> Frame {
        let mut buffer = BytesMut::new();
        let mut writer = FrameWriter::begin(&mut buffer, 0);
        for (seq_num, key) in (first_seq..).zip(keys) {
            let record = AppendRecord {
                body: vec![seq_num as u8].into(),
                ..AppendRecord::default()
            };
            let input = AppendInput {
                records: vec![record],
                ..AppendInput::default()
            };
            let mut random = u128::from(seq_num);
            let encrypted = key.encrypt(&AppendBatch::from_proto(input).unwrap(), || {
                random += 1000;
                random
            });
            encrypted.encode_record(0, seq_num, 100 + seq_num, writer.body());
        }
        writer.finish(FrameHeader {
            kind: FrameKind::Records,
            flags: FrameFlags::NONE,
            stream: STREAM,
            streamlet: StreamletId(1),
            first_seq,
            record_count: keys.len() as u32,
            metered_bytes: 9 * keys.len() as u64,
            first_timestamp: 100 + first_seq,
            last_timestamp: 99 + first_seq + keys.len() as u64,
            writer: WriterId(0),
            number: 0,
            body_len: 0,
            body_crc: 0,
        })
    }

    /// The numbers of all records that a read gets, batch by batch, and the code with which it fails.
    fn read(
        frames: &[Frame],
        wanted: FirstRecord,
        limits: ReadLimits,
        key: &StreamKey,
    ) -> (Vec<Vec<u8>>, Option<ErrorCode>) {
        let mut frames: VecDeque<_> = frames.iter().cloned().collect();
        let (mut wanted, mut remaining) = (wanted, Remaining::new(&limits));
        let mut batches = Vec::new();
        loop {
            match next_decrypted_batch(&mut frames, wanted, &mut remaining, key) {
                Ok(None) => return (batches, None),
                Ok(Some(batch)) => {
                    wanted = FirstRecord::at(batch.end_seq());
                    let decoded = ReadBatch::decode(&batch.parts.concat()[..]).unwrap();
                    assert_eq!(
                        (decoded.records.len(), batch.metered_bytes),
                        (batch.count, 9 * batch.count)
                    );
                    batches.push(decoded.records.iter().map(|record| record.body[0]).collect());
                }
                Err(ServiceError::Code { code, .. }) => return (batches, Some(code)),
                Err(other) => panic!("{other}"),
            }
        }
    }

    #[test]
    fn a_read_fails_at_the_first_record_under_another_key_that_it_comes_to() {
        for cipher in [Cipher::Aegis256, Cipher::Aes256Gcm] {
            let (ours, other) = (key(1, cipher), key(2, cipher));
            let frames = [
                joined(0, &[&other, &ours, &ours]),
                joined(3, &[&ours, &other, &ours]),
            ];
            let all = ReadLimits::default;
            let failed = Some(ErrorCode::DecryptionFailed);
            let read = |wanted, limits| read(&frames, wanted, limits, &ours);
            assert_eq!(read(FirstRecord::at(0), all()), (vec![], failed));
            assert_eq!(read(FirstRecord::at(1), all()), (vec![vec![1, 2, 3]], failed));
            assert_eq!(read(FirstRecord::at(5), all()), (vec![vec![5]], None));
            let at_time = FirstRecord {
                seq_num: 0,
                timestamp: Some(102),
            };
            assert_eq!(read(at_time, all()), (vec![vec![2, 3]], failed));
            for limits in [
                ReadLimits {
                    count: Some(3),
                    ..all()
                },
                ReadLimits {
                    bytes: Some(30),
                    ..all()
                },
                ReadLimits {
                    until: Some(104),
                    ..all()
                },
            ] {
                assert_eq!(read(FirstRecord::at(1), limits), (vec![vec![1, 2, 3]], None));
            }
        }
    }

    #[test]
    fn a_batch_has_no_gap_and_what_another_cipher_wrote_is_damage() {
        let ours = key(1, Cipher::Aegis256);
        let frames = [joined(0, &[&ours]), joined(4, &[&ours, &ours])];
        let read = |frames: &[Frame]| read(frames, FirstRecord::at(0), ReadLimits::default(), &ours);
        assert_eq!(read(&frames), (vec![vec![0], vec![4, 5]], None));
        let other = key(1, Cipher::Aes256Gcm);
        assert_eq!(read(&[joined(0, &[&other])]), (vec![], Some(ErrorCode::Storage)));
        assert_eq!(
            read(&[millrace_server_channel::fixture::batch(0, 1)]),
            (vec![], Some(ErrorCode::Storage))
        );
    }
}
