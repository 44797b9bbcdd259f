//! The stores of the new cell: checked to be unused, then marked as its own.
//!
//! The generation in each marker is derived from the new cell's ID and from what is restored. So a later run can tell
//! the stores of an interrupted restore of the same backup, whose objects have the right bytes, from all others.
//!
//! With the metadata on disk, the data directory records the cell's ID first, and only that directory can continue: a
//! second one would be a second cell on the same stores. It may also start over with another backup.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use millrace_api::config::StorageClass;
use millrace_api::id::{NodeId, ZoneGen};
use millrace_api::name::BasinName;
use millrace_api::segment::{SEGMENT_PREFIX, SegmentObjectId};
use millrace_server_base::config::{STANDARD_ZONE, zone_numbers};
use millrace_server_base::env::Env;
use millrace_server_stores::disk::local::{TWO_LOGS_KEY, ZoneDisk};
use millrace_server_stores::redacted;
use millrace_wal::marker::MARKER_KEY;
use millrace_wal::{
    CreateOutcome, DiskOptions, LogSettings, Marker, Payload, Proof, ReadRange, StoreError, Use, ZoneStore,
    create_marker, preflight, read_marker,
};
use sha2::{Digest, Sha256};

use super::{Request, RestoreError};
use crate::format::BackupId;

/// What a restore to `--metadata store` writes before the log, which completes it.
const UNFINISHED_METADATA: [&str; 2] = ["meta/state/", "meta/parts/"];

/// The stores that the settings of the new cell name.
pub struct Layout {
    pub store: Option<String>,
    /// Three replica stores, or none.
    pub express: Vec<Place>,
    /// The ID that the data directory records. `None` if the metadata goes to the store, which takes only one.
    pub cell: Option<u128>,
}

#[derive(Clone)]
pub enum Place {
    Url(String),
    OwnDisk(PathBuf),
    /// It is registered when its node joins, and the nodes then copy the segments to it.
    OtherDisk(NodeId),
}

/// What is restored.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    backup: BackupId,
    basin: Option<&'a BasinName>,
    cell: Option<u128>,
}

/// The stores that have the new cell's markers.
pub struct Marked {
    pub cell: u128,
    /// The standard store, if the cell has one.
    pub store: Option<Arc<dyn ZoneStore>>,
    pub(super) zones: Vec<(u32, ZoneGen)>,
    /// Those that get the segment objects.
    pub(super) segments: Vec<Opened>,
}

pub(super) struct Opened {
    zone: u32,
    name: String,
    store: Arc<dyn ZoneStore>,
    /// What an interrupted restore has left.
    marker: Option<Marker>,
    objects: BTreeSet<SegmentObjectId>,
    metadata: Vec<String>,
}

impl<'a> Origin<'a> {
    pub fn of(request: &Request<'a>, layout: &Layout) -> Self {
        Self {
            backup: request.manifest.id,
            basin: request.scope.basin,
            cell: layout.cell,
        }
    }

    fn marker(self, cell: u128, zone: u32) -> Marker {
        let basin = self.basin.map(ToString::to_string).unwrap_or_default();
        let place = if self.cell.is_some() { " on disk" } else { "" };
        let hash: [u8; 32] =
            Sha256::digest(format!("{cell:032x} {zone} {} {basin}{place}", self.backup)).into();
        let zone_gen = ZoneGen::from_bytes(std::array::from_fn(|at| hash[at]));
        Marker { cell, zone_gen }
    }
}

impl Layout {
    /// The class that a channel has in the new cell. Express is kept only if it is usable from the first start.
    pub(super) fn class(&self, before: StorageClass) -> StorageClass {
        if self.store.is_none() {
            StorageClass::Express
        } else if self.express.is_empty() || !self.other_disks().is_empty() {
            StorageClass::Standard
        } else {
            before
        }
    }

    /// The nodes whose disks are replica stores that this machine cannot write to.
    pub fn other_disks(&self) -> Vec<NodeId> {
        let other = |place: &Place| match place {
            Place::OtherDisk(node) => Some(*node),
            Place::Url(_) | Place::OwnDisk(_) => None,
        };
        self.express.iter().filter_map(other).collect()
    }

    pub(super) fn has_segments_on_disks(&self) -> bool {
        self.store.is_none() && self.express.iter().any(|place| !matches!(place, Place::Url(_)))
    }

    /// Refuses stores that are in use. Writes nothing, and leaves the own disk to the check of the data directory.
    pub(super) async fn check(&self, origin: Origin<'_>, env: &Env) -> Result<(), RestoreError> {
        let places = self.places();
        if places.is_empty() {
            return Err(RestoreError::Settings(
                "this node can write to none of the stores. Run the restore on a node whose disk is in express",
            ));
        }
        for (zone, place) in places {
            if let Place::Url(url) = &place
                && !is_missing_directory(url)
            {
                Opened::open(zone, &place, Use::ReadOnly, origin, env).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn mark(&self, origin: Origin<'_>, env: &Env) -> Result<Marked, RestoreError> {
        let mut stores = Vec::new();
        for (zone, place) in self.places() {
            stores.push(Opened::open(zone, &place, Use::Together, origin, env).await?);
        }
        // The first store is marked first, and a node claims it when it starts. So a marker of another cell on a later
        // store may be that of a finished restore that is in use.
        let earlier = stores
            .first()
            .and_then(|first| first.marker)
            .map(|marker| marker.cell)
            .or(origin.cell);
        for store in &stores {
            if store.marker.is_some_and(|marker| Some(marker.cell) != earlier) {
                return Err(store.in_use(MARKER_KEY));
            }
        }
        let (mut cell, mut zones) = (earlier.unwrap_or_else(|| env.random_u128()), Vec::new());
        for store in &mut stores {
            let standing = store.mark(origin.marker(cell, store.zone), env).await?;
            // A disk can have half a marker, which shows only now.
            if zones.is_empty() && origin.cell.is_none() {
                cell = standing.cell;
            }
            if standing != origin.marker(cell, store.zone) {
                return Err(store.in_use(MARKER_KEY));
            }
            zones.push((store.zone, standing.zone_gen));
        }
        let mut store = None;
        if self.store.is_some() {
            stores.truncate(1);
            store = stores.first().map(|first| first.store.clone());
        }
        Ok(Marked {
            cell,
            store,
            zones,
            segments: stores,
        })
    }

    /// Deletes what a restore has written that can never finish, so that the stores accept another backup.
    ///
    /// Another run of the same restore may have copied everything. Each side writes before it looks for the other: this
    /// one a notice, and that one its metadata, followed by [`Marked::confirm`].
    pub(super) async fn release(&self, origin: Origin<'_>, env: &Env) -> Result<(), RestoreError> {
        // A data directory can start over by itself. Without one, there are no replica stores.
        let (None, Some(url)) = (origin.cell, &self.store) else {
            return Ok(());
        };
        let place = Place::Url(url.clone());
        let open = || Opened::open(STANDARD_ZONE, &place, Use::Together, origin, env);
        let before = open().await?;
        let Some(marker) = before.marker else {
            return Ok(());
        };
        let (notice, empty) = (release_key(marker.cell), Payload::from(Vec::new()));
        let created = before.store.retrying().create(&notice, &empty).await;
        if created.map_err(|error| failed(&before.name, error))? == CreateOutcome::Exists {
            return Err(before.in_use(&notice));
        }
        let unused = open().await.and_then(|store| match store.metadata.first() {
            Some(key) => Err(store.in_use(key)),
            None => Ok(store),
        });
        if unused.is_err() {
            // Nothing is deleted, so the other run's result is intact.
            before.delete(&notice).await?;
        }
        let mut store = unused?;
        if store.marker == before.marker {
            store.unmark().await?;
        }
        store.delete(&notice).await
    }

    /// The stores that this machine can write to, with their numbers. The standard store comes first.
    fn places(&self) -> Vec<(u32, Place)> {
        let standard = self.store.clone().map(|url| (STANDARD_ZONE, Place::Url(url)));
        let express = zone_numbers(StorageClass::Express).zip(self.express.iter().cloned());
        let all = standard.into_iter().chain(express);
        all.filter(|(_, place)| !matches!(place, Place::OtherDisk(_)))
            .collect()
    }
}

impl Marked {
    /// Call it after the metadata is written to the store. Fails if another run may have emptied that meanwhile.
    pub async fn confirm(&self) -> Result<(), RestoreError> {
        for Opened { store, name, .. } in &self.segments {
            // In this order, because the notice is deleted after the marker.
            let notice = store
                .retrying()
                .get(&release_key(self.cell), ReadRange::Full)
                .await;
            let notice = notice.map_err(|error| failed(name, error))?;
            let marker = store.retrying().run(read_marker).await;
            let marker = marker.map_err(|error| failed(name, error))?;
            if notice.is_some() || marker.is_none_or(|marker| marker.cell != self.cell) {
                let why = "a concurrent restore found the backup pruned and began to empty this store. Restore \
                           another backup to an empty store or prefix";
                return Err(failed(name, why));
            }
        }
        Ok(())
    }
}

impl Opened {
    /// Refuses a store with anything but what an interrupted restore of `origin` leaves.
    async fn open(
        zone: u32,
        place: &Place,
        how: Use,
        origin: Origin<'_>,
        env: &Env,
    ) -> Result<Self, RestoreError> {
        let (name, store) = match place {
            Place::Url(url) => (
                redacted(url),
                env.stores.open_for(url, how, &LogSettings::default()),
            ),
            Place::OwnDisk(path) => {
                let disk = ZoneDisk::open(path, DiskOptions::default());
                (
                    path.display().to_string(),
                    disk.map(|disk| Arc::new(disk) as Arc<dyn ZoneStore>),
                )
            }
            Place::OtherDisk(node) => (
                format!("disk://{node}"),
                Err(StoreError::Invalid("it is on another machine".into())),
            ),
        };
        let store = store.map_err(|error| failed(&name, error))?;
        let marker = store.retrying().run(read_marker).await;
        let mut opened = Self {
            zone,
            marker: marker.map_err(|error| failed(&name, error))?,
            name,
            store: store.clone(),
            objects: BTreeSet::new(),
            metadata: Vec::new(),
        };
        let is_foreign = |marker: Marker| match origin.cell {
            Some(cell) => marker.cell != cell,
            None => marker != origin.marker(marker.cell, zone),
        };
        if opened.marker.is_some_and(is_foreign) {
            return Err(opened.in_use(MARKER_KEY));
        }
        let mut pages = store.retrying().pages("", None);
        while let Some(page) = pages
            .next_page()
            .await
            .map_err(|error| failed(&opened.name, error))?
        {
            page.into_iter().try_for_each(|key| opened.admit(key))?;
        }
        Ok(opened)
    }

    fn admit(&mut self, key: String) -> Result<(), RestoreError> {
        // `lock` is there if the data directory is also the store.
        if key.starts_with("probe/") || [MARKER_KEY, TWO_LOGS_KEY, "lock"].contains(&key.as_str()) {
            return Ok(());
        }
        if self.marker.is_none() {
            return Err(self.in_use(&key));
        }
        if key.starts_with(SEGMENT_PREFIX)
            && let Ok(id) = key.parse()
        {
            self.objects.insert(id);
        } else if UNFINISHED_METADATA.iter().any(|prefix| key.starts_with(*prefix)) {
            self.metadata.push(key);
        } else {
            return Err(self.in_use(&key));
        }
        Ok(())
    }

    /// Returns the marker that the store has afterwards.
    async fn mark(&mut self, marker: Marker, env: &Env) -> Result<Marker, RestoreError> {
        let fit = preflight(self.store.retrying(), env.random_u128()).await;
        fit.map_err(|error| failed(&self.name, error))?;
        for key in std::mem::take(&mut self.metadata) {
            self.delete(&key).await?;
        }
        if self
            .marker
            .is_some_and(|found| found.cell == marker.cell && found != marker)
        {
            // This directory began to restore something else.
            self.unmark().await?;
        }
        let store = self.store.retrying();
        let standing = store.run(|store| create_marker(store, &marker)).await;
        standing.map_err(|error| failed(&self.name, error))
    }

    /// Deletes the objects, and the marker last.
    async fn unmark(&mut self) -> Result<(), RestoreError> {
        for id in std::mem::take(&mut self.objects) {
            self.delete(&id.to_string()).await?;
        }
        self.delete(MARKER_KEY).await
    }

    async fn delete(&self, key: &str) -> Result<(), RestoreError> {
        let deleted = self.store.retrying().delete(key, Proof::Unfinished).await;
        deleted.map_err(|error| failed(&self.name, error))
    }

    pub fn has(&self, id: SegmentObjectId) -> bool {
        self.objects.contains(&id)
    }

    pub async fn put(&self, id: SegmentObjectId, payload: &Payload) -> Result<(), RestoreError> {
        if self.has(id) {
            return Ok(());
        }
        let key = id.to_string();
        let uploaded = self.store.retrying().upload(&key, payload).await;
        uploaded.map_err(|error| failed(&self.name, error))
    }

    fn in_use(&self, key: &str) -> RestoreError {
        RestoreError::StoreInUse {
            store: self.name.clone(),
            key: match key {
                MARKER_KEY => format!("the marker of another cell ({MARKER_KEY})"),
                key => key.to_owned(),
            },
        }
    }
}

fn release_key(cell: u128) -> String {
    format!("probe/release-{cell:032x}")
}

fn failed(store: &str, cause: impl fmt::Display) -> RestoreError {
    RestoreError::Store {
        store: store.to_owned(),
        cause: cause.to_string(),
    }
}

/// Opening it would create it.
fn is_missing_directory(url: &str) -> bool {
    crate::target::directory(url).is_some_and(|path| !path.exists())
}
