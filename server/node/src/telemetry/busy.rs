//! How busy the machine's processors are with this node, for whoever starts and stops frontends.

use std::time::Duration;

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// The share is that of so much time at least, however often it is asked for.
const WINDOW: Duration = Duration::from_secs(5);

/// Measures between the times when it is asked.
pub struct Busy(Mutex<Since>);

struct Since {
    at: Instant,
    /// Of processors, until then.
    used: Duration,
    /// In the time before.
    share: f64,
}

impl Busy {
    pub fn new() -> Self {
        Self(Mutex::new(Since {
            at: Instant::now(),
            used: used(),
            share: 0.0,
        }))
    }

    /// From 0 to 1: all processors that the process may use, all the time.
    pub fn share(&self) -> f64 {
        let mut since = self.0.lock();
        let passed = since.at.elapsed();
        if passed >= WINDOW {
            let used = used();
            let processors = std::thread::available_parallelism().map_or(1, usize::from);
            let of = passed.as_secs_f64() * processors as f64;
            *since = Since {
                at: Instant::now(),
                share: (used.saturating_sub(since.used).as_secs_f64() / of).min(1.0),
                used,
            };
        }
        since.share
    }
}

/// Processor time of this process.
pub fn used() -> Duration {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(used.tv_sec.unsigned_abs(), used.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_works_is_busy() {
        let busy = Busy::new();
        assert_eq!(busy.share(), 0.0);
        let began = used();
        while used() < began + Duration::from_millis(50) {
            std::hint::spin_loop();
        }
        busy.0.lock().at -= WINDOW;
        let share = busy.share();
        assert!(share > 0.0 && share <= 1.0, "{share}");
    }
}
