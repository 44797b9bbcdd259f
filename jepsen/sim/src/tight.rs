//! Tiny limits for appends. With the defaults, a run never has more chunks than may be in flight, never runs out of room
//! for appends, never has a backlog that takes several commits to flush, and its clients give up long before a node does.
//! The code for those cases would never run.

use std::time::Duration;

use millrace_server_node::config::{AppendLimits, FlushLimits, NodeConfig};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::faults::Series;

/// Mixed into the seed, so that these draws change no others.
const SEED: u64 = 0x5449_4748_5400;

/// The limits of one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tight {
    inflight_chunks: usize,
    chunk_bytes: usize,
    /// Room for unacknowledged appends on each node. An append of the workloads takes about one KiB.
    pub append_bytes: usize,
    append_timeout: Duration,
    /// Clients wait this many times as long as usual.
    pub patience_factor: u32,
    /// Of a flush that reads chunks back, as after a takeover. Half of the runs keep the usual size.
    portion_bytes: u64,
}

impl Tight {
    /// The limits, if they are `wanted`. Without a wish, one run in three has them.
    pub fn draw(seed: u64, wanted: Option<bool>, series: Option<Series>) -> Option<Self> {
        let mut rng = SmallRng::seed_from_u64(seed ^ SEED);
        let drawn = rng.random_ratio(1, 3);
        // Either nodes give an append up first, or it waits until its channel has given up.
        let short_in_eight = match series {
            Some(Series::Handover) => 7,
            Some(Series::LongHandover) => 1,
            Some(Series::Pressure) => 0,
            _ => 4,
        };
        let is_short = rng.random_ratio(short_in_eight, 8);
        let (timeout_ms, room_bits) = if is_short {
            (400..1_500, 11..14)
        } else if series == Some(Series::Pressure) {
            (17_000..21_000, 13..15)
        } else {
            (17_000..21_000, 13..18)
        };
        wanted.unwrap_or(drawn).then(|| Self {
            inflight_chunks: rng.random_range(1..=2),
            chunk_bytes: 1 << rng.random_range(10..18),
            append_bytes: 1 << rng.random_range(room_bits),
            append_timeout: Duration::from_millis(rng.random_range(timeout_ms)),
            patience_factor: if is_short && rng.random_ratio(1, 4) { 1 } else { 7 },
            portion_bytes: if rng.random() {
                1 << rng.random_range(10..13)
            } else {
                u64::MAX
            },
        })
    }

    /// Changes the resolved configuration, because the settings refuse so little room.
    pub fn limit(self, config: NodeConfig) -> NodeConfig {
        NodeConfig {
            inflight_chunks: self.inflight_chunks,
            chunk_bytes: self.chunk_bytes,
            appends: AppendLimits {
                bytes_in_flight: self.append_bytes,
                timeout: self.append_timeout,
            },
            flush: FlushLimits {
                portion_bytes_max: self.portion_bytes,
                producer_bytes: 256,
                ..config.flush
            },
            ..config
        }
    }
}
