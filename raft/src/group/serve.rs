//! The answers of this member to the others.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use millrace_api::id::{Incarnation, NodeId};
use millrace_metadata::codec::DecodeError;
use millrace_metadata::refused::Refused;
use tokio::time::Instant;

use super::Meta;
use crate::change::Change;
use crate::codec::forward;
use crate::error::MetaError;
use crate::identity::{Caller, Fenced, Introduction, Known};
use crate::network::{self, Call, IncomingSnapshot, LeaderWatch};
use crate::outcome::Undone;

impl Meta {
    /// Answers a request of another member, as the transport delivered it. Runs on any runtime; cancel safe.
    ///
    /// # Errors
    ///
    /// [`MetaError::Invalid`] if the bytes are no request.
    pub async fn serve(&self, call: Call, request: &[u8]) -> Result<Vec<u8>, MetaError> {
        let request = &*self.known_of(call, request);
        match call {
            Call::Append | Call::Vote | Call::PreVote | Call::TransferLeader => {
                let consensus = self.consensus()?;
                network::serve_raft(
                    consensus.core.raft(),
                    &self.shared.machine,
                    &consensus.followed,
                    self,
                    call,
                    request,
                )
                .await
            }
            Call::Propose => {
                let (commands, budget) = forward::decode_propose(request).map_err(bad)?;
                let deadline = Instant::now() + budget.min(self.shared.timing.propose_timeout);
                let all = commands
                    .into_iter()
                    .map(|command| self.submit(command, deadline, true));
                let answers = futures::future::join_all(all).await;
                Ok(forward::encode_answers(&answers))
            }
            Call::ReadIndex => {
                let budget = forward::decode_read_index(request).map_err(bad)?;
                let budget = budget.min(self.shared.timing.propose_timeout);
                let index = tokio::time::timeout(budget, self.read_index(true)).await;
                let index = index.unwrap_or_else(|_| Err(Undone::retry("timed out confirming leadership")));
                Ok(forward::encode_index(&index))
            }
            Call::Change => {
                let (change, budget) = forward::decode_change(request).map_err(bad)?;
                let deadline = Instant::now() + budget.min(self.shared.timing.propose_timeout);
                let leadership = *self.leadership().borrow();
                let changed = if leadership.leads {
                    self.change_here(&change, deadline).await
                } else {
                    Err(Undone::NotLeading(leadership.leader.map(|node| node.0)))
                };
                Ok(forward::encode_changed(&changed))
            }
            Call::Identify => Ok(forward::encode_introduction(&self.introduction())),
        }
    }

    /// What this member's program finds in a request.
    fn known_of<'a>(&self, call: Call, request: &'a [u8]) -> Cow<'a, [u8]> {
        let message = match call {
            Call::Append => "AppendRequest",
            Call::Propose => "ProposeRequest",
            Call::Change => "ChangeRequest",
            Call::Vote | Call::PreVote | Call::TransferLeader | Call::ReadIndex | Call::Identify => {
                return request.into();
            }
        };
        match &self.shared.knowledge {
            Some(knowledge) => knowledge.request(message, request).into(),
            None => request.into(),
        }
    }

    /// Like [`Meta::serve`], for a caller that has said who it is.
    ///
    /// # Errors
    ///
    /// [`MetaError::Refused`] for a caller that [`Meta::admit`] refuses.
    pub async fn serve_caller(
        &self,
        caller: &Caller,
        call: Call,
        request: &[u8],
    ) -> Result<Vec<u8>, MetaError> {
        self.admit(caller, call)?;
        if call == Call::Change
            && let (Change::SetSelf { node, .. }, _) = forward::decode_change(request).map_err(bad)?
            && node != caller.node
        {
            return Err(refused(format!(
                "node {} cannot change the membership entry of node {node}",
                caller.node
            )));
        }
        self.serve(call, request).await
    }

    /// Whether a caller may ask for this.
    ///
    /// - A member whose directory was replaced is refused: it lost the entries that it promised to keep.
    /// - So is a node that a forced recovery has removed.
    /// - Only members may propose, read and change the membership.
    /// - The consensus itself also admits senders that this member does not know, because this member may be behind.
    ///   But a fresh member listens only to callers that name its directory. Others mean an earlier directory of the
    ///   node.
    pub fn admit(&self, caller: &Caller, call: Call) -> Result<(), MetaError> {
        if call == Call::Identify {
            return Ok(());
        }
        let members = self.members();
        let known = members.iter().find(|member| member.node == caller.node);
        if let Some(known) = known
            && known
                .directory
                .is_some_and(|directory| directory != caller.directory)
        {
            return Err(refused(format!(
                "node {} is a member with a different data directory: its disk was replaced",
                caller.node
            )));
        }
        match call {
            Call::Propose | Call::ReadIndex | Call::Change if known.is_none() => Err(refused(format!(
                "node {} is not a member of this cluster",
                caller.node
            ))),
            Call::Append | Call::Vote | Call::PreVote | Call::TransferLeader
                if known.is_none() && self.has_fenced(caller.node) =>
            {
                Err(refused(Fenced(caller.node).to_string()))
            }
            Call::Append | Call::Vote | Call::PreVote | Call::TransferLeader
                if members.is_empty() && !caller.names_directory =>
            {
                Err(refused(
                    "this node has a new data directory, and the request is for an earlier incarnation of it"
                        .into(),
                ))
            }
            _ => Ok(()),
        }
    }

    /// Whether a forced recovery has removed the node.
    pub(super) fn has_fenced(&self, node: NodeId) -> bool {
        let record = self.state().node(node).ok().flatten();
        record.is_some_and(|record| record.incarnation == Incarnation::FENCED)
    }

    /// Who this member is.
    pub fn introduction(&self) -> Introduction {
        let members = self.members();
        Introduction {
            identity: self.shared.identity,
            initialized: !members.is_empty(),
            members,
            peers: self
                .consensus()
                .map_or(Vec::new(), |consensus| consensus.peers.clone()),
            known: self.known(),
            release: self.shared.release.clone(),
            incarnation: *self.shared.incarnation.lock(),
        }
    }

    /// What this member knows about the past of the others. If the state cannot be read it reports nothing; the error
    /// shows elsewhere.
    fn known(&self) -> Vec<Known> {
        let registered = self.state().nodes().unwrap_or_default();
        let members = self.members().into_iter().map(|member| member.node);
        let nodes: BTreeSet<NodeId> = registered
            .iter()
            .map(|record| record.node)
            .chain(members)
            .collect();
        let known = |node| Known {
            node,
            incarnation: registered
                .iter()
                .find(|record| record.node == node)
                .map(|record| record.incarnation),
            reached: self
                .raft()
                .ok()
                .and_then(|raft| super::metrics::reached(raft, node.0)),
        };
        nodes.into_iter().map(known).collect()
    }

    /// Begins to receive a snapshot from the leader.
    pub async fn receive_snapshot(&self, opening: &[u8]) -> Result<IncomingSnapshot, MetaError> {
        let shared = &*self.shared;
        let raft = self.raft()?.clone();
        let (machine, followed) = (shared.machine.clone(), self.consensus()?.followed.clone());
        network::receive_snapshot(raft, machine, followed, shared.blocking, opening).await
    }

    /// This member.
    pub fn node(&self) -> NodeId {
        self.shared.identity.node
    }
}

impl LeaderWatch for Meta {
    fn heard(&self, leader: NodeId) {
        self.shared.suspicions.heartbeat(leader, None);
    }

    fn trusts(&self, leader: NodeId, followed_ago: Duration) -> bool {
        leader != self.node()
            && followed_ago < self.shared.timing.election_timeout_max
            && !self.shared.suspicions.suspects(leader)
    }
}

fn bad(error: DecodeError) -> MetaError {
    MetaError::Invalid(error.to_string().into())
}

fn refused(why: String) -> MetaError {
    MetaError::Refused(Refused::Invalid(why))
}
