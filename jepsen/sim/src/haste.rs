//! How soon nodes do what they do in the background. As usual, hardly any of it comes up in a run: chains of segments
//! stay short, readers find everything in memory, and nobody looks through the store. In haste all of that happens
//! within seconds.

use std::time::Duration;

use bytesize::ByteSize;
use millrace_jepsen::workload::Workload;
use millrace_server_node::config::Settings;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// What is drawn about it depends on the seed with this, so that nothing else does.
const SEED: u64 = 0x4841_5354_4500;
/// One run in so many is in haste.
const ONE_IN: u32 = 3;

/// A run in haste: settings of its nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Haste {
    pub flush_bytes: u64,
    /// 0: nothing is read from the owner's memory, but what is not in a chunk yet.
    pub recent_bytes: u64,
    pub chain_rows: usize,
    pub sweep_interval: Duration,
    /// Longer than usual: what an owner has on its way may come late and be in force.
    pub lease_ttl: Duration,
    /// How often load is evened out; streams move for that.
    pub balance_interval: Duration,
    /// What a channel carries before there is another one; a hundredth of that is enough to have streams move.
    pub channel_load: u64,
}

impl Haste {
    /// Whether the run is in haste, unless that is `wanted` or not, and in how much.
    pub fn draw(seed: u64, wanted: Option<bool>) -> Option<Self> {
        let mut rng = SmallRng::seed_from_u64(seed ^ SEED);
        let drawn = rng.random_ratio(1, ONE_IN);
        wanted.unwrap_or(drawn).then(|| Self {
            // Of all sizes: what is small enough to be merged is an eighth of it.
            flush_bytes: 1 << rng.random_range(11..22),
            recent_bytes: if rng.random() {
                0
            } else {
                1 << rng.random_range(10..18)
            },
            chain_rows: rng.random_range(4..=10),
            sweep_interval: Duration::from_millis(rng.random_range(1_000..3_000)),
            lease_ttl: Duration::from_millis(rng.random_range(2_000..6_000)),
            balance_interval: Duration::from_millis(rng.random_range(100..1_000)),
            channel_load: 1 << rng.random_range(16..22),
        })
    }

    /// With the workload `skewed`, a flush is large enough for the trickling streams to count as light beside it, and
    /// small enough to come several times within a `flush-interval`.
    pub fn suit(self, workload: Workload) -> Self {
        let flush_bytes = match workload {
            Workload::Skewed => self.flush_bytes.clamp(48 << 10, 64 << 10),
            _ => self.flush_bytes,
        };
        Self { flush_bytes, ..self }
    }

    /// What a node is configured with; everything else is as in `usual`.
    pub fn settings(haste: Option<Self>, usual: Settings) -> Settings {
        let Some(haste) = haste else {
            return usual;
        };
        Settings {
            flush_bytes: Some(ByteSize::b(haste.flush_bytes)),
            recent_bytes: Some(ByteSize::b(haste.recent_bytes)),
            chain_rows: Some(haste.chain_rows),
            sweep_interval: Some(haste.sweep_interval),
            lease_ttl: Some(haste.lease_ttl),
            balance_interval: Some(haste.balance_interval),
            channel_load: Some(ByteSize::b(haste.channel_load)),
            // As many as there are processors otherwise, on whichever machine this is.
            channels_max: Some(3),
            ..usual
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_runs_are_in_haste_and_some_of_them_remember_nothing() {
        let drawn = (0..100).filter_map(|seed| Haste::draw(seed, None));
        let drawn: Vec<_> = drawn.collect();
        assert!((20..50).contains(&drawn.len()), "{}", drawn.len());
        assert!(drawn.iter().any(|haste| haste.recent_bytes == 0));
        assert_eq!(Haste::draw(1, Some(false)), None);
        assert!(Haste::draw(1, Some(true)).is_some());
    }
}
