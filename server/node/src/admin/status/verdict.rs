//! What the answers of the nodes mean for the cluster as a whole.

use std::collections::BTreeMap;

use super::ClusterStatus;
use crate::admin::pb::{self, State};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Healthy {
        /// What an operator has caused, and what should not last.
        remarks: Vec<String>,
    },
    /// There is a leader, and something is not as it should be.
    Degraded(Vec<String>),
    /// There is no leader, or it cannot be reached from here.
    NoLeader(String),
}

impl Verdict {
    pub fn name(&self) -> &'static str {
        match self {
            Verdict::Healthy { .. } => "healthy",
            Verdict::Degraded(_) => "degraded",
            Verdict::NoLeader(_) => "no leader",
        }
    }

    pub fn reasons(&self) -> Vec<String> {
        match self {
            Verdict::Healthy { remarks } => remarks.clone(),
            Verdict::Degraded(reasons) => reasons.clone(),
            Verdict::NoLeader(reason) => vec![reason.clone()],
        }
    }

    pub fn is_healthy(&self) -> bool {
        matches!(self, Verdict::Healthy { .. })
    }
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())?;
        let reasons = self.reasons();
        if reasons.is_empty() {
            Ok(())
        } else {
            write!(f, ": {}", reasons.join("; "))
        }
    }
}

impl ClusterStatus {
    pub fn verdict(&self) -> Verdict {
        if self.has_leader() {
            led(self.best())
        } else {
            Verdict::NoLeader(leaderless(self))
        }
    }
}

/// The verdict according to the leader.
fn led(leader: &pb::DescribeResponse) -> Verdict {
    let mut reasons = Vec::new();
    let mut remarks = Vec::new();
    // A worker may come and go, as long as no channel waits for it.
    let counts = |node: &&pb::Node| !node.frontend && (!node.worker || node.channels > 0);
    for node in leader.nodes.iter().filter(counts) {
        let number = node.node;
        match node.state() {
            State::Silent => reasons.push(format!("node {number} is not sending heartbeats")),
            State::Expired => reasons.push(format!("node {number} has expired{}", why_expired(node))),
            State::Joining => reasons.push(format!("node {number} has not registered yet")),
            State::Removed if node.channels > 0 => {
                reasons.push(format!("node {number} was removed and still owns channels"));
            }
            _ if node.answers == Some(false) => {
                reasons.push(format!("node {number} is unreachable from the leader"));
            }
            // It may have gone with the former leader.
            State::Unknown => reasons.push(format!("the leader has no heartbeat from node {number} yet")),
            State::Draining => remarks.push(format!("node {number} is drained")),
            State::Alive | State::Removed => {}
        }
    }
    reasons.extend(last_undrained(&leader.nodes));
    let (degrading, others) = said_by_nodes(&leader.nodes);
    reasons.extend(degrading);
    remarks.extend(others);
    // Reads go on without any of the caches.
    for cache in &leader.caches {
        let said = cache.conditions.iter();
        remarks.extend(said.map(|condition| format!("cache at {}: {}", cache.address, condition.why)));
    }
    if !leader.serving {
        reasons.push(format!("the leader, node {}, is still starting", leader.node));
    }
    let all = leader.channels;
    if all == 0 {
        reasons.push("there are no channels yet".into());
    }
    let free = all.saturating_sub(leader.channels_owned);
    let recovering = leader.channels_owned.saturating_sub(leader.channels_active);
    for (count, one, several) in [
        (free, "has no owner", "have no owner"),
        (recovering, "is being recovered", "are being recovered"),
    ] {
        match count {
            0 => {}
            1 => reasons.push(format!("1 of {all} channels {one}")),
            count => reasons.push(format!("{count} of {all} channels {several}")),
        }
    }
    if reasons.is_empty() {
        Verdict::Healthy { remarks }
    } else {
        Verdict::Degraded(reasons)
    }
}

fn why_expired(node: &pb::Node) -> String {
    match node.answers {
        Some(true) => ", but its process runs, and its log says what it waits for".to_owned(),
        Some(false) => format!(
            " and does not answer at its cluster address {}",
            node.cluster_address
        ),
        None => String::new(),
    }
}

/// A drained node takes no channels, not even while the last other one restarts. Workers may leave, so they do not count.
fn last_undrained(nodes: &[pb::Node]) -> Option<String> {
    let members = nodes.iter().filter(|node| node.member && !node.is_transient());
    let (drained, others): (Vec<&pb::Node>, Vec<_>) =
        members.partition(|node| node.state() == State::Draining);
    let resume = format!("run `millrace cluster resume {}`", drained.first()?.node);
    match others[..] {
        [] => Some(format!("all nodes are drained; {resume}")),
        [last] => Some(format!(
            "a restart of node {} would leave only drained nodes; {resume}",
            last.node
        )),
        _ => None,
    }
}

/// What the nodes themselves say is not as it should be: what degrades the cluster, and the rest. What several of them
/// say is there once.
fn said_by_nodes(nodes: &[pb::Node]) -> (Vec<String>, Vec<String>) {
    let mut said: BTreeMap<(&str, bool), Vec<u64>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.member) {
        for condition in &node.conditions {
            // A cluster does without any of its frontends and workers.
            let degrades = condition.degrades && !node.is_transient();
            let by = said.entry((&condition.why, degrades)).or_default();
            if !by.contains(&node.node) {
                by.push(node.node);
            }
        }
    }
    let (degrading, others): (Vec<_>, Vec<_>) = said.into_iter().partition(|((_, degrades), _)| *degrades);
    let text = |((why, _), by): ((&str, bool), Vec<u64>)| {
        let numbers: Vec<String> = by.iter().map(u64::to_string).collect();
        let nodes = if by.len() == 1 { "node" } else { "nodes" };
        format!("{nodes} {}: {why}", numbers.join(", "))
    };
    (
        degrading.into_iter().map(text).collect(),
        others.into_iter().map(text).collect(),
    )
}

/// Why there is no leader, as far as the nodes that answered know.
fn leaderless(status: &ClusterStatus) -> String {
    let best = status.best();
    let voters: Vec<&pb::Node> = best.nodes.iter().filter(|node| node.voter).collect();
    let answering = voters
        .iter()
        .filter(|voter| status.has_answered(voter.node))
        .count();
    let quorum = voters.len() / 2 + 1;
    let counted = format!(
        "{answering} of {} voters {} reachable, quorum requires {quorum}",
        voters.len(),
        if answering == 1 { "is" } else { "are" },
    );
    let why_silent = |node: &pb::Node| {
        let why = status.silent.get(&node.cluster_address);
        why.map_or("no response", String::as_str)
    };
    // A node that still serves under its leader shows that the majority may only be unreachable from here.
    let is_led = best.serving && best.remark.is_empty();
    if let Some(leader) = best
        .leader
        .filter(|leader| !status.has_answered(*leader) && (is_led || answering >= quorum))
    {
        let why = status.node(leader).map_or("no response", why_silent);
        return format!(
            "node {} reports that node {leader} is the leader, but it is unreachable from here: {why}; \
             {counted}",
            best.node
        );
    }
    let remarks = status.answers.values().filter(|answer| !answer.remark.is_empty());
    let mut remarks: Vec<String> = remarks
        .map(|answer| format!("node {}: {}", answer.node, answer.remark))
        .collect();
    remarks.sort();
    if voters.is_empty() {
        return with_remarks(
            format!("node {} has not joined a cluster yet", best.node),
            &remarks,
        );
    }
    if answering >= quorum {
        let text = "a quorum of voters is reachable from here: an election is in progress, or they cannot \
                    reach each other";
        return with_remarks(text.to_owned(), &remarks);
    }
    let silent = voters.iter().filter(|voter| !status.has_answered(voter.node));
    remarks.extend(silent.map(|voter| format!("node {}: {}", voter.node, why_silent(voter))));
    with_remarks(format!("the majority is down or cut off: {counted}"), &remarks)
        + ". Start the missing voters or restore the network; only if their disks are lost for good, see \
           `millrace recover --help`"
}

fn with_remarks(text: String, remarks: &[String]) -> String {
    if remarks.is_empty() {
        text
    } else {
        format!("{text} ({})", remarks.join("; "))
    }
}

/// Why a node must not be removed, according to the leader; `None` if it may.
pub fn too_few_without(nodes: &[pb::Node], node: u64) -> Option<String> {
    let left: Vec<&pb::Node> = nodes
        .iter()
        .filter(|other| other.voter && other.node != node)
        .collect();
    let answering = left
        .iter()
        .filter(|other| other.answers == Some(true) && !other.is_unreachable())
        .count();
    if left.is_empty() {
        return Some(format!(
            "node {node} is the last voter: add another node and promote it first"
        ));
    }
    (answering <= left.len() / 2).then(|| {
        format!(
            "without node {node}, only {answering} of the {} remaining voters would be reachable, which is \
             not a quorum; restore a voter first, or add a node and promote it",
            left.len()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node: u64, state: State) -> pb::Node {
        pb::Node {
            node,
            member: true,
            voter: true,
            state: state.into(),
            cluster_address: format!("host-{node}:9080"),
            answers: Some(true),
            ..pb::Node::default()
        }
    }

    fn leader(nodes: Vec<pb::Node>) -> pb::DescribeResponse {
        pb::DescribeResponse {
            node: 1,
            leader: Some(1),
            leads: true,
            serving: true,
            channels: 3,
            channels_owned: 3,
            channels_active: 3,
            nodes,
            ..pb::DescribeResponse::default()
        }
    }

    fn three() -> Vec<pb::Node> {
        (1..=3).map(|number| node(number, State::Alive)).collect()
    }

    #[test]
    fn all_well_is_healthy_and_what_is_wanted_is_a_remark() {
        assert_eq!(led(&leader(three())).to_string(), "healthy");
        let mut drained = three();
        drained[1] = node(2, State::Draining);
        assert_eq!(led(&leader(drained)).to_string(), "healthy: node 2 is drained");
    }

    #[test]
    fn it_fails_if_a_restart_would_leave_only_drained_nodes() {
        let mut nodes = vec![
            node(1, State::Alive),
            node(2, State::Draining),
            node(3, State::Draining),
        ];
        nodes.push(pb::Node {
            worker: true,
            ..node(4, State::Alive)
        });
        assert_eq!(
            led(&leader(nodes)).to_string(),
            "degraded: a restart of node 1 would leave only drained nodes; run `millrace cluster resume 2`"
        );
    }

    #[test]
    fn whatever_is_wrong_is_named() {
        let mut nodes = three();
        nodes[1] = node(2, State::Expired);
        nodes[1].answers = Some(false);
        nodes[2].answers = Some(false);
        nodes.push(node(4, State::Joining));
        let answer = pb::DescribeResponse {
            channels_owned: 1,
            channels_active: 0,
            ..leader(nodes)
        };
        assert_eq!(
            led(&answer).to_string(),
            "degraded: node 2 has expired and does not answer at its cluster address host-2:9080; node 3 is unreachable from the leader; node 4 has not \
             registered yet; 2 of 3 channels have no owner; 1 of 3 channels is being recovered"
        );
    }

    #[test]
    fn a_new_leader_vouches_for_nobody_whom_it_has_not_heard() {
        let mut nodes = three();
        nodes[2] = node(3, State::Unknown);
        assert_eq!(
            led(&leader(nodes)).to_string(),
            "degraded: the leader has no heartbeat from node 3 yet"
        );
    }

    #[test]
    fn what_nodes_say_of_themselves_counts_once() {
        let say = |node: &mut pb::Node, why: &str, degrades| {
            let why = why.to_owned();
            let name = String::new();
            node.conditions.push(pb::Condition { name, why, degrades });
        };
        let mut nodes = three();
        say(&mut nodes[2], "the clock is 5m ahead", false);
        assert_eq!(
            led(&leader(nodes.clone())).to_string(),
            "healthy: node 3: the clock is 5m ahead"
        );
        for node in &mut nodes[..2] {
            say(node, "zone 2 is blank", true);
        }
        assert_eq!(
            led(&leader(nodes)).to_string(),
            "degraded: nodes 1, 2: zone 2 is blank"
        );
        // It has told the leader that it drains, and then that it stops. Nobody should stop another one now.
        let mut stopping = three();
        stopping[1] = node(2, State::Draining);
        say(&mut stopping[1], "the node is stopping", true);
        assert!(!led(&leader(stopping)).is_healthy());
    }

    #[test]
    fn a_node_that_was_removed_counts_only_while_it_owns_something() {
        let mut nodes = three();
        nodes.push(node(9, State::Removed));
        nodes[3].answers = None;
        assert!(led(&leader(nodes.clone())).is_healthy());
        nodes[3].channels = 1;
        assert!(!led(&leader(nodes)).is_healthy());
    }

    #[test]
    fn without_a_leader_the_voters_that_answer_are_counted() {
        let follower = pb::DescribeResponse {
            leads: false,
            leader: None,
            ..leader(three())
        };
        let status = |answers: Vec<(&str, pb::DescribeResponse)>| {
            ClusterStatus::new(
                answers
                    .into_iter()
                    .map(|(address, answer)| (address.to_owned(), answer))
                    .collect(),
                [("host-1:9080".to_owned(), "connection refused".to_owned())].into(),
            )
            .unwrap()
        };
        let one = status(vec![(
            "host-3:9080",
            pb::DescribeResponse {
                node: 3,
                ..follower.clone()
            },
        )]);
        assert_eq!(
            one.verdict().to_string(),
            "no leader: the majority is down or cut off: 1 of 3 voters is reachable, quorum requires 2 \
             (node 1: connection refused; node 2: no response). Start the missing voters or restore the \
             network; only if their disks are lost for good, see `millrace recover --help`"
        );
        let led_by_the_dead = pb::DescribeResponse {
            node: 3,
            leader: Some(1),
            ..follower
        };
        let text = status(vec![("host-3:9080", led_by_the_dead.clone())])
            .verdict()
            .to_string();
        assert!(
            text.contains("node 1 is the leader") && text.contains("connection refused"),
            "{text}"
        );
        assert!(!text.contains("recover"), "it still has a lease: {text}");
        let unconfirmed = pb::DescribeResponse {
            node: 1,
            remark: "no quorum".into(),
            ..led_by_the_dead.clone()
        };
        let both = status(vec![
            ("other:9080", unconfirmed),
            ("host-3:9080", led_by_the_dead.clone()),
        ]);
        assert!(
            both.verdict().to_string().contains("node 1: no quorum"),
            "{}",
            both.verdict()
        );
        for (serving, remark) in [(true, "no leader grants it a lease"), (false, "")] {
            let survivor = pb::DescribeResponse {
                serving,
                remark: remark.into(),
                ..led_by_the_dead.clone()
            };
            let text = status(vec![("host-3:9080", survivor)]).verdict().to_string();
            assert!(text.contains("the majority is down"), "{text}");
        }
    }

    #[test]
    fn a_voter_goes_only_if_a_majority_of_the_others_answers() {
        let mut nodes = three();
        assert_eq!(too_few_without(&nodes, 1), None);
        nodes[1].answers = Some(false);
        assert!(too_few_without(&nodes, 3).unwrap().contains("1 of the 2"));
        assert_eq!(too_few_without(&nodes, 2), None, "the one that does not answer");
        nodes[1].answers = Some(true);
        nodes[1].state = State::Silent.into();
        assert!(
            too_few_without(&nodes, 3).is_some(),
            "it answered until a moment ago"
        );
        assert!(too_few_without(&nodes[..1], 1).unwrap().contains("last voter"));
    }
}
