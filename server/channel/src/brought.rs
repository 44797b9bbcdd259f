//! What a stream brings along when it comes from another channel, by way of the metadata. That is the table of its
//! writers. A row that a move at cluster version 2 has left can also hold the only copy of acknowledged records.

use bytes::Bytes;
use millrace_api::position::SeqNum;
use millrace_wal::{FormatError, Frame, FrameKind};
use tokio::time::Instant;

use super::writer_table::{NotATable, WriterTable};
use super::writers::Writers;

/// What an owner begins with that opens a stream.
#[derive(Default)]
pub struct Brought {
    pub writers: Writers,
    /// Records that follow those in segments. An earlier owner has acknowledged them, or does so when its chunk is durable.
    pub records: Vec<Frame>,
}

#[derive(Debug, thiserror::Error)]
#[error("failed to read the state of a stream moved from another channel: {0}")]
pub enum Unreadable {
    Frame(#[from] FormatError),
    Writers(#[from] NotATable),
}

impl Brought {
    /// Reads what metadata have. Where that is nothing, nothing is known of writers that were opened below `forgotten`.
    pub fn of_metadata(frames: Vec<u8>, forgotten: SeqNum, now: Instant) -> Result<Self, Unreadable> {
        let mut brought = Self {
            writers: Writers::new(forgotten),
            records: Vec::new(),
        };
        let mut frames = Bytes::from(frames);
        while !frames.is_empty() {
            let frame = Frame::decode(&frames)?;
            frames = frames.split_off(frame.bytes.len());
            match frame.header.kind {
                FrameKind::Records => brought.records.push(frame),
                FrameKind::Cut | FrameKind::Stamp => {}
                FrameKind::Open => {
                    brought.writers = Writers::of_table(&WriterTable::parse(frame.body())?, now);
                }
            }
        }
        Ok(brought)
    }
}
