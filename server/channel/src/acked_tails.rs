//! Hands the acknowledged tails of streams from a node's channels to the task that wakes their queues.

use millrace_api::id::{BasinId, StreamId};
use millrace_api::position::SeqNum;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;

/// A queue and its basin.
pub type QueueKey = (BasinId, StreamId);

/// Has at most one entry for each active stream and queue.
#[derive(Default)]
pub struct AckedTails {
    tails: Mutex<FxHashMap<(QueueKey, StreamId), SeqNum>>,
    /// Notified when there are tails to take.
    pub arrived: Notify,
}

impl AckedTails {
    pub fn note(&self, queue: QueueKey, stream: StreamId, tail: SeqNum) {
        let mut tails = self.tails.lock();
        if tails.is_empty() {
            self.arrived.notify_one();
        }
        let known = tails.entry((queue, stream)).or_default();
        *known = tail.max(*known);
    }

    /// The latest tails since the last call.
    pub fn take(&self) -> impl Iterator<Item = ((QueueKey, StreamId), SeqNum)> + use<> {
        std::mem::take(&mut *self.tails.lock()).into_iter()
    }
}
