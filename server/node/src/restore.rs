//! Restores a backup as the first node of a new cell: its stores, then its metadata.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use millrace_api::id::NodeId;
use millrace_api::name::StreamName;
use millrace_api::position::SeqNum;
use millrace_metadata::id::{ClusterId, DirectoryId};
use millrace_metadata::record::Security;
use millrace_metadata::state::table::SecurityTable;
use millrace_metadata::version::Feature;
use millrace_raft::offline::Founder;
pub use millrace_server_backup::restore::{Gap, Request, RestoreError, Scope, Step, Tokens};

use millrace_server_backup::restore::{Filled, Layout, Place, Plan};
use millrace_server_base::env::Env;

use crate::config::{ClusterConfig, ExpressZone, MetadataMode, NodeConfig};
use crate::data_dir::{DataDir, RESTORING, SCRATCH_PREFIX, metadata_in, zone_in};

/// A cell that is ready to start.
#[derive(Debug, Clone)]
pub struct Restored {
    pub cell: u128,
    pub objects: u64,
    pub bytes: u64,
    /// Streams with records that are older than their retention, and that the node will delete.
    pub expired_streams: u64,
    /// Nodes whose disks are replica stores, and that have to join.
    pub awaited_disks: Vec<NodeId>,
    pub gaps: Vec<Gap>,
    /// Settings of the original that are not in force in the new cell.
    pub unprotected: Vec<&'static str>,
    /// The original was a location of an account.
    pub is_detached: bool,
    /// What was done with the backup's access tokens; `None` if none were to be restored.
    pub tokens: Option<Tokens>,
    /// For one stream: the queues that had not handled all its records, with their positions.
    pub unhandled: Vec<(StreamName, SeqNum)>,
}

/// Verifies the backup, then writes it to the empty stores and data directory of `config`. A node started with the same
/// settings is a standalone node or a cluster of one.
///
/// Cancel safe: no node starts on what an interrupted restore leaves, and the next one continues or replaces it.
pub async fn restore(config: &NodeConfig, env: &Env, request: Request<'_>) -> Result<Restored, RestoreError> {
    let path = config.data_dir.as_deref();
    let cell = path
        .and_then(unfinished_cell)
        .unwrap_or_else(|| env.random_u128());
    let layout = layout(config, cell)?;
    path.map(must_be_unused).transpose()?;
    let plan = Plan::new(request, &layout, env).await?;
    let data_dir = path.map(|path| begin(path, cell)).transpose()?;
    let filled = plan.copy().await?;
    (request.report)(Step::WritingMetadata);
    let keeps_tokens = keep_requiring_tokens(config, &filled)?;
    match (config.metadata, &data_dir, &filled.stores.store) {
        (MetadataMode::Disk, Some(data_dir), _) => {
            let founder = founder(config.cluster.as_ref(), env);
            filled.rows.write_directory(&data_dir.metadata(), &founder)?;
        }
        (MetadataMode::Store, _, Some(store)) => {
            filled
                .rows
                .write_to_store(store.clone(), env.random_u128())
                .await?;
            filled.stores.confirm().await?;
        }
        _ => return Err(RestoreError::Settings("the metadata has no place; set data-dir")),
    }
    data_dir.as_ref().map(finish).transpose()?;
    Ok(Restored {
        cell: filled.stores.cell,
        objects: filled.objects,
        bytes: filled.bytes,
        expired_streams: filled.expired_streams,
        awaited_disks: layout.other_disks(),
        unprotected: unprotected(
            config,
            &filled.security,
            filled.rows.reader().security()?,
            keeps_tokens,
        ),
        is_detached: filled.rows.reader().account()?.is_some(),
        gaps: filled.gaps,
        tokens: filled.tokens,
        unhandled: filled.unhandled,
    })
}

/// Makes the restored node require tokens if the original did, unless it has `auth = none`. Returns whether it will.
///
/// A node normally learns that from its root token, but one basin is restored without it.
fn keep_requiring_tokens(config: &NodeConfig, filled: &Filled) -> Result<bool, RestoreError> {
    if !filled.security.tokens || (config.kept_auth.is_none() && !config.auth.requires_tokens()) {
        return Ok(false);
    }
    let state = filled.rows.reader();
    if state.security()?.is_some() || state.at_once(|state| state.has_had_root_token())? {
        return Ok(true);
    }
    if !state.version()?.has(Feature::RecordedSecurity) {
        return Ok(false);
    }
    let security = Security {
        tokens: true,
        ..Security::default()
    };
    filled
        .rows
        .edit(|txn| {
            txn.write::<SecurityTable>(&(), &security);
            Ok(true)
        })
        .map_err(RestoreError::from)
}

/// A cluster enforces the settings in its metadata too, and a standalone node only its own.
fn unprotected(
    config: &NodeConfig,
    original: &Security,
    recorded: Option<Security>,
    keeps_tokens: bool,
) -> Vec<&'static str> {
    let recorded = recorded.filter(|_| config.cluster.is_some()).unwrap_or_default();
    let now = crate::security::configured(config).with(&recorded);
    let lost = [
        (original.tokens && !now.tokens && !keeps_tokens, "auth = tokens"),
        (original.metrics && !now.metrics, "auth-metrics"),
        (original.audit.is_some() && now.audit.is_none(), "audit"),
    ];
    lost.into_iter()
        .filter_map(|(is_lost, setting)| is_lost.then_some(setting))
        .collect()
}

/// The ID that an interrupted restore into this directory has given its cell.
fn unfinished_cell(path: &Path) -> Option<u128> {
    u128::from_str_radix(&fs::read_to_string(path.join(RESTORING)).ok()?, 16).ok()
}

fn layout(config: &NodeConfig, cell: u128) -> Result<Layout, RestoreError> {
    if config.is_in_memory() {
        return Err(RestoreError::Settings(
            "an in-memory store would be discarded when this command ends; set store to a directory or a bucket",
        ));
    }
    if config.cluster.as_ref().is_some_and(ClusterConfig::is_transient) {
        return Err(RestoreError::Settings(
            "they are those of a frontend, worker or cache; use the settings of a voter",
        ));
    }
    let own = config.cluster.as_ref().map(|cluster| cluster.node);
    let place = |zone: &ExpressZone| match (zone, &config.data_dir) {
        (ExpressZone::Url(url), _) => Place::Url(url.clone()),
        (ExpressZone::Disk(node), Some(path)) if Some(*node) == own => Place::OwnDisk(zone_in(path)),
        (ExpressZone::Disk(node), _) => Place::OtherDisk(*node),
    };
    Ok(Layout {
        cell: (config.metadata == MetadataMode::Disk).then_some(cell),
        store: config.store.clone(),
        express: config
            .express
            .iter()
            .flat_map(|express| &express.zones)
            .map(place)
            .collect(),
    })
}

fn founder(cluster: Option<&ClusterConfig>, env: &Env) -> Founder {
    Founder {
        node: cluster.map_or(NodeId::ALONE, |cluster| cluster.node),
        cluster: cluster.map(|cluster| ClusterId::of_name(&cluster.name)),
        directory: cluster.map(|_| DirectoryId(env.random_u128())),
        address: cluster
            .map(|cluster| cluster.cluster_advertise.clone())
            .unwrap_or_default(),
    }
}

/// Accepts a directory that is missing, empty, or was left by an interrupted restore. Empty directories in it may be
/// mount points.
fn must_be_unused(path: &Path) -> Result<(), RestoreError> {
    // The metadata is built beside its directory and then renamed.
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    let metadata = metadata_in(path);
    if metadata.is_symlink() || device(&metadata).is_some_and(|own| Some(own) != device(path)) {
        return Err(RestoreError::Directory(format!(
            "{} is a mount point or a link. Restore without it, then move the metadata there",
            metadata.display()
        )));
    }
    if !path.exists() || path.join(RESTORING).exists() {
        return Ok(());
    }
    if fs::read_dir(&metadata).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(RestoreError::HoldsNode {
            path: path.to_owned(),
        });
    }
    for entry in fs::read_dir(path).map_err(|cause| unusable(path, &cause))? {
        let entry = entry.map_err(|cause| unusable(path, &cause))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_empty = || fs::read_dir(entry.path()).is_ok_and(|mut entries| entries.next().is_none());
        if !["lock", "lost+found", ".DS_Store"].contains(&name.as_str())
            && !name.starts_with(SCRATCH_PREFIX)
            && !is_empty()
        {
            let path = path.to_owned();
            return Err(RestoreError::DirectoryInUse { path, name });
        }
    }
    Ok(())
}

/// Locks the directory, and keeps nodes from starting on it until [`finish`].
fn begin(path: &Path, cell: u128) -> Result<DataDir, RestoreError> {
    let data_dir = DataDir::lock(path).map_err(|error| RestoreError::Directory(error.to_string()))?;
    // A node may have used it while the backup was verified.
    must_be_unused(path)?;
    let begun = || -> io::Result<()> {
        if unfinished_cell(path) != Some(cell) {
            fs::write(data_dir.restoring(), format!("{cell:032x}"))?;
        }
        File::open(data_dir.restoring())?.sync_all()?;
        // An interrupted restore wrote it, and no node has opened it.
        if data_dir.metadata().exists() {
            fs::remove_dir_all(data_dir.metadata())?;
        }
        File::open(path)?.sync_all()
    };
    begun().map_err(|cause| unusable(path, &cause))?;
    Ok(data_dir)
}

fn finish(data_dir: &DataDir) -> Result<(), RestoreError> {
    let file = data_dir.restoring();
    let path = file.parent().unwrap_or(&file);
    let finished = fs::remove_file(&file).and_then(|()| File::open(path)?.sync_all());
    finished.map_err(|cause| unusable(path, &cause))
}

fn unusable(path: &Path, cause: &io::Error) -> RestoreError {
    RestoreError::Directory(format!("cannot use data directory {}: {cause}", path.display()))
}
