//! Checks that the cost of a parser grows linearly with its input.
//!
//! The cost is the CPU time of the calling thread, which does not count waiting or other processes. Instruction counters
//! are not available on most virtual machines.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Ten times the input may cost this many times as much. Linear is 10 and quadratic is 100.
const RATIO_MAX: u32 = 35;
/// Noise only adds time, so the least of several runs counts.
const RUNS: usize = 3;

/// The CPU time that this thread spends on `work`.
pub fn cost(work: impl FnOnce()) -> Duration {
    let now = || {
        let at = clock_gettime(ClockId::ThreadCPUTime);
        Duration::new(at.tv_sec.unsigned_abs(), at.tv_nsec as u32)
    };
    let before = now();
    work();
    now() - before
}

/// Runs `parse` on the input for `limit` and on that for a tenth of it. All of its work must be on this thread.
///
/// # Panics
///
/// If the larger input costs far more than ten times as much.
#[track_caller]
pub fn assert_linear<I>(name: &str, limit: usize, input: impl Fn(usize) -> I, mut parse: impl FnMut(&I)) {
    let (tenth, whole) = (input(limit / 10), input(limit));
    let small = (0..RUNS).map(|_| cost(|| parse(&tenth))).min().expect("runs");
    let mut large = Duration::MAX;
    for _ in 0..RUNS {
        large = large.min(cost(|| parse(&whole)));
        if large <= small * RATIO_MAX {
            println!("{name}: {small:?} for a tenth, {large:?} at the limit");
            return;
        }
    }
    panic!("{name} is not linear: {small:?} for a tenth, {large:?} at the limit");
}
