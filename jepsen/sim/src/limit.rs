//! A bound to the CPU time that a run takes: one that has not come to its end has shown nothing, and never passes.
//!
//! CPU time keeps the verdict independent of other work on the machine.

use std::io::Write;
use std::path::PathBuf;
use std::process;
use std::thread;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Besides what a run is given for each simulated second.
const BASE: Duration = Duration::from_secs(120);
/// For each simulated second in which things go wrong.
const EACH_SECOND: Duration = Duration::from_secs(10);
/// A deadlocked run uses no CPU, so a run also ends after this multiple of its limit in real time.
const REAL_TIME_FACTOR: u32 = 5;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a run of so many simulated seconds may take.
pub fn of(simulated_seconds: u64) -> Duration {
    let simulated_seconds = u32::try_from(simulated_seconds).unwrap_or(u32::MAX);
    BASE.saturating_add(EACH_SECOND.saturating_mul(simulated_seconds))
}

/// Reads a clock from the kernel, because the simulator replaces the C library's clocks.
pub fn kernel_time(clock: ClockId) -> Duration {
    let now = clock_gettime(clock);
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec as u32)
}

fn cpu_time() -> Duration {
    kernel_time(ClockId::ProcessCPUTime)
}

/// Describes the limit that the run has reached, if any.
fn reached(limit: Duration, cpu: Duration, real: Duration) -> Option<String> {
    if cpu >= limit {
        Some(format!("{} s of CPU time", limit.as_secs()))
    } else if real >= limit.saturating_mul(REAL_TIME_FACTOR) {
        Some(format!("{} s of real time", real.as_secs()))
    } else {
        None
    }
}

/// Ends this process as a failed run when it reaches `limit`; `disks` are removed then.
///
/// # Errors
/// If there is no thread to be had.
pub fn set(limit: Duration, run: String, disks: Option<PathBuf>) -> std::io::Result<()> {
    let guard = move || {
        let mut real = Duration::ZERO;
        let spent = loop {
            if let Some(spent) = reached(limit, cpu_time(), real) {
                break spent;
            }
            thread::sleep(CHECK_INTERVAL);
            real += CHECK_INTERVAL;
        };
        let mut to = std::io::stdout().lock();
        // What cannot be told is still in the exit status.
        let _ = writeln!(to, "WRONG: the run is not over after {spent}");
        let _ = writeln!(to, "{run}: FAILED, given up");
        let _ = to.flush();
        if let Some(disks) = disks {
            let _ = std::fs::remove_dir_all(disks);
        }
        process::exit(1);
    };
    thread::Builder::new().name("limit".into()).spawn(guard).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longer_runs_may_take_longer() {
        assert!(of(0) < of(1) && of(100) < of(1000));
        assert_eq!(of(u64::MAX), of(u64::MAX - 1));
    }

    #[test]
    fn a_run_on_a_busy_machine_goes_on_and_a_deadlocked_one_ends() {
        let after = |cpu, real| reached(of(0), Duration::from_secs(cpu), Duration::from_secs(real));
        assert_eq!(after(119, 599), None);
        assert_eq!(after(120, 120).unwrap(), "120 s of CPU time");
        assert_eq!(after(1, 600).unwrap(), "600 s of real time");
    }

    #[test]
    fn cpu_time_is_not_simulated() {
        let start = cpu_time();
        assert!((0..10_000_000).any(|_| cpu_time() > start));
    }
}
