//! The evidence for deletions by time that the leader draws from heartbeats: the cluster time and the uptime.
//!
//! With one voter of three down, a clock that is ahead makes new data stay longer and tokens be refused early, and any
//! wrong clock pauses retention on streams with delete-on-empty.

use futures::future::try_join_all;
use millrace_api::bug::{Bug, planted};
use millrace_api::id::NodeId;
use millrace_metadata::command::{BULK_STREAMS_MAX, RenewStreams};
use millrace_metadata::query::{ChannelRecord, NodeRecord};
use millrace_raft::group::Meta;
use millrace_server_base::clock::MedianClock;
use millrace_server_base::ttl::{LivingNode, Periods};
use millrace_server_channel::peer::pb;
use tokio::time::{Instant, timeout};

use super::{Control, Term};
use crate::uptime::{decode_renewal, decode_report};

/// A member of the metadata group, as far as it matters for the cluster time.
#[derive(Clone, Copy)]
struct MemberClock {
    is_voter: bool,
    is_alive: bool,
    clock_ms: Option<u64>,
}

/// `None` without the clocks of a majority of the voters. Other nodes do not count, because many of them may start from
/// one image with the same wrong clock.
fn cluster_time(members: &[MemberClock]) -> Option<MedianClock> {
    let voters = members.iter().filter(|it| it.is_voter);
    let alive = voters.clone().filter(|it| it.is_alive);
    let count = if planted(Bug::LoneClockTrusted) {
        alive.clone().count()
    } else {
        voters.count()
    };
    MedianClock::of_majority(alive.filter_map(|it| it.clock_ms).collect(), count)
}

impl Term {
    pub(super) fn clocks(&self, meta: &Meta, living: &[NodeRecord], now: Instant) -> Option<MedianClock> {
        let clock = |node: NodeId| self.reports.get(&node)?.clock_ms(now);
        let members = meta.members().into_iter().map(|member| MemberClock {
            is_voter: member.voter,
            is_alive: living.iter().any(|it| it.node == member.node),
            clock_ms: clock(member.node),
        });
        cluster_time(&members.collect::<Vec<_>>())
    }

    pub(super) fn observe_uptime(
        &mut self,
        living: &[NodeRecord],
        channels: &[ChannelRecord],
        now_ms: u64,
        now: Instant,
    ) -> Periods {
        let nodes = living.iter().map(|record| LivingNode {
            node: record.node,
            incarnation: record.incarnation,
            heard: self.reports.get(&record.node).map(|it| {
                let report = decode_report(it.uptime, it.availability, now_ms);
                (report, now.duration_since(it.at))
            }),
            address: &record.address,
        });
        let nodes: Vec<_> = nodes.collect();
        self.uptime.observe(&nodes, channels, now_ms, now)
    }
}

impl Control {
    /// What holds up the expiry of streams, if this node leads.
    pub fn expiry_holdup(&self) -> Option<String> {
        self.term().as_ref()?.uptime.holdup(Instant::now())
    }

    /// Whether the renewals were committed in time. The node sends them again otherwise, and its lease cannot wait.
    pub(super) async fn renew_for_node(&self, renewals: &[pb::Renewal]) -> bool {
        let renewals: Result<Vec<_>, _> = renewals.iter().map(decode_renewal).collect();
        let Some(renewals) = renewals.ok().filter(|it| !it.is_empty()) else {
            return false;
        };
        let commits: Vec<_> = renewals
            .chunks(BULK_STREAMS_MAX)
            .map(|batch| {
                self.shared.meta.propose(RenewStreams {
                    streams: batch.to_vec(),
                })
            })
            .collect();
        let committed = timeout(self.heartbeat_interval() / 2, try_join_all(commits)).await;
        matches!(committed, Ok(Ok(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRONG_MS: u64 = 900;

    fn voter(clock_ms: u64) -> MemberClock {
        MemberClock {
            is_voter: true,
            is_alive: true,
            clock_ms: Some(clock_ms),
        }
    }

    fn bounds(members: &[MemberClock]) -> Option<(u64, u64)> {
        cluster_time(members).map(|it| (it.earlier_ms, it.later_ms))
    }

    #[test]
    fn nodes_without_a_vote_neither_give_the_time_nor_raise_the_majority() {
        let frontend = MemberClock {
            is_voter: false,
            ..voter(WRONG_MS)
        };
        assert_eq!(bounds(&[voter(7), frontend, frontend, frontend]), Some((7, 7)));
    }

    #[test]
    fn a_missing_voter_counts_toward_the_majority_but_its_clock_does_not() {
        let expired = MemberClock {
            is_alive: false,
            ..voter(WRONG_MS)
        };
        let unheard = MemberClock {
            clock_ms: None,
            ..voter(0)
        };
        for missing in [expired, unheard] {
            assert_eq!(bounds(&[voter(WRONG_MS), missing, missing]), None);
            assert_eq!(bounds(&[voter(7), voter(WRONG_MS), missing]), Some((7, WRONG_MS)));
        }
    }
}
