//! Where a cluster keeps its records.

use millrace_server_node::config::EXPRESS_ZONES;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// Mixed into the seed, so that these draws change no others.
const SEED: u64 = 0x4c41_594f_5554;

/// The stores of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Layout {
    /// A standard store has the segments.
    Store,
    /// There is no standard store: segments are copied to the three replica stores.
    Zones,
    /// The same on the disks of nodes 1 to 3. Faults of stores and zones do nothing.
    Disks,
}

impl Layout {
    /// For a cluster with Express, of so many nodes.
    pub fn draw(seed: u64, nodes: u64) -> Self {
        match SmallRng::seed_from_u64(seed ^ SEED).random_range(0..4) {
            0 => Self::Zones,
            1 if nodes >= EXPRESS_ZONES as u64 => Self::Disks,
            _ => Self::Store,
        }
    }

    /// The setting `store`.
    pub fn store(self) -> String {
        match self {
            Self::Store => "sim://store".into(),
            Self::Zones | Self::Disks => "none".into(),
        }
    }

    /// The setting `express`, if the replica stores are not simulated ones.
    pub fn disks(self) -> Option<String> {
        let disks = (1..=EXPRESS_ZONES).map(|node| format!("disk://{node}"));
        (self == Self::Disks).then(|| disks.collect::<Vec<_>>().join(","))
    }
}
