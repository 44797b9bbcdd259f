//! Requests of other members to this one.

use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::NodeId;
use millrace_metadata::codec::DecodeError;
use millrace_metadata::error::StoreError;
use millrace_metadata::refused::Refused;
use millrace_metadata::version::TooNew;
use openraft::raft::{AppendError, VoteRequest};

use super::{Call, Followed};
use crate::codec::rpc::{self, Appended};
use crate::error::MetaError;
use crate::store::blocking::Blocking;
use crate::store::machine::Raft;
use crate::store::machine::{Machine, offer};
use crate::store::snapshot::Receiver;
use crate::types::{TypeConfig, Vote};

/// This member's failure detection.
pub trait LeaderWatch: Sync {
    fn heard(&self, leader: NodeId);
    /// Whether this member is against replacing the leader whose last request came so long ago.
    fn trusts(&self, leader: NodeId, followed_ago: Duration) -> bool;
}

/// Answers a request of the consensus itself. Bytes that are no request are refused, and change nothing.
pub async fn serve_raft(
    raft: &Raft,
    machine: &Machine,
    followed: &Followed,
    watch: &impl LeaderWatch,
    call: Call,
    request: &[u8],
) -> Result<Vec<u8>, MetaError> {
    match call {
        Call::Append => {
            let request = rpc::decode_append(request, machine.knows());
            if let Err(DecodeError::TooNew(why)) = &request {
                machine.leave_behind(*why);
            }
            let request = request.map_err(bad)?;
            let (leader, last) = (request.vote.leader_id, rpc::last_log_id(&request));
            followed.follow(leader);
            watch.heard(NodeId(leader.node_id));
            let answer = match raft.append_entries(request).await.map_err(closed)? {
                Ok(matching) if matching == last => Appended::Success,
                Ok(matching) => Appended::Partial(matching),
                Err(AppendError::Conflict { log_id: _, hint: _ }) => Appended::Conflict,
                Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote),
            };
            // Who turns the leader away does not follow it, and may still answer others.
            let follows = !matches!(answer, Appended::HigherVote(_));
            let others_ago = follows.then(|| followed.others_ago(leader));
            Ok(rpc::encode_appended(&answer, others_ago))
        }
        Call::Vote => {
            followed.note_election();
            let answer = raft.vote(vote_request(raft, request).await?).await;
            Ok(rpc::encode_vote_response(&answer.map_err(closed)?))
        }
        Call::PreVote => {
            let request = vote_request(raft, request).await?;
            let mut answer = raft.pre_vote(request.clone()).await.map_err(closed)?;
            // openraft's own refusal is off if this member has suspected the leader earlier in the term.
            let leader = answer.vote.leader_id;
            let is_trusted = |ago| answer.vote.committed && watch.trusts(NodeId(leader.node_id), ago);
            answer.vote_granted &=
                !followed.ago(leader).is_some_and(is_trusted) || planted(Bug::OneVoterElects);
            // After a start, openraft honors the lease of its last leader, even against that leader's own pre-vote. A
            // restart of all nodes would take twice as long. The vote itself has this exception already.
            answer.vote_granted |= followed.is_fresh()
                && request.vote.leader_id.node_id == answer.vote.leader_id.node_id
                && request.vote > answer.vote
                && request.last_log_id >= answer.last_log_id;
            answer.vote_granted &= !followed.is_electing();
            Ok(rpc::encode_vote_response(&answer))
        }
        Call::TransferLeader => {
            let answer = raft
                .handle_transfer_leader(rpc::decode_transfer(request).map_err(bad)?)
                .await;
            Ok(rpc::encode_transferred(&answer.map_err(closed)?))
        }
        Call::Propose | Call::ReadIndex | Call::Change | Call::Identify => Err(MetaError::Invalid(
            format!("{call:?} is not a Raft consensus call").into(),
        )),
    }
}

/// A transfer overrides the lease of whichever leader this member follows. That is safe, because no read relies on
/// Raft's lease.
async fn vote_request(raft: &Raft, bytes: &[u8]) -> Result<VoteRequest<TypeConfig>, MetaError> {
    let candidacy = rpc::decode_vote_request(bytes).map_err(bad)?;
    let mut request = VoteRequest::new(candidacy.vote, candidacy.last_log_id);
    if candidacy.leadership_transfer {
        let followed = raft.with_raft_state(|state| *state.vote_ref()).await;
        request.leadership_transfer_from = Some(followed.map_err(closed)?);
    }
    Ok(request)
}

/// Begins to receive a snapshot.
pub async fn receive_snapshot(
    raft: Raft,
    machine: Arc<Machine>,
    followed: Followed,
    blocking: Blocking,
    opening: &[u8],
) -> Result<IncomingSnapshot, MetaError> {
    let (vote, manifest) = rpc::decode_opening(opening).map_err(bad)?;
    let receiver = blocking
        .run(move || machine.receive(&manifest))
        .await
        .map_err(taken_in)?;
    Ok(IncomingSnapshot {
        raft,
        followed,
        blocking,
        vote,
        receiver,
    })
}

/// A snapshot that is being received. Dropped before [`IncomingSnapshot::finish`], it leaves nothing behind.
pub struct IncomingSnapshot {
    raft: Raft,
    followed: Followed,
    blocking: Blocking,
    vote: Vote,
    receiver: Receiver,
}

impl IncomingSnapshot {
    /// Checks and writes the next piece. Pieces come in order. An error ends the transfer.
    pub async fn accept(self, piece: Vec<u8>) -> Result<Self, MetaError> {
        let Self {
            raft,
            followed,
            blocking,
            vote,
            mut receiver,
        } = self;
        let written = blocking.run(move || {
            receiver.accept(&piece)?;
            Ok(receiver)
        });
        let receiver = written.await.map_err(taken_in)?;
        Ok(Self {
            raft,
            followed,
            blocking,
            vote,
            receiver,
        })
    }

    /// Installs the snapshot, and returns the answer for the sender. The state is then that of the snapshot, or a newer
    /// one.
    pub async fn finish(self) -> Result<Vec<u8>, MetaError> {
        let Self {
            raft,
            followed,
            blocking,
            vote,
            receiver,
        } = self;
        let offered = blocking
            .run(move || offer(receiver.finish()?))
            .await
            .map_err(taken_in)?;
        followed.follow(vote.leader_id);
        let installed = raft.install_full_snapshot(vote, offered).await;
        Ok(rpc::encode_installed(&installed.map_err(closed)?))
    }
}

fn bad(error: DecodeError) -> MetaError {
    match error {
        DecodeError::TooNew(why) => too_new(why),
        error => MetaError::Invalid(error.to_string().into()),
    }
}

/// The sender hears that nothing was done, and does not try again at once.
fn too_new(why: TooNew) -> MetaError {
    Refused::Invalid(why.to_string()).into()
}

/// Wrong bytes are an error of the sender. A failing disk is an error of this member.
fn taken_in(error: StoreError) -> MetaError {
    match error {
        StoreError::Corrupt { .. } => MetaError::Invalid(error.to_string().into()),
        StoreError::TooNew { why, .. } => too_new(why),
        StoreError::Io { .. } => MetaError::Store(error),
    }
}

fn closed(error: impl std::fmt::Display) -> MetaError {
    MetaError::Closed(error.to_string().into())
}
