//! Decides which durable frames leave memory: the oldest of the channel first.

use std::collections::VecDeque;

use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_wal::Frame;

/// What a frame in memory costs beside its bytes: its header, and places in two queues.
const FRAME_OVERHEAD_BYTES: usize = 256;
/// Enough for followers that are a little behind when a flush ends.
const FOLLOWED_BYTES: usize = 4 << 20;

/// The streams of the frames in memory, in the order in which the frames became durable. The frames themselves are with
/// their streams. Those of deactivated streams are gone, but still counted.
pub struct Recent {
    frames: VecDeque<Entry>,
    bytes: usize,
    bytes_max: usize,
    /// The bound while the oldest frame is known to be in a segment.
    flushed_bytes_max: usize,
}

/// Which frames still wait for a flush.
#[derive(Clone, Copy)]
pub struct InUse {
    /// The bytes of so many of the newest are in memory anyway, so that only their overhead counts.
    pub newest: usize,
    /// Whether all older ones are in segments.
    pub is_all: bool,
}

struct Entry {
    stream: StreamId,
    first_seq: SeqNum,
    bytes: usize,
}

impl Recent {
    /// See [`ChannelLimits`](super::state::ChannelLimits).
    pub fn new(bytes_max: usize, keeps_flushed: bool) -> Self {
        Self {
            frames: VecDeque::new(),
            bytes: 0,
            bytes_max,
            flushed_bytes_max: if keeps_flushed {
                bytes_max
            } else {
                bytes_max.min(FOLLOWED_BYTES)
            },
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

    /// Whether there are more frames than the bound allows.
    pub fn has_excess(&self, in_use: InUse) -> bool {
        let frames = self.frames.len();
        if frames <= in_use.newest {
            frames * FRAME_OVERHEAD_BYTES > self.bytes_max
        } else if in_use.is_all {
            self.bytes > self.flushed_bytes_max
        } else {
            self.bytes > self.bytes_max
        }
    }

    /// The stream whose oldest frame has to go, and where that frame begins. `None` if the bound is kept.
    pub fn pop_excess(&mut self, in_use: InUse) -> Option<(StreamId, SeqNum)> {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 32 frames of 1 MiB stay in memory.
    fn kept(keeps_flushed: bool, newest: usize, is_all: bool) -> usize {
        let mut recent = Recent::new(16 << 20, keeps_flushed);
        recent.frames.extend((0..32).map(|first_seq| Entry {
            stream: StreamId(1),
            first_seq,
            bytes: 1 << 20,
        }));
        recent.bytes = 32 << 20;
        while recent.pop_excess(InUse { newest, is_all }).is_some() {}
        recent.frames.len()
    }

    #[test]
    fn flushed_frames_leave_early_if_segments_are_cheap_to_read() {
        assert_eq!([0, 8, 20].map(|newest| kept(true, newest, true)), [16, 16, 20]);
        assert_eq!([0, 8, 20].map(|newest| kept(false, newest, true)), [4, 8, 20]);
        assert_eq!([0, 8, 20].map(|newest| kept(false, newest, false)), [16, 16, 20]);
    }
}
