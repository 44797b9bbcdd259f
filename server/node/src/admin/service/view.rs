//! The nodes and channels of a cluster, and how far an upgrade is, put together from the group's members, the registrations, and the leader's
//! knowledge.

use std::collections::{BTreeMap, BTreeSet};

use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, Epoch, NodeId};
use millrace_metadata::query::{ChannelRecord, NodeRecord, is_transient};
use millrace_raft::group::{Asked, Upgrade};
use millrace_raft::identity::Member;
use millrace_server_channel::peer::pb::Condition;
use millrace_server_cluster::caches::Heard;
use millrace_server_cluster::leader::observed::ObservedNode;

use crate::admin::pb;

/// The cluster at one moment, as this node knows it.
pub struct View {
    pub members: Vec<Member>,
    pub records: Vec<NodeRecord>,
    /// The owner of each channel.
    pub owners: Vec<Option<NodeId>>,
    /// What is not as it should be, as the nodes themselves say. Without a leader only of the node that answers.
    pub conditions: BTreeMap<NodeId, Vec<Condition>>,
    /// Set on the leader.
    pub led: Option<Led>,
}

/// What only the leader knows.
pub struct Led {
    pub observed: BTreeMap<NodeId, ObservedNode>,
    /// Members of the group that answer the leader, the leader included.
    pub answering: BTreeSet<NodeId>,
    pub lags: BTreeMap<NodeId, u64>,
}

impl View {
    /// Every member and every registered node, in order of their numbers.
    pub fn nodes(&self) -> Vec<pb::Node> {
        let members = self.members.iter().map(|member| member.node);
        let known: BTreeSet<NodeId> = members
            .chain(self.records.iter().map(|record| record.node))
            .collect();
        known.into_iter().map(|node| self.node(node)).collect()
    }

    fn node(&self, node: NodeId) -> pb::Node {
        let member = self.members.iter().find(|member| member.node == node);
        let record = self.records.iter().find(|record| record.node == node);
        let owned = self.owners.iter().filter(|owner| **owner == Some(node)).count();
        let observed = self.led.as_ref().and_then(|led| led.observed.get(&node));
        let led = self.led.as_ref().filter(|_| member.is_some());
        // What a node said before it fell silent may not hold any more.
        let is_silent = observed.is_some_and(|observed| observed.silent);
        let speaks = !is_silent && record.is_none_or(|record| !record.expired);
        let conditions = self.conditions.get(&node).filter(|_| speaks);
        let worker = record.is_some_and(|record| record.worker);
        pb::Node {
            node: node.0,
            zone: record.map(|record| record.zone.clone()).unwrap_or_default(),
            member: member.is_some(),
            voter: member.is_some_and(|member| member.voter),
            state: state(member.is_some(), record, observed).into(),
            cluster_address: member.map(|member| member.address.clone()).unwrap_or_default(),
            forward_address: record.map(|record| record.address.clone()).unwrap_or_default(),
            channels: u32::try_from(owned).unwrap_or(u32::MAX),
            answers: led.map(|led| led.answering.contains(&node)),
            bytes_per_second: observed.map(|observed| observed.bytes_per_second),
            lag: led.and_then(|led| led.lags.get(&node).copied()),
            heartbeat_age_ms: observed
                .map(|observed| u64::try_from(observed.heartbeat_age.as_millis()).unwrap_or(u64::MAX)),
            conditions: conditions.into_iter().flatten().map(condition).collect(),
            frontend: is_transient(node, record) && !worker,
            worker,
        }
    }
}

fn state(member: bool, record: Option<&NodeRecord>, observed: Option<&ObservedNode>) -> pb::State {
    match (record, observed) {
        (Some(_), _) if !member => pb::State::Removed,
        (None, _) => pb::State::Joining,
        (Some(record), _) if record.expired => pb::State::Expired,
        (Some(_), None) => pb::State::Unknown,
        (Some(_), Some(observed)) if observed.silent => pb::State::Silent,
        (Some(_), Some(observed)) if observed.draining => pb::State::Draining,
        (Some(_), Some(_)) => pb::State::Alive,
    }
}

pub fn caches(heard: Vec<Heard>) -> Vec<pb::Cache> {
    let described = heard.into_iter().map(|Heard { cache, said, in_use }| pb::Cache {
        cache: cache.0,
        conditions: said.conditions.iter().map(condition).collect(),
        zone: said.zone,
        address: said.address,
        in_use,
        express: said.express,
        bytes: said.bytes,
        capacity_bytes: said.capacity_bytes,
    });
    described.collect()
}

fn condition(said: &Condition) -> pb::Condition {
    pb::Condition {
        name: said.name.clone(),
        why: said.why.clone(),
        degrades: said.degrades,
    }
}

/// A channel, with the last report of its owner if that is known.
pub fn channel(
    record: &ChannelRecord,
    open_streams: usize,
    loads: Option<&BTreeMap<(ChannelId, Epoch), u64>>,
    spare: &BTreeSet<ChannelId>,
) -> pb::Channel {
    let load = loads.and_then(|loads| loads.get(&(record.channel, record.epoch)).copied());
    pb::Channel {
        channel: record.channel.0,
        class: class(record.class).to_owned(),
        owner: record.owner.map(|owner| owner.node.0),
        epoch: record.epoch.0,
        activated: record.owner.is_some() && record.activated,
        unsealed_epochs: u32::try_from(record.unsealed_earlier().count()).unwrap_or(u32::MAX),
        open_streams: open_streams as u64,
        bytes_per_second: load.filter(|_| record.owner.is_some()),
        closing: record.phase.is_closing(),
        retired: record.phase.is_retired(),
        spare: record.phase.is_open() && spare.contains(&record.channel),
    }
}

pub fn upgrade(upgrade: &Upgrade) -> pb::DescribeUpgradeResponse {
    let runs = |asked: &Asked| {
        let release = asked.answer.as_ref().ok().map(|said| &said.release);
        pb::Runs {
            node: asked.member.node.0,
            voter: asked.member.voter,
            release: release.map(|release| release.name.clone()).unwrap_or_default(),
            version_max: release.map(|release| release.version_max.0),
        }
    };
    pb::DescribeUpgradeResponse {
        version: upgrade.version.0,
        newest: upgrade.newest().0,
        members: upgrade.members.iter().map(runs).collect(),
        to_do: upgrade.to_do(),
    }
}

fn class(class: StorageClass) -> &'static str {
    match class {
        StorageClass::Standard => "standard",
        StorageClass::Express => "express",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use millrace_api::id::Incarnation;

    use super::*;

    fn member(node: u64, voter: bool) -> Member {
        Member {
            node: NodeId(node),
            address: format!("host-{node}:9080"),
            voter,
            directory: None,
        }
    }

    fn record(node: u64, expired: bool) -> NodeRecord {
        NodeRecord {
            node: NodeId(node),
            incarnation: Incarnation(node.into()),
            zone: "a".into(),
            address: format!("host-{node}:9180"),
            registered_at_ms: 0,
            expired,
            former: Vec::new(),
            frontend: false,
            worker: false,
            duties: None,
        }
    }

    fn observed(silent: bool, draining: bool) -> ObservedNode {
        ObservedNode {
            heartbeat_age: Duration::from_millis(20),
            silent,
            draining,
            bytes_per_second: 5,
        }
    }

    fn full() -> Condition {
        Condition {
            name: "disk_full".into(),
            why: "1 % is free".into(),
            degrades: true,
        }
    }

    fn view() -> View {
        View {
            members: vec![
                member(1, true),
                member(2, true),
                member(3, true),
                member(4, false),
                member(6, false),
            ],
            records: vec![
                record(1, false),
                record(2, false),
                record(3, true),
                record(4, false),
                record(5, false),
            ],
            owners: vec![Some(NodeId(1)), Some(NodeId(1)), None],
            conditions: [1, 2].map(|node| (NodeId(node), vec![full()])).into(),
            led: Some(Led {
                observed: [
                    (NodeId(1), observed(false, false)),
                    (NodeId(2), observed(true, true)),
                    (NodeId(4), observed(false, true)),
                ]
                .into(),
                answering: [NodeId(1), NodeId(4)].into(),
                lags: [(NodeId(4), 7)].into(),
            }),
        }
    }

    #[test]
    fn every_member_and_every_registered_node_is_there_with_its_state() {
        let states = |view: &View| -> Vec<(u64, pb::State)> {
            let nodes = view.nodes();
            nodes.iter().map(|node| (node.node, node.state())).collect()
        };
        use pb::State::*;
        assert_eq!(
            states(&view()),
            [
                (1, Alive),
                (2, Silent),
                (3, Expired),
                (4, Draining),
                (5, Removed),
                (6, Joining)
            ]
        );
        let follower = View { led: None, ..view() };
        assert_eq!(
            states(&follower),
            [
                (1, Unknown),
                (2, Unknown),
                (3, Expired),
                (4, Unknown),
                (5, Removed),
                (6, Joining)
            ]
        );
    }

    #[test]
    fn what_a_node_said_of_itself_counts_while_it_is_heard() {
        let said = |node: usize| view().nodes()[node].conditions.clone();
        assert_eq!(said(0), [condition(&full())]);
        assert_eq!(said(1), [], "it is silent");
        assert_eq!(said(3), []);
    }

    #[test]
    fn what_only_the_leader_knows_is_absent_where_nobody_leads() {
        let nodes = view().nodes();
        assert_eq!(
            (nodes[0].channels, nodes[0].answers, nodes[0].lag),
            (2, Some(true), None)
        );
        assert_eq!((nodes[1].answers, nodes[3].lag), (Some(false), Some(7)));
        assert_eq!(nodes[4].answers, None, "no member");
        let follower = View { led: None, ..view() };
        let nodes = follower.nodes();
        assert!(
            nodes
                .iter()
                .all(|node| node.answers.is_none() && node.heartbeat_age_ms.is_none())
        );
    }
}
