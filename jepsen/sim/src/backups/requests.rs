//! An operator's requests for backups, as a node's process carries them out.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use millrace_server::backup::Backups;
use millrace_server::backup::format::BackupId;
use tokio::sync::Notify;
use tokio::time::timeout;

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
    /// The next request: after how long the operator cancels it.
    next: Cell<Option<Duration>>,
    news: Notify,
    confirmed: RefCell<Vec<Confirmed>>,
    /// Why the last backup failed.
    failure: RefCell<Option<String>>,
}

impl Requests {
    /// Asks for a backup, after the one that is under way. It is canceled if it takes longer than `patience`.
    pub fn ask(&self, patience: Duration) {
        self.0.next.set(Some(patience));
        self.0.news.notify_one();
    }

    /// Withdraws a request that was not begun.
    pub fn withdraw(&self) {
        self.0.next.take();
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
            let Some(patience) = self.0.next.take() else {
                self.0.news.notified().await;
                continue;
            };
            let began = trace::now();
            trace.line(&format!("node {node} begins a backup"));
            let failure = match timeout(patience, backups.create(TARGET_URL)).await {
                Ok(Ok(created)) => {
                    let (id, copied) = (created.manifest.id, created.copied_objects);
                    trace.line(&format!(
                        "node {node} finished backup {id}: {copied} objects copied"
                    ));
                    self.0.confirmed.borrow_mut().push(Confirmed { id, began });
                    continue;
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("canceled after {patience:?}"),
            };
            trace.line(&format!("node {node} finished no backup: {failure}"));
            self.0.failure.replace(Some(failure));
        }
    }
}
