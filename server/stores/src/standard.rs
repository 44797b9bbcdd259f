//! The standard store of a node: opened, checked, and proved to be the one that the metadata know.
//!
//! A store has a marker with the id of its cell and its own random generation. If the marker is not the one that the
//! metadata remember, the store is blank, restored or somebody else's. It is never used silently, because acknowledged
//! records are not in it.
//!
//! The metadata is either on disks or in this store, and the store is refused to a node that expects the other.
//!
//! A cell may have no standard store. Then it has only Express streams, and their segments are in the replica stores.
//! That is decided once, by what is registered as the generation of zone 0, and every node has to agree.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use millrace_api::id::ZoneGen;
use millrace_metadata::command::{InitCell, RegisterZone};
use millrace_metadata::query::ZoneRecord;
use millrace_metadata::refused::Refused;
use millrace_raft::bucket::holds_log;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::config::STANDARD_ZONE;
use millrace_server_base::env::Env;
use millrace_server_base::patience::MayPass;
use millrace_wal::zone::PreflightError;
use millrace_wal::{
    LogSettings, Marker, Use, Zone, ZoneStore, check_whole, create_marker, preflight, read_marker,
};
use tokio::time::{Instant, sleep};

use super::redacted;

/// Registered for a cell without a standard store. Random generations never have this number.
pub const NO_STORE: ZoneGen = ZoneGen(0);
const OTHER_ENDS_WITHIN: Duration = Duration::from_secs(3);
const SHARED_WITHIN: Duration = Duration::from_secs(120);
/// Sharing copies the chunks of a local log, and gets the time for a slow transfer of this size.
const SHARED_BYTES: u64 = 64 << 20;
const PAUSE: Duration = Duration::from_millis(50);

/// Why the standard store cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("store {url}: {cause}")]
    Unusable { url: String, cause: String },
    #[error(
        "store {url}: {cause}. Restore the files, or run `millrace storage repair --data-dir DIR` to see what starting \
         without them would lose"
    )]
    Damaged { url: String, cause: String },
    #[error(
        "store {url} belongs to another cell ({found:032x}; this cell is {cell:032x}): give this node its \
         own store or prefix, or use the data directory that belongs to the store"
    )]
    OtherCell { url: String, found: u128, cell: u128 },
    #[error(
        "store {url} is not the store that this node wrote to: {what}. It lacks acknowledged records and \
         will not be used. Check --store; if it is right, restore the previous store"
    )]
    Replaced { url: String, what: &'static str },
    #[error(
        "cannot add store {url}: this cell was created without a store and keeps its segments in the \
         Express zones. Start without --store"
    )]
    NotWanted { url: String },
    #[error(
        "store {url} belongs to a standalone node that keeps its metadata in the store: start that node with \
         --metadata store, or give this one its own store or prefix"
    )]
    HoldsMetadata { url: String },
    #[error(
        "store {url} is in use, but holds no metadata: it belongs to a node that keeps its metadata on disk. \
         Start with --metadata disk and that node's --data-dir, or use an empty store or prefix and move the \
         streams with `millrace copy`. If the objects under meta/ were deleted, restore them"
    )]
    LacksMetadata { url: String },
    #[error("--store is required: this cell keeps its Standard streams and all segments in a store")]
    Missing,
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
}

impl MayPass for StoreError {
    fn may_pass(&self) -> bool {
        matches!(self, Self::Meta(error) if error.retryable())
    }
}

/// Whether the cell is known to have a standard store.
pub fn is_registered(zones: &[ZoneRecord]) -> bool {
    zones
        .iter()
        .any(|zone| zone.zone == STANDARD_ZONE && zone.gen_id != NO_STORE)
}

/// Makes sure that the cell has no standard store, and never gets one.
pub async fn none(meta: &Meta) -> Result<(), StoreError> {
    let command = RegisterZone {
        zone: STANDARD_ZONE,
        gen_id: NO_STORE,
        replaces: None,
    };
    match meta.propose(command).await {
        Ok(()) => Ok(()),
        Err(MetaError::Refused(Refused::ZoneRegistered { .. })) => Err(StoreError::Missing),
        Err(error) => Err(error.into()),
    }
}

/// The same for a cell that is only looked at.
pub fn attach_none(meta: &Meta) -> Result<(), StoreError> {
    let zones = meta.state().zones().map_err(MetaError::from)?;
    if zones
        .iter()
        .any(|zone| zone.zone == STANDARD_ZONE && zone.gen_id == NO_STORE)
    {
        Ok(())
    } else {
        Err(StoreError::Missing)
    }
}

/// Opens the store, and registers it with the cell if both are new. Waits for a store that does not answer.
pub async fn open(
    url: &str,
    in_cluster: bool,
    log: &LogSettings,
    meta: &Meta,
    env: &Env,
) -> Result<Zone, StoreError> {
    let name = redacted(url);
    let how = if in_cluster { Use::Together } else { Use::Alone };
    let store = open_for(url, how, log, env)
        .await
        .map_err(|error| not_whole(url, error.into()))?;
    // Once a store is registered, its marker tells it from any other.
    let is_known = is_registered(&meta.state().zones().map_err(MetaError::from)?);
    if !is_known && has_metadata(url, store.as_ref()).await? {
        return Err(StoreError::HoldsMetadata { url: name });
    }
    probe(url, store.as_ref(), env).await?;
    let (whole, marked) = (
        require_whole(url, store.as_ref()),
        mark(url, store.clone(), meta, env),
    );
    // A new store gets its marker only after all checks. That of a known one is only read.
    let zone = if is_known {
        let (whole, marked) = join(whole, marked).await;
        whole.and(marked)?
    } else {
        whole.await?;
        marked.await?
    };
    if in_cluster {
        zone.store
            .at_startup(&name)
            .sized(SHARED_BYTES)
            .run(ZoneStore::share)
            .await
            .map_err(|error| unusable(url, &error))?;
    }
    Ok(zone)
}

/// Opens and checks a store that holds the metadata too, or is unused. Call [`mark`] once the metadata is open. Waits
/// for a store that does not answer.
pub async fn open_with_metadata(url: &str, env: &Env) -> Result<Arc<dyn ZoneStore>, StoreError> {
    let log = LogSettings::default();
    // Opening a directory for writing would replay the local log of the node that it belongs to.
    if url.starts_with("file:")
        && let Ok(store) = env.stores.open_for(url, Use::ReadOnly, &log)
    {
        refuse_used_without_metadata(url, store.as_ref()).await?;
    }
    let store = open_for(url, Use::Any, &log, env)
        .await
        .map_err(|error| not_whole(url, error.into()))?;
    refuse_used_without_metadata(url, store.as_ref()).await?;
    probe(url, store.as_ref(), env).await?;
    require_whole(url, store.as_ref()).await?;
    Ok(store)
}

async fn refuse_used_without_metadata(url: &str, store: &dyn ZoneStore) -> Result<(), StoreError> {
    let name = redacted(url);
    // In this order, because a node that starts at the same time writes its log before its marker.
    let marker = store
        .at_startup(&name)
        .run(read_marker)
        .await
        .map_err(|error| unusable(url, &error))?;
    if marker.is_some() && !has_metadata(url, store).await? {
        return Err(StoreError::LacksMetadata { url: name });
    }
    Ok(())
}

async fn has_metadata(url: &str, store: &dyn ZoneStore) -> Result<bool, StoreError> {
    holds_log(store.at_startup(&redacted(url)))
        .await
        .map_err(|error| unusable(url, &error))
}

async fn probe(url: &str, store: &dyn ZoneStore, env: &Env) -> Result<(), StoreError> {
    preflight(store.at_startup(&redacted(url)), env.random_u128())
        .await
        .map_err(|error| unusable(url, &error))
}

async fn require_whole(url: &str, store: &dyn ZoneStore) -> Result<(), StoreError> {
    store
        .at_startup(&redacted(url))
        .run(check_whole)
        .await
        .map_err(|error| not_whole(url, error.into()))
}

/// Compares the store's marker with the metadata, or creates and registers it if both are new. May be repeated.
pub async fn mark(url: &str, store: Arc<dyn ZoneStore>, meta: &Meta, env: &Env) -> Result<Zone, StoreError> {
    let name = redacted(url);
    let cell = cell_id(meta, env).await?;
    // The metadata first: a node that starts at the same time creates the marker before it registers it.
    let known = meta
        .state()
        .zones()
        .map_err(MetaError::from)?
        .into_iter()
        .find(|zone| zone.zone == STANDARD_ZONE);
    let found = store
        .at_startup(&name)
        .run(read_marker)
        .await
        .map_err(|error| unusable(url, &error))?;
    let zone_gen = match (known, found) {
        (Some(known), _) if known.gen_id == NO_STORE => return Err(not_wanted(url)),
        (_, Some(found)) if found.cell != cell => {
            return Err(StoreError::OtherCell {
                url: redacted(url),
                found: found.cell,
                cell,
            });
        }
        (Some(known), Some(found)) if known.gen_id == found.zone_gen => known.gen_id,
        (Some(_), Some(_)) => return Err(replaced(url, "its marker has a different generation")),
        (Some(_), None) => return Err(replaced(url, "it has no marker")),
        (None, Some(found)) => register(url, meta, found.zone_gen).await?,
        (None, None) => {
            let marker = Marker {
                cell,
                zone_gen: ZoneGen(env.random_u128()),
            };
            let standing = store
                .at_startup(&name)
                .run(|store| create_marker(store, &marker))
                .await
                .map_err(|error| unusable(url, &error))?;
            if standing.cell != cell {
                return Err(StoreError::OtherCell {
                    url: redacted(url),
                    found: standing.cell,
                    cell,
                });
            }
            register(url, meta, standing.zone_gen).await?
        }
    };
    Ok(Zone { store, zone_gen })
}

/// A process that used the store until now may take a moment to end, or another node to make it one for a cluster.
async fn open_for(
    url: &str,
    how: Use,
    log: &LogSettings,
    env: &Env,
) -> Result<Arc<dyn ZoneStore>, millrace_wal::StoreError> {
    let deadline = Instant::now()
        + match how {
            Use::Together => SHARED_WITHIN,
            Use::Alone | Use::Any | Use::ReadOnly => OTHER_ENDS_WITHIN,
        };
    loop {
        match env.stores.open_for(url, how, log) {
            Err(error) if error.is_misconfigured() => return Err(error),
            Err(error) if error.retryable() && Instant::now() < deadline => sleep(PAUSE).await,
            opened => return opened,
        }
    }
}

/// Opens the store of a stopped node. Unless the caller `writes`, its log is left as it is.
pub async fn attach(url: &str, writes: bool, meta: &Meta, env: &Env) -> Result<Zone, StoreError> {
    let how = if writes { Use::Any } else { Use::ReadOnly };
    let failed = |error: millrace_wal::StoreError| not_whole(url, error.into());
    let store = env
        .stores
        .open_for(url, how, &LogSettings::default())
        .map_err(failed)?;
    check_whole(store.as_ref()).await.map_err(failed)?;
    identify(url, store, meta).await
}

/// Makes sure that the store is the one that the metadata know. Writes nothing.
pub async fn identify(url: &str, store: Arc<dyn ZoneStore>, meta: &Meta) -> Result<Zone, StoreError> {
    let found = read_marker(store.as_ref())
        .await
        .map_err(|error| unusable(url, &error))?
        .ok_or_else(|| unusable(url, &"it has no marker, so no node has used it"))?;
    let (cell, zones) = meta
        .state()
        .at_once(|view| Ok((view.cell_id()?, view.zones()?)))
        .map_err(|error: millrace_metadata::error::StoreError| MetaError::from(error))?;
    let cell = cell.ok_or_else(|| unusable(url, &"the metadata does not belong to a cell yet"))?;
    if found.cell != cell {
        return Err(StoreError::OtherCell {
            url: redacted(url),
            found: found.cell,
            cell,
        });
    }
    match zones.into_iter().find(|zone| zone.zone == STANDARD_ZONE) {
        Some(known) if known.gen_id == NO_STORE => Err(not_wanted(url)),
        Some(known) if known.gen_id == found.zone_gen => Ok(Zone {
            store,
            zone_gen: found.zone_gen,
        }),
        _ => Err(replaced(url, "its marker has a different generation")),
    }
}

/// The id of the cell, which is drawn at its first start.
pub(super) async fn cell_id(meta: &Meta, env: &Env) -> Result<u128, StoreError> {
    if let Some(cell) = meta.state().cell_id().map_err(MetaError::from)? {
        return Ok(cell);
    }
    let cell_id = env.random_u128();
    match meta.propose(InitCell { cell_id }).await {
        Ok(()) => Ok(cell_id),
        // Another node of the cell was quicker.
        Err(MetaError::Refused(Refused::CellInitialized { cell_id })) => Ok(cell_id),
        Err(error) => Err(error.into()),
    }
}

async fn register(url: &str, meta: &Meta, gen_id: ZoneGen) -> Result<ZoneGen, StoreError> {
    let command = RegisterZone {
        zone: STANDARD_ZONE,
        gen_id,
        replaces: None,
    };
    match meta.propose(command).await {
        Ok(()) => Ok(gen_id),
        // Another node of the cell was quicker, and has none.
        Err(MetaError::Refused(Refused::ZoneRegistered { registered, .. })) if registered == NO_STORE => {
            Err(not_wanted(url))
        }
        Err(error) => Err(error.into()),
    }
}

fn not_whole(url: &str, error: PreflightError) -> StoreError {
    let url = redacted(url);
    match error {
        PreflightError::Store(millrace_wal::StoreError::Corrupt(cause)) => StoreError::Damaged { url, cause },
        error => StoreError::Unusable {
            url,
            cause: error.to_string(),
        },
    }
}

fn unusable(url: &str, cause: &dyn std::fmt::Display) -> StoreError {
    StoreError::Unusable {
        url: redacted(url),
        cause: cause.to_string(),
    }
}

fn not_wanted(url: &str) -> StoreError {
    StoreError::NotWanted { url: redacted(url) }
}

fn replaced(url: &str, what: &'static str) -> StoreError {
    StoreError::Replaced {
        url: redacted(url),
        what,
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::NodeId;
    use millrace_raft::group::MetaOptions;
    use millrace_wal::MemoryStore;
    use millrace_wal::fault::{FaultStore, Faults, Op, Rule};

    use super::*;

    #[tokio::test]
    async fn a_node_accepts_a_store_that_another_registers_while_it_reads_the_marker() {
        let (dir, env) = (tempfile::tempdir().unwrap(), Env::system());
        let meta = Meta::open(MetaOptions::new(dir.path(), NodeId(1))).await.unwrap();
        let (store, faults) = (Arc::new(MemoryStore::new()), Faults::new(1));
        let no_marker = faults.stall(Rule::default().op(Op::Get).times(1), true);
        let slow = Arc::new(FaultStore::new(store.clone(), faults));
        let other = async {
            no_marker.reached(1).await;
            let zone = mark("memory://", store.clone(), &meta, &env).await;
            no_marker.open();
            zone
        };
        let (late, first) = tokio::join!(mark("memory://", slow, &meta, &env), other);
        assert_eq!(late.unwrap().zone_gen, first.unwrap().zone_gen);
        meta.shutdown().await;
    }
}
