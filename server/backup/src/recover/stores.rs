//! The stores that the survivor can read.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use millrace_api::config::StorageClass;
use millrace_api::id::ZoneGen;
use millrace_metadata::query::ChannelRecord;
use millrace_raft::offline::Survivor;
use millrace_server_base::config::{ExpressZone, STANDARD_ZONE, zone_numbers};
use millrace_server_base::env::Env;
use millrace_server_stores::cell::Area;
use millrace_server_stores::disk::local::ZoneDisk;
use millrace_server_stores::location::in_effect;
use millrace_server_stores::source::blocking;
use millrace_server_stores::{EXPRESS_QUORUM, class_is_there, redacted};
use millrace_wal::probe::{self, CopyState, Damage};
use millrace_wal::{
    ChunkId, DiskOptions, LogSettings, Marker, Payload, StoreError, Use, ZoneStore, read_marker,
};

use super::{RecoverError, Setup, ZoneReport};

/// The readable stores of one class.
#[derive(Default)]
pub struct Copies {
    pub stores: Vec<Arc<dyn ZoneStore>>,
    /// Together they hold everything that was durable and was not deleted.
    pub is_complete: bool,
}

#[derive(Default)]
pub struct Reachable {
    pub standard: Copies,
    pub express: Copies,
    /// Empty in a cell without Express.
    pub zones: Vec<ZoneReport>,
    /// The lost nodes cannot work without a store that the survivor can write.
    pub has_shared_fence: bool,
}

impl Copies {
    /// What `parse` makes of the keys in any of the stores.
    pub async fn list<T: Ord>(
        &self,
        prefix: &str,
        parse: fn(&str) -> Option<T>,
    ) -> Result<BTreeSet<T>, StoreError> {
        let mut found = BTreeSet::new();
        for store in &self.stores {
            let mut pages = store.retrying().pages(prefix, None);
            while let Some(page) = pages.next_page().await? {
                found.extend(page.iter().filter_map(|key| parse(key)));
            }
        }
        Ok(found)
    }

    pub async fn chunk_ids(&self) -> Result<BTreeSet<ChunkId>, StoreError> {
        self.list(Area::Wal { zone: STANDARD_ZONE }.prefix(), ChunkId::parse)
            .await
    }

    /// The first copy that `decode` accepts.
    pub async fn first<T>(
        &self,
        key: &str,
        decode: impl Fn(Bytes) -> Option<T>,
    ) -> Result<CopyState<T>, StoreError> {
        let mut found = CopyState::Absent;
        for store in &self.stores {
            let check = |bytes| decode(bytes).ok_or_else(|| Damage::Other("failed to decode it".into()));
            match probe::read_twice_if_damaged(store.retrying(), key, check).await? {
                intact @ CopyState::Intact(_) => return Ok(intact),
                damaged @ CopyState::Damaged(_) => found = damaged,
                CopyState::Absent => {}
            }
        }
        Ok(found)
    }

    pub async fn upload(&self, key: &str, payload: &Payload) -> Result<(), StoreError> {
        for store in &self.stores {
            store.retrying().upload(key, payload).await?;
        }
        Ok(())
    }
}

impl Reachable {
    pub async fn open(setup: &Setup, survivor: &Survivor) -> Result<Self, RecoverError> {
        let state = survivor.draft.reader();
        let (cell, registered) = (state.cell_id()?.unwrap_or_default(), state.zones()?);
        let unusable = |why: &str| Err(RecoverError::Unusable(why.into()));
        let mut reachable = Self::default();
        match (&setup.store, class_is_there(StorageClass::Standard, &registered)) {
            (Some(url), true) => {
                let zone_gen = state.zone(STANDARD_ZONE)?.unwrap_or(ZoneGen(0));
                let store = open_url(&setup.env, url, Use::Together, Marker { cell, zone_gen }).await;
                let store = store.map_err(|why| RecoverError::NoStore {
                    url: redacted(url),
                    why,
                })?;
                reachable.standard = Copies {
                    stores: vec![store],
                    is_complete: true,
                };
            }
            (None, false) => {}
            (Some(_), false) => return unusable("this cell has no store: use the node's own settings"),
            (None, true) => return unusable("this cell has a store, but --store is not set"),
        }
        match (&setup.express, class_is_there(StorageClass::Express, &registered)) {
            (Some(express), true) => reachable.open_zones(setup, survivor, &express.zones).await?,
            (None, true) => return unusable("this cell has Express zones, but --express is not set"),
            (_, false) => reachable.express.is_complete = true,
        }
        reachable.check_zones(setup.zones_from)?;
        reachable.has_shared_fence |= !reachable.standard.stores.is_empty();
        Ok(reachable)
    }

    async fn open_zones(
        &mut self,
        setup: &Setup,
        survivor: &Survivor,
        settings: &[ExpressZone],
    ) -> Result<(), RecoverError> {
        let state = survivor.draft.reader();
        let cell = state.cell_id()?.unwrap_or_default();
        let mut gens = Vec::new();
        for (zone, setting) in zone_numbers(StorageClass::Express).zip(settings) {
            let Some(row) = state.zone_row(zone)? else {
                continue;
            };
            let marker = Marker {
                cell,
                zone_gen: row.gen_id,
            };
            let (name, opened) = match in_effect(setting, row.location.as_deref()) {
                ExpressZone::Url(url) => {
                    let opened = open_url(&setup.env, &url, Use::Any, marker).await;
                    self.has_shared_fence |= opened.is_ok();
                    (redacted(&url), opened)
                }
                ExpressZone::Disk(node) if node == setup.cluster.node && !setup.zone_dir.is_dir() => (
                    format!("disk://{node}"),
                    Err(format!("{} is missing", setup.zone_dir.display())),
                ),
                ExpressZone::Disk(node) if node == setup.cluster.node => {
                    let options = DiskOptions {
                        blocking: blocking(&setup.env),
                        ..DiskOptions::default()
                    };
                    let disk = ZoneDisk::open(&setup.zone_dir, options);
                    let disk = disk.map(|disk| Arc::new(disk) as Arc<dyn ZoneStore>);
                    (format!("disk://{node}"), marked(disk, marker).await)
                }
                ExpressZone::Disk(node) => (format!("disk://{node}"), Err(format!("it is on node {node}"))),
            };
            self.zones.push(ZoneReport {
                zone,
                store: name,
                unreadable: opened.as_ref().err().cloned(),
            });
            if let Ok(store) = opened {
                self.express.stores.push(store);
                gens.push(row.gen_id);
            }
        }
        // A store that has replaced another has none of the chunks that were written before.
        let is_covered = |channel: &ChannelRecord| {
            let mut epochs = channel.epochs.iter().map(|(_, epoch)| epoch);
            channel.class != StorageClass::Express
                || epochs.all(|epoch| {
                    let readable = epoch.gens.iter().filter(|it| gens.contains(it));
                    epoch.seal.is_some() || readable.count() >= EXPRESS_QUORUM
                })
        };
        self.express.is_complete =
            gens.len() >= EXPRESS_QUORUM && survivor.committed_channels.iter().all(is_covered);
        Ok(())
    }

    /// Giving up two zones takes the operator's word, since they may only be unreachable.
    fn check_zones(&self, zones_from: Option<u32>) -> Result<(), RecoverError> {
        if self.segments().stores.is_empty() {
            let reasons = self.zones.iter().filter_map(|zone| {
                let why = zone.unreadable.as_ref()?;
                Some(format!("zone {}: {why}", zone.zone))
            });
            return Err(RecoverError::NoZone(reasons.collect::<Vec<_>>().join("; ")));
        }
        let readable = self.zones.iter().filter(|zone| zone.unreadable.is_none());
        let readable: Vec<u32> = readable.map(|zone| zone.zone).collect();
        let (given, why) = match (zones_from, readable.as_slice()) {
            (None, [only]) => return Err(RecoverError::OneZone(*only)),
            (None, _) => return Ok(()),
            (Some(given), [only]) if given == *only => return Ok(()),
            (Some(given), [only]) => (given, format!("the zone that can be read is zone {only}")),
            (Some(given), []) if self.zones.is_empty() => {
                (given, "this cluster has no Express zones".to_owned())
            }
            (Some(given), []) => (given, "no zone can be read; leave the flag out".to_owned()),
            (Some(given), _) => (given, "enough zones can be read; leave the flag out".to_owned()),
        };
        Err(RecoverError::ZonesFrom { given, why })
    }

    /// The stores of segments and claims.
    pub fn segments(&self) -> &Copies {
        if self.standard.stores.is_empty() {
            &self.express
        } else {
            &self.standard
        }
    }

    pub fn of_class(&self, class: StorageClass) -> &Copies {
        match class {
            StorageClass::Standard => &self.standard,
            StorageClass::Express => &self.express,
        }
    }

    pub async fn chunk_ids(&self) -> Result<BTreeSet<ChunkId>, StoreError> {
        let mut ids = self.standard.chunk_ids().await?;
        ids.append(&mut self.express.chunk_ids().await?);
        Ok(ids)
    }

    /// The zones that the recovery gives up: all that it cannot read, if the others make no quorum.
    pub fn given_up(&self) -> Vec<u32> {
        let is_lost =
            |zone: &&ZoneReport| zone.unreadable.is_some() && self.express.stores.len() < EXPRESS_QUORUM;
        self.zones.iter().filter(is_lost).map(|zone| zone.zone).collect()
    }
}

async fn open_url(env: &Env, url: &str, how: Use, marker: Marker) -> Result<Arc<dyn ZoneStore>, String> {
    let log = LogSettings::default();
    // Opening a directory for writing would create it, perhaps where a volume is not mounted.
    if url.starts_with("file:") {
        marked(env.stores.open_for(url, Use::ReadOnly, &log), marker).await?;
    }
    marked(env.stores.open_for(url, how, &log), marker).await
}

/// The store, if it has this marker.
async fn marked(
    opened: Result<Arc<dyn ZoneStore>, StoreError>,
    marker: Marker,
) -> Result<Arc<dyn ZoneStore>, String> {
    let store = opened.map_err(|error| error.to_string())?;
    let found = store.retrying().run(read_marker).await;
    match found.map_err(|error| error.to_string())? {
        Some(found) if found == marker => Ok(store),
        Some(_) => Err("it is not the store that this node's metadata names".into()),
        None => Err("it has no marker".into()),
    }
}
