//! Opens the metadata of a standalone node that keeps it in its store.
//!
//! Opening it fences the process that runs on the store, so everything that can refuse a start comes first.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::NodeId;
use millrace_raft::bucket::holds_log;
use millrace_raft::group::{Clock, Log, Meta, StandaloneOptions, StoreLog};
use millrace_server_base::env::{Ambient, Env};
use millrace_server_base::traces;
use millrace_server_stores::redacted;
use millrace_server_stores::standard::{self, StoreError};
use millrace_wal::ZoneStore;
use tokio::time::timeout;

use super::membership::Membership;
use super::{AccessError, NodeError, waiting};
use crate::config::NodeConfig;

/// Long enough for the log to ask the store for its lease again.
const SUPERSEDED_WITHIN: Duration = Duration::from_secs(3);

/// Takes the metadata over, and waits until the lease of an earlier process has ended.
pub(super) async fn open(
    url: &str,
    cache: Option<PathBuf>,
    config: &NodeConfig,
    env: &Env,
) -> Result<(Meta, Membership), NodeError> {
    if let Some(config) = &config.traces {
        traces::check(config).map_err(|error| NodeError::Traces(error.to_string()))?;
    }
    let store = standard::open_with_metadata(url, env);
    let store = waiting::logged("opening the store", Vec::new, store).await?;
    if !config.may_create {
        let name = redacted(url);
        let is_used = holds_log(store.at_startup(&name)).await;
        let is_used = is_used.map_err(|error| StoreError::Unusable {
            url: name.clone(),
            cause: error.to_string(),
        })?;
        if !is_used {
            return Err(AccessError::Unchosen(config.http_addr).into());
        }
    }
    let meta = Meta::open_standalone(StandaloneOptions {
        cache,
        ..options(log(store.clone(), config, env), env)
    });
    let meta = waiting::logged("taking over the metadata in the store", Vec::new, meta).await?;
    Ok((meta, Membership::InStore(store)))
}

/// The log of a process that takes the store over. A store that ends with the process needs none.
pub fn log(store: Arc<dyn ZoneStore>, config: &NodeConfig, env: &Env) -> Log {
    if config.is_in_memory() {
        return Log::Memory;
    }
    Log::Store(StoreLog {
        store,
        clock: Arc::new(AmbientClock(env.ambient.clone())),
        process: env.random_u128(),
        thresholds: config.metadata_log,
    })
}

/// Options that keep the state in memory.
pub fn options(log: Log, env: &Env) -> StandaloneOptions {
    StandaloneOptions {
        blocking: env.blocking,
        release: env.release.clone(),
        knowledge: env.knowledge.clone(),
        ..StandaloneOptions::new(NodeId::ALONE, log)
    }
}

/// Whether a newer process is the cause of a failure. A process that was suspended can meet its successor's seals, or
/// miss what that one has deleted, before the log finds out. With a valid lease there is no successor yet.
pub(super) async fn is_superseded(meta: &Meta) -> bool {
    if meta.store_lease().is_none() {
        return false;
    }
    let _ = timeout(SUPERSEDED_WITHIN, meta.linearize()).await;
    meta.is_superseded()
}

struct AmbientClock(Arc<dyn Ambient>);

impl Clock for AmbientClock {
    fn boot(&self) -> Duration {
        self.0.boot()
    }

    fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }
}
