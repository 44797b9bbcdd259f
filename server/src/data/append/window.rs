//! Limits the bytes in flight to what the server has recently acknowledged.
//!
//! A session's request lasts until its last batch is through. Under a rate limit or on a slow link, a fixed number of
//! batches could take minutes, and a proxy would cut the request.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::session::Mode;

/// How long an acknowledgement counts, and so about how long the batches in flight take.
const HORIZON: Duration = Duration::from_secs(10);
const BYTES_MIN: u64 = 1 << 20;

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
        let recent = self.recent.iter().filter(|(at, _)| now - *at < HORIZON);
        recent.map(|(_, bytes)| bytes).sum::<u64>().max(BYTES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_rate_of_acknowledgements() {
        let (mut window, mut now) = (Window::default(), Instant::now());
        for (millis_per_mib, expected_mib) in [(10, 16), (4000, 3), (20_000, 1), (10, 16)] {
            for _ in 0..20 {
                now += Duration::from_millis(millis_per_mib);
                window.acknowledged(1 << 20, now);
            }
            assert_eq!(window.bytes(now), expected_mib << 20);
        }
        assert_eq!(window.bytes(now + HORIZON), BYTES_MIN);
    }
}
