//! One sweep over everything, for an operator.
//!
//! Orphans are collected first, and removed when their readers have had time to finish. If there are too many to
//! remember, this happens several times during the sweep.

use std::time::Duration;

use futures::StreamExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Found, Remark, Scope, Sweep, SweepError, remove};
use millrace_server_channel::claims::Claims;
use millrace_server_stores::cell::{Cell, ObjectPath};

/// Orphans that are remembered until they are removed.
const ORPHANS_MAX: usize = 100_000;
/// Pause between two pages, so as not to disturb other work.
const STEP_PAUSE: Duration = Duration::from_millis(5);
const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);

/// A sweep that was ordered.
pub struct SweepRun {
    pub cell: Cell,
    pub claims: Claims,
    /// Report what would be removed, and remove nothing.
    pub dry_run: bool,
    /// Time for readers of released objects to finish; zero if there are no readers.
    pub grace: Duration,
}

/// The progress of a sweep.
#[derive(Debug)]
pub enum SweepEvent {
    /// Number of objects that were checked so far, and the prefix of the last one.
    Looked {
        objects: u64,
        prefix: &'static str,
    },
    Found(Found),
    /// Removing begins after this time.
    Waiting(Duration),
    Removed(ObjectPath),
    Failed {
        place: ObjectPath,
        why: String,
    },
}

/// The result of a sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Swept {
    pub objects: u64,
    pub orphans: u64,
    pub unknown: u64,
    pub removed: u64,
    /// Orphans that could not be removed, and stores that did not answer.
    pub failed: u64,
}

impl SweepRun {
    /// Sends its progress to `out`. Ends early when nobody listens. Dropping it at any point leaves nothing half done.
    pub async fn run(self, out: mpsc::Sender<SweepEvent>) -> Result<Swept, SweepError> {
        let mut run = Running {
            out,
            swept: Swept::default(),
            orphans: Vec::new(),
        };
        let mut sweep = Sweep::new(self.cell.clone(), Scope::All);
        while let Some(looked) = sweep.step().await? {
            run.swept.objects += looked.objects;
            run.say(SweepEvent::Looked {
                objects: run.swept.objects,
                prefix: looked.area.prefix(),
            })
            .await?;
            if let Some(error) = looked.passed_over {
                run.swept.failed += 1;
                let key = looked.area.prefix().into();
                let place = ObjectPath {
                    area: looked.area,
                    key,
                };
                let why = format!("skipped the rest of the zone: {error}");
                run.say(SweepEvent::Failed { place, why }).await?;
            }
            for found in looked.found {
                run.take(found, self.dry_run).await?;
            }
            if run.orphans.len() >= ORPHANS_MAX {
                run.remove(&self).await?;
            }
            sleep(STEP_PAUSE).await;
        }
        run.remove(&self).await?;
        Ok(run.swept)
    }
}

struct Running {
    out: mpsc::Sender<SweepEvent>,
    swept: Swept,
    /// To be removed.
    orphans: Vec<ObjectPath>,
}

impl Running {
    async fn say(&self, event: SweepEvent) -> Result<(), SweepError> {
        self.out.send(event).await.map_err(|_| SweepError::Stopped)
    }

    async fn take(&mut self, found: Found, dry_run: bool) -> Result<(), SweepError> {
        match found.remark {
            Remark::Orphan(_) => self.swept.orphans += 1,
            Remark::Unknown(_) => self.swept.unknown += 1,
        }
        if found.remark.is_orphan() && !dry_run {
            self.orphans.push(found.place.clone());
        }
        self.say(SweepEvent::Found(found)).await
    }

    async fn remove(&mut self, sweep: &SweepRun) -> Result<(), SweepError> {
        if self.orphans.is_empty() {
            return Ok(());
        }
        let (found_at, grace) = (Instant::now(), sweep.grace);
        if !grace.is_zero() {
            self.say(SweepEvent::Waiting(grace)).await?;
            tokio::select! {
                () = sleep_until(found_at + grace) => {}
                () = self.out.closed() => return Err(SweepError::Stopped),
            }
        }
        // A copy of the metadata from before they became orphans needs them.
        let claimed = timeout(CLAIM_TIMEOUT, sweep.claims.before_deleting(found_at.elapsed()));
        let claimed = claimed.await.map_err(|_| SweepError::Unclaimed)??;
        let removing = remove(&sweep.cell, std::mem::take(&mut self.orphans), claimed);
        futures::pin_mut!(removing);
        while let Some((place, removed)) = removing.next().await {
            let event = match removed {
                Ok(()) => {
                    self.swept.removed += 1;
                    tracing::info!(%place, "removed an orphaned object");
                    SweepEvent::Removed(place)
                }
                Err(error) => {
                    self.swept.failed += 1;
                    let why = error.to_string();
                    SweepEvent::Failed { place, why }
                }
            };
            self.say(event).await?;
        }
        Ok(())
    }
}
