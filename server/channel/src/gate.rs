//! Decides whether an append is numbered now, or waits in the `append_queue`.
//!
//! Chunks are acknowledged in order, so an append waits for all that was numbered before it. Whatever has to wait anyway
//! should do so before it has a number, where others can pass it. The gate is closed
//!
//! - while a full chunk waits for storage;
//! - for a pause after each append, when flushes fall behind;
//! - while quiet streams are around, and all places for chunks but one are filled. So these find a free place, and on a
//!   local disk no more than one chunk before theirs.
//!
//! A stream is *quiet* if little of it is unacknowledged. Its appends pass a closed gate, but only so many for each of
//! the others: very many quiet streams are a load like any other.

use std::time::Duration;

use tokio::time::Instant;

/// A quiet stream has at most one part in so many of a chunk under way.
const QUIET_PART: u64 = 64;
/// One part in so many of a chunk may pass a closed gate.
const PASSING_PART: u64 = 4;
/// A place is kept free for so long after the append of a quiet stream.
const QUIET_FOR: Duration = Duration::from_secs(2);
/// Shorter pauses are saved up: timers are not more exact.
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// What has a number and is not acknowledged.
#[derive(Debug, Clone, Copy)]
pub struct Backlog {
    /// No chunk counts for more than a full one.
    pub bytes: u64,
    /// A full chunk waits for a place at the writer.
    pub is_backed_up: bool,
}

/// Of one channel.
pub struct Gate {
    chunk_bytes: u64,
    /// The backlog at which it closes beside quiet streams.
    window: u64,
    paused_until: Instant,
    quiet_until: Instant,
    /// Bytes that have passed since an append found the gate open.
    passed: u64,
}

impl Gate {
    pub fn new(chunk_bytes: usize, inflight_chunks: usize, now: Instant) -> Self {
        Self {
            chunk_bytes: chunk_bytes as u64,
            window: chunk_bytes.saturating_mul(inflight_chunks.max(2) - 1) as u64,
            paused_until: now,
            quiet_until: now,
            passed: 0,
        }
    }

    /// Whether the append whose turn it is may be numbered.
    pub fn admits(&mut self, backlog: Backlog, now: Instant) -> bool {
        let keeps_a_place = now < self.quiet_until && backlog.bytes >= self.window;
        let is_open = !backlog.is_backed_up && !keeps_a_place && self.pause_ends(now).is_none();
        if is_open {
            self.passed = 0;
        }
        is_open
    }

    /// Whether an append of `bytes` may be numbered out of turn. Its stream has `unacknowledged` bytes, and nothing in
    /// the queue.
    pub fn lets_pass(&mut self, bytes: u64, unacknowledged: u64, now: Instant) -> bool {
        let is_quiet = unacknowledged + bytes <= self.chunk_bytes / QUIET_PART;
        let passes = is_quiet && self.passed + bytes <= self.chunk_bytes / PASSING_PART;
        if passes {
            self.passed += bytes;
            self.quiet_until = now + QUIET_FOR;
        }
        passes
    }

    /// Stays closed for so much longer.
    pub fn pause(&mut self, pause: Duration, now: Instant) {
        self.paused_until = self.paused_until.max(now) + pause;
    }

    /// `None` if it does not pause.
    pub fn pause_ends(&self, now: Instant) -> Option<Instant> {
        Some(self.paused_until).filter(|until| *until > now + PAUSE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: u64 = 1 << 20;

    fn gate(inflight_chunks: usize) -> (Gate, Instant) {
        let now = Instant::now();
        (Gate::new(CHUNK as usize, inflight_chunks, now), now)
    }

    fn backlog(bytes: u64) -> Backlog {
        Backlog {
            bytes,
            is_backed_up: false,
        }
    }

    #[test]
    fn a_place_is_kept_free_only_while_quiet_streams_are_around() {
        for (places, for_others) in [(1, 1), (2, 1), (16, 15)] {
            let (mut gate, now) = gate(places);
            assert!(!gate.lets_pass(CHUNK / 4, 0, now) && !gate.lets_pass(300, CHUNK / 4, now));
            assert!(gate.admits(backlog(for_others * CHUNK), now));
            assert!(gate.lets_pass(300, 3000, now));
            assert!(gate.admits(backlog(for_others * CHUNK - 1), now));
            assert!(!gate.admits(backlog(for_others * CHUNK), now));
            assert!(gate.admits(backlog(for_others * CHUNK), now + QUIET_FOR));
        }
    }

    #[test]
    fn quiet_streams_pass_only_so_far_until_another_has_had_its_turn() {
        let (mut gate, now) = gate(2);
        let full = Backlog {
            bytes: 0,
            is_backed_up: true,
        };
        for _ in 0..2 {
            let passed = (0..1000).filter(|_| !gate.admits(full, now) && gate.lets_pass(1024, 0, now));
            assert_eq!(passed.count(), 256);
            assert!(gate.admits(backlog(0), now));
        }
    }

    #[test]
    fn short_pauses_add_up_and_hold_no_quiet_stream() {
        let (mut gate, begun) = gate(2);
        let now = begun + Duration::from_secs(60);
        for _ in 0..3 {
            assert!(gate.admits(backlog(0), now));
            gate.pause(Duration::from_millis(1), now);
        }
        assert!(!gate.admits(backlog(0), now) && gate.lets_pass(300, 0, now));
        let until = now + Duration::from_millis(3);
        assert_eq!(gate.pause_ends(now), Some(until));
        assert!(gate.admits(backlog(0), until));
    }
}
