//! Measures the volumes of a node, and keeps a ballast file on each.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use millrace_metadata::error::StoreError;
use tokio::time::{sleep, timeout};

use super::ballast::{self, BALLAST_BYTES, RELEASE_BELOW};
use super::layout::Layout;
use super::{Load, Space};
use crate::env::{Disk, Env};

const INTERVAL: Duration = Duration::from_secs(1);
/// Appends are admitted from one measurement to the next. When they might use up their allowance within [`INTERVAL`],
/// it is renewed this often, so that they are not refused early.
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
const SHORT_BELOW_BYTES: u64 = 2 << 30;
/// A network file system may hang. Then its last measurement stays, and the others go on.
const PATIENCE: Duration = Duration::from_secs(1);

/// Keeps a [`Space`] up to date.
pub struct Monitor {
    space: Space,
    env: Env,
    /// The directories that are measured.
    layout: Arc<Layout>,
    /// For each directory, the measurement that is under way.
    under_way: Vec<Option<BoxFuture<'static, Option<Disk>>>>,
    ballast_warned: Arc<AtomicBool>,
}

impl Monitor {
    /// Measures once. A start calls this before it writes anything: on a full volume it releases ballast.
    pub async fn start(space: Space, env: Env) -> Self {
        let mut monitor = Self {
            layout: Arc::default(),
            under_way: Vec::new(),
            space,
            env,
            ballast_warned: Arc::default(),
        };
        monitor.measure(Load::default(), false).await;
        monitor
    }

    /// Never ends, unless the [`Env`] has no disks to measure, as in the simulator.
    pub async fn run(mut self, load: impl Fn() -> Load) {
        if self.space.disks().is_empty() && self.under_way.iter().all(Option::is_none) {
            return;
        }
        loop {
            self.measure(load(), true).await;
            let is_tight = self.space.append_room() < SHORT_BELOW_BYTES;
            sleep(if is_tight { SHORT_INTERVAL } else { INTERVAL }).await;
        }
    }

    /// `load` is older than the measurements, so a flush that ends in between counts twice and is never missed.
    async fn measure(&mut self, load: Load, restores_ballast: bool) {
        let layout = self.space.layout();
        if !Arc::ptr_eq(&layout, &self.layout) {
            self.under_way = layout.directories.iter().map(|_| None).collect();
            self.layout = layout;
        }
        let mark = self.space.mark();
        let mut disks = Vec::new();
        for index in 0..self.under_way.len() {
            let mut probe = match self.under_way[index].take() {
                Some(probe) => probe,
                None => self.probe(index, &disks, restores_ballast),
            };
            disks.push(match timeout(PATIENCE, &mut probe).await {
                Ok(disk) => disk,
                Err(_) => {
                    self.under_way[index] = Some(probe);
                    self.space.disk(index)
                }
            });
        }
        if Arc::ptr_eq(&self.space.layout(), &self.layout) {
            self.space.measured(mark, disks, load);
        }
    }

    fn probe(
        &self,
        index: usize,
        earlier: &[Option<Disk>],
        restores_ballast: bool,
    ) -> BoxFuture<'static, Option<Disk>> {
        let probe = Probe {
            env: self.env.clone(),
            space: self.space.clone(),
            path: self.layout.directories[index].path.clone(),
            with_ballast: earlier.iter().flatten().map(|disk| disk.id).collect(),
            restores_ballast,
            warned: self.ballast_warned.clone(),
        };
        let measured = self.env.blocking.run(move || Ok::<_, StoreError>(probe.run()));
        // An error: the runtime is shutting down.
        measured.map(|disk| disk.ok().flatten()).boxed()
    }
}

/// One measurement of one directory.
struct Probe {
    env: Env,
    space: Space,
    path: PathBuf,
    /// Volumes whose ballast file is in another directory.
    with_ballast: Vec<u64>,
    restores_ballast: bool,
    warned: Arc<AtomicBool>,
}

impl Probe {
    /// Blocks.
    fn run(self) -> Option<Disk> {
        // A store's directory does not exist before the first start has opened it.
        let measure = |path: &Path| self.env.ambient.disk(path);
        // Some FUSE file systems report no size.
        let disk = self
            .path
            .ancestors()
            .find_map(measure)
            .filter(|disk| disk.bytes > 0)?;
        if !self.with_ballast.contains(&disk.id)
            && let Err(error) = self.adjust_ballast(&disk)
            && error.kind() != io::ErrorKind::NotFound
            && !self.warned.swap(true, Relaxed)
        {
            tracing::warn!(path = %self.path.display(), %error,
                "failed to maintain the ballast file; if another program fills this volume, free space manually");
        }
        Some(disk)
    }

    fn adjust_ballast(&self, disk: &Disk) -> io::Result<()> {
        // With a margin, so that restoring it never stops appends or makes it shrink again.
        let has_room = disk.free_bytes
            >= self
                .space
                .level(disk)
                .reserve_bytes
                .saturating_add(2 * BALLAST_BYTES);
        if disk.free_bytes < RELEASE_BELOW {
            ballast::release(&self.path)
        } else if has_room && self.restores_ballast {
            ballast::restore(&self.path)
        } else {
            Ok(())
        }
    }
}
