//! Limits the batches and bytes in flight to what the server has recently acknowledged.
//!
//! A session's request lasts until its last batch is through. Under a rate limit or on a slow link, a fixed number of
//! batches could take minutes, and a proxy would cut the request.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::session::Mode;

/// How long an acknowledgement counts, and so about how long the batches in flight take.
const HORIZON: Duration = Duration::from_secs(10);
/// The same for the number of batches. Those in flight delay a stop.
const BATCHES_HORIZON: Duration = Duration::from_secs(2);
const BATCHES_MIN: usize = 16;
const BYTES_MIN: u64 = 1 << 20;
const BYTES_MAX: u64 = 16 << 20;

#[derive(Default)]
pub struct Window {
    /// The time and the bytes of the latest acknowledgements.
    recent: VecDeque<(Instant, u64)>,
}

impl Window {
    pub fn acknowledged(&mut self, bytes: u64, now: Instant) {
        self.recent.push_front((now, bytes));
        self.recent.truncate(Mode::Pipelined.in_flight_max());
    }

    /// Another batch may be sent while fewer bytes than this are in flight.
    pub fn bytes(&self, now: Instant) -> u64 {
        self.sizes(now, HORIZON).sum::<u64>().clamp(BYTES_MIN, BYTES_MAX)
    }

    /// The same for batches, whose rate may be limited too.
    pub fn batches(&self, now: Instant) -> usize {
        self.sizes(now, BATCHES_HORIZON).count().max(BATCHES_MIN)
    }

    fn sizes(&self, now: Instant, horizon: Duration) -> impl Iterator<Item = u64> {
        let recent = self.recent.iter().take_while(move |(at, _)| now - *at < horizon);
        recent.map(|(_, bytes)| *bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_rate_of_acknowledgements() {
        let (mut window, mut now) = (Window::default(), Instant::now());
        for (millis_per_mib, expected_mib) in [(10, 16), (4000, 3), (20_000, 1), (10, 16)] {
            for _ in 0..40 {
                now += Duration::from_millis(millis_per_mib);
                window.acknowledged(1 << 20, now);
            }
            assert_eq!(window.bytes(now), expected_mib << 20);
        }
        assert_eq!(window.bytes(now + HORIZON), BYTES_MIN);
    }

    #[test]
    fn small_batches_open_the_window_as_far_as_large_ones() {
        let (mut window, now) = (Window::default(), Instant::now());
        (0..1000).for_each(|_| window.acknowledged(64 << 10, now));
        assert_eq!((window.bytes(now), window.batches(now)), (BYTES_MAX, 256));
        assert_eq!(window.batches(now + BATCHES_HORIZON), BATCHES_MIN);
    }
}
