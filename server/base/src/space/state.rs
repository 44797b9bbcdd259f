//! What is known about the volumes of a cell, and how much room that leaves. Plain state.

use std::collections::BTreeMap;

use millrace_api::config::StorageClass;
use millrace_api::id::NodeId;

use super::layout::{DATA, Layout, Place};
use super::level::{Level, Load};

/// One measured directory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Volume {
    pub id: u64,
    pub level: Level,
}

/// Bytes that may be written, and the place that limits them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Room {
    pub bytes: u64,
    pub place: Place,
}

const UNBOUNDED: Room = Room {
    bytes: u64::MAX,
    place: Place::Unbounded,
};

#[derive(Debug, Default)]
pub(super) struct Volumes {
    /// In the order of the layout's directories; `None` where the size is not known.
    pub local: Vec<Option<Volume>>,
    /// The disks of the other nodes, as the leader last reported them.
    pub others: BTreeMap<NodeId, Level>,
    /// This node's disk in the same report.
    pub own_reported: Option<Level>,
    pub load: Load,
}

impl Volumes {
    pub fn data(&self) -> Option<Level> {
        self.volume(DATA).map(|volume| volume.level)
    }

    /// A class needs room for its chunks, its segments and the metadata.
    pub fn for_appends(&self, layout: &Layout, class: StorageClass) -> Room {
        if self.data().is_some_and(|data| !data.has_room_for_metadata()) {
            return Room {
                bytes: 0,
                place: Place::Local(DATA),
            };
        }
        let bytes = |level: Level, copies| level.for_appends(copies, self.load);
        let segments = self.for_segments(layout, bytes);
        match class {
            StorageClass::Standard => segments,
            StorageClass::Express => {
                std::cmp::min_by_key(segments, self.of_quorum(layout, bytes), |room| room.bytes)
            }
        }
    }

    /// `bytes` gets the level of a volume and the number of stores on it.
    pub fn for_segments(&self, layout: &Layout, bytes: impl Fn(Level, u64) -> u64) -> Room {
        match layout.store {
            Some(place) => self.room(layout, place, bytes),
            None => self.of_quorum(layout, bytes),
        }
    }

    /// Two of the three replica stores are enough, so the second fullest one decides.
    pub fn of_quorum(&self, layout: &Layout, bytes: impl Fn(Level, u64) -> u64) -> Room {
        let rooms = layout.zones.iter().map(|place| self.room(layout, *place, &bytes));
        let mut rooms: Vec<_> = rooms.collect();
        rooms.sort_by_key(|room| room.bytes);
        rooms.get(1).copied().unwrap_or(UNBOUNDED)
    }

    fn room(&self, layout: &Layout, place: Place, bytes: impl Fn(Level, u64) -> u64) -> Room {
        let Some(level) = self.level(layout, place) else {
            return UNBOUNDED;
        };
        let id = |place| match place {
            Place::Local(index) => self.volume(index).map(|volume| volume.id),
            Place::Node(_) | Place::Unbounded => None,
        };
        let stores = layout.store.iter().chain(&layout.zones);
        let copies = stores.filter(|other| id(place).is_some() && id(**other) == id(place));
        Room {
            bytes: bytes(level, copies.count().max(1) as u64),
            place,
        }
    }

    pub fn level(&self, layout: &Layout, place: Place) -> Option<Level> {
        match place {
            Place::Local(index) => self.volume(index).map(|volume| volume.level),
            Place::Node(node) => self.estimate(layout, node),
            Place::Unbounded => None,
        }
    }

    /// A report is up to two heartbeats old. All replica stores get the same writes, so another node's disk is taken to
    /// have filled by as much as this node's since. Without a report it is taken to be as full as this node's.
    fn estimate(&self, layout: &Layout, node: NodeId) -> Option<Level> {
        let own = self.data().filter(|_| layout.has_own_zone());
        let Some(reported) = self.others.get(&node).copied() else {
            return own;
        };
        let used_since = own
            .zip(self.own_reported)
            .map_or(0, |(now, then)| then.free_bytes.saturating_sub(now.free_bytes));
        Some(Level {
            free_bytes: reported.free_bytes.saturating_sub(used_since),
            ..reported
        })
    }

    fn volume(&self, index: usize) -> Option<Volume> {
        self.local.get(index).copied().flatten()
    }
}
