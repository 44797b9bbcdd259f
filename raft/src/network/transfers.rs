//! The last snapshot that this member began to send to each other one. The consensus library does not tell.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_api::id::NodeId;
use millrace_metadata::record::is_transient;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// Snapshots that travel to frontends and workers at a time. They share the threads that renew leases.
const TURNS: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// Of the last entry in the snapshot.
    pub index: u64,
    pub stage: Stage,
    /// Why the last transfer that ended has failed.
    pub failure: Option<String>,
    /// Tells it from other transfers to the same member.
    number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Sending,
    Installed(Instant),
    /// It failed, or was cancelled.
    Abandoned,
}

/// Clones share the transfers.
#[derive(Clone)]
pub struct Transfers {
    all: Arc<Mutex<BTreeMap<u64, Transfer>>>,
    turns: Arc<Semaphore>,
}

impl Default for Transfers {
    fn default() -> Self {
        Self {
            all: Arc::default(),
            turns: Arc::new(Semaphore::new(TURNS)),
        }
    }
}

/// A transfer under way. It is abandoned if this is dropped before it has [ended](Self::end).
pub struct Sending {
    transfers: Transfers,
    node: u64,
    number: u64,
}

impl Transfers {
    pub fn begin(&self, node: u64, index: u64) -> Sending {
        let mut all = self.all.lock();
        let before = all.remove(&node);
        let number = before.as_ref().map_or(0, |before| before.number + 1);
        let transfer = Transfer {
            index,
            stage: Stage::Sending,
            failure: before.and_then(|before| before.failure),
            number,
        };
        all.insert(node, transfer);
        Sending {
            transfers: self.clone(),
            node,
            number,
        }
    }

    /// Hold the result while sending. A node that may become a voter never waits.
    pub async fn turn(&self, node: NodeId) -> Option<SemaphorePermit<'_>> {
        if !is_transient(node, None) {
            return None;
        }
        Some(self.turns.acquire().await.expect("it is never closed"))
    }

    pub fn to(&self, node: u64) -> Option<Transfer> {
        self.all.lock().get(&node).cloned()
    }

    /// Forgets the transfers that have ended, except those to members for which `is_wanted` holds.
    pub fn retain(&self, is_wanted: impl Fn(u64) -> bool) {
        let mut all = self.all.lock();
        all.retain(|node, transfer| transfer.stage == Stage::Sending || is_wanted(*node));
    }
}

impl Sending {
    /// `failure` is `None` if the member has installed the snapshot.
    pub fn end(self, failure: Option<String>) {
        self.update(|transfer| {
            transfer.stage = match failure {
                None => Stage::Installed(Instant::now()),
                Some(_) => Stage::Abandoned,
            };
            transfer.failure = failure;
        });
    }

    fn update(&self, change: impl FnOnce(&mut Transfer)) {
        let mut all = self.transfers.all.lock();
        let is_this = |it: &&mut Transfer| it.number == self.number && it.stage == Stage::Sending;
        if let Some(transfer) = all.get_mut(&self.node).filter(is_this) {
            change(transfer);
        }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.update(|transfer| transfer.stage = Stage::Abandoned);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use millrace_metadata::record::FRONTENDS_FROM;

    use super::*;

    #[test]
    fn frontends_wait_for_a_turn_and_voters_do_not() {
        let transfers = Transfers::default();
        let turn = |node| transfers.turn(NodeId(node)).now_or_never();
        let mut sending: Vec<_> = (0..30).filter_map(|n| turn(FRONTENDS_FROM + n)).collect();
        assert_eq!(sending.len(), TURNS);
        assert!(turn(2).is_some());
        sending.pop();
        assert!(turn(FRONTENDS_FROM).is_some());
    }
}
