//! Segments, manifests and their objects, in rows and in commands.

use millrace_api::id::StreamId;
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::segment::{AgeMark, RunPlace, SegmentObjectId, SegmentOrigin};
use prost::Message;

use super::{DecodeError, Proto, Row, from_proto};
use crate::command::*;
use crate::pb;
use crate::record::erasure::{Erasure, ErasureScan};
use crate::record::segment::{
    ChainRow, Death, IndexRow, ManifestNamesRow, PackedSegment, SegmentObjectRow, SegmentRow,
};

messages! {
    Death = pb::segment_object::Death { at_ms, log_index };
    Erasure = pb::Erasure { clock_ms, due_before_ms, requested_ms, scan };
    ErasureScan = pb::erasure::Scan { id, since_ms, last_object, last_stream };
    FlushedObject = pb::FlushedObject { part, len };
    ManifestNamesRow = pb::ChainIndex { stream, names };
    MergedRun = pb::commit_merge::Run { stream, part, appended_before_ms, sources } flatten place: RunPlace {
        first_seq, end_seq, first_timestamp, last_timestamp, metered_bytes, offset, frames_len, index_len,
    };
    SegmentObjectId = pb::SegmentObjectId { channel, epoch, origin, seq, part };
    SegmentObjectRow = pb::SegmentObject {
        len, live_runs, live_bytes, committed_at_ms, death, packed_runs, packed_bytes, sorted,
    };
}

tuples! {
    (SegmentObjectId, SegmentObjectId) = pb::chain_index::Names { first, last };
    u64 = pb::ErasureMark { at_ms };
    () = pb::ErasureQueueEntry {};
}

enums! {
    SegmentOrigin = pb::SegmentOrigin { Flush, Merge, Index }, "segment origin";
}

required! {
    FlushedObject = pb::FlushedObject, "index object";
    SegmentObjectId = pb::SegmentObjectId, "segment object";
}

/// Both kinds of row share one message. The key holds the last sequence number.
impl Row<(StreamId, SeqNum), pb::Segment> for ChainRow {
    fn to_row(&self) -> pb::Segment {
        match self {
            Self::Segment(row) => pb::Segment {
                first_seq: row.place.first_seq,
                first_timestamp: row.place.first_timestamp,
                last_timestamp: row.place.last_timestamp,
                object: row.object.to_proto(),
                offset: row.place.offset,
                frames_len: row.place.frames_len,
                index_len: row.place.index_len,
                metered_bytes: row.place.metered_bytes,
                appended_before_ms: row.appended_before_ms,
                index: None,
                marks: row.marks.to_proto(),
            },
            Self::Index(row) => pb::Segment {
                first_seq: row.first_seq,
                first_timestamp: row.first_timestamp,
                last_timestamp: row.last_timestamp,
                object: row.object.to_proto(),
                metered_bytes: row.metered_bytes,
                appended_before_ms: row.appended_before_ms,
                index: Some(pb::segment::Index {
                    segments: row.segments,
                    bytes: row.bytes,
                    first_end: row.first_end,
                    first_appended_before_ms: row.first_appended_before_ms,
                    checksum: row.checksum,
                    first_marks: row.first_marks.to_proto(),
                }),
                ..pb::Segment::default()
            },
        }
    }

    fn from_row((_, last): &(StreamId, SeqNum), m: pb::Segment) -> Result<Self, DecodeError> {
        Ok(match m.index {
            None => Self::Segment(SegmentRow {
                object: from_proto(m.object)?,
                place: RunPlace {
                    first_seq: m.first_seq,
                    end_seq: last + 1,
                    first_timestamp: m.first_timestamp,
                    last_timestamp: m.last_timestamp,
                    metered_bytes: m.metered_bytes,
                    offset: m.offset,
                    frames_len: m.frames_len,
                    index_len: m.index_len,
                },
                appended_before_ms: m.appended_before_ms,
                marks: from_proto(m.marks)?,
            }),
            Some(index) => Self::Index(IndexRow {
                first_seq: m.first_seq,
                first_timestamp: m.first_timestamp,
                last_timestamp: m.last_timestamp,
                object: from_proto(m.object)?,
                metered_bytes: m.metered_bytes,
                appended_before_ms: m.appended_before_ms,
                segments: index.segments,
                bytes: index.bytes,
                first_end: index.first_end,
                first_appended_before_ms: index.first_appended_before_ms,
                checksum: index.checksum,
                first_marks: from_proto(index.first_marks)?,
            }),
        })
    }
}

/// Pairs of numbers: the records and the milliseconds since the previous mark.
impl Proto<Vec<u64>> for Vec<AgeMark> {
    fn to_proto(&self) -> Vec<u64> {
        let mut before = (0, 0);
        let steps = self.iter().flat_map(|mark| {
            let at = (mark.end_seq, mark.appended_before_ms);
            let step = [at.0.wrapping_sub(before.0), at.1.wrapping_sub(before.1)];
            before = at;
            step
        });
        steps.collect()
    }

    fn from_proto(steps: Vec<u64>) -> Result<Self, DecodeError> {
        let (pairs, []) = steps.as_chunks::<2>() else {
            return Err(DecodeError::Missing("age of a mark"));
        };
        let mut before = (0u64, 0u64);
        let marks = pairs.iter().map(|[records, ms]| {
            before = (before.0.wrapping_add(*records), before.1.wrapping_add(*ms));
            AgeMark {
                end_seq: before.0,
                appended_before_ms: before.1,
            }
        });
        Ok(marks.collect())
    }
}

impl Proto<pb::commit_flush::Stream> for FlushedStream {
    fn to_proto(&self) -> pb::commit_flush::Stream {
        // The run ends at the tail.
        let run = match &self.records {
            FlushedRecords::Run(run) => Some(pb::commit_flush::Run {
                part: run.part,
                offset: run.place.offset,
                frames_len: run.place.frames_len,
                index_len: run.place.index_len,
                first_seq: run.place.first_seq,
                first_timestamp: run.place.first_timestamp,
                metered_bytes: run.place.metered_bytes,
            }),
            FlushedRecords::None { .. } => None,
        };
        pb::commit_flush::Stream {
            stream: self.stream.to_proto(),
            streamlet: self.streamlet.to_proto(),
            tail: self.tail().to_proto(),
            fencing: self.fencing.to_proto(),
            trim: self.trim,
            forgotten: self.forgotten,
            producers: self.producers.to_proto(),
            commands: self.commands.to_proto(),
            run,
        }
    }

    fn from_proto(m: pb::commit_flush::Stream) -> Result<Self, DecodeError> {
        let tail: StreamPosition = from_proto(m.tail)?;
        let records = match m.run {
            Some(run) => FlushedRecords::Run(FlushedRun {
                part: run.part,
                place: RunPlace {
                    first_seq: run.first_seq,
                    end_seq: tail.seq_num,
                    first_timestamp: run.first_timestamp,
                    last_timestamp: tail.timestamp,
                    metered_bytes: run.metered_bytes,
                    offset: run.offset,
                    frames_len: run.frames_len,
                    index_len: run.index_len,
                },
            }),
            None => FlushedRecords::None { tail },
        };
        Ok(FlushedStream {
            stream: from_proto(m.stream)?,
            streamlet: from_proto(m.streamlet)?,
            records,
            fencing: from_proto(m.fencing)?,
            trim: m.trim,
            forgotten: m.forgotten,
            producers: from_proto(m.producers)?,
            commands: from_proto(m.commands)?,
        })
    }
}

impl Proto<pb::unpack_chain::Segment> for PackedSegment {
    fn to_proto(&self) -> pb::unpack_chain::Segment {
        let row = &self.row;
        pb::unpack_chain::Segment {
            first_seq: row.place.first_seq,
            end_seq: row.place.end_seq,
            first_timestamp: row.place.first_timestamp,
            last_timestamp: row.place.last_timestamp,
            object: row.object.to_proto(),
            offset: row.place.offset,
            frames_len: row.place.frames_len,
            index_len: row.place.index_len,
            metered_bytes: row.place.metered_bytes,
            appended_before_ms: row.appended_before_ms,
            object_len: self.object_len,
            committed_at_ms: self.committed_at_ms,
            alone: self.alone,
            marks: row.marks.to_proto(),
        }
    }

    fn from_proto(m: pb::unpack_chain::Segment) -> Result<Self, DecodeError> {
        Ok(PackedSegment {
            row: SegmentRow {
                object: from_proto(m.object)?,
                place: RunPlace {
                    first_seq: m.first_seq,
                    end_seq: m.end_seq,
                    first_timestamp: m.first_timestamp,
                    last_timestamp: m.last_timestamp,
                    metered_bytes: m.metered_bytes,
                    offset: m.offset,
                    frames_len: m.frames_len,
                    index_len: m.index_len,
                },
                appended_before_ms: m.appended_before_ms,
                marks: from_proto(m.marks)?,
            },
            object_len: m.object_len,
            committed_at_ms: m.committed_at_ms,
            alone: m.alone,
        })
    }
}

impl PackChain {
    /// CRC32C over the encoding of segments, each with its length.
    pub fn checksum_of(segments: &[PackedSegment]) -> u32 {
        segments.iter().fold(0, |crc, packed| {
            crc32c::crc32c_append(crc, &packed.to_proto().encode_length_delimited_to_vec())
        })
    }
}
