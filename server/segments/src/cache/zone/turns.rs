//! Bounds the requests that are answered at a time. Others wait briefly, because a refusal costs a second download.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Requests that may wait. They hold no data yet.
const WAITING_MAX: usize = 1024;
/// Leaves most of the asking node's patience for the download.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(1);

/// Clones share the bounds.
#[derive(Clone)]
pub(super) struct Turns {
    waiting: Arc<Semaphore>,
    answering: Arc<Semaphore>,
}

/// A place in the queue.
pub(super) struct Queued {
    _waiting: OwnedSemaphorePermit,
    answering: Arc<Semaphore>,
}

impl Turns {
    pub(super) fn new(answering_max: usize) -> Self {
        Self {
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            answering: Arc::new(Semaphore::new(answering_max)),
        }
    }

    /// `None` if the queue is full.
    pub(super) fn queue(&self) -> Option<Queued> {
        Some(Queued {
            _waiting: self.waiting.clone().try_acquire_owned().ok()?,
            answering: self.answering.clone(),
        })
    }
}

impl Queued {
    /// The permission to answer; `None` if it does not come in time, or at once for a request that does not `wait`.
    pub(super) async fn turn(self, wait: bool) -> Option<OwnedSemaphorePermit> {
        let answering = self.answering.clone();
        if wait {
            timeout(WAIT_MAX, answering.acquire_owned()).await.ok()?.ok()
        } else {
            answering.try_acquire_owned().ok()
        }
    }
}
