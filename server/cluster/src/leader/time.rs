//! The evidence for deletions by time that the leader draws from heartbeats: the cluster time and the uptime.

use std::collections::BTreeSet;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::NodeId;
use millrace_metadata::query::NodeRecord;
use millrace_raft::group::Meta;
use millrace_server_base::clock::MedianClock;
use millrace_server_channel::peer::pb;
use tokio::time::Instant;

use super::Term;
use super::leases::Registration;

/// A node whose period ended longer ago is named in the log.
const LAG_MAX_MS: u64 = 60_000;

/// The time since which clients have had no reason to reconnect.
#[derive(Default)]
pub struct Stability {
    living: BTreeSet<Registration>,
    /// `None` at the start of a term and after an interruption.
    since_ms: Option<u64>,
    /// The node that was last logged as postponing expiry.
    lagging: Option<NodeId>,
}

impl Stability {
    pub fn interrupt(&mut self) {
        self.since_ms = None;
    }

    fn since_ms(&mut self, living: BTreeSet<Registration>, now_ms: u64) -> u64 {
        let since_ms = self.since_ms.filter(|_| self.living.is_subset(&living));
        self.living = living;
        *self
            .since_ms
            .insert(since_ms.map_or(now_ms, |since_ms| since_ms.min(now_ms)))
    }
}

impl Term {
    /// `None` without the clocks of a majority of the voters. Other nodes do not count, because many of them may start
    /// from one image with the same wrong clock.
    pub(super) fn clocks(&self, meta: &Meta, living: &[NodeRecord], now: Instant) -> Option<MedianClock> {
        let mut voters = meta.members();
        voters.retain(|member| member.voter);
        let alive = voters
            .iter()
            .filter(|voter| living.iter().any(|it| it.node == voter.node));
        let count = if planted(Bug::LoneClockTrusted) {
            alive.clone().count()
        } else {
            voters.len()
        };
        let clocks = alive.filter_map(|voter| self.reports.get(&voter.node)?.clock_ms(now));
        MedianClock::of_majority(clocks.collect(), count)
    }

    /// The period that every living node vouches for. `None` until each has sent a heartbeat and one serves.
    pub(super) fn uptime(&mut self, living: &[NodeRecord], now_ms: u64, now: Instant) -> Option<pb::Period> {
        let registrations = living.iter().map(|it| (it.node, it.incarnation)).collect();
        let mut since_ms = self.stability.since_ms(registrations, now_ms);
        let (mut until_ms, mut is_served) = (u64::MAX, false);
        let mut lagging = None;
        for node in living {
            let report = self.reports.get(&node.node)?;
            is_served |= report.uptime.is_some();
            // A starting node had no clients when it reported. An earlier release reports no period either.
            let period = report.uptime.unwrap_or(pb::Period {
                since_ms: 0,
                until_ms: now_ms.saturating_sub(now.duration_since(report.at).as_millis() as u64),
            });
            if period.until_ms.saturating_add(LAG_MAX_MS) < now_ms {
                lagging = Some(node.node);
            }
            (since_ms, until_ms) = (since_ms.max(period.since_ms), until_ms.min(period.until_ms));
        }
        if std::mem::replace(&mut self.stability.lagging, lagging) != lagging
            && let Some(node) = lagging
        {
            tracing::warn!(%node, "TTL expiry is postponed, because the node cannot serve all streams or commit its renewals");
        }
        is_served.then_some(pb::Period { since_ms, until_ms })
    }
}
