//! What a node finds out for the leader about nodes that send heartbeats but cannot serve: whether the others answer on
//! their forward ports, and whether its own replica advances. The leader decides in `leader/sidelines`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use millrace_api::id::{Incarnation, NodeId};
use millrace_raft::group::Meta;
use millrace_server_channel::peer::directory::Peers;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// Trouble counts when it has lasted this long. A busy node or a short partition must not cost a takeover.
const LASTS: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// One timeout is never enough, because this process may have been suspended meanwhile.
const PROBE_FAILURES_MIN: u32 = 2;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The nodes that a voter cannot reach.
#[derive(Default)]
pub struct Probes {
    unreachable: Mutex<Vec<NodeId>>,
}

impl Probes {
    pub fn unreachable(&self) -> Vec<u64> {
        self.unreachable.lock().iter().map(|node| node.0).collect()
    }

    /// Asks every other node that may own channels, while this node votes.
    pub async fn run(&self, meta: &Meta, peers: &Peers) -> Infallible {
        // Since when, and how often in a row.
        let mut failures: BTreeMap<(NodeId, Incarnation), (Instant, u32)> = BTreeMap::new();
        loop {
            sleep(PROBE_INTERVAL).await;
            // An error: the metadata cannot be read, which ends the node.
            let mut nodes = meta.state().nodes().unwrap_or_default();
            let votes = votes(meta, meta.node());
            nodes.retain(|it| votes && !it.expired && !it.frontend && it.node != meta.node());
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
        }
    }
}

/// Hands the leadership over if the other voters cannot reach this node's cluster port. They still follow it, because its
/// own connections work, but their heartbeats and commands do not arrive. So they run, and yet stay expired.
pub async fn give_way(meta: &Meta, peers: &Peers) -> Infallible {
    let mut since = None;
    loop {
        sleep(PROBE_INTERVAL).await;
        let mut expired = meta.state().nodes().unwrap_or_default();
        let leads = meta.leadership().borrow().leads;
        expired.retain(|it| leads && it.expired && it.node != meta.node() && votes(meta, it.node));
        let answers = join_all(expired.iter().map(|it| peers.answers(it.node, PROBE_TIMEOUT))).await;
        let running = answers.into_iter().filter(|answered| *answered).count();
        let voters = meta.members().iter().filter(|member| member.voter).count();
        since = (2 * running > voters).then(|| since.unwrap_or_else(Instant::now));
        if since.take_if(|since| since.elapsed() >= LASTS).is_some() {
            tracing::warn!(
                "the other voters run, but their heartbeats do not arrive; handing the leadership over. Check that they \
                 can reach this node's cluster-advertise"
            );
            if let Err(error) = meta.hand_over().await {
                tracing::warn!(%error, "failed to hand the leadership over; will retry");
            }
        }
    }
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
