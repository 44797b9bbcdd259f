//! Encodes a batch that was accepted into the frame that is stored, with its numbers and timestamps.
//!
//! Frames are split off shared buffers of 64 KiB. A buffer for each frame would cost an allocation for each small
//! batch. One buffer for each chunk, of up to 4 MiB, would be kept alive by one slow reader. Frames of one buffer were
//! numbered together and leave memory about together.

use bytes::{BufMut, BytesMut};
use millrace_api::batch::AppendBatch;
use millrace_api::id::{StreamId, StreamletId, WriterId};
use millrace_api::position::Timestamp;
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
    pub fn encode(
        &mut self,
        stream: StreamId,
        streamlet: &Streamlet,
        batch: &AppendBatch,
        writer: Option<&WriterInput>,
        now_ms: u64,
    ) -> Frame {
        let mut out = FrameWriter::begin(&mut self.0, batch.encoded_len_max());
        let start = streamlet.assigned();
        let mut first_timestamp: Option<Timestamp> = None;
        let mut last_timestamp = start.timestamp;
        for (index, asked) in batch.timestamps().enumerate() {
            last_timestamp = streamlet.timestamp(asked, last_timestamp, now_ms);
            first_timestamp.get_or_insert(last_timestamp);
            batch.encode_record(index, start.seq_num + index as u64, last_timestamp, out.body());
        }
        let mut flags = if batch.commands().is_empty() {
            FrameFlags::NONE
        } else {
            FrameFlags::HAS_COMMANDS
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
            record_count: u32::try_from(batch.len()).expect("a batch has at most 1000 records"),
            metered_bytes: batch.metered_bytes() as u64,
            first_timestamp: first_timestamp.unwrap_or(last_timestamp),
            last_timestamp,
            writer: writer.map_or(WriterId(0), |input| input.writer),
            number: writer.map_or(0, |input| input.number),
            body_len: 0,
            body_crc: 0,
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
