//! The write-ahead log over several zones. The same code serves any number of them.
//!
//! ```text
//!  chunk ─► slot ─┬─► zone 0: Created ─┐
//!                 ├─► zone 1: Created ─┴─► durable, reported to the writer's owner
//!                 └─► zone 2: slow ──► tried on for a while; `repair` fills what it misses
//! ```
//!
//! With `Z` zones and a write quorum of `q`, a chunk at `q` zones is durable. `s = Z - q + 1` seals at a slot make sure
//! that no chunk there ever is: any `s` zones and any `q` zones have one in common, and no zone holds both under one
//! key. Standard storage is one of one, Express two of three. Nothing outside this module knows the numbers.

mod ack;
mod epochs;
mod heal;
mod health;
mod list;
mod metrics;
mod options;
mod probe;
mod read;
mod repair;
mod seal;
mod slot;
mod writer;

#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use millrace_api::id::ZoneGen;

pub use ack::AckPrefix;
pub use epochs::EpochGens;
pub use metrics::{LatencyHistogram, LatencySnapshot, WalMetrics, ZoneMetrics};
pub use options::WalOptions;
pub use read::ReadError;
pub(crate) use read::{Depth, FoundChunk, SlotContent};
pub use repair::{Repaired, Unlisted};
pub(crate) use seal::{EpochZones, SlotSeal};
pub use seal::{SealError, TooFewZones};
pub use writer::{EpochProgress, EpochWriter, FencedBy, Put, PutWatch, WriteEvent};

use crate::zone::ZoneStore;
use health::ZoneHealth;

/// A zone's store, and the generation of it that is meant.
#[derive(Debug, Clone)]
pub struct Zone {
    pub store: Arc<dyn ZoneStore>,
    /// As in the store's [`marker`](crate::marker). The caller has compared the two.
    pub zone_gen: ZoneGen,
}

impl Zone {
    pub fn new(store: Arc<dyn ZoneStore>, zone_gen: ZoneGen) -> Self {
        Self { store, zone_gen }
    }
}

/// Why these zones and options cannot be a WAL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    #[error("invalid quorum: {quorum} of {zones} zones")]
    BadQuorum { zones: usize, quorum: usize },
    #[error(
        "two zones have the same generation {0}, so they are the same store; give each zone its own store"
    )]
    SameZone(ZoneGen),
    #[error("option {0} must not be zero")]
    ZeroOption(&'static str),
}

/// The zones of one storage class, and the rules over them. Clones share everything.
#[derive(Debug, Clone)]
pub struct Wal {
    pub(crate) inner: Arc<WalInner>,
}

#[derive(Debug)]
pub(crate) struct WalInner {
    pub(crate) zones: Vec<ZoneState>,
    pub(crate) quorum: usize,
    pub(crate) options: WalOptions,
    pub(crate) metrics: Arc<WalMetrics>,
    bad: heal::BadCopies,
}

/// A zone, and what this process has learned about it.
#[derive(Debug)]
pub(crate) struct ZoneState {
    /// Its place among the zones of the WAL.
    pub(crate) index: usize,
    /// Its number for operators: 0 for the only one, and from 1 on for several.
    pub(crate) number: usize,
    pub(crate) store: Arc<dyn ZoneStore>,
    pub(crate) zone_gen: ZoneGen,
    pub(crate) health: ZoneHealth,
}

impl Wal {
    /// Refuses a quorum that is zero or larger than the number of zones, and the same store given twice.
    pub fn new(zones: Vec<Zone>, quorum: usize, options: WalOptions) -> Result<Self, WalError> {
        if quorum == 0 || quorum > zones.len() {
            return Err(WalError::BadQuorum {
                zones: zones.len(),
                quorum,
            });
        }
        for (i, zone) in zones.iter().enumerate() {
            if zones[..i].iter().any(|other| other.zone_gen == zone.zone_gen) {
                return Err(WalError::SameZone(zone.zone_gen));
            }
        }
        options.check()?;
        let metrics = Arc::new(WalMetrics::new(zones.len()));
        let first = usize::from(zones.len() > 1);
        let zones = zones
            .into_iter()
            .enumerate()
            .map(|(index, zone)| ZoneState {
                index,
                number: first + index,
                store: zone.store,
                zone_gen: zone.zone_gen,
                health: ZoneHealth::new(options.probe_interval),
            })
            .collect();
        Ok(Self {
            inner: Arc::new(WalInner {
                zones,
                quorum,
                options,
                metrics,
                bad: heal::BadCopies::default(),
            }),
        })
    }

    /// Zones that must have a chunk before it is durable.
    pub fn quorum(&self) -> usize {
        self.inner.quorum
    }

    /// Generations of the zones, in the order given to [`new`](Self::new).
    pub fn gens(&self) -> Vec<ZoneGen> {
        self.inner.zones.iter().map(|zone| zone.zone_gen).collect()
    }

    /// The zones' stores, in the order given to [`new`](Self::new).
    pub fn stores(&self) -> Vec<Arc<dyn ZoneStore>> {
        self.inner
            .zones
            .iter()
            .map(|zone| Arc::clone(&zone.store))
            .collect()
    }

    /// Bytes of durable chunks that are kept in memory for a slow zone, by zone. Each is at most `laggard_bytes_max`.
    pub fn lagging_bytes(&self) -> Vec<u64> {
        self.inner
            .zones
            .iter()
            .map(|zone| zone.health.lagging_bytes())
            .collect()
    }

    pub fn options(&self) -> &WalOptions {
        &self.inner.options
    }

    pub fn metrics(&self) -> &Arc<WalMetrics> {
        &self.inner.metrics
    }
}
