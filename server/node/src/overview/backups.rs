//! The backups in the schedule's target. It is listed in the background, so that a slow target delays nothing else.

use std::time::Duration;

use millrace_api::json::Rfc3339;
use millrace_server_backup::Schedule;
use millrace_server_backup::archive::Archive;
use millrace_server_backup::format::Manifest;
use millrace_server_base::env::Env;
use millrace_server_stores::redacted;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::report::{Backup, Backups};

/// A listing reads every manifest, so it is not repeated sooner than this, or than the schedule's interval.
const PAUSE: Duration = Duration::from_secs(60);
const SHOWN: usize = 10;

pub struct BackupList {
    schedule: Schedule,
    latest: watch::Sender<Backups>,
    /// Lists the target once, and then lasts for the pause.
    task: Option<AbortOnDropHandle<()>>,
}

impl BackupList {
    pub fn new(schedule: Schedule) -> Self {
        let latest = watch::Sender::new(Backups {
            target: redacted(&schedule.url),
            every_secs: schedule.every.as_secs(),
            keep_secs: schedule.keep.as_secs(),
            recent: None,
            error: None,
        });
        Self {
            schedule,
            latest,
            task: None,
        }
    }

    /// What is known now. Starts a listing if one is due.
    pub fn get(&mut self, env: &Env) -> Backups {
        if self.task.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            let (schedule, latest, env) = (self.schedule.clone(), self.latest.clone(), env.clone());
            self.task = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                let listed = Archive::list_at(schedule.url, &env).await;
                latest.send_modify(|backups| match listed {
                    Ok(listing) => {
                        backups.recent = Some(listing.backups.iter().rev().take(SHOWN).map(shown).collect());
                        backups.error = listing.unreadable.last().map(|(_, error)| error.to_string());
                    }
                    Err(error) => backups.error = Some(format!("failed to list the backups: {error}")),
                });
                sleep(PAUSE.min(schedule.every)).await;
            })));
        }
        self.latest.borrow().clone()
    }
}

fn shown(manifest: &Manifest) -> Backup {
    Backup {
        id: manifest.id.to_string(),
        began_at: Rfc3339(manifest.began_ms),
        took_ms: manifest.finished_ms.saturating_sub(manifest.began_ms),
        basins: manifest.basins,
        streams: manifest.streams,
        bytes: manifest.object_bytes + manifest.row_bytes,
    }
}
