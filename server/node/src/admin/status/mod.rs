//! The status of a cluster, as its nodes report it.
//!
//! The protobuf messages are the only model, and this module interprets them. The text and JSON of `millrace cluster`
//! and the console's `/v1/cell` are rendered directly from them.

mod verdict;

use std::collections::BTreeMap;

pub use self::verdict::{Verdict, too_few_without};
use super::pb::{self, State};

pub struct ClusterStatus {
    /// By the address of the node.
    answers: BTreeMap<String, pb::DescribeResponse>,
    /// Why the nodes at other addresses did not answer.
    silent: BTreeMap<String, String>,
    /// A key of `answers`.
    best: String,
}

impl ClusterStatus {
    /// `None` without any answer.
    pub(super) fn new(
        answers: BTreeMap<String, pb::DescribeResponse>,
        silent: BTreeMap<String, String>,
    ) -> Option<Self> {
        let rank = |it: &pb::DescribeResponse| (it.leads, it.leader.is_some(), it.term, it.applied_index);
        let best = answers.iter().max_by_key(|(_, answer)| rank(answer))?.0.clone();
        Some(Self {
            answers,
            silent,
            best,
        })
    }

    /// The status according to a single node.
    pub fn reported_by(address: &str, answer: pb::DescribeResponse) -> Self {
        Self {
            answers: [(address.to_owned(), answer)].into(),
            silent: BTreeMap::new(),
            best: address.to_owned(),
        }
    }

    /// The answer of the leader, or else of the most up-to-date node.
    pub fn best(&self) -> &pb::DescribeResponse {
        &self.answers[&self.best]
    }

    /// The address that [`Self::best`] came from.
    pub fn address(&self) -> &str {
        &self.best
    }

    /// Whether the leader has answered.
    pub fn has_leader(&self) -> bool {
        self.best().leads
    }

    pub fn has_answered(&self, node: u64) -> bool {
        self.answers.values().any(|answer| answer.node == node)
    }

    /// Also finds a removed node.
    pub fn node(&self, node: u64) -> Option<&pb::Node> {
        self.best().nodes.iter().find(|known| known.node == node)
    }

    pub fn members(&self) -> impl Iterator<Item = &pb::Node> {
        self.best().nodes.iter().filter(|node| node.member)
    }
}

impl pb::Node {
    /// Frontends and workers may leave at any time.
    pub fn is_transient(&self) -> bool {
        self.frontend || self.worker
    }

    /// A removed node is listed only while it owns channels.
    pub fn is_listed(&self) -> bool {
        self.member || self.channels > 0
    }

    /// Whether the leader misses its heartbeats or its Raft responses.
    pub fn is_unreachable(&self) -> bool {
        matches!(self.state(), State::Silent | State::Expired) || self.answers == Some(false)
    }

    /// `None` for a removed node.
    pub fn role(&self) -> Option<&'static str> {
        self.member.then_some(match self {
            Self { voter: true, .. } => "voter",
            Self { frontend: true, .. } => "frontend",
            Self { worker: true, .. } => "worker",
            _ => "learner",
        })
    }

    pub fn state_name(&self) -> &'static str {
        match self.state() {
            State::Unknown => "unknown",
            State::Alive => "alive",
            State::Silent => "silent",
            State::Expired => "expired",
            State::Draining => "draining",
            State::Joining => "joining",
            State::Removed => "removed",
        }
    }
}
