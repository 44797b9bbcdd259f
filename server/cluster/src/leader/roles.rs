//! What the leader does differently for frontends and workers.

use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::NodeId;
use millrace_metadata::command::{ForgetFrontend, ForgetWorker};
use millrace_metadata::query::{ChannelRecord, NodeRecord, is_transient};
use millrace_raft::error::MetaError;
use tokio::time::Instant;

use super::{Control, Term, is_member};

/// A silent frontend or worker is removed after `scale-down-after`, within these numbers of leases.
const LEASES_UNTIL_GONE_MIN: u32 = 5;
const LEASES_UNTIL_GONE_MAX: u32 = 100;

impl Control {
    /// The number of channels of each class that the live nodes want together, whatever the load. At least 1.
    pub fn channels_floor(&self, nodes: &[NodeRecord]) -> usize {
        // A node declares its number right after it has registered.
        let owners = nodes.iter().filter(|node| !node.expired && !node.frontend);
        let wanted = owners.map(|node| node.duties.map_or(0, |duties| duties.channels) as usize);
        wanted.sum::<usize>().max(1)
    }

    /// For a grant to `node`: the log index after which it is to claim the store, and the one after which a majority of
    /// the voters has.
    pub(super) fn claims_for(&self, node: NodeId, term: &Term) -> (Option<u64>, Option<u64>) {
        let members = self.shared.meta.members().into_iter();
        let voters: Vec<NodeId> = members.filter(|it| it.voter).map(|it| it.node).collect();
        let wanted = term
            .reports
            .values()
            .filter_map(|report| report.claim_wanted)
            .max();
        let claimed = voters
            .iter()
            .map(|voter| term.reports.get(voter)?.claimed_through);
        (
            wanted.filter(|_| voters.contains(&node)),
            reached_by_majority(claimed.collect()),
        )
    }

    /// Whether a takeover on this node would have to wait for the voters' first claims. A node that owns a channel has
    /// heard of them, though a new leader may not have yet.
    pub(super) fn waits_for_claims(
        &self,
        node: &NodeRecord,
        channels: &[ChannelRecord],
        term: &Term,
    ) -> bool {
        let mut owners = channels.iter().filter_map(|channel| channel.owner);
        node.worker
            && !owners.any(|owner| owner.node == node.node)
            && self.claims_for(node.node, term).1.is_none()
    }

    /// Removes the frontends and workers that have been silent for long, also those that never registered, and forgets
    /// those that are no members any more.
    pub(super) async fn let_transients_go(&self, nodes: &[NodeRecord]) -> Result<(), MetaError> {
        let meta = &self.shared.meta;
        let members = meta.members();
        for member in &members {
            let node = member.node;
            let record = nodes.iter().find(|record| record.node == node);
            if !member.voter && record.is_some_and(|it| it.worker && !it.expired) && planted(Bug::WorkerVotes)
            {
                meta.promote(node).await?;
            }
            if is_transient(node, record) && self.is_gone(node, record) {
                tracing::info!(%node, "removing a long-unresponsive frontend or worker from the cluster");
                meta.remove(node).await?;
            }
        }
        for record in nodes
            .iter()
            .filter(|it| it.is_transient() && !is_member(meta, it.node))
        {
            self.forget(record).await?;
        }
        if let Some(term) = self.term().as_mut() {
            term.silent_since
                .retain(|node, _| members.iter().any(|member| member.node == *node));
        }
        Ok(())
    }

    /// A worker that still owns a channel gets no lease any more. It is forgotten once it has expired.
    async fn forget(&self, record: &NodeRecord) -> Result<(), MetaError> {
        let (meta, node, incarnation) = (&self.shared.meta, record.node, record.incarnation);
        if record.worker {
            let mut owners = meta
                .state()
                .channels()?
                .into_iter()
                .filter_map(|channel| channel.owner);
            if owners.any(|owner| owner.node == node) {
                return Ok(());
            }
            meta.propose(ForgetWorker { node, incarnation }).await?;
        } else {
            meta.propose(ForgetFrontend { node, incarnation }).await?;
        }
        if let Some(term) = self.term().as_mut() {
            term.reports.remove(&node);
        }
        Ok(())
    }

    /// Whether the node has been silent for long enough to be removed, as far as this leader has seen.
    fn is_gone(&self, node: NodeId, record: Option<&NodeRecord>) -> bool {
        let is_silent = match record {
            Some(record) => record.expired,
            None => !self.shared.meta.answers(node),
        };
        let (now, mut term) = (Instant::now(), self.term());
        let Some(term) = term.as_mut() else { return false };
        if !is_silent {
            term.silent_since.remove(&node);
            return false;
        }
        let since = *term.silent_since.entry(node).or_insert(now);
        now.duration_since(since) >= self.gone_after()
    }

    fn gone_after(&self) -> Duration {
        let (ttl, after) = (self.shared.timing.ttl, self.shared.balance.scale_down_after);
        after.clamp(ttl * LEASES_UNTIL_GONE_MIN, ttl * LEASES_UNTIL_GONE_MAX)
    }
}

/// The highest value that more than half of the voters have reached.
fn reached_by_majority(mut reached: Vec<Option<u64>>) -> Option<u64> {
    reached.sort_unstable_by(|a, b| b.cmp(a));
    reached.get(reached.len() / 2).copied().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_counts_when_more_than_half_of_the_voters_have_made_it() {
        assert_eq!(reached_by_majority(vec![Some(9)]), Some(9));
        assert_eq!(reached_by_majority(vec![None, Some(9), None]), None);
        assert_eq!(reached_by_majority(vec![Some(4), Some(9), None]), Some(4));
        assert_eq!(
            reached_by_majority(vec![Some(9), Some(9), Some(2), Some(1)]),
            Some(2)
        );
        assert_eq!(reached_by_majority(Vec::new()), None);
    }
}
