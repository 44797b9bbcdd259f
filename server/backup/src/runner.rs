//! The task that makes a node's backups, one at a time: those that operators ask for and, while the node leads, the
//! scheduled ones.

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::BoxFuture;
use millrace_api::config::StorageClass;
use millrace_api::id::Incarnation;
use millrace_server_base::clock::CellClock;
use millrace_server_base::config::zone_numbers;
use millrace_server_base::deadline::sleep_until;
use millrace_server_base::env::Env;
use millrace_server_base::shared_settings::{Keep, Setting, SharedSettings};
use millrace_server_base::traces::{Traced, WORK};
use millrace_server_channel::peer::channels::Channels;
use millrace_server_stores::cell::Cell;
use millrace_server_stores::holds::Holds;
use millrace_server_stores::redacted;
use millrace_wal::{StoreError, Use};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::field::Empty;
use tracing::info_span;

use super::archive::{Archive, ArchiveError, Writer};
use super::create::{Creation, unless_canceled};
use super::handle::{Order, Stats};
use super::known_target::KnownTarget;
use super::prune::{PruneOptions, prune, release_unfinished};
use super::target::{check_permanent, directory, unusable};
use super::{BackupError, Created, Orders, OwnPlaces, Progress, Schedule};

pub struct Runner {
    pub cell: Cell,
    pub env: Env,
    pub clock: CellClock,
    pub channels: Channels,
    pub holds: Holds,
    pub own: OwnPlaces,
    /// After this time, owners of an earlier release flush by themselves.
    pub flush_interval: Duration,
    pub schedule: Option<Schedule>,
    pub settings: SharedSettings,
    /// Bytes per second for each backup.
    pub rate: Option<u64>,
}

/// The schedule on the node that leads.
#[derive(Clone, Copy)]
struct Timetable {
    due: Instant,
    /// In a row.
    failures: u32,
}

impl Runner {
    /// Runs until the token of the [`Backups`](super::Backups) is cancelled.
    pub fn run(self, orders: Orders) -> BoxFuture<'static, ()> {
        Box::pin(self.serve(orders))
    }

    async fn serve(self, orders: Orders) {
        let Orders {
            mut queue,
            stats,
            stop,
        } = orders;
        let mut leadership = self.cell.meta.leadership();
        let known = KnownTarget::load(self.schedule.as_ref(), self.own.data_dir.as_deref());
        let mut timetable: Option<Timetable> = None;
        loop {
            let leads = leadership.borrow_and_update().leads;
            let schedule = self.schedule.as_ref().filter(|_| leads);
            timetable = schedule.map(|schedule| {
                timetable.unwrap_or_else(|| Timetable {
                    due: Instant::now() + schedule.first_pause(),
                    failures: 0,
                })
            });
            if schedule.is_none() {
                *stats.trouble.lock() = None;
            }
            let due = timetable.map(|timetable| timetable.due);
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(order) = queue.recv() => self.carry_out(order, &stats).await,
                Ok(()) = leadership.changed() => {}
                () = sleep_until(due) => {
                    if let Some((schedule, before)) = schedule.zip(timetable) {
                        timetable = self.keep_schedule(schedule, &known, before.failures, &stats, &stop).await;
                    }
                }
            }
        }
    }

    async fn carry_out(&self, order: Order, stats: &Stats) {
        let created = async {
            let archive = unless_canceled(&order.cancel, self.open(&order.url)).await?;
            let create = || self.create(&archive, &order.url, &order.progress, stats, &order.cancel);
            let full = match create().await {
                Err(BackupError::Archive(error)) if error.is_full() => error,
                created => return created,
            };
            match unless_canceled(&order.cancel, release_unfinished(&archive)).await {
                Ok(0) => {}
                Ok(files) => {
                    tracing::info!(files, "gave up unfinished backups to make room in the target");
                    order.progress.send_replace(Progress::default());
                    return create().await;
                }
                Err(error) => tracing::warn!(%error, "failed to make room in the backup target"),
            }
            Err(full.into())
        };
        let created = created.await;
        let to = redacted(&order.url);
        match &created {
            Ok(_) => {}
            Err(BackupError::Canceled) => tracing::info!(to, "backup canceled"),
            Err(error) => {
                stats.failures.inc();
                tracing::warn!(to, %error, "backup failed");
            }
        }
        drop(order.result.send(created));
    }

    /// Makes a backup if one is due. `None` if the node stopped leading: the next leader uses what was copied.
    async fn keep_schedule(
        &self,
        schedule: &Schedule,
        known: &KnownTarget,
        failures: u32,
        stats: &Stats,
        stop: &CancellationToken,
    ) -> Option<Timetable> {
        let cancel = stop.child_token();
        let done = tokio::select! {
            biased;
            never = self.cancel_when_deposed(&cancel) => match never {},
            done = self.back_up_if_due(schedule, known, failures > 0, stats, &cancel) => done,
        };
        let (pause, failures) = match done {
            Ok(began_ms) => (schedule.pause_after(began_ms, self.clock.records_ms()), 0),
            Err(BackupError::Canceled) => return None,
            Err(error) => {
                let to = redacted(&schedule.url);
                tracing::warn!(to, %error, "scheduled backup failed; will retry");
                stats.failures.inc();
                *stats.trouble.lock() = Some(format!("the scheduled backup to {to} failed: {error}"));
                let failures = failures.saturating_add(1);
                (schedule.pause_after_failures(failures), failures)
            }
        };
        let due = Instant::now() + pause;
        Some(Timetable { due, failures })
    }

    async fn cancel_when_deposed(&self, cancel: &CancellationToken) -> Infallible {
        let mut leadership = self.cell.meta.leadership();
        if leadership.wait_for(|now| !now.leads).await.is_ok() {
            cancel.cancel();
        }
        std::future::pending().await
    }

    /// Returns when the newest backup began.
    async fn back_up_if_due(
        &self,
        schedule: &Schedule,
        known: &KnownTarget,
        is_retry: bool,
        stats: &Stats,
        cancel: &CancellationToken,
    ) -> Result<u64, BackupError> {
        let archive = unless_canceled(cancel, self.open(&schedule.url)).await?;
        let cell_id = self.cell.meta.state().cell_id()?;
        let controls = unless_canceled(cancel, async {
            archive.controls().await.map_err(ArchiveError::Store)
        })
        .await?;
        if controls.manifests.is_empty() && known.had_backups() {
            return Err(ArchiveError::Vanished.into());
        }
        // After a forced recovery, the newest backup may be one of the lost nodes.
        let is_recovered = !archive.new_fences(&controls)?.is_empty();
        let newest = unless_canceled(cancel, archive.newest()).await?;
        // The backup itself says what is wrong with the target of another cell.
        if let Some(newest) = newest.filter(|newest| Some(newest.cell) == cell_id) {
            known.note_backup(&self.env).await;
            stats.newest_ms.store(newest.began_ms, Relaxed);
            let pause = schedule.pause_after(newest.began_ms, self.clock.records_ms());
            if !pause.is_zero() && !is_recovered && !is_retry {
                *stats.trouble.lock() = None;
                return Ok(newest.began_ms);
            }
        }
        let progress = watch::Sender::new(Progress::default());
        let created = self.create(&archive, &schedule.url, &progress, stats, cancel);
        let created = match created.await {
            Err(BackupError::Archive(error)) if error.is_full() => {
                if let Err(error) = self.prune(&archive, true, cancel).await {
                    tracing::warn!(%error, "failed to make room in the backup target");
                }
                return Err(error.into());
            }
            created => created?,
        };
        known.note_backup(&self.env).await;
        let trouble = match self.prune(&archive, false, cancel).await {
            Ok(()) | Err(BackupError::Canceled) => created
                .unrepaired
                .map(|file| format!("{file} is damaged, which earlier backups may need")),
            Err(error) => Some(format!("pruning failed: {error}")),
        };
        stats.failures.inc_by(trouble.is_some().into());
        let to = redacted(&schedule.url);
        *stats.trouble.lock() = trouble.map(|why| format!("the backup to {to} succeeded, but {why}"));
        Ok(created.manifest.began_ms)
    }

    async fn prune(
        &self,
        archive: &Archive,
        is_target_full: bool,
        cancel: &CancellationToken,
    ) -> Result<(), BackupError> {
        // A voter may have declared a longer time since the backup began.
        unless_canceled(cancel, self.cell.meta.linearize()).await?;
        let keep = if let Some(Keep::Exactly(keep)) = self.settings.keep(Setting::BackupKeep)? {
            keep
        } else {
            tracing::warn!(
                "keeping all backups, because a voter has not declared its backup-keep yet; start it or remove it"
            );
            Duration::MAX
        };
        let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        let options = PruneOptions {
            keep,
            now_ms: self.clock.time_for_age(keep_ms).unwrap_or(0),
            dry_run: false,
            is_target_full,
        };
        let pruned = async {
            archive.new_fences(&archive.controls().await?)?;
            prune(archive, options).await
        };
        match unless_canceled(cancel, pruned).await {
            Ok(pruned) if pruned.removed.is_empty() => {}
            Ok(pruned) => tracing::info!(backups = pruned.removed.len(), "pruned old backups"),
            Err(BackupError::Archive(ArchiveError::Store(error @ StoreError::Denied(_)))) => {
                tracing::warn!(%error, "not allowed to delete old backups; run `millrace backup prune --from URL --keep DURATION` with other credentials");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn open(&self, url: &str) -> Result<Archive, BackupError> {
        let nodes = self.cell.meta.state().nodes()?.into_iter();
        let schedule = self
            .schedule
            .as_ref()
            .filter(|it| redacted(&it.url) == redacted(url));
        let writer = Writer {
            fenced: nodes
                .filter(|it| it.incarnation == Incarnation::FENCED)
                .map(|it| it.node)
                .collect(),
            rate: self.rate,
            schedule: schedule.cloned(),
        };
        let (mut own, stores, target) = (self.own.clone(), self.env.stores.clone(), url.to_owned());
        // The settings do not name a store that replaced a zone by URL.
        for zone in zone_numbers(StorageClass::Express) {
            let row = self.cell.meta.state().zone_row(zone)?;
            own.stores.extend(row.and_then(|row| row.location));
        }
        // A directory may be on a network file system that hangs.
        let opened = self.env.blocking.run(move || {
            Ok(own.check(&target).and_then(|()| {
                let opened = stores.open_backup(&target, Use::Together);
                Ok((own, opened.map_err(|error| unusable(&target, &error))?))
            }))
        });
        let (own, store) = opened.await??;
        let archive = Archive::new(store, &self.env).written_by(writer);
        own.check_aliases(url, &archive, &self.env).await?;
        Ok(archive)
    }

    async fn create(
        &self,
        archive: &Archive,
        url: &str,
        progress: &watch::Sender<Progress>,
        stats: &Stats,
        cancel: &CancellationToken,
    ) -> Result<Created, BackupError> {
        let to = redacted(url);
        let target = url.to_owned();
        let checked = self.env.blocking.run(move || Ok(check_permanent(&target)));
        let warning = unless_canceled(cancel, checked).await??;
        tracing::info!(to, "backup started");
        let span = info_span!(target: WORK, parent: None, "backup",
            millrace.backup = Empty, millrace.objects = Empty, millrace.bytes = Empty);
        let creation = Creation {
            cell: &self.cell,
            env: &self.env,
            clock: &self.clock,
            channels: &self.channels,
            holds: &self.holds,
            flush_interval: self.flush_interval,
            archive,
            progress,
            copied_bytes: &stats.copied_bytes,
        };
        stats.is_running.store(true, Relaxed);
        let created = creation.run(cancel).traced(span.clone()).await;
        stats.is_running.store(false, Relaxed);
        let mut created = created.map_err(|error| match error {
            BackupError::Archive(ArchiveError::Store(denied @ StoreError::Denied(_)))
                if directory(url).is_some() =>
            {
                unusable(url, &denied)
            }
            error => error,
        })?;
        created.warning = warning.inspect(|warning| tracing::warn!(to, "{warning}"));
        let (id, objects, bytes) = (created.manifest.id, created.copied_objects, created.copied_bytes);
        span.record("millrace.backup", tracing::field::display(id));
        span.record("millrace.objects", objects as i64);
        span.record("millrace.bytes", bytes as i64);
        stats.completed.inc();
        // A backup elsewhere must not hide that the scheduled ones are late.
        if self.schedule.as_ref().is_none_or(|it| redacted(&it.url) == to) {
            stats.newest_ms.store(created.manifest.began_ms, Relaxed);
        }
        tracing::info!(to, %id, copied_objects = objects, copied_bytes = bytes, took = ?created.took,
            "backup complete");
        Ok(created)
    }
}
