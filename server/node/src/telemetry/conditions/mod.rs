//! Looks every second for what is not as it should be with this node and its cluster, and tells it.
//!
//! ```text
//!  group    lease, members, channels ─┐
//!  limits   the limits file ──────────┤
//!  stores   store, replica stores ────┼─► tracker ─┬─► log, once when a condition begins and once when it ends
//!  machine  disks, clock, certificates┘            └─► Lifecycle ─► /readyz, metrics, heartbeats, `cluster status`
//! ```
//!
//! [`condition`](millrace_server_base::lifecycle::condition) has the rules. What takes long or may hang is asked apart from the rest.

pub(crate) mod cache;
pub(crate) mod certificate;
mod group;
mod limits;
mod machine;
mod stores;
mod tracker;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use millrace_api::id::NodeId;
use millrace_raft::group::Meta;
use millrace_server_backup::Backups;
use millrace_server_base::clock::CellClock;
use millrace_server_base::env::Env;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::lifecycle::condition::{
    BACKUP_FAILING, ERASURE_OVERDUE, EXPIRY_HELD, TASK_FAILING, WATCH_OVERFLOW,
};
use millrace_server_base::limits::Limits;
use millrace_server_base::shared_settings::SharedSettings;
use millrace_server_base::space::Space;
use millrace_server_base::ttl::Ttls;
use millrace_server_channel::flusher::Flusher;
use millrace_server_channel::peer::channels::Channels;
use millrace_server_channel::wals::Wals;
use millrace_server_cluster::leader::Control;
use millrace_server_maintenance::erasure::status::ErasureStatus;
use millrace_server_maintenance::runner::TaskRunner;
use millrace_server_segments::cache::PageCache;
use millrace_server_service::clusters::Clusters;
use millrace_server_service::watches::WatchStats;
use millrace_server_stores::express::ExpressZones;
use tokio::time::{Instant, sleep};
use tracing::Level;

use self::tracker::{Change, Sighting, Tracker};
use crate::config::NodeConfig;
use crate::node::certificates::Certificates;
use crate::security::Policy;

/// Time between two looks.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time between two looks at what is asked apart.
const SLOW_INTERVAL: Duration = Duration::from_secs(5);

/// The parts of a node that know how it is.
pub struct Sources {
    pub node: NodeId,
    pub env: Env,
    pub clock: CellClock,
    pub ttls: Ttls,
    pub meta: Meta,
    pub lifecycle: Lifecycle,
    pub channels: Channels,
    pub wals: Wals,
    pub flusher: Flusher,
    pub pages: Arc<PageCache>,
    /// `None` without Express.
    pub express: Option<ExpressZones>,
    /// `None` on a standalone node.
    pub control: Option<Control>,
    /// `None` on a standalone node.
    pub policy: Option<Policy>,
    pub settings: SharedSettings,
    pub space: Space,
    pub limits: Limits,
    pub backups: Backups,
    pub erasure: ErasureStatus,
    pub watches: WatchStats,
    pub clusters: Arc<Clusters>,
    pub tasks: TaskRunner,
}

/// Watches over a node.
pub struct Watch {
    of: Sources,
    certificates: Certificates,
    /// Bytes that a channel may hold for flushes before it refuses appends.
    unflushed_bytes_max: u64,
    /// The last answer of the standard store showed no marker, or a wrong one.
    is_store_lost: AtomicBool,
}

impl Watch {
    pub(crate) fn new(of: Sources, certificates: Certificates, config: &NodeConfig) -> Self {
        Self {
            of,
            certificates,
            unflushed_bytes_max: config.flush.unflushed_bytes_max,
            is_store_lost: AtomicBool::new(false),
        }
    }

    /// Never ends.
    pub async fn run(self) {
        tokio::join!(
            self.look(),
            self.run_threads(),
            self.ask_stores(),
            self.watch_marker()
        );
    }

    /// Until the node stops. That it loses its lease and its channels then is as it should be.
    async fn look(&self) {
        let lifecycle = &self.of.lifecycle;
        let mut tracker = Tracker::new(self.of.control.is_none());
        loop {
            for change in tracker.observe(Instant::now(), self.see()) {
                tell(&change);
            }
            lifecycle.set_found(tracker.conditions());
            tokio::select! {
                () = sleep(INTERVAL) => {}
                () = lifecycle.drained() => return,
            }
        }
    }

    fn see(&self) -> Vec<Sighting> {
        let mut seen = self.see_group();
        seen.extend(self.see_stores());
        seen.extend(self.see_machine());
        seen.extend(self.see_limits());
        seen.extend(self.see_caches());
        let control = self.of.control.as_ref();
        let holdup = control.map_or_else(|| self.of.ttls.holdup(), Control::expiry_holdup);
        let holdup = holdup.filter(|_| self.of.ttls.are_in_use());
        seen.extend(holdup.map(|why| Sighting::new(&EXPIRY_HELD, why)));
        let trouble = self.of.backups.trouble();
        seen.extend(trouble.map(|why| Sighting::new(&BACKUP_FAILING, why)));
        // A node whose metadata cannot be read stops.
        let overdue = self.of.erasure.overdue().ok().flatten();
        seen.extend(overdue.map(|why| Sighting::new(&ERASURE_OVERDUE, why)));
        let overflow = self.of.watches.recent_overflow();
        seen.extend(overflow.map(|why| Sighting::new(&WATCH_OVERFLOW, why)));
        seen.extend(
            self.of
                .clusters
                .conditions()
                .into_iter()
                .map(|(rule, why)| Sighting::new(rule, why)),
        );
        for (number, task, error) in self.of.tasks.failing() {
            let why = format!("the background task {task} keeps failing: {error}");
            seen.push(Sighting::new(&TASK_FAILING, why).of(number));
        }
        seen
    }

    /// Notes that the threads of the node and of its metadata group get on. If one of them stands still, so does this.
    async fn run_threads(&self) {
        loop {
            self.of.meta.turn().await;
            self.of.lifecycle.runs();
            sleep(INTERVAL).await;
        }
    }

    /// Finds out whether stores that refused everything take objects again.
    async fn ask_stores(&self) {
        let nonce = self.of.env.random_u128();
        loop {
            sleep(SLOW_INTERVAL).await;
            for (_, wal) in self.of.wals.all() {
                wal.ask_again(nonce).await;
            }
        }
    }
}

fn tell(change: &Change) {
    match change {
        Change::Began { rule, why } => match rule.level {
            Level::ERROR => tracing::error!(condition = rule.name, "{why}"),
            Level::WARN => tracing::warn!(condition = rule.name, "{why}"),
            _ => tracing::info!(condition = rule.name, "{why}"),
        },
        Change::Ended { rule, why, lasted } => {
            tracing::info!(condition = rule.name, ?lasted, "resolved: {why}");
        }
    }
}
