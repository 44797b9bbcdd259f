//! Changes of the membership. They add or remove one voter at a time. The leader carries them out; other members
//! forward them to it.
//!
//! Each change may be asked for again: what is done already stays as it is, and what a lost leader left half done is
//! finished.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::NodeId;
use millrace_metadata::id::DirectoryId;
use millrace_metadata::record::{MemberNode, is_transient};
use millrace_metadata::refused::Refused;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant as _, Membership};
use tokio::time::{Instant, timeout};

use super::Meta;
use super::router::{Leader, Router};
use crate::change::Change;
use crate::codec::forward;
use crate::error::MetaError;
use crate::identity::{Fenced, Introduction, Member};
use crate::network::{Call, Peer, TransportError};
use crate::outcome::Undone;
use crate::types::TypeConfig;

/// A learner that lacks more entries than this does not become a voter: a majority might have to wait for it.
pub const PROMOTE_LAG_MAX: u64 = 1_000;

/// Time between two attempts of a member to correct its address in the membership.
pub(super) const CORRECTION_PAUSE: Duration = Duration::from_secs(1);

/// Time for a node to answer who it is.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);

impl Meta {
    /// Adds a node as a learner: it follows the log and does not vote. The node must run with a fresh directory and
    /// wait to be added, because it is asked for its directory id first. Returns when the change is committed. The node
    /// may still lack most of the log then; [`Meta::lag`] on the leader says how much. A node id whose disk was lost is
    /// never used again.
    ///
    /// # Errors
    ///
    /// [`MetaError::Retry`] if there is no leader, the node does not answer, or another change is under way.
    /// [`MetaError::Refused`] if another node answers at the address, or one whose release does not know the version of
    /// the cluster. [`MetaError::Unknown`] if the leader was lost meanwhile.
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), MetaError> {
        self.change(Change::AddLearner {
            node,
            address: address.to_owned(),
        })
        .await
    }

    /// Makes these members the voters, one after the other: first it promotes, like [`Meta::promote`], then it makes
    /// the others learners. If it ends early, the same call goes on.
    pub async fn change_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MetaError> {
        self.change(Change::Voters(voters)).await
    }

    /// Makes a learner a voter. Returns when both steps of the change are committed.
    ///
    /// # Errors
    ///
    /// As [`Meta::add_learner`]; also [`MetaError::Retry`] while the learner does not answer the leader or lacks more
    /// than [`PROMOTE_LAG_MAX`] entries.
    pub async fn promote(&self, node: NodeId) -> Result<(), MetaError> {
        self.change(Change::Promote(node)).await
    }

    /// Removes a node from the group. A leader hands over first. The removed node may not hear of it: stop it, and
    /// never use its id again.
    ///
    /// # Errors
    ///
    /// As [`Meta::add_learner`]; also [`MetaError::Retry`] if too few of the remaining voters answer the leader, and
    /// [`MetaError::Refused`] for the last voter.
    pub async fn remove(&self, node: NodeId) -> Result<(), MetaError> {
        self.change(Change::Remove(node)).await
    }

    /// Makes a voter the leader. Returns when it leads.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), MetaError> {
        self.change(Change::TransferLeader(to)).await
    }

    /// Has the [successor](Meta::successor) lead. Does nothing on a member that does not lead, or if no other voter answers.
    pub async fn hand_over(&self) -> Result<(), MetaError> {
        if !matches!(self.router().map(Router::leader), Ok(Leader::Here)) {
            return Ok(());
        }
        match self.successor() {
            Some(next) => self.transfer_leader(next).await,
            None => Ok(()),
        }
    }

    /// Voters and learners of the newest membership that this node has seen.
    pub fn members(&self) -> Vec<Member> {
        let Ok(raft) = self.raft() else {
            return vec![Member {
                node: self.node(),
                address: String::new(),
                voter: true,
                directory: None,
            }];
        };
        let stored = raft.metrics().borrow_watched().membership_config.clone();
        members_of(stored.membership())
    }

    /// Number of entries that a node lacks. `None` if this node does not lead, or does not know.
    pub fn lag(&self, node: NodeId) -> Option<u64> {
        super::metrics::lag(self.raft().ok()?, node.0)
    }

    /// Has the leader make the change, and looks for a new leader until the time is up.
    pub(super) async fn change(&self, change: Change) -> Result<(), MetaError> {
        let deadline = Instant::now() + self.shared.timing.propose_timeout;
        loop {
            let undone = match self.router()?.leader() {
                Leader::Here => self.change_here(&change, deadline).await,
                Leader::At(leader) => self.ask_change(&leader, &change, deadline).await,
                Leader::Nobody => Err(Undone::NotLeading(None)),
                Leader::Stopped(why) => Err(Undone::closed(why)),
            };
            match undone {
                Err(Undone::NotLeading(_)) if Instant::now() < deadline => self.router()?.news().await,
                other => return other.map_err(MetaError::from),
            }
        }
    }

    pub(super) async fn ask_change(
        &self,
        to: &Peer,
        change: &Change,
        deadline: Instant,
    ) -> Result<(), Undone> {
        let budget = deadline.saturating_duration_since(Instant::now());
        let request = forward::encode_change(change, budget);
        match self.router()?.ask(to, Call::Change, request, budget).await {
            Ok(bytes) => match forward::decode_changed(&bytes) {
                Ok(changed) => changed.map_err(Undone::told_by_leader),
                Err(error) => Err(Undone::unknown(error)),
            },
            Err(TransportError::Unreachable(_) | TransportError::Rejected(_)) => {
                Err(Undone::NotLeading(None))
            }
            Err(TransportError::Failed(why)) => Err(Undone::unknown(why)),
        }
    }

    /// Makes the change here, if this node leads.
    pub(super) async fn change_here(&self, change: &Change, deadline: Instant) -> Result<(), Undone> {
        let made = async {
            self.finish_joint().await?;
            match change {
                Change::AddLearner { node, address } => self.add_here(*node, address).await,
                Change::Voters(voters) => self.voters_here(voters, deadline).await,
                Change::Promote(node) => self.promote_here(*node).await,
                Change::Remove(node) => self.remove_here(*node, deadline).await,
                Change::TransferLeader(to) => self.transfer_here(*to, deadline).await,
                Change::SetSelf {
                    node,
                    address,
                    directory,
                } => self.set_here(*node, address, *directory, deadline).await,
            }
        };
        match tokio::time::timeout_at(deadline, made).await {
            Ok(made) => made,
            Err(_) => Err(Undone::unknown("the membership change timed out; retry")),
        }
    }

    /// Finishes a change that an earlier leader began.
    async fn finish_joint(&self) -> Result<(), Undone> {
        let metrics = self.raft()?.metrics().borrow_watched().clone();
        match metrics.membership_config.membership().get_joint_config().len() {
            0 | 1 => Ok(()),
            _ => {
                self.write(ChangeMembers::AddVoterIds(BTreeSet::new()), true)
                    .await
            }
        }
    }

    async fn write(&self, change: ChangeMembers<u64, MemberNode>, retain: bool) -> Result<(), Undone> {
        let changed = self.raft()?.change_membership(change, retain).await;
        changed.map(drop).map_err(not_changed)
    }

    async fn add_here(&self, node: NodeId, address: &str) -> Result<(), Undone> {
        let known = self.member(node);
        if let Some(known) = &known
            && known.address == address
        {
            return Ok(());
        }
        if self.has_fenced(node) {
            return Err(invalid(Fenced(node).to_string()));
        }
        let peer = Peer {
            node,
            address: address.to_owned(),
            directory: None,
        };
        let found = self.identify(&peer).await.map_err(Undone::retry)?;
        let own = self.shared.identity.cluster;
        if found.identity.cluster != own {
            return Err(invalid(format!(
                "the node at {address} belongs to another cluster"
            )));
        }
        if found.identity.node != node {
            let there = found.identity.node;
            return Err(invalid(format!(
                "the node at {address} is node {there}, not node {node}"
            )));
        }
        if let Some(known) = known {
            let (known, why) = (known.address, "to move a member, restart it with its new address");
            return Err(invalid(format!(
                "node {node} is already a member at {known}: {why}"
            )));
        }
        if found.initialized {
            let why = "its data directory already belongs to a cluster";
            return Err(invalid(format!("the node at {address} is not a new node: {why}")));
        }
        if let Err(why) = self.version()?.known_up_to(found.release.version_max) {
            return Err(invalid(format!(
                "the node at {address} runs a release that is too old: {why}"
            )));
        }
        let member = MemberNode {
            address: address.to_owned(),
            directory: found.identity.directory,
        };
        let added = self.raft()?.add_learner(node.0, member, false).await;
        added.map(drop).map_err(not_changed)
    }

    async fn voters_here(&self, voters: &BTreeSet<NodeId>, deadline: Instant) -> Result<(), Undone> {
        for node in voters {
            self.promote_here(*node).await?;
        }
        let own = self.shared.identity.node;
        let mut leaving: Vec<NodeId> = self
            .members()
            .into_iter()
            .filter(|member| member.voter && !voters.contains(&member.node))
            .map(|member| member.node)
            .collect();
        // This node comes last: the next leader goes on.
        leaving.sort_by_key(|node| *node == own);
        for node in leaving {
            self.demote_here(node, deadline).await?;
        }
        Ok(())
    }

    async fn promote_here(&self, node: NodeId) -> Result<(), Undone> {
        match self.member(node) {
            Some(member) if member.voter => return Ok(()),
            Some(_) => {}
            None => return Err(invalid(format!("node {node} is not a member: add it first"))),
        }
        let record = self
            .state()
            .node(node)
            .map_err(MetaError::from)
            .map_err(Undone::Error)?;
        if is_transient(node, record.as_ref()) && !planted(Bug::WorkerVotes) {
            return Err(invalid(format!(
                "node {node} is a frontend or worker and cannot be a voter, because it may leave at any time"
            )));
        }
        match self.lag(node) {
            Some(lag) if lag > PROMOTE_LAG_MAX => {
                return Err(Undone::retry(format_args!(
                    "node {node} is {lag} log entries behind"
                )));
            }
            Some(_) if self.answers(node) => {}
            _ => {
                return Err(Undone::retry(format_args!(
                    "node {node} is not responding to the leader"
                )));
            }
        }
        self.write(ChangeMembers::AddVoterIds(BTreeSet::from([node.0])), true)
            .await
    }

    async fn remove_here(&self, node: NodeId, deadline: Instant) -> Result<(), Undone> {
        match self.member(node) {
            None => return Ok(()),
            Some(member) if member.voter => self.demote_here(node, deadline).await?,
            Some(_) => {}
        }
        self.write(ChangeMembers::RemoveNodes(BTreeSet::from([node.0])), false)
            .await
    }

    /// Makes a voter a learner.
    async fn demote_here(&self, node: NodeId, deadline: Instant) -> Result<(), Undone> {
        let own = self.shared.identity.node;
        let voters = self.members().into_iter().filter(|member| member.voter);
        let left: Vec<NodeId> = voters
            .map(|member| member.node)
            .filter(|id| *id != node)
            .collect();
        if left.is_empty() {
            return Err(invalid(format!("node {node} is the last voter")));
        }
        self.majority_answers_now(node, &left).await?;
        if node == own {
            let Some(next) = self.successor() else {
                return Err(Undone::retry("no other voter is responding"));
            };
            self.transfer_here(next, deadline).await?;
            // The new leader goes on with the change.
            return Err(Undone::NotLeading(Some(next.0)));
        }
        self.write(ChangeMembers::RemoveVoters(BTreeSet::from([node.0])), true)
            .await
    }

    /// Waits until a majority of `left` has answered since the call. The last step of the change needs that majority:
    /// with a member among them that died a moment ago, the change would begin and never end.
    async fn majority_answers_now(&self, without: NodeId, left: &[NodeId]) -> Result<(), Undone> {
        let own = self.shared.identity.node;
        let asked = Instant::now();
        let patience = self.shared.timing.election_timeout_max * 2;
        loop {
            let elapsed = asked.elapsed();
            let answered = |id: &NodeId| *id == own || self.heard(*id).is_some_and(|ago| ago < elapsed);
            let answering = left.iter().filter(|id| answered(id)).count();
            if answering > left.len() / 2 {
                return Ok(());
            }
            if elapsed > patience {
                return Err(Undone::retry(format_args!(
                    "no quorum without node {without}: only {answering} of {} remaining voters are responding",
                    left.len()
                )));
            }
            tokio::time::sleep(self.shared.timing.heartbeat_interval / 4).await;
        }
    }

    async fn transfer_here(&self, to: NodeId, deadline: Instant) -> Result<(), Undone> {
        let own = self.shared.identity.node;
        match self.member(to) {
            Some(member) if member.voter => {}
            _ => return Err(invalid(format!("node {to} is not a voter"))),
        }
        if to == own {
            return Ok(());
        }
        if !self.answers(to) {
            return Err(Undone::retry(format_args!(
                "node {to} is not responding to the leader"
            )));
        }
        let raft = self.raft()?;
        raft.trigger()
            .transfer_leader(to.0)
            .await
            .map_err(Undone::closed)?;
        let mut seen = self.leadership();
        let deadline = deadline.min(Instant::now() + self.shared.timing.election_timeout_max * 2);
        let leads = seen.wait_for(|seen| seen.leader == Some(to));
        match tokio::time::timeout_at(deadline, leads).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Undone::closed("it was shut down")),
            Err(_) => Err(Undone::retry(format_args!(
                "node {to} did not take over leadership"
            ))),
        }
    }

    async fn set_here(
        &self,
        node: NodeId,
        address: &str,
        directory: Option<DirectoryId>,
        deadline: Instant,
    ) -> Result<(), Undone> {
        let Some(known) = self.member(node) else {
            return Err(invalid(format!("node {node} is not a member")));
        };
        if known.directory.is_some() && known.directory != directory {
            return Err(invalid(format!(
                "node {node} is a member with a different data directory"
            )));
        }
        let member = MemberNode {
            address: address.to_owned(),
            directory,
        };
        if (known.address.as_str(), known.directory) == (address, directory) {
            return Ok(());
        }
        if known.address != address && !planted(Bug::WrongAddressKept) {
            self.check_address(node, address, deadline).await?;
        }
        self.write(ChangeMembers::SetNodes([(node.0, member)].into()), true)
            .await
    }

    /// A new address takes effect before it is committed. With wrong ones for a majority, no correction could be.
    async fn check_address(&self, node: NodeId, address: &str, deadline: Instant) -> Result<(), Undone> {
        let peer = Peer {
            node,
            address: address.to_owned(),
            directory: None,
        };
        let why = match self.identify(&peer).await {
            Ok(found) if found.identity.node == node => return Ok(()),
            Ok(found) => format!("node {} answers at {address}", found.identity.node),
            Err(why) => why,
        };
        if node == self.node() {
            // A node may be unable to reach its own address, so another leader decides.
            if self.members().iter().all(|it| !it.voter || it.node == node) {
                return Ok(());
            }
            if let Some(next) = self.successor() {
                self.transfer_here(next, deadline).await?;
            }
        }
        Err(Undone::retry(format_args!(
            "the leader does not reach the new address; check cluster-advertise ({why})"
        )))
    }

    fn member(&self, node: NodeId) -> Option<Member> {
        self.members().into_iter().find(|member| member.node == node)
    }

    /// Says how fit each voter is to lead. Higher is better, and one that is missing has 0.
    pub fn rank_successors(&self, ranks: BTreeMap<NodeId, u8>) {
        *self.shared.successor_ranks.lock() = ranks;
    }

    /// The voter that should lead after this member: of the others that answer, the one with the highest rank, and then
    /// the one that lacks the fewest entries. `None` if nobody answers, and on a member that does not lead.
    pub fn successor(&self) -> Option<NodeId> {
        let ranks = self.shared.successor_ranks.lock().clone();
        let rank = |node: &NodeId| Reverse(ranks.get(node).copied().unwrap_or(0));
        let own = self.shared.identity.node;
        let voters = self.members().into_iter().filter(|member| member.voter);
        let others = voters.map(|member| member.node).filter(|node| *node != own);
        others
            .filter(|node| self.answers(*node))
            .min_by_key(|node| (rank(node), self.lag(*node).unwrap_or(u64::MAX), *node))
    }

    /// Whether a member has answered this leader lately. `false` on a member that does not lead, and for the leader
    /// itself.
    pub fn answers(&self, node: NodeId) -> bool {
        let is_reachable = self.consensus().is_ok_and(|it| it.contact.is_reachable(node.0));
        is_reachable
            && self
                .heard(node)
                .is_some_and(|ago| ago < self.shared.timing.silence_max())
    }

    /// How long ago a member last answered this leader.
    fn heard(&self, node: NodeId) -> Option<Duration> {
        let metrics = self.raft().ok()?.metrics().borrow_watched().clone();
        let heard = metrics.heartbeat.as_ref().and_then(|heard| *heard.get(&node.0)?);
        heard.map(|at| at.elapsed())
    }

    /// Asks a node who it is.
    pub(super) async fn identify(&self, peer: &Peer) -> Result<Introduction, String> {
        let transport = &self.router().map_err(|error| error.to_string())?.transport;
        let answer = transport
            .call(peer, Call::Identify, Vec::new(), IDENTIFY_TIMEOUT)
            .await;
        let bytes = answer.map_err(|error| format!("node {} at {}: {error}", peer.node, peer.address))?;
        forward::decode_introduction(&bytes)
            .map_err(|error| format!("node {} at {}: {error}", peer.node, peer.address))
    }

    /// Corrects the address and the directory id of this member in the membership. `true` once nothing is left to
    /// correct.
    ///
    /// The own replica is no proof. While the leader has a wrong address, this member gets no entries, not even the one
    /// with that address. `logged` is the outcome of the last attempt, which is not logged again.
    pub(super) async fn correct_self(&self, address: &str, logged: &mut Option<Result<(), String>>) -> bool {
        let own = self.shared.identity;
        let Some(known) = self.member(own.node) else {
            return false;
        };
        let address = if address.is_empty() {
            &known.address
        } else {
            address
        };
        let directory = own.directory.or(known.directory);
        let is_recorded = || {
            self.member(own.node)
                .is_some_and(|it| (it.address.as_str(), it.directory) == (address, directory))
        };
        let was_recorded = is_recorded();
        if was_recorded {
            let is_current = match self.router().map(Router::leader) {
                Ok(Leader::At(_)) => matches!(timeout(IDENTIFY_TIMEOUT, self.linearize()).await, Ok(Ok(_))),
                Ok(Leader::Nobody) => self.members().len() == 1,
                Ok(Leader::Here | Leader::Stopped(_)) | Err(_) => true,
            };
            if is_current || planted(Bug::WrongAddressKept) {
                return is_recorded();
            }
        }
        let change = Change::SetSelf {
            node: own.node,
            address: address.to_owned(),
            directory,
        };
        let outcome = match self.set_self(change).await {
            Err(MetaError::Closed(_)) => return true,
            outcome => outcome.map_err(|error| error.to_string()),
        };
        // If it was recorded, most likely there is only no leader yet.
        if !was_recorded && logged.replace(outcome.clone()).as_ref() != Some(&outcome) {
            if let Err(error) = outcome {
                tracing::warn!(
                    error,
                    "failed to update this node's address in the cluster membership; will retry"
                );
            } else {
                tracing::info!(node = %own.node, "updated this node's address in the cluster membership");
            }
        }
        false
    }

    /// Asks every member, because a node whose address is wrong does not hear who leads.
    async fn set_self(&self, change: Change) -> Result<(), MetaError> {
        let router = self.router()?;
        match router.leader() {
            Leader::Here => return self.change(change).await,
            Leader::Stopped(why) => return Err(Undone::closed(why).into()),
            Leader::At(_) | Leader::Nobody => {}
        }
        let mut failed = MetaError::Retry("no leader was found".into());
        for peer in router.others() {
            match self
                .ask_change(&peer, &change, Instant::now() + 2 * IDENTIFY_TIMEOUT)
                .await
            {
                Ok(()) => return Ok(()),
                Err(Undone::NotLeading(_)) => {}
                Err(undone) => failed = MetaError::Retry(MetaError::from(undone).to_string().into()),
            }
        }
        Err(failed)
    }
}

pub(super) fn members_of(membership: &Membership<u64, MemberNode>) -> Vec<Member> {
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let member = |(id, node): (&u64, &MemberNode)| Member {
        node: NodeId(*id),
        address: node.address.clone(),
        voter: voters.contains(id),
        directory: node.directory,
    };
    membership.nodes().map(member).collect()
}

fn invalid(why: String) -> Undone {
    Undone::Error(MetaError::Refused(Refused::Invalid(why)))
}

fn not_changed(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Undone {
    match error {
        RaftError::Fatal(fatal) => Undone::closed(fatal),
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            Undone::NotLeading(forward.leader_id)
        }
        RaftError::APIError(error @ ClientWriteError::LogEntryDiscarded(_)) => Undone::unknown(error),
        RaftError::APIError(error) => Undone::retry(error),
    }
}
