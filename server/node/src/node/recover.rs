//! Forced recovery of a stopped node, from its settings.

use millrace_raft::identity::Fenced;
use millrace_server_backup::recover::{self, FirstStart, Setup};
pub use millrace_server_backup::recover::{Accepted, Loss, Progress, RecoverError, Report};
use millrace_server_base::env::Env;
use millrace_server_channel::claims::{ClaimError, has_fence};
use millrace_server_stores::redacted;
use millrace_wal::{LogSettings, Use, WalOptions};

use crate::config::NodeConfig;
use crate::data_dir::DataDir;

/// A recovery that has changed nothing yet. It keeps the data directory locked.
pub struct Recovery {
    recovery: recover::Recovery,
    _data_dir: DataDir,
}

/// Finds out what a recovery of this node would do. `None` if it is the only voter already.
pub async fn look(
    config: &NodeConfig,
    env: &Env,
    zones_from: Option<u32>,
    progress: Progress,
) -> Result<Option<Recovery>, RecoverError> {
    let unusable = RecoverError::Unusable;
    let cluster = config.cluster.clone().filter(|cluster| !cluster.is_transient());
    let (Some(cluster), Some(path)) = (cluster, &config.data_dir) else {
        return Err(unusable(
            "these are not the settings of a cluster member (a standalone node, frontend or worker has no \
             majority to recover): pass the --config that the surviving node runs with"
                .into(),
        ));
    };
    if !path.is_dir() {
        return Err(unusable(format!(
            "the data directory {} does not exist",
            path.display()
        )));
    }
    let data_dir = DataDir::lock(path).and_then(DataDir::unless_restoring);
    let data_dir = data_dir.map_err(|error| unusable(error.to_string()))?;
    let setup = Setup {
        data_dir: path.clone(),
        metadata_dir: data_dir.metadata(),
        zone_dir: data_dir.zone(),
        cluster,
        store: config.store.clone(),
        express: config.express.clone(),
        zones_from,
        window: (config.inflight_chunks * WalOptions::default().window_factor) as u64,
        env: env.clone(),
        progress,
    };
    let recovery = recover::Recovery::look(setup).await?;
    Ok(recovery.map(|recovery| Recovery {
        recovery,
        _data_dir: data_dir,
    }))
}

/// Ends the start of a fenced node before it looks for its group, which may never answer. If the store does not answer
/// now, a later step of the start finds the fence.
pub(super) async fn refuse_fenced(config: &NodeConfig, env: &Env) -> Result<(), ClaimError> {
    let cluster = config.cluster.as_ref().filter(|cluster| !cluster.is_transient());
    let (Some(cluster), Some(url)) = (cluster, &config.store) else {
        return Ok(());
    };
    let opened = env.stores.open_for(url, Use::ReadOnly, &LogSettings::default());
    if has_fence(opened.ok().as_slice(), cluster.node).await {
        let (store, fenced) = (redacted(url), Fenced(cluster.node));
        return Err(ClaimError::FencedIn { store, fenced });
    }
    Ok(())
}

/// Ends the start of a recovered node whose cluster has gone on without it.
pub(super) async fn refuse_abandoned(
    config: &NodeConfig,
    data_dir: Option<&DataDir>,
    env: &Env,
) -> Result<(), RecoverError> {
    let (Some(cluster), Some(data_dir)) = (
        config.cluster.as_ref().filter(|cluster| !cluster.is_transient()),
        data_dir,
    ) else {
        return Ok(());
    };
    let start = FirstStart {
        metadata_dir: data_dir.metadata(),
        cluster,
        store: config.store.as_ref(),
        express: config.express.as_ref(),
        env,
    };
    start.check().await
}

impl Recovery {
    pub fn report(&self) -> &Report {
        self.recovery.report()
    }

    /// Fails if the report has a finding that is not accepted.
    pub fn check(&self, accepted: Accepted) -> Result<(), RecoverError> {
        self.recovery.check(accepted)
    }

    /// May be dropped at any point, and begun again with [`look`].
    pub async fn carry_out(self, accepted: Accepted) -> Result<Report, RecoverError> {
        self.recovery.carry_out(accepted).await
    }
}
