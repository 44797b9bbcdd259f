//! Seeds for randomized tests that do not use proptest. They follow proptest's variables, so that one setting controls
//! all tests.

use std::ops::Range;

/// A seed derived from `PROPTEST_RNG_SEED`. Prints that variable, which a failed test then shows.
pub fn seed() -> u64 {
    let seed = variable("PROPTEST_RNG_SEED").unwrap_or(0);
    eprintln!("repeat this test with PROPTEST_RNG_SEED={seed}");
    // Leaves room for the following seeds, and for callers to derive further ones without an overflow.
    u64::from(seed as u32) << 16
}

/// `count` seeds from [`seed`] on, or as many as `PROPTEST_CASES` says.
pub fn seeds(count: u64) -> Range<u64> {
    let cases = variable("PROPTEST_CASES").inspect(|cases| eprintln!("PROPTEST_CASES={cases}"));
    let first = seed();
    first..first + cases.unwrap_or(count)
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect(name))
}
