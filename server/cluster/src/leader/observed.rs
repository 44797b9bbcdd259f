//! What the leader knows of nodes and channels by their heartbeats, for operators.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_api::id::{ChannelId, Epoch, NodeId};
use millrace_metadata::query::NodeRecord;
use millrace_server_channel::peer::pb;
use tokio::time::Instant;

use super::{Control, HEARTBEATS_MISSED_MAX};

/// A registered node, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObservedNode {
    /// Time since the last granted heartbeat, or since this node became the leader.
    pub heartbeat_age: Duration,
    /// It has missed several heartbeats, or was given up.
    pub silent: bool,
    /// It is cordoned or stopping, and gets no channels.
    pub draining: bool,
    /// Metered bytes in a second, over its channels.
    pub bytes_per_second: u64,
}

impl Control {
    /// Those of `nodes` that have not expired; `None` if this node does not lead. A node that this leader has not heard yet,
    /// and could have missed so far, is not among them.
    pub fn observed_nodes(&self, nodes: &[NodeRecord]) -> Option<BTreeMap<NodeId, ObservedNode>> {
        let now = Instant::now();
        let silence_max = self.heartbeat_interval() * HEARTBEATS_MISSED_MAX;
        let term = self.term();
        let term = term.as_ref()?;
        let living = nodes.iter().filter(|node| !node.expired);
        let observed = living.filter_map(|node| {
            let registration = (node.node, node.incarnation);
            let heartbeat_age = term.leases.silence(registration, now);
            let report = term.reports.get(&node.node);
            let silent = heartbeat_age > silence_max || term.leases.is_condemned(registration);
            if report.is_none() && !silent {
                return None;
            }
            let loads = report.map_or(&[][..], |report| &report.loads);
            let observed = ObservedNode {
                heartbeat_age,
                silent,
                draining: report.is_some_and(|report| report.draining),
                bytes_per_second: loads.iter().map(|load| load.bytes_per_second).sum(),
            };
            Some((node.node, observed))
        });
        Some(observed.collect())
    }

    /// What is not as it should be on each node, as it said last; `None` if this node does not lead.
    pub fn observed_conditions(&self) -> Option<BTreeMap<NodeId, Vec<pb::Condition>>> {
        let term = self.term();
        let reports = term.as_ref()?.reports.iter();
        Some(
            reports
                .map(|(node, report)| (*node, report.conditions.clone()))
                .collect(),
        )
    }

    /// The digests of the limits of nodes that were heard lately; empty if this node does not lead.
    pub fn observed_limits(&self) -> BTreeMap<NodeId, u64> {
        let term = self.term();
        let reports = term.iter().flat_map(|term| &term.reports);
        let recent = reports.filter(|(_, report)| report.at.elapsed() < self.patience());
        recent
            .filter_map(|(node, report)| Some((*node, report.limits?)))
            .collect()
    }

    /// The load of each channel, as its owner last reported it; `None` if this node does not lead.
    pub fn observed_loads(&self) -> Option<BTreeMap<(ChannelId, Epoch), u64>> {
        let term = self.term();
        let loads = term.as_ref()?.reports.values().flat_map(|report| &report.loads);
        let load = |load: &pb::ChannelLoad| {
            let key = (ChannelId(load.channel), Epoch(load.epoch));
            (key, load.bytes_per_second)
        };
        Some(loads.map(load).collect())
    }
}
