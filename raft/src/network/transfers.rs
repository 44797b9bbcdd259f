//! The last snapshot that this member began to send to each other one. The consensus library does not tell.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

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
#[derive(Clone, Default)]
pub struct Transfers(Arc<Mutex<BTreeMap<u64, Transfer>>>);

/// A transfer under way. It is abandoned if this is dropped before it has [ended](Self::end).
pub struct Sending {
    transfers: Transfers,
    node: u64,
    number: u64,
}

impl Transfers {
    pub fn begin(&self, node: u64, index: u64) -> Sending {
        let mut all = self.0.lock();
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

    pub fn to(&self, node: u64) -> Option<Transfer> {
        self.0.lock().get(&node).cloned()
    }

    /// Forgets the transfers that have ended, except those to members for which `is_wanted` holds.
    pub fn retain(&self, is_wanted: impl Fn(u64) -> bool) {
        let mut all = self.0.lock();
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
        let mut all = self.transfers.0.lock();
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
