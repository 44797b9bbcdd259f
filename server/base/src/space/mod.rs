//! Free disk space: stops appends early enough that a full disk can be emptied through the API.
//!
//! ```text
//!  monitor ─► local volumes ──┐           ┌─► Allowance: channels refuse data appends
//!  heartbeats ─► other disks ─┼─► Space ──┼─► Reservation: flushes wait, compaction chooses what fits
//!  channels ─► unflushed ─────┘           └─► a condition and metrics
//! ```
//!
//! Freeing space takes space: chunks go only after a flush, and dead records in a shared object only after a compaction.
//! So each kind of write leaves room for the more important ones (`level`). `ballast` is for a volume that another
//! program has filled. Stores without a size, such as buckets, limit nothing.
//!
//! A channel looks for a resent input before it checks for space, so it never reports a full disk for one that it
//! applied.

mod ballast;
mod layout;
mod level;
mod monitor;
mod state;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use arc_swap::ArcSwap;
use bytesize::ByteSize;
use millrace_api::batch::AppendBatch;
use millrace_api::command::Command;
use millrace_api::config::StorageClass;
use millrace_api::id::NodeId;
use millrace_wal::FRAME_HEADER_LEN;
use parking_lot::Mutex;

pub use self::ballast::BALLAST_FILE;
pub use self::layout::{Directory, SpaceOptions};
use self::layout::{Layout, Place};
use self::level::default_reserve;
pub use self::level::{Level, Load};
pub use self::monitor::Monitor;
use self::state::{Room, Volume, Volumes};
use crate::config::ExpressZone;
use crate::env::Disk;
use crate::metrics::{Counter, Registry, Samples};

/// With less room than the largest batch takes, all data appends are refused, so that small ones cannot starve large ones.
const APPEND_ROOM_MIN: u64 = 2 << 20;
/// Writes up to this size are never held back. Trims, seals and claims are among them.
const SMALL_WRITE_BYTES: u64 = 64 << 10;
const CLASSES: [StorageClass; 2] = [StorageClass::Standard, StorageClass::Express];

/// The free space of one node. Clones share it. The default knows no disks and limits nothing.
#[derive(Debug, Clone, Default)]
pub struct Space(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    options: SpaceOptions,
    /// Replaced only while `state` is locked, because that has an entry for each of its directories.
    layout: ArcSwap<Layout>,
    /// Bytes of all data appends that were admitted.
    admitted: AtomicU64,
    /// For each of [`CLASSES`], the value that `admitted` may reach before the next measurement.
    limits: [Limit; 2],
    refusals: Counter,
    state: Mutex<State>,
}

#[derive(Debug)]
struct Limit(AtomicU64);

impl Default for Limit {
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

#[derive(Debug, Default)]
struct State {
    disks: Vec<Option<Disk>>,
    volumes: Volumes,
    /// Bytes of segments that are being written.
    reserved: u64,
    /// Totals so far, and when the last measurement began. The difference may be missing from it.
    now: Mark,
    measured: Mark,
}

/// Totals of bytes.
#[derive(Debug, Default, Clone, Copy)]
struct Mark {
    admitted: u64,
    segments_written: u64,
    zone_written: u64,
}

impl Space {
    /// Limits nothing until a [`Monitor`] has measured it.
    pub fn new(config: &SpaceOptions) -> Self {
        Self(Arc::new(Shared {
            options: config.clone(),
            layout: ArcSwap::from_pointee(Layout::of(config)),
            ..Shared::default()
        }))
    }

    /// The replica stores are at these places from now on. A new directory limits nothing until it is measured.
    pub fn set_zones(&self, zones: Vec<ExpressZone>) {
        let layout = Layout::of(&SpaceOptions {
            zones,
            ..self.0.options.clone()
        });
        let (mut state, before) = (self.0.state.lock(), self.layout());
        let index_before = |directory: &Directory| {
            let mut known = before.directories.iter();
            known.position(|known| known.path == directory.path)
        };
        let indexes: Vec<_> = layout.directories.iter().map(index_before).collect();
        let disks = indexes.iter().map(|index| *state.disks.get((*index)?)?).collect();
        let volumes = indexes
            .iter()
            .map(|index| *state.volumes.local.get((*index)?)?)
            .collect();
        state.disks = disks;
        state.volumes.local = volumes;
        self.0.layout.store(Arc::new(layout));
    }

    /// For the channels of a class.
    pub fn allowance(&self, class: StorageClass) -> Allowance {
        Allowance {
            space: self.clone(),
            class: usize::from(class == CLASSES[1]),
        }
    }

    /// Room for the segment objects of a flush; `None` if it has to wait.
    pub fn reserve_for_flush(&self, bytes: u64) -> Option<Reservation> {
        let state = self.0.state.lock();
        let room = state.volumes.for_segments(&self.layout(), Level::for_flushes);
        let fits = bytes <= SMALL_WRITE_BYTES || bytes <= room.bytes.saturating_sub(state.unmeasured());
        fits.then(|| self.reserve(state, bytes))
    }

    /// Room for the new objects of a compaction; `None` if there is too little.
    pub fn reserve_for_compaction(&self, bytes: u64) -> Option<Reservation> {
        let state = self.0.state.lock();
        (bytes <= state.compaction_room(&self.layout())).then(|| self.reserve(state, bytes))
    }

    fn reserve(&self, mut state: parking_lot::MutexGuard<'_, State>, bytes: u64) -> Reservation {
        state.reserved += bytes;
        Reservation {
            space: self.clone(),
            bytes,
        }
    }

    /// If the volume of the segments is nearly full, the bytes that a compaction may write to free some of it.
    pub fn room_to_reclaim(&self) -> Option<u64> {
        let (state, layout) = (self.0.state.lock(), &self.layout());
        let load = state.volumes.load;
        // It begins one reserve before appends stop, so that they may never have to.
        let early = |level: Level, copies| {
            let reserve_bytes = level.reserve_bytes.saturating_mul(2);
            Level {
                reserve_bytes,
                ..level
            }
            .for_appends(copies, load)
        };
        let is_nearly_full = state.volumes.for_segments(layout, early).bytes < APPEND_ROOM_MIN;
        is_nearly_full.then(|| state.compaction_room(layout))
    }

    /// The size at which segment objects are closed: `usual`, or less on a small volume, so that the live part of any
    /// object can be copied within the default reserve.
    pub fn object_bytes(&self, usual: u64) -> u64 {
        let (state, layout) = (self.0.state.lock(), &self.layout());
        let places = layout
            .store
            .as_ref()
            .map_or(&layout.zones[..], std::slice::from_ref);
        let disks = places.iter().filter_map(|place| match place {
            Place::Local(index) => *state.disks.get(*index)?,
            Place::Node(_) | Place::Unbounded => None,
        });
        disks.map(|disk| default_reserve(&disk) / 4).fold(usual, u64::min)
    }

    /// Whether this node's replica store may take an object. If it alone is full, the cluster goes on with the other two,
    /// and must not fill the volume that this node's metadata are on. Once two stores are full, appends have stopped
    /// and chunks pass: they were admitted before, or a takeover needs them.
    pub fn admit_to_own_zone(&self, bytes: u64, is_segment: bool) -> bool {
        let mut state = self.0.state.lock();
        let room = state.volumes.data().map_or(u64::MAX, Level::for_own_zone);
        let room = room.saturating_sub(state.now.zone_written - state.measured.zone_written);
        let is_quorum_full = || {
            let bytes = |level: Level, copies| level.for_appends(copies, Load::default());
            state.volumes.of_quorum(&self.layout(), bytes).bytes < APPEND_ROOM_MIN
        };
        let admitted = bytes <= room.max(SMALL_WRITE_BYTES) || (!is_segment && is_quorum_full());
        if admitted {
            state.now.zone_written += bytes;
        }
        admitted
    }

    /// Whether the metadata may grow by what clients create.
    pub fn has_room_for_metadata(&self) -> bool {
        let data = self.0.state.lock().volumes.data();
        data.is_none_or(Level::has_room_for_metadata)
    }

    /// What the other nodes have to know, if this node's disk is a replica store.
    pub fn own_zone(&self) -> Option<Level> {
        let data = self.0.state.lock().volumes.data();
        data.filter(|_| self.layout().has_own_zone())
    }

    /// Takes the leader's report of all disks that are replica stores. It counts from the next measurement on.
    pub fn hear(&self, own: NodeId, mut disks: BTreeMap<NodeId, Level>) {
        let volumes = &mut self.0.state.lock().volumes;
        volumes.own_reported = disks.remove(&own);
        // A new leader has not heard from everybody yet.
        volumes.others.extend(disks);
    }

    /// Why data appends are refused and what to do, for operators; `None` while they are accepted.
    pub fn shortage(&self) -> Option<String> {
        let (state, layout) = (self.0.state.lock(), &self.layout());
        let rooms = CLASSES.map(|class| state.append_room(layout, class));
        let Room { place, .. } = rooms.into_iter().find(|room| room.bytes == 0)?;
        let level = state.volumes.level(layout, place)?;
        let disk = match place {
            Place::Local(index) => format!("the volume of {}", layout.directories[index].path.display()),
            Place::Node(node) => format!("the disk of node {node}"),
            Place::Unbounded => return None,
        };
        Some(format!(
            "disk full, appends are rejected: {disk} has {} free, disk-reserve is {}, and {} is waiting to \
             be flushed. Delete or trim streams, free disk space, or lower disk-reserve",
            ByteSize::b(level.free_bytes),
            ByteSize::b(level.reserve_bytes),
            ByteSize::b(state.volumes.load.unflushed_bytes),
        ))
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Appends rejected by this node's channels because a disk was full";
        registry.counter("disk_full_refusals", help, &self.0.refusals);
        let mut metrics = registry.computed(self.clone());
        let help = "Free bytes on the volume that holds the directory";
        metrics.gauges("disk_free_bytes", help, |space| {
            space.by_directory(|level| level.free_bytes)
        });
        let help = "Reserved bytes that appends must leave free on the volume that holds the directory";
        metrics.gauges("disk_reserve_bytes", help, |space| {
            space.by_directory(|level| level.reserve_bytes)
        });
    }

    fn by_directory(&self, read: fn(Level) -> u64) -> Samples<u64> {
        let disks = self.disks().into_iter();
        disks
            .map(|(directory, disk)| (vec![("directory", directory.name)], read(self.level(&disk))))
            .collect()
    }

    /// Each directory of the node whose volume has a known size.
    pub fn disks(&self) -> Vec<(Directory, Disk)> {
        let (state, layout) = (self.0.state.lock(), self.layout());
        let all = layout.directories.iter().zip(state.disks.iter().copied());
        all.filter_map(|(directory, disk)| Some((directory.clone(), disk?)))
            .collect()
    }

    pub fn level(&self, disk: &Disk) -> Level {
        Level {
            free_bytes: disk.free_bytes,
            reserve_bytes: self.0.options.reserve.unwrap_or_else(|| default_reserve(disk)),
        }
    }

    fn layout(&self) -> Arc<Layout> {
        self.0.layout.load_full()
    }

    fn disk(&self, index: usize) -> Option<Disk> {
        *self.0.state.lock().disks.get(index)?
    }

    /// That of the class with the least.
    fn append_room(&self) -> u64 {
        let state = self.0.state.lock();
        let rooms = CLASSES.map(|class| state.append_room(&self.layout(), class).bytes);
        rooms.into_iter().fold(u64::MAX, u64::min)
    }

    /// To be taken before a measurement.
    fn mark(&self) -> Mark {
        Mark {
            admitted: self.0.admitted.load(Relaxed),
            ..self.0.state.lock().now
        }
    }

    fn measured(&self, mark: Mark, disks: Vec<Option<Disk>>, load: Load) {
        let volume = |disk: Disk| Volume {
            id: disk.id,
            level: self.level(&disk),
        };
        let mut state = self.0.state.lock();
        state.volumes.local = disks.iter().map(|disk| disk.map(volume)).collect();
        state.volumes.load = load;
        state.disks = disks;
        // What was admitted since the measurement before this one may not have reached the disk yet.
        let on_disk = std::mem::replace(&mut state.measured, mark).admitted;
        for (class, limit) in CLASSES.into_iter().zip(&self.0.limits) {
            let room = state.append_room(&self.layout(), class).bytes;
            limit.0.store(on_disk.saturating_add(room), Relaxed);
        }
    }
}

impl State {
    fn append_room(&self, layout: &Layout, class: StorageClass) -> Room {
        let room = self.volumes.for_appends(layout, class);
        Room {
            bytes: if room.bytes < APPEND_ROOM_MIN {
                0
            } else {
                room.bytes
            },
            ..room
        }
    }

    fn compaction_room(&self, layout: &Layout) -> u64 {
        let bytes = |level: Level, copies| level.for_compaction(copies, self.volumes.load);
        let room = self.volumes.for_segments(layout, bytes);
        room.bytes.saturating_sub(self.unmeasured())
    }

    /// Bytes of segments that the last measurement may lack.
    fn unmeasured(&self) -> u64 {
        self.reserved + self.now.segments_written - self.measured.segments_written
    }
}

/// Admits data appends while the disks have room for them. The default admits all.
#[derive(Debug, Clone, Default)]
pub struct Allowance {
    space: Space,
    /// An index into [`CLASSES`].
    class: usize,
}

impl Allowance {
    /// Whether a channel may number the batch. A trim without data records always passes, because it makes room.
    pub fn admit_batch(&self, batch: &AppendBatch) -> bool {
        let is_trim = |(_, command): &(usize, Command)| matches!(command, Command::Trim(_));
        let only_trims = batch.has_only_commands() && batch.commands().iter().any(is_trim);
        only_trims || self.admit((FRAME_HEADER_LEN + batch.encoded_len_max()) as u64)
    }

    /// Whether the disks have room for no data append at all. Counts as a refusal if so.
    pub fn is_used_up(&self) -> bool {
        let shared = &*self.space.0;
        let used_up = shared.admitted.load(Relaxed) >= shared.limits[self.class].0.load(Relaxed);
        shared.refusals.inc_by(u64::from(used_up));
        used_up
    }

    /// Whether data appends of so many bytes would still be admitted.
    pub fn has_room_for(&self, bytes: u64) -> bool {
        let shared = &*self.space.0;
        shared.admitted.load(Relaxed).saturating_add(bytes) <= shared.limits[self.class].0.load(Relaxed)
    }

    /// Counts the bytes against the free space, or refuses them. It takes no lock, so channels that call it at the same
    /// moment may exceed the limit by a batch each.
    fn admit(&self, bytes: u64) -> bool {
        let shared = &*self.space.0;
        let fits = shared.admitted.load(Relaxed) + bytes <= shared.limits[self.class].0.load(Relaxed);
        if fits {
            shared.admitted.fetch_add(bytes, Relaxed);
        } else {
            shared.refusals.inc();
        }
        fits
    }

    /// One that admits so many bytes in all.
    #[cfg(any(test, feature = "testing"))]
    pub fn of_bytes(bytes: u64) -> Self {
        let allowance = Self::default();
        allowance.space.0.limits[0].0.store(bytes, Relaxed);
        allowance
    }
}

/// Room for segment objects. Drop it when they are written.
#[derive(Debug)]
pub struct Reservation {
    space: Space,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.space.0.state.lock();
        state.reserved -= self.bytes;
        state.now.segments_written += self.bytes;
    }
}

#[cfg(test)]
mod tests;
