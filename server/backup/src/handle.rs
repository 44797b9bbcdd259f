//! Asks a node for backups, and tells how they went.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use millrace_server_base::metrics::{Counter, Registry};
use parking_lot::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{BackupError, Created, Progress};

/// Backups that may wait for the one that is running.
const WAITING_MAX: usize = 8;

/// The backups of one node. It keeps nothing of the node alive.
#[derive(Clone)]
pub struct Backups {
    orders: mpsc::Sender<Order>,
    stats: Arc<Stats>,
    stop: CancellationToken,
}

/// The other end of [`Backups`], for the [`Runner`](super::Runner).
pub struct Orders {
    pub(super) queue: mpsc::Receiver<Order>,
    pub(super) stats: Arc<Stats>,
    pub(super) stop: CancellationToken,
}

pub(super) struct Order {
    pub url: String,
    pub progress: watch::Sender<Progress>,
    pub cancel: CancellationToken,
    pub result: oneshot::Sender<Result<Created, BackupError>>,
}

/// A backup that is running or waiting. Dropping it cancels the backup.
pub struct Running {
    pub progress: watch::Receiver<Progress>,
    result: oneshot::Receiver<Result<Created, BackupError>>,
    _cancel: DropGuard,
}

#[derive(Default)]
pub(super) struct Stats {
    pub completed: Counter,
    pub failures: Counter,
    pub copied_bytes: Counter,
    pub is_running: AtomicBool,
    /// When the newest complete backup began; 0 if none is known.
    pub newest_ms: AtomicU64,
    /// Why the last scheduled backup failed.
    pub trouble: Mutex<Option<String>>,
}

impl Backups {
    /// `stop` cancels every backup and ends the runner.
    pub fn new(stop: CancellationToken) -> (Self, Orders) {
        let (orders, queue) = mpsc::channel(WAITING_MAX);
        let stats = Arc::new(Stats::default());
        let handle = Self {
            orders,
            stats: stats.clone(),
            stop: stop.clone(),
        };
        (handle, Orders { queue, stats, stop })
    }

    /// Starts a backup to the store with this URL, after those that were asked for earlier.
    pub fn start(&self, url: &str) -> Result<Running, BackupError> {
        let (progress, watched) = watch::channel(Progress::default());
        let (result, awaited) = oneshot::channel();
        let cancel = self.stop.child_token();
        let order = Order {
            url: url.to_owned(),
            progress,
            cancel: cancel.clone(),
            result,
        };
        match self.orders.try_send(order) {
            Ok(()) => Ok(Running {
                progress: watched,
                result: awaited,
                _cancel: cancel.drop_guard(),
            }),
            Err(TrySendError::Full(_)) => Err(BackupError::Busy),
            Err(TrySendError::Closed(_)) => Err(BackupError::Canceled),
        }
    }

    /// Makes a backup with everything that was acknowledged before the call.
    pub async fn create(&self, url: &str) -> Result<Created, BackupError> {
        let mut running = self.start(url)?;
        running.finish().await
    }

    /// Why the last scheduled backup failed; `None` if it did not, or if another node runs the schedule.
    pub fn trouble(&self) -> Option<String> {
        self.stats.trouble.lock().clone()
    }

    /// `every` is the interval of the schedule, if there is one.
    pub fn register(&self, every: Option<Duration>, registry: &mut Registry) {
        let stats = &self.stats;
        registry.counter("backups", "Backups that this node completed", &stats.completed);
        let help = "Backups, and prunes of scheduled backups, that failed on this node";
        registry.counter("backup_failures", help, &stats.failures);
        let help = "Bytes of segment objects that this node copied to backups";
        registry.counter("backup_copied_bytes", help, &stats.copied_bytes);
        let mut metrics = registry.computed((stats.clone(), every));
        let help = "1 while this node is making a backup, otherwise 0";
        metrics.gauge("backup_running", help, |(stats, _)| {
            u64::from(stats.is_running.load(Relaxed))
        });
        let help = "Start time of the newest complete backup that this node knows of (with a schedule, in its target), in seconds since the Unix epoch; 0 if none";
        metrics.gauge("backup_newest_timestamp_seconds", help, |(stats, _)| {
            stats.newest_ms.load(Relaxed) / 1000
        });
        let help = "Configured interval between scheduled backups; 0 without a schedule";
        metrics.gauge("backup_interval_seconds", help, |(_, every)| {
            every.map_or(0, |every| every.as_secs())
        });
    }
}

impl Running {
    /// Waits for the result. Cancel safe; must not be called again after it has returned.
    pub async fn finish(&mut self) -> Result<Created, BackupError> {
        (&mut self.result).await.unwrap_or(Err(BackupError::Canceled))
    }
}
