//! How a store is reached: by a URL, on this node's disk, or on another node's disk.

use std::fmt::{self, Debug};
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use millrace_api::id::{NodeId, ZoneGen};
use millrace_wal::{DiskOptions, LogSettings, StoreError, ZoneStore};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::config::{ExpressConfig, ExpressZone};
use crate::env::Env;
use crate::env::Stores;
use crate::peer::directory::Peers;
use crate::space::Space;
use crate::zones::disk::local::ZoneDisk;
use crate::zones::disk::remote::RemoteDisk;
use crate::zones::disk::serve::ZoneService;

/// The place of a zone's store, whatever its generation.
#[async_trait]
pub trait Source: Debug + Send + Sync + 'static {
    /// The store, which is meant to have this generation. With `None` it is any store that is there, to look at its
    /// marker or to give it one. Makes no request. An error may pass, unless it is [`StoreError::Invalid`].
    async fn open(&self, zone_gen: Option<ZoneGen>) -> Result<Arc<dyn ZoneStore>, StoreError>;

    /// The store was seen to have this generation, which is the registered one.
    fn admitted(&self, _zone_gen: ZoneGen) {}

    /// Whether the store itself refuses requests that mean another generation.
    fn checks_gen(&self) -> bool;

    /// Its name for people, with nothing secret.
    fn name(&self) -> String;
}

/// A store that a URL names. It knows nothing of generations.
pub struct UrlSource {
    url: String,
    stores: Arc<dyn Stores>,
    /// Set once it was opened.
    opened: Mutex<Option<Arc<dyn ZoneStore>>>,
}

impl UrlSource {
    pub fn new(url: String, stores: Arc<dyn Stores>) -> Self {
        Self {
            url,
            stores,
            opened: Mutex::default(),
        }
    }
}

impl Debug for UrlSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UrlSource({})", self.name())
    }
}

#[async_trait]
impl Source for UrlSource {
    async fn open(&self, _: Option<ZoneGen>) -> Result<Arc<dyn ZoneStore>, StoreError> {
        let mut opened = self.opened.lock().await;
        if let Some(store) = &*opened {
            return Ok(store.clone());
        }
        let store = self.stores.open(&self.url)?;
        *opened = Some(store.clone());
        Ok(store)
    }

    fn checks_gen(&self) -> bool {
        false
    }

    fn name(&self) -> String {
        super::redacted(&self.url)
    }
}

/// The disk of this node. Other nodes can use it, under the generation that it was seen to have, until `stop`.
pub struct OwnDisk {
    node: NodeId,
    directory: PathBuf,
    log: LogSettings,
    service: ZoneService,
    space: Space,
    stop: CancellationToken,
    opened: Mutex<Option<ZoneDisk>>,
    served: parking_lot::Mutex<Option<ZoneGen>>,
}

impl OwnDisk {
    pub fn new(
        node: NodeId,
        directory: PathBuf,
        log: LogSettings,
        service: ZoneService,
        space: Space,
        stop: CancellationToken,
    ) -> Self {
        Self {
            node,
            directory,
            log,
            service,
            space,
            stop,
            opened: Mutex::default(),
            served: parking_lot::Mutex::default(),
        }
    }
}

impl Debug for OwnDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OwnDisk({})", self.directory.display())
    }
}

#[async_trait]
impl Source for OwnDisk {
    async fn open(&self, _: Option<ZoneGen>) -> Result<Arc<dyn ZoneStore>, StoreError> {
        let mut opened = self.opened.lock().await;
        if let Some(store) = &*opened {
            return Ok(Arc::new(store.clone()));
        }
        let directory = self.directory.clone();
        let options = DiskOptions {
            log: self.log.clone(),
            ..DiskOptions::default()
        };
        // Opening reads the files on the disk.
        let opening = tokio::task::spawn_blocking(move || ZoneDisk::open(&directory, options));
        let store = opening
            .await
            .map_err(|_| StoreError::Retry("the node is stopping".into()))?
            .map_err(|error| match error {
                StoreError::Corrupt(why) => StoreError::Corrupt(format!(
                    "{why}. Stop the node, move {} away, start it, and run `millrace cluster zones replace`",
                    self.directory.display()
                )),
                error => error,
            })?
            .within(self.space.clone());
        *opened = Some(store.clone());
        Ok(Arc::new(store))
    }

    fn admitted(&self, zone_gen: ZoneGen) {
        let Ok(opened) = self.opened.try_lock() else {
            return;
        };
        let mut served = self.served.lock();
        if let Some(store) = opened.as_ref().filter(|_| *served != Some(zone_gen)) {
            self.service
                .serve_disk(store.clone(), zone_gen, self.stop.clone());
            *served = Some(zone_gen);
        }
    }

    fn checks_gen(&self) -> bool {
        true
    }

    fn name(&self) -> String {
        format!("disk://{}", self.node)
    }
}

/// The disk of another node, which alone can give it a marker.
pub struct OthersDisk {
    peers: Peers,
    node: NodeId,
}

impl OthersDisk {
    pub fn new(peers: Peers, node: NodeId) -> Self {
        Self { peers, node }
    }
}

impl Debug for OthersDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}

#[async_trait]
impl Source for OthersDisk {
    async fn open(&self, zone_gen: Option<ZoneGen>) -> Result<Arc<dyn ZoneStore>, StoreError> {
        match zone_gen {
            Some(zone_gen) => Ok(RemoteDisk::new(self.peers.clone(), self.node, zone_gen)),
            None => Err(StoreError::Retry(format!(
                "only node {} can write the marker on its own disk",
                self.node
            ))),
        }
    }

    fn checks_gen(&self) -> bool {
        true
    }

    fn name(&self) -> String {
        format!("disk://{}", self.node)
    }
}

/// The way to the disks of the cluster's nodes, including this one.
pub struct Disks {
    pub node: NodeId,
    /// The directory on this node's disk.
    pub directory: PathBuf,
    pub log: LogSettings,
    /// Serves it to other nodes.
    pub service: ZoneService,
    pub peers: Peers,
    pub space: Space,
    pub stop: CancellationToken,
}

/// The source of each replica store. Without `disks` no disk may be among them: see [`ExpressConfig`].
pub fn sources(config: &ExpressConfig, disks: Option<Disks>, env: &Env) -> Vec<Arc<dyn Source>> {
    let source = |zone: &ExpressZone| -> Arc<dyn Source> {
        match (zone, &disks) {
            (ExpressZone::Url(url), _) => Arc::new(UrlSource::new(url.clone(), env.stores.clone())),
            (ExpressZone::Disk(node), Some(disks)) if *node == disks.node => {
                let (directory, service) = (disks.directory.clone(), disks.service.clone());
                Arc::new(OwnDisk::new(
                    *node,
                    directory,
                    disks.log.clone(),
                    service,
                    disks.space.clone(),
                    disks.stop.clone(),
                ))
            }
            (ExpressZone::Disk(node), Some(disks)) => Arc::new(OthersDisk::new(disks.peers.clone(), *node)),
            (ExpressZone::Disk(node), None) => {
                unreachable!("the configuration refuses disk://{node} outside a cluster")
            }
        }
    };
    config.zones.iter().map(source).collect()
}
