//! Copies segments without their trimmed records, so that the object that held them can be deleted.

use std::collections::BTreeMap;

use bytes::BytesMut;
use millrace_api::bug::{Bug, planted};
use millrace_api::encrypted::StoredRecords;
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_api::scan::{RecordScanner, seek_seq_num};
use millrace_metadata::command::CommitMerge;
use millrace_metadata::query::SegmentRecord;
use millrace_wal::{FormatError, Frame, FrameHeader, FrameWriter};

use super::choose::JOINED_RUNS_MAX;
use super::live::Group;
use super::{Compactor, MergeError, MergeName, Written};

/// The most that one commit copies, unless a single segment is longer.
const PORTION_BYTES_MAX: u64 = 32 << 20;

impl Compactor {
    /// Removes as many of the first `segments` as one commit and the node's memory allow, and replaces them with copies.
    ///
    /// `trims` has the trim points that lay within these segments at `name.read_at_ms`. They must be in force for every
    /// reader, and no segment may be wholly below them.
    pub async fn rewrite(
        &self,
        name: MergeName,
        segments: &mut Vec<SegmentRecord>,
        trims: &BTreeMap<StreamId, SeqNum>,
    ) -> Result<Written, MergeError> {
        let (mut bytes, bytes_max) = (0, self.to.object_bytes.min(PORTION_BYTES_MAX));
        let fitting = segments.iter().take_while(|segment| {
            bytes += segment.row.place.frames_len;
            bytes <= bytes_max
        });
        let count = fitting.count().clamp(1, JOINED_RUNS_MAX as usize);
        let portion = self.grouped(segments.drain(..count).collect())?;
        let mut groups = self.fetch_from(portion, trims).await?;
        for group in &mut groups {
            if let Some(trim) = trims.get(&group.stream) {
                self.cut(group, *trim)?;
            }
        }
        let built = self.put(name, &groups).await?;
        drop(groups);
        let command = CommitMerge {
            omits_trimmed: true,
            ..self.command(name, built)
        };
        self.propose(command).await
    }

    /// Removes the records below `trim` from the first frame.
    fn cut(&self, group: &mut Group, trim: SeqNum) -> Result<(), MergeError> {
        let first = group.frames.first_mut().expect("no segment is wholly trimmed");
        // The commit skips a stream that is gone.
        if first.header.first_seq < trim
            && !planted(Bug::FrameUncut)
            && let Some(stream) = self.meta.state().stream_by_id(group.stream)?
        {
            *first = suffix(first, trim, stream.cipher.is_some()).ok_or(MergeError::Corrupt {
                object: group.segments[0].row.object,
                cause: FormatError::Mismatch { what: "frame body" },
            })?;
        }
        Ok(())
    }
}

/// The frame from this record on. `None` unless its body has exactly the records that its header names.
fn suffix(frame: &Frame, first_seq: SeqNum, is_encrypted: bool) -> Option<Frame> {
    let body = frame.body();
    let kept = &body[seek_seq_num(&body, first_seq).ok()?..];
    // An encrypted record is metered by its plaintext.
    let records: Vec<_> = if is_encrypted {
        let records = StoredRecords::new(kept).map(|it| it.ok().map(|it| (it.position, it.metered_bytes)));
        records.collect::<Option<_>>()?
    } else {
        let records = RecordScanner::new(kept).map(|it| it.ok().map(|it| (it.position(), it.metered_bytes)));
        records.collect::<Option<_>>()?
    };
    if !records
        .iter()
        .map(|(at, _)| at.seq_num)
        .eq(first_seq..frame.header.end_seq())
    {
        return None;
    }
    let mut buffer = BytesMut::new();
    let mut writer = FrameWriter::begin(&mut buffer, kept.len());
    writer.body().extend_from_slice(kept);
    Some(writer.finish(FrameHeader {
        first_seq,
        record_count: records.len() as u32,
        metered_bytes: records.iter().map(|(_, bytes)| *bytes as u64).sum(),
        first_timestamp: records.first()?.0.timestamp,
        ..frame.header.clone()
    }))
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{StreamletId, WriterId};
    use millrace_api::proto::{ReadBatch, SequencedRecord};
    use millrace_wal::{FrameFlags, FrameKind};
    use prost::Message;

    use super::*;

    /// The records up to 10, with bodies of 40 bytes that are also valid as ciphertexts of 9 metered bytes.
    fn frame(first_seq: u64, metered_each: u64) -> Frame {
        let body = [&[1, 2, 0, 0, 0, 9][..], &[0; 34]].concat();
        let record = |seq_num| SequencedRecord {
            seq_num,
            timestamp: 100 + seq_num,
            headers: Vec::new(),
            body: body.clone().into(),
        };
        let batch = ReadBatch {
            records: (first_seq..10).map(record).collect(),
            tail: None,
        };
        let mut buffer = BytesMut::new();
        let mut writer = FrameWriter::begin(&mut buffer, 0);
        batch.encode(writer.body()).unwrap();
        writer.finish(FrameHeader {
            kind: FrameKind::Records,
            flags: FrameFlags::NONE,
            stream: StreamId(1),
            streamlet: StreamletId(1),
            first_seq,
            record_count: 10 - first_seq as u32,
            metered_bytes: (10 - first_seq) * metered_each,
            first_timestamp: 100 + first_seq,
            last_timestamp: 109,
            writer: WriterId(0),
            number: 0,
            body_len: 0,
            body_crc: 0,
        })
    }

    #[test]
    fn a_cut_frame_equals_one_that_never_had_the_trimmed_records() {
        for (is_encrypted, metered) in [(false, 48), (true, 9)] {
            for trim in 4..10 {
                assert_eq!(
                    suffix(&frame(3, metered), trim, is_encrypted),
                    Some(frame(trim, metered))
                );
            }
        }
        let mut short = frame(3, 48);
        short.header.record_count += 1;
        assert_eq!(suffix(&short, 5, false), None);
    }
}
