//! Encodes a batch that was accepted into the frame that is stored, with its numbers and timestamps.
//!
//! Frames are split off shared buffers of 64 KiB. A buffer for each frame would cost an allocation for each small
//! batch. One buffer for each chunk, of up to 4 MiB, would be kept alive by one slow reader. Frames of one buffer were
//! numbered together and leave memory about together.

use bytes::{BufMut, BytesMut};
use millrace_api::batch::{AppendBatch, Part};
use millrace_api::id::{StreamId, StreamletId, WriterId};
use millrace_api::position::{StreamPosition, Timestamp};
use millrace_metadata::query::Producers;
use millrace_wal::{FRAME_HEADER_LEN, Frame, FrameFlags, FrameHeader, FrameKind, FrameWriter};
use prost::Message;

use super::streamlet::Streamlet;
use super::writer_table::WriterTable;
use super::writers::WriterInput;

/// The least that a new buffer for frames holds.
const BUFFER_BYTES: usize = 64 * 1024;

/// The buffer that the next frame is written to.
pub struct FrameBuffer(BytesMut);

impl FrameBuffer {
    pub fn new() -> Self {
        Self(BytesMut::with_capacity(BUFFER_BYTES))
    }

    /// Encodes the batch at the streamlet's assigned position, with timestamps as its configuration says. This is the
    /// only time that the records are copied. The streamlet does not change.
    ///
    /// Returns the last frame, which names the writer, and any frames before it.
    pub fn encode(
        &mut self,
        stream: StreamId,
        streamlet: &Streamlet,
        batch: &AppendBatch,
        writer: Option<&WriterInput>,
        now_ms: u64,
    ) -> (Vec<Frame>, Frame) {
        let (mut earlier, mut start) = (Vec::new(), streamlet.assigned());
        for part in batch.parts() {
            let is_last = part.records.end == batch.len();
            let frame = self.encode_part(
                (stream, streamlet),
                (batch, part),
                start,
                writer.filter(|_| is_last),
                now_ms,
            );
            if is_last {
                return (earlier, frame);
            }
            start = StreamPosition::new(frame.header.end_seq(), frame.header.last_timestamp);
            earlier.push(frame);
        }
        unreachable!("the parts of a batch reach its end")
    }

    fn encode_part(
        &mut self,
        (stream, streamlet): (StreamId, &Streamlet),
        (batch, part): (&AppendBatch, Part),
        start: StreamPosition,
        writer: Option<&WriterInput>,
        now_ms: u64,
    ) -> Frame {
        let mut out = FrameWriter::begin(&mut self.0, part.encoded_len_max);
        let mut first_timestamp: Option<Timestamp> = None;
        let mut last_timestamp = start.timestamp;
        for (index, seq_num) in part.records.clone().zip(start.seq_num..) {
            last_timestamp = streamlet.timestamp(batch.timestamp(index), last_timestamp, now_ms);
            first_timestamp.get_or_insert(last_timestamp);
            batch.encode_record(index, seq_num, last_timestamp, out.body());
        }
        let mut flags = if batch.has_commands() && part.records.clone().any(|index| batch.is_command(index)) {
            FrameFlags::HAS_COMMANDS
        } else {
            FrameFlags::NONE
        };
        if streamlet.is_undecided {
            flags = flags.with(FrameFlags::SPECULATIVE);
        }
        out.finish(FrameHeader {
            kind: FrameKind::Records,
            flags,
            stream,
            streamlet: streamlet.id,
            first_seq: start.seq_num,
            record_count: u32::try_from(part.records.len()).expect("a part has at most 1000 records"),
            metered_bytes: part.metered_bytes as u64,
            first_timestamp: first_timestamp.unwrap_or(last_timestamp),
            last_timestamp,
            writer: writer.map_or(WriterId(0), |input| input.writer),
            number: writer.map_or(0, |input| input.number),
            body_len: 0,
            body_crc: 0,
        })
    }

    /// Encodes the [stamp](crate::producers) of the append whose last frame is `last`.
    pub fn encode_stamp(last: &FrameHeader, stamp: &Producers) -> Frame {
        let (body, key) = (stamp.encode(), stamp.entries.first().map_or(0, |entry| entry.key));
        // Not in the shared buffer, where cached records would keep it in memory uncounted.
        let mut buffer = BytesMut::new();
        let mut out = FrameWriter::begin(&mut buffer, body.len());
        out.body().put_slice(&body);
        out.finish(FrameHeader {
            kind: FrameKind::Stamp,
            flags: FrameFlags::NONE,
            first_seq: last.end_seq(),
            record_count: 0,
            metered_bytes: 0,
            first_timestamp: last.last_timestamp,
            writer: WriterId((key >> 64) as u64),
            number: key as u64,
            ..*last
        })
    }

    /// Encodes a frame that the stream has brought from another channel, for the streamlet that it has here. Of the writer
    /// of its records more is known already than the frame says.
    pub fn encode_again(&mut self, frame: &Frame, streamlet: StreamletId) -> Frame {
        let body = &frame.bytes[FRAME_HEADER_LEN..];
        let mut out = FrameWriter::begin(&mut self.0, body.len());
        out.body().put_slice(body);
        out.finish(FrameHeader {
            streamlet,
            writer: WriterId(0),
            number: 0,
            ..frame.header.clone()
        })
    }

    /// Encodes the table of the streamlet's writers, as of its assigned position, into a frame without records.
    pub fn encode_writers(&mut self, stream: StreamId, streamlet: &Streamlet, table: &WriterTable) -> Frame {
        let mut out = FrameWriter::begin(&mut self.0, table.encoded_len());
        table.encode(out.body()).expect("the buffer grows");
        let at = streamlet.assigned();
        out.finish(FrameHeader {
            kind: FrameKind::Open,
            flags: FrameFlags::NONE,
            stream,
            streamlet: streamlet.id,
            first_seq: at.seq_num,
            record_count: 0,
            metered_bytes: 0,
            first_timestamp: at.timestamp,
            last_timestamp: at.timestamp,
            writer: WriterId(0),
            number: 0,
            body_len: 0,
            body_crc: 0,
        })
    }
}
