//! The frame that precedes the speculative frames of a stream, and says where they continue it.
//!
//! Only a forced recovery reads it. Its metadata may lack the offer and the decision, so it needs the mark to judge from
//! the stores whether the move completed.

use bytes::BytesMut;
use millrace_api::id::{Epoch, StreamId, StreamletId, WriterId};
use millrace_api::position::StreamPosition;
use millrace_wal::{Frame, FrameFlags, FrameHeader, FrameKind, FrameWriter};
use prost::Message;

/// Who made the cut. The frame's header has the offered streamlet and the position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CutMark {
    /// The one that was cut.
    pub streamlet: StreamletId,
    /// The epoch of its channel at that time.
    pub epoch: Epoch,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Body {
    #[prost(uint64, tag = "1")]
    streamlet: u64,
    #[prost(uint64, tag = "2")]
    epoch: u64,
}

impl CutMark {
    pub fn frame(self, stream: StreamId, offer: StreamletId, tail: StreamPosition) -> Frame {
        let body = Body {
            streamlet: self.streamlet.0,
            epoch: self.epoch.0,
        };
        let mut buffer = BytesMut::new();
        let mut out = FrameWriter::begin(&mut buffer, body.encoded_len());
        body.encode(out.body()).expect("the buffer grows");
        out.finish(FrameHeader {
            kind: FrameKind::Cut,
            flags: FrameFlags::NONE,
            stream,
            streamlet: offer,
            first_seq: tail.seq_num,
            record_count: 0,
            metered_bytes: 0,
            first_timestamp: tail.timestamp,
            last_timestamp: tail.timestamp,
            writer: WriterId(0),
            number: 0,
            body_len: 0,
            body_crc: 0,
        })
    }

    /// Reads a frame of kind [`FrameKind::Cut`].
    pub fn of(frame: &Frame) -> Result<Self, prost::DecodeError> {
        let body = Body::decode(frame.body())?;
        Ok(Self {
            streamlet: StreamletId(body.streamlet),
            epoch: Epoch(body.epoch),
        })
    }
}

#[cfg(test)]
mod tests {
    use millrace_wal::FRAME_HEADER_LEN;

    use super::*;

    #[test]
    fn a_mark_keeps_its_stored_form() {
        let mark = CutMark {
            streamlet: StreamletId(7),
            epoch: Epoch(3),
        };
        let frame = mark.frame(StreamId(1), StreamletId(9), StreamPosition::new(10, 20));
        assert_eq!(frame.bytes[0], 3);
        assert_eq!(frame.bytes[FRAME_HEADER_LEN..], [8, 7, 16, 3]);
        let read = Frame::decode(&frame.bytes).unwrap();
        assert_eq!(
            (read.header.streamlet, read.header.end_seq()),
            (StreamletId(9), 10)
        );
        assert_eq!(CutMark::of(&read).unwrap(), mark);
    }
}
