//! Where a check or a sweep runs: on a running node, or in this process on the metadata of a stopped standalone node.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use futures::stream::StreamExt;
use millrace_api::config::StorageClass;
use millrace_api::id::NodeId;
use millrace_raft::bucket::holds_log;
use millrace_raft::group::{Log, Meta, MetaOptions};
use millrace_server_base::env::Env;
use millrace_server_base::socket;
use millrace_server_channel::claims::{Claims, check_stopped};
use millrace_server_node::admin::client::location_note;
use millrace_server_node::config::{MetadataMode, NodeConfig, Settings};
use millrace_server_node::data_dir::{DataDir, DataDirError, socket_in};
use millrace_server_node::node::in_store;
use millrace_server_stores::stores::Stores;
use millrace_server_stores::{class_is_there, redacted, standard};
use millrace_wal::{LogSettings, Use};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::args::Source;
use crate::admin::client::{CallError, Client, NO_TIMEOUT};
use crate::admin::reach::note_location;
use crate::admin::service::maintenance::{Maintenance, SweepEvents, VerifyEvents};
use crate::admin::{dev_nodes, pb};

/// Time for the replica stores to show their markers.
const ZONES_PATIENCE: Duration = Duration::from_secs(5);

/// The process that does the work.
pub enum Worker {
    Node { client: Box<Client>, address: String },
    Here(Box<Here>),
}

/// The directory and the stores of a stopped node.
pub struct Here {
    maintenance: Maintenance,
    _looking: JoinSet<()>,
    node: Stopped,
}

/// The metadata of a standalone node: in its locked data directory, or in its store. Shut it down when done.
pub struct Stopped {
    pub config: NodeConfig,
    pub meta: Meta,
    _data_dir: Option<DataDir>,
}

impl Worker {
    /// `writes` says whether the work changes the standard store.
    pub async fn new(source: &Source, writes: bool, env: Env) -> anyhow::Result<Self> {
        let is_here = match (&source.reach.data_dir, &source.store, &source.express) {
            (None, None, _) => false,
            (Some(dir), None, None) => {
                !socket::is_served(&socket_in(dir)) && dev_nodes::below(dir).is_empty()
            }
            _ => true,
        };
        if is_here {
            let here = Here::open(source, writes, env).await?;
            if let Some(account) = here.node.meta.state().account()?.filter(|it| it.is_connected()) {
                let others = account
                    .roster
                    .clusters
                    .iter()
                    .filter(|it| it.location != account.location);
                let others = Vec::from_iter(others.map(|it| it.location.to_string()));
                note_location(location_note(account.location.as_str(), &others));
            }
            return Ok(Self::Here(Box::new(here)));
        }
        let client = source.reach.client(env, NO_TIMEOUT)?;
        let address = client.first().await.context(
            "no node is available. For a stopped standalone node, pass its --data-dir and --store, or only \
             --store if it keeps its metadata there",
        )?;
        note_location(client.location_note());
        Ok(Self::Node {
            client: Box::new(client),
            address,
        })
    }

    /// Whether a node may go on while this process keeps the metadata that it read at the start.
    pub fn node_may_run(&self) -> bool {
        matches!(self, Self::Here(here) if here.node.config.metadata == MetadataMode::Store)
    }

    /// The latest end of the command.
    pub fn deadline(&self) -> Instant {
        match self {
            Self::Node { client, .. } => client.deadline,
            Self::Here(_) => Instant::now() + NO_TIMEOUT,
        }
    }

    pub async fn verify(&self, repair: bool) -> anyhow::Result<VerifyEvents> {
        match self {
            Self::Here(here) => here.maintenance.verify(repair).map_err(said),
            Self::Node { client, address } => {
                let asked = client.ask(address, pb::VerifyRequest { repair }).await;
                Ok(asked.map_err(|error| refused(address, &error))?.boxed())
            }
        }
    }

    pub async fn sweep(&self, dry_run: bool) -> anyhow::Result<SweepEvents> {
        match self {
            Self::Here(here) => here.maintenance.sweep(dry_run).map_err(said),
            Self::Node { client, address } => {
                let asked = client.ask(address, pb::SweepRequest { dry_run }).await;
                Ok(asked.map_err(|error| refused(address, &error))?.boxed())
            }
        }
    }

    /// The next event, before the deadline; `None` at the end.
    pub async fn next<T>(
        &self,
        events: &mut (impl futures::Stream<Item = Result<T, Status>> + Unpin),
        deadline: Instant,
    ) -> anyhow::Result<Option<T>> {
        match timeout_at(deadline, events.next()).await {
            Ok(event) => event.transpose().map_err(|status| match self {
                Self::Node { client, address } => refused(address, &client.error(&status)),
                Self::Here(_) => said(status),
            }),
            Err(_) => bail!("timed out; increase --timeout"),
        }
    }

    pub async fn close(self) {
        if let Self::Here(here) = self {
            here.node.meta.shutdown().await;
        }
    }
}

fn said(status: Status) -> anyhow::Error {
    anyhow::Error::msg(status.message().to_owned())
}

pub(super) fn refused(address: &str, error: &CallError) -> anyhow::Error {
    anyhow::anyhow!("{address}: {error}")
}

impl Stopped {
    /// Metadata in the store is only read, unless the caller `takes_over`, which ends a running node.
    pub async fn open(
        dir: Option<&Path>,
        store: Option<String>,
        express: Option<String>,
        takes_over: bool,
        env: &Env,
    ) -> anyhow::Result<Self> {
        let settings = Settings {
            data_dir: dir.map(Path::to_owned),
            store,
            express,
            ..Settings::default()
        };
        let config = NodeConfig::resolve(settings.clone())?;
        if config.is_in_memory() {
            bail!("an in-memory store is discarded when its node stops, so there is nothing to check");
        }
        let Some(dir) = dir else {
            return Self::in_store(settings, takes_over, env).await;
        };
        let dir = std::path::absolute(dir)?;
        // Checked first, because locking would create the directory.
        if dir.join("meta").is_dir() {
            return Self::on_disk(&dir, config, env).await;
        }
        let missing = format!("no node metadata found in {}; check --data-dir", dir.display());
        if settings.store.is_none() {
            bail!(missing);
        }
        Self::in_store(settings, takes_over, env).await.context(missing)
    }

    async fn in_store(settings: Settings, takes_over: bool, env: &Env) -> anyhow::Result<Self> {
        let url = settings.store.clone().context("--store is required")?;
        let name = redacted(&url);
        let store = env.stores.open_for(&url, Use::ReadOnly, &LogSettings::default());
        let store = store.context(name.clone())?;
        if !holds_log(store.retrying()).await.context(name.clone())? {
            bail!(
                "store {name} holds no metadata. If its node keeps the metadata on disk, stop the node and pass \
                 its --data-dir"
            );
        }
        let config = NodeConfig::resolve(Settings {
            metadata: Some(MetadataMode::Store),
            ..settings
        })?;
        let (log, data_dir) = if takes_over {
            let data_dir = config.data_dir.as_deref().map(DataDir::lock).transpose()?;
            let store = standard::open_with_metadata(&url, env).await?;
            (in_store::log(store, &config, env), data_dir)
        } else {
            (Log::ReadOnly(store), None)
        };
        let meta = Meta::open_standalone(in_store::options(log, env)).await;
        Ok(Self {
            config,
            meta: meta.with_context(|| format!("failed to open the metadata in {name}"))?,
            _data_dir: data_dir,
        })
    }

    async fn on_disk(dir: &Path, config: NodeConfig, env: &Env) -> anyhow::Result<Self> {
        let data_dir = match DataDir::lock(dir) {
            Err(error @ DataDirError::InUse { .. }) => {
                return Err(error).context(
                    "a node is running on this data directory; stop it first. `verify` and `sweep` can also use \
                     the running node: pass only --config, or --data-dir for a standalone node",
                );
            }
            locked => locked?,
        };
        let options = MetaOptions {
            blocking: env.blocking,
            ..MetaOptions::new(data_dir.metadata(), NodeId::ALONE)
        };
        let meta = Meta::open(options).await.context("failed to open the metadata")?;
        if meta.introduction().identity.cluster.is_some() {
            meta.shutdown().await;
            bail!(
                "{} belongs to a cluster node, whose local metadata may be out of date; start the node and \
                 connect to it with --node",
                dir.display()
            );
        }
        Ok(Self {
            config,
            meta,
            _data_dir: Some(data_dir),
        })
    }
}

impl Here {
    async fn open(source: &Source, writes: bool, env: Env) -> anyhow::Result<Self> {
        let dir = source.reach.data_dir.as_deref();
        // A sweep needs no takeover: what any state of the metadata proves to be an orphan stays one.
        let node = Stopped::open(dir, source.store.clone(), source.express.clone(), false, &env).await?;
        match Self::maintenance(&node.config, writes, &node.meta, &env).await {
            Ok((maintenance, looking)) => Ok(Self {
                maintenance,
                _looking: looking,
                node,
            }),
            Err(error) => {
                node.meta.shutdown().await;
                Err(error)
            }
        }
    }

    /// Also returns the task that watches the replica stores. Keep it as long as the work goes on.
    async fn maintenance(
        config: &NodeConfig,
        writes: bool,
        meta: &Meta,
        env: &Env,
    ) -> anyhow::Result<(Maintenance, JoinSet<()>)> {
        let standard = match &config.store {
            Some(url) => Some(standard::attach(url, writes, meta, env).await?),
            None => {
                standard::attach_none(meta)?;
                None
            }
        };
        if config.express.is_some() && !class_is_there(StorageClass::Express, &meta.state().zones()?) {
            bail!("the node has not used these Express zones yet; omit --express");
        }
        let stores = Stores::new(
            standard,
            None,
            config.express.as_ref(),
            (config.inflight_chunks, config.chunk_bytes),
            meta,
            env,
        )?;
        let mut looking = JoinSet::new();
        if let Some(zones) = &stores.express {
            looking.spawn(zones.watch());
            zones.looked(ZONES_PATIENCE).await;
        }
        let cell = stores.cell(meta);
        let grace = match config.metadata {
            // Nobody reads what a stopped node has stored.
            MetadataMode::Disk => Duration::ZERO,
            MetadataMode::Store => config.trims.readers,
        };
        if let (true, MetadataMode::Disk, Some(dir)) = (writes, config.metadata, &config.data_dir) {
            let mut deciding = Vec::new();
            for (at, area) in cell.segment_copies().0.into_iter().enumerate() {
                // The sweep reports a replica store that is down.
                if !area.is_one_of_several() || stores.express.as_ref().is_some_and(|it| it.is_ok(at)) {
                    deciding.push(cell.store(area)?);
                }
            }
            check_stopped(meta.node(), dir, &deciding).await?;
        }
        // A claim would lock the real node out if this directory is a copy, and could not be written to a full store.
        let claims = Claims::not_needed();
        Ok((Maintenance::new(cell, claims, grace), looking))
    }
}
