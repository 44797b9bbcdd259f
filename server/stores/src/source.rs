//! How a store is reached: by a URL, on this node's disk, or on another node's disk.

use std::fmt::{self, Debug};
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use millrace_api::id::{NodeId, ZoneGen};
use millrace_server_base::config::ExpressZone;
use millrace_server_base::env::Env;
use millrace_server_base::env::Stores;
use millrace_server_base::space::Space;
use millrace_server_channel::peer::directory::Peers;
use millrace_wal::{Blocking, DiskOptions, LogSettings, StoreError, ZoneStore};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::disk::local::ZoneDisk;
use crate::disk::remote::RemoteDisk;
use crate::disk::serve::ZoneService;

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
struct OwnDisk {
    disks: Disks,
    blocking: Blocking,
    file_bytes: u64,
    opened: Mutex<Option<ZoneDisk>>,
    served: parking_lot::Mutex<Option<ZoneGen>>,
}

impl Debug for OwnDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OwnDisk({})", self.disks.directory.display())
    }
}

#[async_trait]
impl Source for OwnDisk {
    async fn open(&self, _: Option<ZoneGen>) -> Result<Arc<dyn ZoneStore>, StoreError> {
        let mut opened = self.opened.lock().await;
        if let Some(store) = &*opened {
            return Ok(Arc::new(store.clone()));
        }
        let directory = self.disks.directory.clone();
        let options = DiskOptions {
            log: self.disks.log.clone(),
            blocking: self.blocking,
            file_bytes: self.file_bytes,
            ..DiskOptions::default()
        };
        // Opening reads the files on the disk.
        let opening = self.blocking.run(move || ZoneDisk::open(&directory, options));
        let store = opening
            .await
            .ok_or_else(|| StoreError::Retry("the node is stopping".into()))?
            .map_err(|error| match error {
                StoreError::Corrupt(why) => StoreError::Corrupt(format!(
                    "{why}. Stop the node, move {} away, start it, and run `millrace cluster zones replace ZONE`",
                    self.disks.directory.display()
                )),
                error => error,
            })?
            .within(self.disks.space.clone());
        *opened = Some(store.clone());
        Ok(Arc::new(store))
    }

    fn admitted(&self, zone_gen: ZoneGen) {
        let Ok(opened) = self.opened.try_lock() else {
            return;
        };
        let mut served = self.served.lock();
        if let Some(store) = opened.as_ref().filter(|_| *served != Some(zone_gen)) {
            let stop = self.disks.stop.clone();
            self.disks.service.serve_disk(store.clone(), zone_gen, stop);
            *served = Some(zone_gen);
        }
    }

    fn checks_gen(&self) -> bool {
        true
    }

    fn name(&self) -> String {
        format!("disk://{}", self.disks.node)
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

/// A node's disk, as a process outside the cluster sees it.
#[derive(Debug)]
struct NoDisk(NodeId);

#[async_trait]
impl Source for NoDisk {
    async fn open(&self, _: Option<ZoneGen>) -> Result<Arc<dyn ZoneStore>, StoreError> {
        Err(StoreError::Invalid(format!(
            "{} can only be used by the nodes of a cluster",
            self.name()
        )))
    }

    fn checks_gen(&self) -> bool {
        true
    }

    fn name(&self) -> String {
        format!("disk://{}", self.0)
    }
}

/// Gives the source of any place. Every node of a cluster can host a zone, whatever its settings name.
pub struct Sources {
    stores: Arc<dyn Stores>,
    /// `None` outside a cluster. Its files are not touched until it is opened.
    own: Option<Arc<OwnDisk>>,
}

impl Sources {
    pub fn new(disks: Option<Disks>, env: &Env) -> Self {
        let own = |disks| OwnDisk {
            disks,
            blocking: blocking(env),
            file_bytes: env.stores.disk_file_bytes(),
            opened: Mutex::default(),
            served: parking_lot::Mutex::default(),
        };
        Self {
            stores: env.stores.clone(),
            own: disks.map(own).map(Arc::new),
        }
    }

    pub(super) fn of(&self, place: &ExpressZone) -> Arc<dyn Source> {
        match (place, &self.own) {
            (ExpressZone::Url(url), _) => Arc::new(UrlSource::new(url.clone(), self.stores.clone())),
            (ExpressZone::Disk(node), Some(own)) if *node == own.disks.node => own.clone(),
            (ExpressZone::Disk(node), Some(own)) => Arc::new(OthersDisk::new(own.disks.peers.clone(), *node)),
            (ExpressZone::Disk(node), None) => Arc::new(NoDisk(*node)),
        }
    }

    /// This node; `None` outside a cluster.
    pub(super) fn node(&self) -> Option<NodeId> {
        self.own.as_ref().map(|own| own.disks.node)
    }

    /// This node's disk is no longer a zone: nodes whose metadata lags cannot use it either.
    pub(super) fn withdraw_own_disk(&self) {
        if let Some(own) = &self.own
            && own.served.lock().take().is_some()
        {
            own.disks.service.withdraw();
            tracing::info!(
                directory = %own.disks.directory.display(),
                "this node's disk is no longer a zone; once the replacement is complete, the directory can be \
                 deleted while the node is stopped"
            );
        }
    }
}

/// Where work that blocks runs, in the terms of the stores.
pub fn blocking(env: &Env) -> Blocking {
    match env.blocking {
        millrace_raft::group::Blocking::Inline => Blocking::Inline,
        millrace_raft::group::Blocking::Pool => Blocking::Pool,
    }
}
