//! Carries the changes that requests ask of queues to the node's [`Dispatcher`](crate::queues::Dispatcher).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use millrace_api::json::Lease;
use millrace_api::position::SeqNum;
use millrace_metadata::command::{QueueChange, QueueOutcome};
use millrace_server_base::error::ServiceError;
use millrace_server_base::metrics::Counter;
use millrace_server_channel::acked_tails::QueueKey;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Requests whose clients have left are pruned at each multiple of this count.
const PRUNE_EVERY: usize = 4096;

pub(crate) type Reply = Result<Answer, ServiceError>;

pub(crate) enum Answer {
    Granted(Grant),
    Other(QueueOutcome),
}

pub(crate) struct Request {
    pub change: QueueChange,
    /// A claim that gets no answer until it has a lease, or its queue is gone.
    pub waits: bool,
    /// `None` for the node's own changes.
    pub reply: Option<oneshot::Sender<Reply>>,
}

impl Request {
    pub fn own(change: QueueChange) -> Self {
        Self {
            change,
            waits: false,
            reply: None,
        }
    }

    pub fn is_abandoned(&self) -> bool {
        self.reply.as_ref().is_some_and(oneshot::Sender::is_closed)
    }
}

#[derive(Default)]
pub(crate) struct QueueInbox {
    requests: Mutex<Vec<(QueueKey, Request)>>,
    pub arrived: Notify,
    /// Proposed items, by [`QueueChange::kind`].
    pub proposed: [Counter; QueueChange::KINDS.len()],
    /// Of all queues, as last measured.
    pub oldest_wait_ms: AtomicU64,
    /// The nonces of the leases that have an [`ExemptExtension`].
    exempt: Mutex<BTreeSet<u64>>,
    /// Canceled at the end of the dispatcher's next round.
    next_round: Mutex<CancellationToken>,
}

/// An extension in progress that no rate has counted.
pub(crate) struct ExemptExtension<'a>(&'a QueueInbox, u64);

impl Drop for ExemptExtension<'_> {
    fn drop(&mut self) {
        self.0.exempt.lock().remove(&self.1);
    }
}

impl QueueInbox {
    /// `None` if the lease already has one.
    pub fn exempt_extension(&self, lease: Lease) -> Option<ExemptExtension<'_>> {
        let is_first = self.exempt.lock().insert(lease.nonce);
        is_first.then(|| ExemptExtension(self, lease.nonce))
    }

    /// Dropping the receiver withdraws the change, unless it is already proposed.
    pub fn submit(&self, queue: QueueKey, change: QueueChange, waits: bool) -> oneshot::Receiver<Reply> {
        let (reply, answer) = oneshot::channel();
        let reply = Some(reply);
        self.push(queue, Request { change, waits, reply });
        answer
    }

    fn push(&self, queue: QueueKey, request: Request) {
        let mut requests = self.requests.lock();
        requests.push((queue, request));
        if requests.len().is_multiple_of(PRUNE_EVERY) {
            requests.retain(|(_, request)| !request.is_abandoned());
        }
        self.arrived.notify_one();
    }

    /// Waits for a whole round of the dispatcher, which wakes the streams whose tails this node has noted so far.
    pub async fn round(&self) {
        let ended = self.next_round.lock().clone();
        self.arrived.notify_one();
        ended.cancelled().await;
    }

    /// The round ends when the result is dropped.
    pub fn begin_round(&self) -> DropGuard {
        std::mem::take(&mut *self.next_round.lock()).drop_guard()
    }

    pub fn take(&self) -> Vec<(QueueKey, Request)> {
        std::mem::take(&mut *self.requests.lock())
    }
}

/// A lease that has not reached its worker. Dropping it returns the lease without counting an attempt.
pub(crate) struct Grant {
    pub lease: Lease,
    /// When the lease began, which a slow commit makes long ago.
    pub since: Instant,
    pub next: SeqNum,
    pub attempts: u32,
    pub return_to: Option<(Arc<QueueInbox>, QueueKey)>,
}

impl Grant {
    /// The lease has ended, or is about to be sent.
    pub fn keep(mut self) {
        self.return_to = None;
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        if let Some((inbox, queue)) = self.return_to.take() {
            inbox.push(queue, Request::own(QueueChange::release(self.lease, 0)));
        }
    }
}
