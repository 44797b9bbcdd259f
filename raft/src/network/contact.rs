//! Whether a leader is in contact with a quorum. Without one it sends no entries and no heartbeats, because each would
//! keep its receiver from voting for a leader that has a quorum.
//!
//! It sends [`Call::Identify`](super::Call::Identify) instead, and resumes as soon as a quorum answers that. openraft's
//! `quorum_loss_probe_interval` has the same purpose, but stays silent for two election timeouts even if the quorum is back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Clones share it.
#[derive(Clone)]
pub struct Contact {
    own: u64,
    /// How long an answer counts.
    timeout: Duration,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Two sets during a change of the voters.
    voters: Vec<BTreeSet<u64>>,
    answered_at: BTreeMap<u64, Instant>,
    /// Since their last answer, a connection to these has failed.
    unreachable: BTreeSet<u64>,
}

impl Contact {
    pub fn new(own: u64, timeout: Duration) -> Self {
        let state = Arc::default();
        Self { own, timeout, state }
    }

    pub fn set_voters(&self, voters: Vec<BTreeSet<u64>>) {
        let mut state = self.state.lock();
        state.voters = voters;
        // Some may have left.
        state.unreachable.clear();
        state.answered_at.retain(|_, at| at.elapsed() < self.timeout);
    }

    pub fn answered(&self, node: u64) {
        let mut state = self.state.lock();
        state.answered_at.insert(node, Instant::now());
        state.unreachable.remove(&node);
    }

    pub fn failed_to_connect(&self, node: u64) {
        self.state.lock().unreachable.insert(node);
    }

    pub fn is_reachable(&self, node: u64) -> bool {
        !self.state.lock().unreachable.contains(&node)
    }

    pub fn answered_at(&self, node: u64) -> Option<Instant> {
        self.state.lock().answered_at.get(&node).copied()
    }

    pub fn has_quorum(&self) -> bool {
        let state = self.state.lock();
        let is_heard = |node: &&u64| {
            **node == self.own
                || state
                    .answered_at
                    .get(node)
                    .is_some_and(|at| at.elapsed() < self.timeout)
        };
        let has_majority = |voters: &BTreeSet<u64>| 2 * voters.iter().filter(is_heard).count() > voters.len();
        state.voters.iter().all(has_majority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_quorum_is_a_majority_of_each_set_of_voters_that_has_answered_lately() {
        let contact = Contact::new(1, Duration::from_secs(3));
        contact.set_voters(vec![[1, 2, 3].into(), [1, 3, 4, 5].into()]);
        for (node, seconds_later, expected) in [
            (9, 0, false),
            (2, 0, false),
            (4, 2, false),
            (5, 0, true),
            (5, 1, false),
        ] {
            contact.answered(node);
            tokio::time::advance(Duration::from_secs(seconds_later)).await;
            assert_eq!(contact.has_quorum(), expected, "after node {node}");
        }
    }

    #[test]
    fn a_node_is_unreachable_from_a_failed_connection_until_its_next_answer() {
        let contact = Contact::new(1, Duration::from_secs(3));
        contact.failed_to_connect(2);
        contact.answered(3);
        assert!(!contact.is_reachable(2));
        contact.answered(2);
        assert!(contact.is_reachable(2));
    }
}
