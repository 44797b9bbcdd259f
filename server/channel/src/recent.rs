//! Decides which durable frames leave memory: the oldest of the channel first.

use std::collections::VecDeque;

use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_wal::Frame;

/// What a frame in memory costs beside its bytes: its header, and places in two queues.
const FRAME_OVERHEAD_BYTES: usize = 256;

/// The streams of the frames in memory, in the order in which the frames became durable. The frames themselves are with
/// their streams. Those of deactivated streams are gone, but still counted.
pub struct Recent {
    frames: VecDeque<Entry>,
    bytes: usize,
    bytes_max: usize,
}

struct Entry {
    stream: StreamId,
    first_seq: SeqNum,
    bytes: usize,
}

impl Recent {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            frames: VecDeque::new(),
            bytes: 0,
            bytes_max,
        }
    }

    pub fn push(&mut self, stream: StreamId, frame: &Frame) {
        let bytes = frame.bytes.len() + FRAME_OVERHEAD_BYTES;
        self.bytes += bytes;
        self.frames.push_back(Entry {
            stream,
            first_seq: frame.header.first_seq,
            bytes,
        });
    }

    /// Whether there are more frames than the bound allows. The bytes of the newest `in_use` frames are in memory
    /// anyway, so that only their overhead counts.
    pub fn has_excess(&self, in_use: usize) -> bool {
        let frames = self.frames.len();
        let cost_little = frames <= in_use && frames * FRAME_OVERHEAD_BYTES <= self.bytes_max;
        self.bytes > self.bytes_max && !cost_little
    }

    /// The stream whose oldest frame has to go, and where that frame begins. `None` if the bound is kept.
    pub fn pop_excess(&mut self, in_use: usize) -> Option<(StreamId, SeqNum)> {
        let oldest = self.has_excess(in_use).then(|| self.frames.pop_front())??;
        shrink(&mut self.frames);
        self.bytes -= oldest.bytes;
        Some((oldest.stream, oldest.first_seq))
    }
}

/// Gives back most of the memory of a queue that was much longer once.
pub(super) fn shrink<T>(queue: &mut VecDeque<T>) {
    if queue.len() <= queue.capacity() / 4 {
        queue.shrink_to(2 * queue.len());
    }
}
