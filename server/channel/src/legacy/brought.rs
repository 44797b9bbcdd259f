//! Packs what a stream brings along in `MoveStream`. [`crate::brought`] reads it.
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

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_metadata::command::MOVED_FRAMES_BYTES_MAX;
use millrace_wal::{FRAME_HEADER_LEN, Frame};

use crate::sequence::FrameBuffer;
use crate::streamlet::Streamlet;
use crate::unsent::Outline;

/// Bytes for frames of records. A stream with more that is in no segment is flushed before it moves. What is left has room
/// for the most that is ever known of writers.
const RECORDS_BYTES_MAX: usize = MOVED_FRAMES_BYTES_MAX / 2;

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
