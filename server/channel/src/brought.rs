//! What a stream brings along when it comes from another channel, by way of the metadata. From cluster version 3 on, that
//! is only the table of its writers.
//!
//! ```text
//!  0                  flushed                  durable              assigned
//!  ├─────────────────────┼────────────────────────┼──────────────────────┤
//!    segments              chunks of the last owner  on their way to some
//!                        └────────── frames in `MoveStream` ─────────────┘ ──► the first chunk that the next owner writes
//!                                                                              for the stream
//! ```
//!
//! So a stream waits for nothing before it moves: neither for a segment nor for a chunk. The records keep their numbers, and
//! the next owner answers for the stream when it has them in a chunk. What is known of the stream's writers comes along, too.

use bytes::Bytes;
use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_raft::command::MOVED_FRAMES_BYTES_MAX;
use millrace_wal::{FRAME_HEADER_LEN, FormatError, Frame, FrameKind};
use tokio::time::Instant;

use super::sequence::FrameBuffer;
use super::streamlet::Streamlet;
use super::unsent::Outline;
use super::writer_table::{NotATable, WriterTable};
use super::writers::Writers;

/// Bytes for frames of records. A stream with more that is in no segment is flushed before it moves. What is left has room
/// for the most that is ever known of writers.
const RECORDS_BYTES_MAX: usize = MOVED_FRAMES_BYTES_MAX / 2;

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
                FrameKind::Cut => {}
                FrameKind::Open => {
                    brought.writers = Writers::of_table(&WriterTable::parse(frame.body())?, now);
                }
            }
        }
        Ok(brought)
    }
}

/// Whether the stream can move as it is, with these records behind the durable ones.
pub fn fits<'a>(streamlet: &'a Streamlet, in_flight: impl Iterator<Item = Outline<'a>>) -> bool {
    let Some(records) = streamlet.unflushed() else {
        return false;
    };
    let mut room = RECORDS_BYTES_MAX;
    // The next owner does not look into the records.
    let records = records.map(|frame| (&frame.header, frame.bytes.len()));
    let in_flight = in_flight.map(|frame| (frame.header, frame.len));
    records.chain(in_flight).all(|(header, len)| {
        let left = room.checked_sub(len);
        room = left.unwrap_or(0);
        left.is_some() && !header.flags.has_commands()
    })
}

/// What goes along with a stream that [fits](fits).
pub fn pack<'a>(
    stream: StreamId,
    streamlet: &mut Streamlet,
    in_flight: impl Iterator<Item = &'a Frame>,
) -> Vec<u8> {
    let mut packed = Vec::new();
    let records = streamlet.unflushed().into_iter().flatten();
    let records = records.filter(|_| !planted(Bug::MovedUnflushed));
    records.for_each(|frame| packed.extend_from_slice(&frame.bytes));
    let in_flight = in_flight.filter(|_| !planted(Bug::MovedInFlight));
    in_flight.for_each(|frame| packed.extend_from_slice(&frame.bytes));
    let room = MOVED_FRAMES_BYTES_MAX - packed.len() - FRAME_HEADER_LEN;
    let table = streamlet.writers.table_within(room);
    let frame = FrameBuffer::new().encode_writers(stream, streamlet, &table);
    packed.extend_from_slice(&frame.bytes);
    packed
}
