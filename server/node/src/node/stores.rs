//! Opens a node's stores at its start, checks them, and claims them.

use std::time::Duration;

use millrace_api::config::StorageClass;
use millrace_raft::identity::Fenced;
use millrace_server_backup::recover::fence;
use millrace_server_base::patience::retry;
use millrace_server_channel::claims::{ClaimError, Claims};
use millrace_server_channel::losses::Survey;
use millrace_server_maintenance::replace_alone::Replacement;

use millrace_server_base::runner::Phase;
use millrace_server_stores::standard::{self, StoreError};
use millrace_server_stores::stores::Stores;
use millrace_wal::{LogSettings, Zone};

use super::membership::Membership;
use super::{Components, NodeContext, NodeError, ZONES_PATIENCE, waiting};
use crate::config::Role;
use crate::data_dir::DataDir;

pub(super) async fn open(
    context: &NodeContext,
    membership: &Membership,
    data_dir: Option<&DataDir>,
) -> Result<Stores, NodeError> {
    let (config, meta, space) = (&context.config, &context.meta, &context.space);
    let log = LogSettings::erasing_within(millrace_server_stores::logs::erase_within(
        &config.flush,
        &config.trims,
    ));
    let causes = || Vec::from_iter(space.shortage());
    let standard = open_standard(context, membership, &log);
    let standard = waiting::logged("opening the store", causes, standard).await?;
    let disks = membership.disks(data_dir, &log, space, &context.tasks.runner().token(Phase::Last));
    let (express, env) = (config.express.as_ref(), &context.env);
    let mut stores = Stores::new(
        standard,
        disks,
        express,
        (config.inflight_chunks, config.chunk_bytes),
        meta,
        env,
    )?;
    stores.segments = stores.segments.within(space);
    Ok(stores)
}

/// Opens the standard store. If the node has none, checks that its cell has none either.
async fn open_standard(
    context: &NodeContext,
    membership: &Membership,
    log: &LogSettings,
) -> Result<Option<Zone>, StoreError> {
    let NodeContext { env, meta, .. } = context;
    let Some(url) = &context.config.store else {
        standard::none(meta).await?;
        return Ok(None);
    };
    Ok(Some(match membership {
        Membership::InStore(store) => retry(|| standard::mark(url, store.clone(), meta, env)).await?,
        _ => standard::open(url, context.in_cluster, log, meta, env).await?,
    }))
}

/// Fails if a standalone node's store lacks chunks, before a recovery records anything. In a cluster the channel waits for
/// them instead.
pub(super) async fn check(context: &NodeContext, stores: &Stores, claims: &Claims) -> Result<(), NodeError> {
    let causes = || waiting::store_troubles(&stores.wals, &context.space);
    let checked = refuse_losses(context, stores, claims);
    waiting::logged("checking the store", causes, checked).await
}

async fn refuse_losses(context: &NodeContext, stores: &Stores, claims: &Claims) -> Result<(), NodeError> {
    let wal = stores.wals.of_class(StorageClass::Standard);
    let (Some(url), Some(wal), false) = (&context.config.store, wal, context.in_cluster) else {
        return Ok(());
    };
    // An old copy of the data directory misses chunks too, and has another remedy.
    claims.renew(Duration::MAX).await?;
    // The survey does not wait for a store that holds the metadata and is unavailable.
    retry(|| context.meta.linearize()).await?;
    let options = wal.options();
    let survey = Survey {
        store: &*wal.stores()[0],
        name: &millrace_server_stores::redacted(url),
        meta: &context.meta,
        window: (options.inflight_chunks * options.window_factor) as u64,
    };
    // A damaged object of another store holds up only its own channel, and can be restored while the node runs.
    Ok(survey.check(survey.store.has_log()).await?)
}

impl Components<'_> {
    pub async fn start_express_zones(&self) -> Result<(), NodeError> {
        let Self { context, stores, .. } = self;
        let NodeContext { config, tasks, .. } = context;
        let Some(zones) = &stores.express else {
            return Ok(());
        };
        let backups = config.backup.iter().map(|schedule| &schedule.url);
        zones.keep_apart_from(config.store.iter().chain(backups).cloned().collect());
        zones.report_to(&context.space);
        tasks.spawn("express-zones", Phase::Last, |_| zones.watch());
        // In a cluster nobody waits: the nodes' disks may be zones, and they may wait for this one.
        if !context.in_cluster {
            zones.looked(ZONES_PATIENCE).await;
        }
        if let Some(number) = config.express.as_ref().and_then(|express| express.replace) {
            let replacement = Replacement::begin(zones.clone(), number).await?;
            let cell = stores.cell(&context.meta);
            tasks.spawn("express-replace", Phase::Drain, |_| replacement.tell_of_end(cell));
        }
        Ok(())
    }

    /// Fails if a recovery has fenced this node. Otherwise watches for a fence, and keeps the node's claims current.
    pub async fn claim_stores(&self) -> Result<(), ClaimError> {
        let (context, claims, wals) = (self.context, &self.storage.claims, &self.stores.wals);
        let (meta, channels, tasks) = (context.meta.clone(), context.channels.clone(), &context.tasks);
        if context.role.is_transient() {
            if context.role == Role::Worker {
                let lifecycle = context.lifecycle.clone();
                tasks.spawn("fence", Phase::Last, |_| {
                    fence::watch_voters(meta, wals.clone(), channels, lifecycle)
                });
            }
            return Ok(());
        }
        if context.in_cluster {
            if claims.finds_fence().await {
                return Err(Fenced(context.node).into());
            }
            tasks.spawn("fence", Phase::Last, |_| {
                fence::watch(meta, claims.clone(), channels)
            });
            tasks.spawn("claims-for-others", Phase::Last, |_| {
                claims.clone().renew_for_others()
            });
        }
        let (claims, wals) = (claims.clone(), wals.clone());
        tasks.spawn("claims", Phase::Last, async move |_| {
            // Renew early, because a channel's takeover waits for it. The takeover also reports a failure.
            let _ = tokio::join!(
                claims.renew(Duration::MAX),
                claims.clone().replace_used_spare(),
                millrace_server_stores::replace::claim_after_replacements(claims.clone(), wals),
            );
        });
        Ok(())
    }
}
