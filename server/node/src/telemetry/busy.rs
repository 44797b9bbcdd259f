//! How busy the machine's processors are with this node, for whoever starts and stops frontends.

use std::time::Duration;

use millrace_server_base::cgroup;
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
            let of = passed.as_secs_f64() * cores();
            *since = Since {
                at: Instant::now(),
                share: (used.saturating_sub(since.used).as_secs_f64() / of).min(1.0),
                used,
            };
        }
        since.share
    }
}

/// The cores that the process can keep busy.
fn cores() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    // The standard library rounds a quota to whole cores.
    let whole = || std::thread::available_parallelism().map_or(1, usize::from) as f64;
    within_quota(&status, cgroup::cpu_quota()).unwrap_or_else(whole)
}

/// The quota, or the processors that the `status` of the process allows it, if they are fewer.
fn within_quota(status: &str, quota: Option<f64>) -> Option<f64> {
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("Cpus_allowed:"))?;
    let allowed: u32 = mask
        .chars()
        .filter_map(|digit| digit.to_digit(16))
        .map(u32::count_ones)
        .sum();
    Some(quota?.min(f64::from(allowed.max(1))))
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
    fn a_fractional_quota_counts() {
        let three = "Name:\tmillrace\nCpus_allowed:\t1,00000003\nCpus_allowed_list:\t0-1,32\n";
        assert_eq!(within_quota(three, Some(0.25)), Some(0.25));
        assert_eq!(within_quota(three, Some(2.5)), Some(2.5));
        assert_eq!(within_quota(three, Some(3.5)), Some(3.0));
        assert_eq!(within_quota(three, None), None);
    }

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
