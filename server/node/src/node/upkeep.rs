//! The background work of a node on what its cell stores. Which node does what, the tasks decide among themselves.

use std::sync::Arc;
use std::time::Duration;

use millrace_server_base::usage::Usage;
use millrace_server_base::usage::reports::{INTERVAL_MAX, Reports};
use millrace_server_channel::peer::channels::Channels;
use millrace_server_cluster::backup::{Orders, Runner};
use millrace_server_cluster::tasks::cell::Cell;
use millrace_server_cluster::tasks::compaction::Compaction;
use millrace_server_cluster::tasks::deletion::Deletion;
use millrace_server_cluster::tasks::objects::DeadObjects;
use millrace_server_cluster::tasks::pack::Packing;
use millrace_server_cluster::tasks::repair::Repair;
use millrace_server_cluster::tasks::retention::Retention;
use millrace_server_cluster::tasks::segment_repair::SegmentRepair;
use millrace_server_cluster::tasks::sweeps::Sweeps;
use millrace_server_cluster::tasks::upgrade::Finalizing;
use millrace_server_cluster::tasks::usage::{StorageUsage, StoredBytes};
use millrace_server_cluster::zones::stores::Stores;
use millrace_server_segments::compactor::Compactor;
use millrace_server_segments::compactor::trimmed::MostlyTrimmed;
use millrace_server_segments::manifest::Chains;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::config::{ClusterConfig, NodeConfig};
use crate::node::Basis;
use crate::node::storage::Storage;

/// The store is not listed more often, whatever is asked for.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// What the node does about upgrades.
pub fn finalizing(basis: &Basis, config: &NodeConfig) -> Finalizing {
    Finalizing {
        meta: basis.meta.clone(),
        clock: basis.clock.clone(),
        after: config.finalize_after,
    }
}

/// Purges deleted streams and basins.
pub fn deletion(
    basis: &Basis,
    config: &NodeConfig,
    stores: &Stores,
    storage: &Storage,
    channels: &Channels,
) -> Deletion {
    Deletion {
        node: basis.node,
        env: basis.env.clone(),
        meta: basis.meta.clone(),
        chains: chains(basis, stores, storage),
        channels: channels.clone(),
        grace: config.deletion_grace,
        untold: Mutex::default(),
    }
}

fn chains(basis: &Basis, stores: &Stores, storage: &Storage) -> Chains {
    Chains {
        env: basis.env.clone(),
        meta: basis.meta.clone(),
        store: stores.segments.store.clone(),
        cache: storage.cache.clone(),
    }
}

pub struct Upkeep<'a> {
    pub basis: &'a Basis,
    pub config: &'a NodeConfig,
    pub stores: Stores,
    pub storage: Storage,
    pub channels: Channels,
}

impl Upkeep<'_> {
    /// Starts every task, until `stop`.
    pub fn spawn(&self, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        self.keep_streams_short(tasks, stop);
        self.delete(tasks, stop);
        self.repair_zones(tasks, stop);
        tasks.spawn(finalizing(self.basis, self.config).run(stop.clone()));
    }

    /// Makes the backups that are asked for, and the scheduled ones.
    pub fn back_up(&self, orders: Orders, tasks: &mut JoinSet<()>) {
        let runner = Runner {
            cell: self.cell(),
            env: self.basis.env.clone(),
            clock: self.basis.clock.clone(),
            channels: self.channels.clone(),
            holds: self.basis.holds.clone(),
            own: self.config.own_places(),
            flush_interval: self.config.flush.interval,
            schedule: self.config.backup.clone(),
            rate: self.config.backup_rate,
        };
        tasks.spawn(runner.run(orders));
    }

    /// Reports what was used, each minute or as often as there is housekeeping. The rest is for the node to report when it
    /// ends.
    pub fn report_usage(
        &self,
        usage: Usage,
        total: StoredBytes,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) -> Arc<Reports> {
        let Basis {
            node,
            env,
            meta,
            clock,
            ..
        } = self.basis;
        let interval = self.config.housekeeping_interval.min(INTERVAL_MAX);
        let reports = Arc::new(Reports::new(*node, env, meta.clone(), clock.clone(), usage));
        let stored = StorageUsage::new(meta.clone(), reports.clone(), total, interval);
        tasks.spawn(stored.run(stop.clone()));
        let (reporting, stop) = (reports.clone(), stop.clone());
        tasks.spawn(async move { reporting.run(interval, stop).await });
        reports
    }

    /// Retention, compaction, manifests.
    fn keep_streams_short(&self, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        let (basis, config, channels) = (self.basis, self.config, &self.channels);
        let interval = config.housekeeping_interval;
        let small_bytes = config.small_object_bytes();
        let trimmed = MostlyTrimmed::new(small_bytes, config.trims.readers);
        let retention = Retention {
            node: basis.node,
            clock: basis.clock.clone(),
            meta: basis.meta.clone(),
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
            env: basis.env.clone(),
            meta: basis.meta.clone(),
            to: self.stores.segments.clone(),
            cache: self.storage.cache.clone(),
            small_bytes,
        };
        let compaction = Compaction::new(channels.clone(), compactor, trimmed, interval);
        tasks.spawn(compaction.run(stop.clone()));
        let chains = self.chains();
        let packing = Packing::new(basis.node, channels.clone(), chains, config.chain_rows, interval);
        tasks.spawn(packing.run(stop.clone()));
    }

    /// Streams that were deleted, objects that hold nothing any more, and what nobody names.
    fn delete(&self, tasks: &mut JoinSet<()>, stop: &CancellationToken) {
        let (basis, config) = (self.basis, self.config);
        let deletion = deletion(basis, config, &self.stores, &self.storage, &self.channels);
        tasks.spawn(deletion.run(stop.clone()));
        let dead_objects = DeadObjects {
            node: basis.node,
            env: basis.env.clone(),
            meta: basis.meta.clone(),
            store: self.stores.segments.store.clone(),
            claims: self.storage.claims.clone(),
            holds: basis.holds.clone(),
            grace: config.trims.readers,
            applied: basis.in_cluster.then(Mutex::default),
        };
        tasks.spawn(dead_objects.run(stop.clone()));
        let sweeps = Sweeps {
            node: basis.node,
            cell: self.cell(),
            claims: self.storage.claims.clone(),
            holds: basis.holds.clone(),
            interval: self.sweep_interval(),
            interval_min: config.trims.readers.max(SWEEP_INTERVAL_MIN),
            space: basis.space.clone(),
        };
        if !config.cluster.as_ref().is_some_and(ClusterConfig::is_transient) {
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
                node: self.basis.node,
                cell: self.cell(),
                channels: self.channels.clone(),
                zones: zones.clone(),
                mirror: mirror.clone(),
                full_interval: self.sweep_interval(),
            };
            tasks.spawn(repair.run(stop.clone()));
        }
        let repair = Repair {
            meta: self.basis.meta.clone(),
            wals: self.stores.wals.clone(),
            channels: self.channels.clone(),
            zones: zones.clone(),
            full_interval: self.sweep_interval(),
        };
        tasks.spawn(repair.run(stop.clone()));
    }

    fn sweep_interval(&self) -> Duration {
        let asked = self.config.sweep_interval;
        asked.max(self.config.trims.readers).max(SWEEP_INTERVAL_MIN)
    }

    fn cell(&self) -> Cell {
        Cell::new(&self.basis.meta, &self.stores)
    }

    fn chains(&self) -> Chains {
        chains(self.basis, &self.stores, &self.storage)
    }
}
