//! Bounds the CPU time of a node's compression, which costs many times more than the rest of a read. Every protocol
//! sends what exceeds it uncompressed.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::limits::S2S_COMPRESS_MIN;
use millrace_api::s2s::Compression;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// For each of the runtime's threads. The slowest content then takes about a fifth of their time. Zstd gets twice as much.
const GZIP_BYTES_PER_SECOND: f64 = (8 << 20) as f64;
/// So much of that rate can be used at once.
const BURST: Duration = Duration::from_secs(1);

/// Clones share it.
#[derive(Clone, Default)]
pub struct CompressionBudget {
    paid_until: Arc<Mutex<Option<Instant>>>,
}

impl CompressionBudget {
    pub fn try_take(&self, coding: Compression, bytes: usize) -> bool {
        let per_thread = match coding {
            Compression::None => return true,
            Compression::Gzip => GZIP_BYTES_PER_SECOND,
            Compression::Zstd => 2.0 * GZIP_BYTES_PER_SECOND,
        };
        let rate = per_thread * Handle::current().metrics().num_workers() as f64;
        let (now, mut paid_until) = (Instant::now(), self.paid_until.lock());
        let from = paid_until.map_or(now, |it| it.max(now));
        let has_room = from < now + BURST;
        if has_room {
            *paid_until = Some(from + Duration::from_secs_f64(bytes as f64 / rate));
        }
        has_room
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
    budget: Option<CompressionBudget>,
}

impl BudgetedCompression {
    /// The compression for a message of this length, which it charges.
    pub fn take(&self, len: usize) -> Compression {
        match &self.budget {
            Some(budget) if len >= S2S_COMPRESS_MIN && !budget.try_take(self.wanted, len) => {
                Compression::None
            }
            _ => self.wanted,
        }
    }
}
