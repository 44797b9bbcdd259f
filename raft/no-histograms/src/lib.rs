//! Disables the histograms of openraft, by taking the place of its dependency in the workspace's `[patch]` table.
//!
//! The real `base2histogram` builds 25 MiB of lookup tables on first use. openraft always records into it, decides nothing
//! by it, and shows the values only with its `runtime-stats` feature, which does not compile against this crate.
//!
//! Remove this once either library makes the tables optional.
//!
//! Cargo ignores the patch in a build from crates.io.

use std::fmt;
use std::marker::PhantomData;

/// Discards its samples.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Self(PhantomData)
    }

    pub fn record(&mut self, _value: u64) {}

    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("disabled")
    }
}

#[derive(Default)]
pub struct AsciiChart;

impl AsciiChart {
    pub fn new() -> Self {
        Self
    }

    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
