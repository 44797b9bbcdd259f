//! The node's place in its cluster, and what the leader sees of the others.

use std::time::Duration;

use millrace_metadata::error::StoreError;
use millrace_metadata::query::{ChannelRecord, NodeRecord, is_transient};
use millrace_raft::group::Behind;
use millrace_server_base::lifecycle::CrashLoop;
use millrace_server_base::lifecycle::condition::{
    CHANNEL_UNSERVED, CHANNELS_WITHHELD, CRASH_LOOP, FLUSH_FAILING, FORWARD_BLOCKED, MEMBER_BEHIND,
    MEMBER_SILENT, NO_LEASE, REMOVED, REPLICA_STALLED, SECURITY_DIFFERS, SETTINGS_DIFFER, STUCK,
    TASK_UNASSIGNED, UNREACHABLE,
};
use millrace_server_channel::peer::pb::{Handicap, Sidelined};
use millrace_server_cluster::Probes;
use millrace_server_cluster::leader::Control;
use millrace_server_maintenance::share::Crew;

use super::Watch;
use super::tracker::Sighting;
use crate::config::Task;

/// Channels that are named. Of more, there is only the number.
const NAMED_MAX: usize = 8;
const FLUSH_CAUSE: &str = "this node fails to write segment objects";
const FLUSH_REMEDY: &str = "see its log for the store's error";

impl Watch {
    pub(super) fn see_group(&self) -> Vec<Sighting> {
        let mut seen = Vec::new();
        if self.of.lifecycle.is_stuck() {
            let why = "the metadata group's threads have been stalled for 30 seconds; restart the node";
            seen.push(Sighting::new(&STUCK, why));
        }
        seen.extend(self.of.lifecycle.crash_loop().map(crash_loop));
        let Some(control) = &self.of.control else {
            if !self.of.channels.may_answer() {
                let why = "the store has not renewed this node's lease; reads, tail checks and metadata \
                           changes are blocked until the store answers again";
                seen.push(Sighting::new(&NO_LEASE, why));
            }
            if self.of.flusher.is_failing() {
                let why = format!("{FLUSH_CAUSE}; {FLUSH_REMEDY}");
                seen.push(Sighting::new(&FLUSH_FAILING, why));
            }
            return seen;
        };
        if let Some(policy) = &self.of.policy
            && let Ok(Some(why)) = policy.difference()
        {
            seen.push(Sighting::new(&SECURITY_DIFFERS, why));
        }
        let members = self.of.meta.members();
        let is_member = members.iter().any(|member| member.node == self.of.node);
        if !is_member || self.of.lifecycle.has_left_cluster() {
            let why = "this node was removed from the cluster; stop it and do not reuse its data directory";
            seen.push(Sighting::new(&REMOVED, why));
        } else if !self.of.channels.may_answer() {
            seen.push(Sighting::new(&NO_LEASE, self.why_no_lease()));
        } else {
            let told = control.sidelined().and_then(sidelined);
            if told.as_ref().is_none_or(|it| it.rule != &UNREACHABLE) {
                seen.extend(self.see_forward_ports(control.probes()));
            }
            seen.extend(told);
            let difference = self.of.settings.difference_from_voters().unwrap_or_default();
            seen.extend(difference.map(|why| Sighting::new(&SETTINGS_DIFFER, why)));
            // An error: the metadata cannot be read, which ends the node.
            seen.extend(self.see_others(control).unwrap_or_default());
        }
        seen
    }

    fn see_forward_ports(&self, probes: &Probes) -> Vec<Sighting> {
        // An error: the metadata cannot be read, which ends the node.
        let nodes = self.of.meta.state().nodes().unwrap_or_default();
        let (missing, unreachable) = (probes.missing(&self.of.meta), probes.unreachable());
        let blocked = |it: &NodeRecord| {
            let (node, address) = (it.node, &it.address);
            let what = if node == self.of.node && !missing.is_empty() {
                let voters = Vec::from_iter(missing.iter().map(ToString::to_string)).join(", ");
                let noun = if missing.len() == 1 { "node" } else { "nodes" };
                format!("its forward port {address} has not been reached by {noun} {voters} yet")
            } else if unreachable.contains(&node.0) && !it.expired && !it.is_transient() {
                format!("no answer from the forward port of node {node} at {address}")
            } else {
                return None;
            };
            let why = format!("{what}; check forward-advertise and the firewall");
            Some(Sighting::new(&FORWARD_BLOCKED, why).of(node.0))
        };
        nodes.iter().filter_map(blocked).collect()
    }

    fn why_no_lease(&self) -> String {
        let (own, leader) = (self.of.node.0, self.of.meta.metrics().leader);
        let why = match leader {
            None => "the cluster has no leader".to_owned(),
            Some(leader) if leader == own => {
                "this node is the leader but cannot reach a quorum, or has been \
                replaced and is not reached at its cluster-advertise (ask another node)"
                    .to_owned()
            }
            Some(leader) => format!("the leader, node {leader}, has not granted this node a lease"),
        };
        format!(
            "{why}; tail checks and reads near the tail are blocked until a quorum of voters is running \
             and can reach this node. If the majority is gone for good, see `millrace recover --help`"
        )
    }

    /// What this node sees if it leads.
    fn see_others(&self, control: &Control) -> Result<Vec<Sighting>, StoreError> {
        let state = self.of.meta.state();
        let (nodes, channels) = (state.nodes()?, state.channels()?);
        let Some(observed) = control.observed_nodes(&nodes) else {
            return Ok(Vec::new());
        };
        let is_silent = |record: &NodeRecord| {
            record.expired || observed.get(&record.node).is_some_and(|observed| observed.silent)
        };
        let members = self.of.meta.members();
        let behind = self.of.meta.behind();
        let silent = members.iter().filter_map(|member| {
            let node = member.node;
            let why = match nodes.iter().find(|record| record.node == node) {
                // It is removed soon if it does not come back.
                record if is_transient(node, record) => return None,
                // It registers when it has caught up.
                None if behind.iter().any(|it| it.node == node) => return None,
                None => format!(
                    "node {node} was added to the cluster but has never registered; start it or remove it"
                ),
                Some(record) if is_silent(record) => {
                    format!("no heartbeat from node {node}; restart it or remove it")
                }
                Some(_) => return None,
            };
            Some(Sighting::new(&MEMBER_SILENT, why).of(node.0))
        });
        let unassigned = self.unassigned(&Crew::read(&state)?);
        let difference = self.of.settings.difference().unwrap_or_default();
        Ok(silent
            .chain(behind.iter().map(lagging))
            .chain(unserved(&channels))
            .chain(unassigned)
            .chain(difference.map(|why| Sighting::new(&SETTINGS_DIFFER, why)))
            .collect())
    }

    fn unassigned(&self, crew: &Crew) -> Option<Sighting> {
        // With a standard store, segments have no copies to repair.
        let matters = |task: &Task| *task != Task::Repair || !self.of.wals.has_standard();
        let tasks: Vec<_> = crew
            .unassigned()
            .into_iter()
            .filter(matters)
            .map(Task::name)
            .collect();
        let why = format!(
            "no live node runs these background tasks: {}; add them to the tasks setting of a node (one that \
             owns a channel, for manifests and shortening; not a worker, for sweep)",
            tasks.join(", ")
        );
        (!tasks.is_empty()).then(|| Sighting::new(&TASK_UNASSIGNED, why))
    }
}

fn crash_loop(CrashLoop { crashes, within, .. }: CrashLoop) -> Sighting {
    let within = humantime::format_duration(Duration::from_secs(within.as_secs().max(1)));
    let why = format!(
        "crash loop: the node has crashed {crashes} times within {within}; see its log and the kernel's"
    );
    Sighting::new(&CRASH_LOOP, why)
}

/// `None` for a handicap that only a later release knows.
fn sidelined(told: Sidelined) -> Option<Sighting> {
    let (rule, cause, remedy) = match told.handicap() {
        Handicap::None => return None,
        Handicap::Unreachable => (
            &UNREACHABLE,
            "the voters get no answer from the node's forward port",
            "check forward-advertise and the firewall",
        ),
        Handicap::ReplicaStalled => (
            &REPLICA_STALLED,
            "this node's metadata replica does not advance",
            "check that the leader can reach cluster-advertise, and check the data directory's disk",
        ),
        Handicap::FlushFailing => (&FLUSH_FAILING, FLUSH_CAUSE, FLUSH_REMEDY),
    };
    if told.is_past {
        let why = format!("this node gets no channels for a while, because it lost some to this: {cause}");
        return Some(Sighting::new(&CHANNELS_WITHHELD, why));
    }
    let channels = if told.is_last_resort {
        "it keeps its channels, because no other node is better"
    } else {
        "other nodes get its channels"
    };
    Some(Sighting {
        is_last_resort: told.is_last_resort,
        ..Sighting::new(rule, format!("{cause}; {channels}; {remedy}"))
    })
}

fn lagging(behind: &Behind) -> Sighting {
    let Behind { node, lag, .. } = behind;
    let cause = match &behind.failure {
        Some(failure) => format!(
            "sending it a snapshot failed ({}); check its log and free disk space",
            failure.escape_debug()
        ),
        None if behind.is_outrun => {
            "the log outgrew the space that the leader keeps for it; free disk space on \
                                     the leader, speed up the member's network or disk, or reduce the load"
                .to_owned()
        }
        None if behind.gets_snapshot => "it is still receiving a snapshot".to_owned(),
        None => "check its log, network and disk".to_owned(),
    };
    let why = format!("node {node} is {lag} Raft log entries behind: {cause}");
    Sighting::new(&MEMBER_BEHIND, why).of(node.0)
}

fn unserved(channels: &[ChannelRecord]) -> Option<Sighting> {
    let unserved = channels.iter().filter(|channel| channel.is_unserved());
    let numbers: Vec<_> = unserved.map(|channel| channel.channel.to_string()).collect();
    let which = match numbers.len() {
        0 => return None,
        1 => format!("channel {} is", numbers[0]),
        2..=NAMED_MAX => format!("channels {} are", numbers.join(", ")),
        many => format!("{many} channels are"),
    };
    let why = format!("{which} not served by any node; appends to the affected streams fail");
    Some(Sighting::new(&CHANNEL_UNSERVED, why))
}
