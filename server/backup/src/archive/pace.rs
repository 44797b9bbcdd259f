//! The rate limit of a backup.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Spaces transfers evenly. Time without any earns no burst.
pub struct Pace {
    bytes_per_second: Option<u64>,
    next: Mutex<Instant>,
}

impl Pace {
    pub fn new(bytes_per_second: Option<u64>) -> Self {
        let next = Mutex::new(Instant::now());
        Self {
            bytes_per_second,
            next,
        }
    }

    /// Waits until a transfer of this size may begin.
    pub async fn admit(&self, bytes: u64) {
        let Some(rate) = self.bytes_per_second else { return };
        let start = {
            let mut next = self.next.lock();
            let start = Instant::now().max(*next);
            *next = start + Duration::from_secs_f64(bytes as f64 / rate as f64);
            start
        };
        sleep_until(start).await;
    }
}
