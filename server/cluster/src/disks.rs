//! Heartbeats tell every node how full the disks are that are replica stores: its channels write to all of them.

use std::collections::BTreeMap;

use millrace_api::id::NodeId;
use millrace_server_base::space::{Level, Space};
use millrace_server_channel::peer::pb;

/// This node's disk, for its heartbeat.
pub fn told(node: NodeId, space: &Space) -> Option<pb::ZoneDisk> {
    let level = space.own_zone()?;
    Some(pb::ZoneDisk {
        node: node.0,
        free_bytes: level.free_bytes,
        reserve_bytes: level.reserve_bytes,
    })
}

/// The disks in the leader's answer.
pub fn heard(disks: &[pb::ZoneDisk]) -> BTreeMap<NodeId, Level> {
    let level = |disk: &pb::ZoneDisk| Level {
        free_bytes: disk.free_bytes,
        reserve_bytes: disk.reserve_bytes,
    };
    disks
        .iter()
        .map(|disk| (NodeId(disk.node), level(disk)))
        .collect()
}
