//! Requests and answers of the consensus itself.

use std::time::Duration;

use millrace_metadata::codec::{DecodeError, Proto, from_proto, required, strictly};
use millrace_metadata::version::Version;
use millrace_metadata::{messages, oneof, tuples};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteResponse,
};
use prost::Message;

use super::encode;
use super::log::raises_to;
use crate::pb::{self, append_response};
use crate::types::{LogId, TypeConfig, Vote};

/// The answer to an append request. It does not repeat the positions that the request has.
#[derive(Debug)]
pub enum Appended {
    Success,
    /// Only the entries up to this one were accepted.
    Partial(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

/// A request for a vote or a pre-vote.
#[derive(Debug)]
pub struct Candidacy {
    pub vote: Vote,
    pub last_log_id: Option<LogId>,
    /// A leader has asked for this election.
    pub leadership_transfer: bool,
}

/// The last entry that a follower has once it accepts the whole request.
pub fn last_log_id(request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    request.entries.last().map(|it| it.log_id).or(request.prev_log_id)
}

messages! {
    AppendEntriesRequest<TypeConfig> = pb::AppendRequest {
        prev_log_id as previous, entries, leader_commit as committed,
    } require vote;
    SnapshotResponse<TypeConfig> = pb::SnapshotResponse {} require vote;
    Candidacy = pb::VoteRequest { last_log_id, leadership_transfer } require vote;
    VoteResponse<TypeConfig> = pb::VoteResponse { vote_granted as granted, last_log_id } require vote;
}

oneof! {
    Appended = append_response::Result {
        Success {} = Success(append_response::Success),
        Partial(matching) = Partial,
        Conflict {} = Conflict(append_response::Conflict),
        HigherVote(vote) = HigherVote,
    }
}

tuples! {
    Option<LogId> = append_response::Partial { matching };
}

fn required_vote(vote: Option<pb::Vote>) -> Result<Vote, DecodeError> {
    from_proto(required(vote, "vote")?)
}

pub fn encode_append(rpc: &AppendEntriesRequest<TypeConfig>) -> Vec<u8> {
    encode::<pb::AppendRequest>(rpc)
}

/// Refuses everything if an entry raises the cluster to a version that this program does not know.
pub fn decode_append(bytes: &[u8], knows: Version) -> Result<AppendEntriesRequest<TypeConfig>, DecodeError> {
    strictly("append request", bytes, |rpc: pb::AppendRequest| {
        for version in rpc.entries.iter().filter_map(raises_to) {
            version.known_up_to(knows)?;
        }
        from_proto(rpc)
    })
}

/// `others_ago`: since the member last followed an earlier leader.
pub fn encode_appended(response: &Appended, others_ago: Option<Duration>) -> Vec<u8> {
    pb::AppendResponse {
        result: Some(response.to_proto()),
        others_ago_ms: others_ago.to_proto(),
    }
    .encode_to_vec()
}

/// The answer, and since when the member has followed no earlier leader, if it says so.
pub fn decode_appended(bytes: &[u8]) -> Result<(Appended, Option<Duration>), DecodeError> {
    let response = pb::AppendResponse::decode(bytes)?;
    let result = required(response.result, "append result")?;
    Ok((from_proto(result)?, from_proto(response.others_ago_ms)?))
}

pub fn encode_vote_request(rpc: &Candidacy) -> Vec<u8> {
    encode::<pb::VoteRequest>(rpc)
}

pub fn decode_vote_request(bytes: &[u8]) -> Result<Candidacy, DecodeError> {
    from_proto(pb::VoteRequest::decode(bytes)?)
}

pub fn encode_vote_response(response: &VoteResponse<TypeConfig>) -> Vec<u8> {
    encode::<pb::VoteResponse>(response)
}

pub fn decode_vote_response(bytes: &[u8]) -> Result<VoteResponse<TypeConfig>, DecodeError> {
    from_proto(pb::VoteResponse::decode(bytes)?)
}

pub fn encode_transfer(rpc: &TransferLeaderRequest<TypeConfig>) -> Vec<u8> {
    pb::TransferRequest {
        from_leader: Some(rpc.from_leader().to_proto()),
        to: *rpc.to_node_id(),
        last_log_id: rpc.last_log_id().copied().to_proto(),
    }
    .encode_to_vec()
}

pub fn decode_transfer(bytes: &[u8]) -> Result<TransferLeaderRequest<TypeConfig>, DecodeError> {
    let rpc = pb::TransferRequest::decode(bytes)?;
    Ok(TransferLeaderRequest::new(
        required_vote(rpc.from_leader)?,
        rpc.to,
        from_proto(rpc.last_log_id)?,
    ))
}

pub fn encode_transferred(response: &TransferLeaderResponse<TypeConfig>) -> Vec<u8> {
    use pb::transfer_response::{Done, LogNotFlushed, Result, VoteChanged};
    let result = match response {
        Ok(()) => Result::Done(Done {}),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => Result::VoteChanged(VoteChanged {
            expected: Some(expected.to_proto()),
            actual: Some(actual.to_proto()),
        }),
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            Result::LogNotFlushed(LogNotFlushed {
                expected: expected.to_proto(),
                actual: actual.to_proto(),
            })
        }
    };
    pb::TransferResponse { result: Some(result) }.encode_to_vec()
}

pub fn decode_transferred(bytes: &[u8]) -> Result<TransferLeaderResponse<TypeConfig>, DecodeError> {
    use pb::transfer_response::Result;
    Ok(
        match required(pb::TransferResponse::decode(bytes)?.result, "transfer result")? {
            Result::Done(_) => Ok(()),
            Result::VoteChanged(changed) => Err(TransferLeaderError::VoteChanged {
                expected: required_vote(changed.expected)?,
                actual: required_vote(changed.actual)?,
            }),
            Result::LogNotFlushed(log) => Err(TransferLeaderError::LogNotFlushed {
                expected: from_proto(log.expected)?,
                actual: from_proto(log.actual)?,
            }),
        },
    )
}

pub fn encode_opening(vote: &Vote, manifest: Vec<u8>) -> Vec<u8> {
    let vote = Some(vote.to_proto());
    pb::SnapshotOpening { vote, manifest }.encode_to_vec()
}

/// The sender's vote, and the encoded manifest.
pub fn decode_opening(bytes: &[u8]) -> Result<(Vote, Vec<u8>), DecodeError> {
    let opening = pb::SnapshotOpening::decode(bytes)?;
    Ok((required_vote(opening.vote)?, opening.manifest))
}

pub fn encode_installed(response: &SnapshotResponse<TypeConfig>) -> Vec<u8> {
    encode::<pb::SnapshotResponse>(response)
}

pub fn decode_installed(bytes: &[u8]) -> Result<SnapshotResponse<TypeConfig>, DecodeError> {
    from_proto(pb::SnapshotResponse::decode(bytes)?)
}
