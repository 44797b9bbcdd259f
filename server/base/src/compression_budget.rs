//! Bounds the CPU time of a node's compression, which costs many times more than the rest of a read. Every protocol
//! sends what exceeds it uncompressed.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::limits::S2S_COMPRESS_MIN;
use millrace_api::s2s::Compression;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::time_budget::TimeBudget;

/// Compression may take one part in so many of the time of the runtime's threads.
const PART: u32 = 5;
/// The share of this much time can be used at once.
const BURST: Duration = Duration::from_secs(2);

/// Clones share it.
#[derive(Clone, Default)]
pub struct CompressionBudget(Arc<Mutex<TimeBudget>>);

impl CompressionBudget {
    pub fn has_room(&self) -> bool {
        let now = Instant::now();
        self.0.lock().ready_at(BURST, now) == now
    }

    /// One thread has compressed for this long.
    pub fn charge(&self, time: Duration) {
        let threads = Handle::current().metrics().num_workers() as u32;
        self.0.lock().charge(time * PART / threads, Instant::now());
    }

    /// Runs `compress`, and charges its time.
    pub fn timed<T>(&self, compress: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let compressed = compress();
        // The process may have been suspended meanwhile.
        self.charge(began.elapsed().min(BURST / 2));
        compressed
    }

    pub fn limit(&self, wanted: Compression) -> BudgetedCompression {
        let budget = (wanted != Compression::None).then(|| self.clone());
        BudgetedCompression { wanted, budget }
    }
}

/// The compression that a client has asked for, within the budget.
#[derive(Clone)]
pub struct BudgetedCompression {
    pub wanted: Compression,
    /// `None` if no compression is wanted.
    pub budget: Option<CompressionBudget>,
}

impl BudgetedCompression {
    /// Calls `encode` with the compression for a message of this length, and charges its time.
    pub fn encode<T>(&self, len: usize, encode: impl FnOnce(Compression) -> T) -> T {
        match &self.budget {
            Some(budget) if len >= S2S_COMPRESS_MIN && budget.has_room() => {
                budget.timed(|| encode(self.wanted))
            }
            _ => encode(Compression::None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn compression_gets_a_fifth_of_the_time_after_a_burst() {
        let (budget, mut compressions) = (CompressionBudget::default(), 0);
        for _ in 0..1000 {
            if budget.has_room() {
                budget.charge(Duration::from_millis(10));
                compressions += 1;
            }
            tokio::time::advance(Duration::from_millis(10)).await;
        }
        assert_eq!(compressions, 40 + 200);
    }

    #[tokio::test]
    async fn the_time_of_an_encoding_is_charged() {
        let compression = CompressionBudget::default().limit(Compression::Gzip);
        let began = Instant::now();
        compression.encode(S2S_COMPRESS_MIN, |_| {
            while began.elapsed() < Duration::from_millis(20) {}
        });
        let budget = *compression.budget.unwrap().0.lock();
        assert!(budget.ready_at(Duration::ZERO, began) > began + Duration::from_millis(20));
    }
}
