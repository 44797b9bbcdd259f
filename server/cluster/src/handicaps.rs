//! What a node finds out for the leader about nodes that send heartbeats but cannot serve: whether the others answer on
//! their forward ports, and whether its own replica advances. The leader decides in `leader/sidelines`.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use millrace_api::id::{Incarnation, NodeId};
use millrace_metadata::query::NodeRecord;
use millrace_raft::group::Meta;
use millrace_server_channel::peer::directory::Peers;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Trouble counts when it has lasted this long. A busy node or a short partition must not cost a takeover.
pub const LASTS: Duration = Duration::from_secs(10);
pub const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The interval while a failure is new. A node that has just started waits for its probe.
const PROBE_RETRY: Duration = Duration::from_millis(250);
/// The sender of a probe from d33562c, which does not name itself.
const ANY_VOTER: NodeId = NodeId(0);
/// One timeout is never enough, because this process may have been suspended meanwhile.
const PROBE_FAILURES_MIN: u32 = 2;
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The nodes that this voter cannot reach, and the voters that have reached this node.
#[derive(Default)]
pub struct Probes {
    unreachable: Mutex<Vec<NodeId>>,
    probed_by: watch::Sender<BTreeSet<NodeId>>,
}

impl Probes {
    pub fn unreachable(&self) -> Vec<u64> {
        self.unreachable.lock().iter().map(|node| node.0).collect()
    }

    /// A probe has arrived at this node's forward port.
    pub fn note_probe(&self, from: NodeId) {
        self.probed_by.send_if_modified(|voters| voters.insert(from));
    }

    /// Resolves once any probe has arrived. Cancel safe.
    pub async fn probed(&self) {
        // The sender is in `self`.
        let _ = self.probed_by.subscribe().wait_for(|it| !it.is_empty()).await;
    }

    /// Whether this node waits for its first probe.
    pub fn is_unprobed(&self, meta: &Meta) -> bool {
        self.probed_by.borrow().is_empty() && !self.missing(meta).is_empty()
    }

    /// The live voters that have not reached this node's forward port since its start.
    pub fn missing(&self, meta: &Meta) -> Vec<NodeId> {
        let probed_by = self.probed_by.borrow().clone();
        // An error: the metadata cannot be read, which ends the node.
        let nodes = meta.state().nodes().unwrap_or_default();
        let (own, others): (Vec<_>, Vec<_>) = nodes.iter().partition(|it| it.node == meta.node());
        if probed_by.contains(&ANY_VOTER) || !own.into_iter().any(is_probed) {
            return Vec::new();
        }
        let live = others.into_iter().filter(|it| !it.expired).map(|it| it.node);
        live.filter(|node| !probed_by.contains(node) && votes(meta, *node))
            .collect()
    }

    /// Asks every other node that may own channels, while this node votes, and at once when one registers.
    pub async fn run(&self, meta: &Meta, peers: &Peers) -> Infallible {
        // Since when, and how often in a row.
        let mut failures: BTreeMap<(NodeId, Incarnation), (Instant, u32)> = BTreeMap::new();
        let mut registrations = meta.channels_changed();
        loop {
            registrations.mark_unchanged();
            let mut nodes = meta.state().nodes().unwrap_or_default();
            let votes = votes(meta, meta.node());
            nodes.retain(|it| votes && is_probed(it) && it.node != meta.node());
            let began = Instant::now();
            let answers = join_all(nodes.iter().map(|it| peers.answers(it.node, PROBE_TIMEOUT))).await;
            let failed = nodes.iter().zip(answers).filter(|(_, answered)| !answered);
            let failed = failed.map(|(it, _)| {
                let key = (it.node, it.incarnation);
                let (since, count) = failures.get(&key).copied().unwrap_or((began, 0));
                (key, (since, count.saturating_add(1)))
            });
            failures = failed.collect();
            let lasting = failures
                .iter()
                .filter(|(_, (since, count))| since.elapsed() >= LASTS && *count >= PROBE_FAILURES_MIN);
            *self.unreachable.lock() = lasting.map(|((node, _), _)| *node).collect();
            let is_new = failures
                .values()
                .any(|(since, _)| since.elapsed() < PROBE_INTERVAL);
            let pause = if is_new { PROBE_RETRY } else { PROBE_INTERVAL };
            if let Ok(Err(_)) = timeout(pause, registrations.changed()).await {
                sleep(pause).await;
            }
        }
    }
}

fn is_probed(node: &NodeRecord) -> bool {
    !node.expired && !node.frontend
}

pub fn votes(meta: &Meta, node: NodeId) -> bool {
    meta.members()
        .iter()
        .any(|member| member.voter && member.node == node)
}

/// Tells whether this node's replica stands still while the leader's is ahead.
#[derive(Default)]
pub struct ReplicaWatch {
    /// The applied index at which the replica is behind, and since when.
    behind: Option<(u64, Instant)>,
    is_stalled: bool,
}

impl ReplicaWatch {
    /// Takes the applied indexes of both, at each granted heartbeat.
    pub fn compare(&mut self, own: u64, leader: u64, now: Instant) {
        let unchanged = self.behind.filter(|(applied, _)| *applied == own);
        self.behind = (own < leader).then(|| unchanged.unwrap_or((own, now)));
        self.is_stalled = self.behind.is_some_and(|(_, since)| now - since >= LASTS);
    }

    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_stalled_only_while_it_is_behind_and_applies_nothing() {
        let (mut watch, start) = (ReplicaWatch::default(), Instant::now());
        let steps = [
            // Idle, then slow, then stalled, then going on.
            (0, 5, 5, false),
            (60, 5, 5, false),
            (61, 5, 9, false),
            (70, 6, 50, false),
            (79, 6, 60, false),
            (80, 6, 60, true),
            (81, 7, 60, false),
        ];
        for (second, own, leader, is_stalled) in steps {
            watch.compare(own, leader, start + Duration::from_secs(second));
            assert_eq!(watch.is_stalled(), is_stalled, "at {second} s");
        }
    }
}
