//! An operator's requests for backups, as a node's process carries them out.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use millrace_server_backup::format::BackupId;
use millrace_server_backup::{Backups, Created, Phase, Progress};
use tokio::sync::{Notify, watch};

use super::TARGET_URL;
use crate::trace::{self, Trace};

/// A backup that a node has reported as finished.
#[derive(Debug, Clone, Copy)]
pub struct Confirmed {
    pub id: BackupId,
    /// When the node was asked for it.
    pub began: Duration,
}

/// The requests to one machine. Clones share them.
#[derive(Clone, Default)]
pub struct Requests(Rc<Inner>);

#[derive(Default)]
struct Inner {
    is_asked: Cell<bool>,
    news: Notify,
    canceled: Notify,
    /// Of the backup that was last asked for, once it has begun.
    progress: RefCell<Option<watch::Receiver<Progress>>>,
    confirmed: RefCell<Vec<Confirmed>>,
    /// Why the last backup failed.
    failure: RefCell<Option<String>>,
}

impl Requests {
    /// Asks for a backup, after the one that is under way.
    pub fn ask(&self) {
        self.0.is_asked.set(true);
        self.0.progress.take();
        self.0.news.notify_one();
    }

    /// Withdraws a request that was not begun.
    pub fn withdraw(&self) {
        self.0.is_asked.set(false);
    }

    /// Cancels the backup that is under way.
    pub fn cancel(&self) {
        self.0.canceled.notify_waiters();
    }

    /// Whether the backup that was last asked for has come so far.
    pub fn has_reached(&self, phase: Phase) -> bool {
        let progress = self.0.progress.borrow();
        progress
            .as_ref()
            .is_some_and(|it| it.borrow().phase as u8 >= phase as u8)
    }

    /// Of all processes that the machine has had.
    pub fn confirmed(&self) -> Vec<Confirmed> {
        self.0.confirmed.borrow().clone()
    }

    pub fn last_failure(&self) -> Option<String> {
        self.0.failure.borrow().clone()
    }

    /// Takes the backups that are asked for, as long as the process lives.
    pub async fn carry_out(&self, backups: Backups, node: u64, trace: &Trace) {
        loop {
            if !self.0.is_asked.take() {
                self.0.news.notified().await;
                continue;
            }
            let began = trace::now();
            trace.line(&format!("node {node} begins a backup"));
            match self.create(&backups).await {
                Ok(created) => {
                    let (id, copied, rounds) = (created.manifest.id, created.copied_objects, created.rounds);
                    trace.line(&format!(
                        "node {node} finished backup {id}: {copied} objects copied in {rounds} rounds"
                    ));
                    self.0.confirmed.borrow_mut().push(Confirmed { id, began });
                }
                Err(failure) => {
                    trace.line(&format!("node {node} finished no backup: {failure}"));
                    self.0.failure.replace(Some(failure));
                }
            }
        }
    }

    async fn create(&self, backups: &Backups) -> Result<Created, String> {
        let mut running = backups.start(TARGET_URL).map_err(|error| error.to_string())?;
        self.0.progress.replace(Some(running.progress.clone()));
        tokio::select! {
            biased;
            created = running.finish() => created.map_err(|error| error.to_string()),
            () = self.0.canceled.notified() => Err("the operator has canceled it".into()),
        }
    }
}
