//! The background work of a node on what its cell stores. Which node does what, the tasks decide among themselves.

use std::sync::Arc;
use std::time::Duration;

use millrace_server_backup::{Orders, Runner};
use millrace_server_base::usage::reports::{INTERVAL_MAX, Reports};
use millrace_server_maintenance::compaction::Compaction;
use millrace_server_maintenance::deletion::Deletion;
use millrace_server_maintenance::index::Indexing;
use millrace_server_maintenance::objects::DeadObjects;
use millrace_server_maintenance::pack::Packing;
use millrace_server_maintenance::repair::Repair;
use millrace_server_maintenance::retention::Retention;
use millrace_server_maintenance::segment_repair::SegmentRepair;
use millrace_server_maintenance::sweeps::Sweeps;
use millrace_server_maintenance::upgrade::Finalizing;
use millrace_server_maintenance::usage::{StorageUsage, StoredBytes};
use millrace_server_segments::compactor::Compactor;
use millrace_server_segments::compactor::trimmed::MostlyTrimmed;
use millrace_server_segments::manifest::Chains;
use millrace_server_stores::cell::Cell;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{Components, NodeContext};

/// The store is not listed more often, whatever is asked for.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// What the node does about upgrades.
pub fn finalizing(context: &NodeContext) -> Finalizing {
    Finalizing {
        meta: context.meta.clone(),
        clock: context.clock.clone(),
        after: context.config.finalize_after,
    }
}

/// Background work that has metrics. These are registered before the work starts.
pub(super) struct MeteredTasks {
    pub stored: StoredBytes,
    pub indexing: Indexing,
}

impl MeteredTasks {
    pub fn new(context: &NodeContext) -> Self {
        let (meta, clock, space) = (&context.meta, context.clock.clone(), context.space.clone());
        Self {
            stored: StoredBytes::new(meta.clone()),
            indexing: Indexing::new(meta.clone(), clock, context.config.index, space),
        }
    }
}

impl Components<'_> {
    /// Starts every task. Returns the usage reports, which the node finishes when it stops.
    pub fn start_upkeep(
        &self,
        metered: MeteredTasks,
        backups: Orders,
        tasks: &mut JoinSet<()>,
    ) -> Arc<Reports> {
        let stop = &self.context.stop.tasks;
        self.keep_streams_short(tasks, stop);
        self.delete(tasks, stop);
        self.repair_zones(tasks, stop);
        tasks.spawn(finalizing(self.context).run(stop.clone()));
        tasks.spawn(metered.indexing.run(stop.clone()));
        self.back_up(backups, tasks);
        self.report_usage(metered.stored, tasks)
    }

    /// Purges deleted streams and basins.
    pub fn deletion(&self) -> Deletion {
        Deletion {
            node: self.context.node,
            env: self.context.env.clone(),
            meta: self.context.meta.clone(),
            chains: self.chains(),
            channels: self.context.channels.clone(),
            grace: self.context.config.deletion_grace,
            untold: Mutex::default(),
        }
    }

    /// Makes the backups that are asked for, and the scheduled ones.
    fn back_up(&self, orders: Orders, tasks: &mut JoinSet<()>) {
        let runner = Runner {
            cell: self.cell(),
            env: self.context.env.clone(),
            clock: self.context.clock.clone(),
            channels: self.context.channels.clone(),
            holds: self.context.holds.clone(),
            own: self.context.config.own_places(),
            flush_interval: self.context.config.flush.interval,
            schedule: self.context.config.backup.clone(),
            rate: self.context.config.backup_rate,
        };
        tasks.spawn(runner.run(orders));
    }

    /// Reports usage each minute, or at the housekeeping interval if that is shorter.
    fn report_usage(&self, total: StoredBytes, tasks: &mut JoinSet<()>) -> Arc<Reports> {
        let NodeContext { node, env, meta, .. } = self.context;
        let (clock, stop) = (self.context.clock.clone(), &self.context.stop.tasks);
        let interval = self.context.config.housekeeping_interval.min(INTERVAL_MAX);
        let reports = Arc::new(Reports::new(*node, env, meta.clone(), clock, self.usage.clone()));
        let stored = StorageUsage::new(meta.clone(), reports.clone(), total, interval);
        tasks.spawn(stored.run(stop.clone()));
        let (reporting, stop) = (reports.clone(), stop.clone());
        tasks.spawn(async move { reporting.run(interval, stop).await });
        reports
    }

    /// Retention, compaction, manifests.
    fn keep_streams_short(&self, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        let (context, config, channels) = (self.context, &self.context.config, &self.context.channels);
        let interval = config.housekeeping_interval;
        let small_bytes = config.small_object_bytes();
        let trimmed = MostlyTrimmed::new(small_bytes, config.trims.readers);
        let retention = Retention {
            ttls: self.frontend.ttls.clone(),
            deleter: self.frontend.clone(),
            deletions: self.frontend.deletions.clone(),
            node: context.node,
            clock: context.clock.clone(),
            meta: context.meta.clone(),
            chains: self.chains(),
            channels: channels.clone(),
            interval,
            untold: Mutex::default(),
            trimmed: trimmed.clone(),
            trimmed_after: Mutex::default(),
            reader_grace: config.trims.readers,
        };
        tasks.spawn(retention.run(stop.clone()));
        let compactor = Compactor {
            env: context.env.clone(),
            meta: context.meta.clone(),
            to: self.stores.segments.clone(),
            cache: self.storage.cache.clone(),
            small_bytes,
        };
        let compaction = Compaction::new(channels.clone(), compactor, trimmed, interval);
        tasks.spawn(compaction.run(stop.clone()));
        let chains = self.chains();
        let packing = Packing::new(
            context.node,
            channels.clone(),
            chains,
            config.chain_rows,
            interval,
        );
        tasks.spawn(packing.run(stop.clone()));
    }

    /// Streams that were deleted, objects that hold nothing any more, and what nobody names.
    fn delete(&self, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        let (context, config) = (self.context, &self.context.config);
        tasks.spawn(self.deletion().run(stop.clone()));
        let dead_objects = DeadObjects {
            node: context.node,
            env: context.env.clone(),
            meta: context.meta.clone(),
            store: self.stores.segments.store.clone(),
            claims: self.storage.claims.clone(),
            holds: context.holds.clone(),
            grace: config.trims.readers,
            applied: context.in_cluster.then(Mutex::default),
        };
        tasks.spawn(dead_objects.run(stop.clone()));
        let sweeps = Sweeps {
            node: context.node,
            cell: self.cell(),
            claims: self.storage.claims.clone(),
            holds: context.holds.clone(),
            interval: self.sweep_interval(),
            interval_min: config.trims.readers.max(SWEEP_INTERVAL_MIN),
            space: context.space.clone(),
        };
        if !context.role.is_transient() {
            tasks.spawn(sweeps.run(stop.clone()));
        }
    }

    /// Gives Express zones what they lack.
    fn repair_zones(&self, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        let Some(zones) = &self.stores.express else {
            return;
        };
        if let Some(mirror) = &self.stores.mirror {
            let repair = SegmentRepair {
                node: self.context.node,
                cell: self.cell(),
                channels: self.context.channels.clone(),
                zones: zones.clone(),
                mirror: mirror.clone(),
                full_interval: self.sweep_interval(),
            };
            tasks.spawn(repair.run(stop.clone()));
        }
        let repair = Repair {
            meta: self.context.meta.clone(),
            wals: self.stores.wals.clone(),
            channels: self.context.channels.clone(),
            zones: zones.clone(),
            full_interval: self.sweep_interval(),
        };
        tasks.spawn(repair.run(stop.clone()));
    }

    fn sweep_interval(&self) -> Duration {
        let config = &self.context.config;
        let interval = config.sweep_interval.max(config.trims.readers);
        interval.max(SWEEP_INTERVAL_MIN)
    }

    fn cell(&self) -> Cell {
        self.stores.cell(&self.context.meta)
    }

    fn chains(&self) -> Chains {
        Chains {
            env: self.context.env.clone(),
            meta: self.context.meta.clone(),
            store: self.stores.segments.store.clone(),
            cache: self.storage.cache.clone(),
        }
    }
}
