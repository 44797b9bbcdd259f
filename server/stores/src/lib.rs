//! The stores that a node writes to. Zone 0 is the standard store, zones 1 to 3 are the replica stores of class
//! Express.
//!
//! ```text
//!  source: URL or disk ─► look: is its marker the registered one? ─┬─ yes ─► guard opens ─► Express WAL, mirror
//!                                                                  └─ no ──► guard stays shut: counts as unreachable
//! ```
//!
//! - [`standard`]: a node does not start without it, unless its cell has none.
//! - [`express`]: the replica stores. Each is used once it has proved to be the one that the metadata know, and two of
//!   three are enough.
//! - [`guard`]: lets no request through to a store that has not proved it.
//! - [`mirror`]: segments in the replica stores, in a cell without a standard store.
//! - [`source`]: how a store is reached. [`disk`]: disks of nodes as replica stores.
//! - [`logs`]: the settings of the logs on this node's disk.
//! - [`replace`]: accepts another store for good, as the operator says.
//! - [`relocate`]: the same at another [`location`], which the metadata records.
//!
//! Left out: giving a replica store what it missed (`server/maintenance`).

pub mod cell;
mod copies;
pub mod disk;
pub mod express;
#[cfg(any(test, feature = "testing"))]
pub mod fixture;
pub mod guard;
pub mod holds;
pub mod location;
pub mod logs;
mod look;
pub mod mirror;
mod redact;
pub mod relocate;
pub mod replace;
pub mod source;
pub mod standard;
pub mod stores;

use millrace_api::config::StorageClass;
use millrace_api::id::ZoneGen;
use millrace_metadata::query::ZoneRecord;
use millrace_server_base::config::{STANDARD_ZONE, zone_numbers};

pub use self::redact::redacted;

/// Replica stores that must have a chunk before it is durable.
pub const EXPRESS_QUORUM: usize = 2;

/// A forced recovery skips this many epochs, so that no key is used again: lost nodes may have written to stores that
/// cannot be read, and may begin more epochs before they notice their fence.
pub const EPOCHS_SKIPPED: u64 = 1 << 20;

/// Whether every store of the class was reached once, so that there can be channels of it.
pub fn class_is_there(class: StorageClass, registered: &[ZoneRecord]) -> bool {
    match class {
        StorageClass::Standard => standard::is_registered(registered),
        StorageClass::Express => {
            zone_numbers(class).all(|number| registered.iter().any(|zone| zone.zone == number))
        }
    }
}

/// Whether a forced recovery has given up the zone's store. It then registers the zone's number as a placeholder, which
/// no store has as its generation. Such a zone holds nothing and waits to be replaced.
pub fn is_given_up(zone: u32, zone_gen: ZoneGen) -> bool {
    zone != STANDARD_ZONE && zone_gen.0 == u128::from(zone)
}

/// Whether an Express epoch under these generations could ever be sealed. That takes two stores that exist.
pub fn can_hold_an_epoch(gens: &[ZoneGen]) -> bool {
    let zones = zone_numbers(StorageClass::Express).zip(gens);
    zones
        .filter(|(zone, zone_gen)| !is_given_up(*zone, **zone_gen))
        .count()
        >= EXPRESS_QUORUM
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_needs_two_zones_that_were_not_given_up() {
        assert!(can_hold_an_epoch(&[101, 2, 103].map(ZoneGen)));
        assert!(!can_hold_an_epoch(&[1, 2, 103].map(ZoneGen)));
    }
}
