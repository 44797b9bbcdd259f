//! A cell as the tasks see it that go through all of it: its metadata, and the stores with what they name.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_api::id::ChannelId;
use millrace_api::segment::{SEGMENT_PREFIX, SegmentObjectId};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::config::STANDARD_ZONE;
use millrace_server_base::config::zone_numbers;
use millrace_server_channel::wals::{NoWal, Wals};
use millrace_wal::{ChunkId, StoreError, Zone, ZoneStore};

/// Attempts to find a leader.
const ATTEMPTS: usize = 6;

/// Time between two attempts to find a leader.
const LEADER_PAUSE: Duration = Duration::from_secs(1);

const WAL_PREFIX: &str = "wal/";

#[derive(Clone)]
pub struct Cell {
    pub meta: Meta,
    /// The store of segment objects: the standard store, or the three replica stores as one.
    pub segments: Arc<dyn ZoneStore>,
    /// The stores of chunks.
    pub wals: Wals,
}

/// One kind of object in one store. `zone` is the number of the store; 0 is the standard store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Area {
    Segments { zone: u32 },
    Wal { zone: u32 },
}

/// The place of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectPath {
    pub area: Area,
    pub key: String,
}

impl Cell {
    pub fn areas(&self) -> impl Iterator<Item = Area> + use<> {
        let zones: Vec<u32> = self.zones().map(|(zone, _)| zone).collect();
        let zones = zones.into_iter().map(|zone| Area::Wal { zone });
        self.segment_copies().0.into_iter().chain(zones)
    }

    /// The stores with copies of segment objects, and how many copies each object has at least.
    pub fn segment_copies(&self) -> (Vec<Area>, usize) {
        let class = if self.wals.has_standard() {
            StorageClass::Standard
        } else {
            StorageClass::Express
        };
        let zones = zone_numbers(class).map(|zone| Area::Segments { zone });
        let quorum = self.wals.of_class(class).map_or(1, |wal| wal.quorum());
        (zones.collect(), quorum)
    }

    /// The stores with copies of the channel's chunks, and how many copies each chunk in its history has at least.
    pub fn copies(&self, channel: ChannelId) -> Result<(Vec<Area>, usize), NoWal> {
        let wal = self.wals.of_channel(channel)?;
        let zones = zone_numbers(self.wals.class(channel)?).start..;
        let zones = zones.zip(wal.stores()).map(|(zone, _)| Area::Wal { zone });
        Ok((zones.collect(), wal.quorum()))
    }

    /// Every store in use, with its number.
    pub fn zones(&self) -> impl Iterator<Item = (u32, Zone)> + use<> {
        self.wals.all().flat_map(|(class, wal)| {
            let zones = wal.stores().into_iter().zip(wal.gens());
            let zones = zones.map(|(store, zone_gen)| Zone::new(store, zone_gen));
            (zone_numbers(class).start..).zip(zones)
        })
    }

    /// Waits until this node's metadata have everything that was committed before the call. Survives a change of the
    /// leader.
    pub async fn linearize(&self) -> Result<(), MetaError> {
        for _ in 1..ATTEMPTS {
            match self.meta.linearize().await {
                Err(error) if error.retryable() => tokio::time::sleep(LEADER_PAUSE).await,
                done => return done.map(drop),
            }
        }
        self.meta.linearize().await.map(drop)
    }

    /// Fails for a store that this node does not know.
    pub fn store(&self, area: Area) -> Result<Arc<dyn ZoneStore>, StoreError> {
        let zone = match area {
            Area::Segments { zone: STANDARD_ZONE } => return Ok(self.segments.clone()),
            Area::Segments { zone } | Area::Wal { zone } => zone,
        };
        let found = self.zones().find(|(number, _)| *number == zone);
        found
            .map(|(_, zone)| zone.store)
            .ok_or_else(|| StoreError::Invalid(format!("zone {zone} is unknown to this node")))
    }
}

impl Area {
    /// Whether the cell can do without this store for a while.
    pub fn is_one_of_several(self) -> bool {
        let (Area::Segments { zone } | Area::Wal { zone }) = self;
        zone_numbers(StorageClass::Express).contains(&zone)
    }

    /// The common prefix of its keys, with the last slash.
    pub fn prefix(self) -> &'static str {
        match self {
            Area::Segments { .. } => SEGMENT_PREFIX,
            Area::Wal { .. } => WAL_PREFIX,
        }
    }

    /// The channel in a key, even if the rest of the key makes no sense.
    pub fn channel_of(self, key: &str) -> Option<ChannelId> {
        let (channel, _) = key.strip_prefix(self.prefix())?.split_once('/')?;
        let channel = u32::from_str_radix(channel, 16).ok().map(ChannelId)?;
        // There is only one spelling for a channel.
        key.starts_with(&self.channel_prefix(channel)).then_some(channel)
    }

    fn channel_prefix(self, channel: ChannelId) -> String {
        match self {
            Area::Segments { .. } => SegmentObjectId::prefix(channel),
            Area::Wal { .. } => ChunkId::channel_prefix(channel),
        }
    }
}

impl fmt::Display for ObjectPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.area {
            Area::Segments { zone } | Area::Wal { zone } if zone > 0 => {
                write!(f, "{} (zone {zone})", self.key)
            }
            _ => f.write_str(&self.key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_belongs_to_a_channel_even_if_the_rest_of_it_is_nonsense() {
        let wal = Area::Wal { zone: 0 };
        assert_eq!(wal.channel_of("wal/0000000a/what"), Some(ChannelId(10)));
        assert_eq!(
            Area::Segments { zone: 0 }.channel_of("segments/0000000a/b/c"),
            Some(ChannelId(10))
        );
        for stray in ["wal/a/b", "wal/0000000A/b", "wal/0000000a", "segments/0000000a/b"] {
            assert_eq!(wal.channel_of(stray), None, "{stray}");
        }
    }
}
