//! The background work of a node on what its cell stores. Which node does what, the tasks decide among themselves.

use std::sync::Arc;
use std::time::Duration;

use millrace_server_backup::{Orders, Runner};
use millrace_server_base::runner::{BackgroundTask, Phase};
use millrace_server_base::usage::reports::{INTERVAL_MAX, Reports};
use millrace_server_channel::gc::GarbageCollector;
use millrace_server_maintenance::chunks::FlushedChunks;
use millrace_server_maintenance::compaction::Compaction;
use millrace_server_maintenance::deletion::Deletion;
use millrace_server_maintenance::erasure::ErasureTask;
use millrace_server_maintenance::erasure::rewrite::Eraser;
use millrace_server_maintenance::index::Indexing;
use millrace_server_maintenance::objects::DeadObjects;
use millrace_server_maintenance::pack::Packing;
use millrace_server_maintenance::repair::Repair;
use millrace_server_maintenance::retention::Retention;
use millrace_server_maintenance::rewriting::Rewriting;
use millrace_server_maintenance::segment_repair::SegmentRepair;
use millrace_server_maintenance::sweeps::Sweeps;
use millrace_server_maintenance::trims::Trims;
use millrace_server_maintenance::upgrade::Finalizing;
use millrace_server_maintenance::usage::{StorageUsage, StoredBytes, UsageReports};
use millrace_server_segments::compactor::Compactor;
use millrace_server_segments::compactor::trimmed::MostlyTrimmed;
use millrace_server_segments::manifest::Chains;
use millrace_server_service::auth::Auth;
use millrace_server_service::queues::Dispatcher;
use millrace_server_service::watches::Publisher;
use millrace_server_stores::cell::Cell;
use parking_lot::Mutex;

use super::{Components, NodeContext};

/// The store is not listed more often, whatever is asked for.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The background tasks on which erasure depends.
pub const ERASURE_TASKS: &[&str] = &[
    FlushedChunks::NAME,
    Compaction::NAME,
    Deletion::NAME,
    ErasureTask::NAME,
    DeadObjects::NAME,
    Retention::NAME,
    Sweeps::NAME,
    Trims::NAME,
];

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
    /// Returns the usage reports, which the node finishes when it stops.
    pub fn start_upkeep(
        &self,
        metered: MeteredTasks,
        collector: GarbageCollector,
        backups: Orders,
    ) -> Arc<Reports> {
        let zones = self.stores.express.clone();
        self.context
            .tasks
            .spawn_rounds(FlushedChunks { collector, zones });
        self.keep_streams_short();
        self.delete();
        self.repair_zones();
        self.context.tasks.spawn_rounds(finalizing(self.context));
        self.context.tasks.spawn_rounds(metered.indexing);
        self.back_up(backups);
        let (tasks, frontend) = (&self.context.tasks, &self.frontend);
        let event_bytes = self.context.config.memory.buffers.event_bytes as usize;
        let publisher = Publisher::new(frontend.clone(), self.watch_stats.clone(), event_bytes);
        // The channels take appends for as long as a stopping node waits for its clients.
        tasks.spawn("watches", Phase::Channels, |health| publisher.run(health));
        // It first gives back the leases that it has not delivered.
        tasks.spawn_graceful("queues", Phase::Channels, |health, stop| {
            Dispatcher::new(frontend.clone(), health).run(stop)
        });
        self.report_usage(metered.stored)
    }

    /// These sleep unless this node leads a cluster that has joined others.
    pub fn keep_account(&self, auth: Auth) {
        let (tasks, frontend) = (&self.context.tasks, self.frontend.clone());
        tasks.spawn("account-reports", Phase::Drain, async move |health| {
            frontend.accounts.keep_reporting(health).await;
        });
        let frontend = self.frontend.clone();
        tasks.spawn("account-members", Phase::Drain, async move |health| {
            frontend.accounts.keep_checking_members(auth, health).await;
        });
    }

    /// Purges deleted streams and basins.
    pub fn deletion(&self) -> Deletion {
        Deletion {
            node: self.context.node,
            env: self.context.env.clone(),
            meta: self.context.meta.clone(),
            chains: self.chains(),
            channels: self.context.channels.clone(),
            deletions: self.frontend.deletions.clone(),
            grace: self.context.config.deletion_grace,
            untold: Mutex::default(),
        }
    }

    /// Makes the backups that are asked for, and the scheduled ones.
    fn back_up(&self, orders: Orders) {
        let runner = Runner {
            cell: self.cell(),
            env: self.context.env.clone(),
            clock: self.context.clock.clone(),
            channels: self.context.channels.clone(),
            holds: self.context.holds.clone(),
            own: self.context.config.own_places(),
            flush_interval: self.context.config.flush.interval,
            schedule: self.context.config.backup.clone(),
            settings: self.context.shared_settings.clone(),
            rate: self.context.config.backup_rate,
        };
        // A canceled backup tells its target so.
        self.context
            .tasks
            .spawn_graceful("backups", Phase::Drain, |_, _| runner.run(orders));
    }

    /// Reports usage each minute, or at the housekeeping interval if that is shorter.
    fn report_usage(&self, total: StoredBytes) -> Arc<Reports> {
        let NodeContext { node, env, meta, .. } = self.context;
        let clock = self.context.clock.clone();
        let interval = self.context.config.housekeeping_interval.min(INTERVAL_MAX);
        let reports = Arc::new(Reports::new(*node, env, meta.clone(), clock, self.usage.clone()));
        let stored = StorageUsage::new(meta.clone(), reports.clone(), total, interval);
        self.context.tasks.spawn_rounds(stored);
        let reporting = UsageReports {
            reports: reports.clone(),
            interval,
        };
        self.context.tasks.spawn_rounds(reporting);
        reports
    }

    /// Retention, compaction, erasure, manifests.
    fn keep_streams_short(&self) {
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
        };
        self.context.tasks.spawn_rounds(retention);
        let trims = Trims::new(
            context.node,
            context.clock.clone(),
            self.chains(),
            config.trims.readers,
        );
        self.context.tasks.spawn_rounds(trims);
        let compactor = Compactor {
            env: context.env.clone(),
            meta: context.meta.clone(),
            to: self.stores.segments.clone(),
            cache: self.storage.cache.clone(),
            small_bytes,
        };
        let erasure = ErasureTask {
            status: self.erasure.clone(),
            compactor: compactor.clone(),
            chains: self.chains(),
        };
        self.context.tasks.spawn_rounds(erasure);
        let (grace, rewritten) = (config.longest_trim_grace(), self.erasure.rewritten.clone());
        let eraser = Eraser::new(compactor.clone(), self.chains(), grace, interval, rewritten);
        let compaction = Compaction::new(channels.clone(), compactor, trimmed, eraser, interval);
        self.context.tasks.spawn_rounds(self.rewriting(compaction));
        let chains = self.chains();
        let packing = Packing::new(
            context.node,
            channels.clone(),
            chains,
            config.chain_rows,
            interval,
        );
        self.context.tasks.spawn_rounds(self.rewriting(packing));
    }

    /// Streams that were deleted, objects that hold nothing any more, and what nobody names.
    fn delete(&self) {
        let (context, config) = (self.context, &self.context.config);
        self.context.tasks.spawn_rounds(self.deletion());
        let dead_objects = DeadObjects {
            node: context.node,
            env: context.env.clone(),
            meta: context.meta.clone(),
            store: self.stores.segments.store.clone(),
            claims: self.storage.claims.clone(),
            holds: context.holds.clone(),
            grace: config.trims.readers,
            applied: context.in_cluster.then(Default::default),
        };
        self.context.tasks.spawn_rounds(dead_objects);
        let sweeps = Sweeps {
            node: context.node,
            env: context.env.clone(),
            cell: self.cell(),
            claims: self.storage.claims.clone(),
            holds: context.holds.clone(),
            interval: self.sweep_interval(),
            interval_min: config.trims.readers.max(SWEEP_INTERVAL_MIN),
            space: context.space.clone(),
            suspects: Default::default(),
        };
        if !context.role.is_transient() {
            self.context.tasks.spawn_rounds(sweeps);
        }
    }

    /// Gives Express zones what they lack.
    fn repair_zones(&self) {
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
                progress: Default::default(),
            };
            self.context.tasks.spawn_rounds(repair);
        }
        let repair = Repair {
            meta: self.context.meta.clone(),
            wals: self.stores.wals.clone(),
            channels: self.context.channels.clone(),
            zones: zones.clone(),
            full_interval: self.sweep_interval(),
            progress: Default::default(),
        };
        self.context.tasks.spawn_rounds(repair);
    }

    fn rewriting<T>(&self, task: T) -> Rewriting<T> {
        let claims = self.storage.claims.clone();
        Rewriting { task, claims }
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
