//! Commands, reads and changes of the membership on their way to the leader, and its answers.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_api::id::NodeId;
use millrace_metadata::codec::{DecodeError, Proto, from_proto, known_variant, required, strictly};
use millrace_metadata::command::Command;
use millrace_metadata::version::{Release, Version};
use millrace_metadata::{messages, oneof, tuples};
use prost::Message;

use super::encode;
use crate::change::Change;
use crate::error::MetaError;
use crate::identity::{Identity, Introduction, Known, Member, PeerAddress};
use crate::outcome::{Decided, Undone};
use crate::pb::{self, change_request, introduction, read_index_response};

messages! {
    Known = introduction::Known { node, incarnation, reached };
    Member = introduction::Member { node, address, voter, directory };
    PeerAddress = introduction::Peer { node, address };
}

tuples! {
    BTreeSet<NodeId> = change_request::ChangeVoters { voters };
    Duration = pb::ReadIndexRequest { budget_ms };
}

oneof! {
    Change = change_request::Change {
        AddLearner { node, address } = AddLearner(change_request::AddLearner),
        Voters(voters) = ChangeVoters,
        Promote(node) = Promote,
        Remove(node) = Remove,
        TransferLeader(node) = TransferLeader,
        SetSelf { node, address, directory } = SetSelf(change_request::SetSelf),
    }
}

oneof! {
    Result<u64, Undone> = read_index_response::Result {
        Ok(index) = Index,
        Err(undone) = Failure,
    }
}

/// A refusal with a log index was decided by the log. One without never got there.
impl Proto<pb::Answer> for Result<Decided, Undone> {
    fn to_proto(&self) -> pb::Answer {
        use pb::answer::Outcome;
        let (outcome, log_index) = match self {
            Ok(Decided {
                answer: Ok(done),
                index,
            }) => (Outcome::Response(done.to_proto()), *index),
            Ok(Decided {
                answer: Err(why),
                index,
            }) => {
                let refused = pb::failure::Kind::Refused(why.to_proto());
                (Outcome::Failure(pb::Failure { kind: Some(refused) }), *index)
            }
            Err(undone) => (Outcome::Failure(undone.to_proto()), 0),
        };
        pb::Answer {
            outcome: Some(outcome),
            log_index,
        }
    }

    fn from_proto(m: pb::Answer) -> Result<Self, DecodeError> {
        use pb::answer::Outcome;
        let index = m.log_index;
        Ok(match required(m.outcome, "outcome")? {
            Outcome::Response(message) => Ok(Decided {
                answer: Ok(from_proto(message)?),
                index,
            }),
            Outcome::Failure(message) => match from_proto(message)? {
                Undone::Error(MetaError::Refused(why)) if index > 0 => Ok(Decided {
                    answer: Err(why),
                    index,
                }),
                undone => Err(undone),
            },
        })
    }
}

/// A store error is sent as an unknown outcome, since it says nothing about the store of the receiver.
impl Proto<pb::Failure> for Undone {
    fn to_proto(&self) -> pb::Failure {
        use pb::failure::{Kind, NotLeading};
        let kind = match self {
            Undone::NotLeading(leader) => Kind::NotLeading(NotLeading { leader: *leader }),
            Undone::Error(error) => match error {
                MetaError::Retry(why) => Kind::Retry(why.to_string()),
                MetaError::Unknown(why) => Kind::Unknown(why.to_string()),
                MetaError::Closed(why) => Kind::Closed(why.to_string()),
                MetaError::Refused(why) => Kind::Refused(why.to_proto()),
                MetaError::Invalid(why) => Kind::Invalid(why.to_string()),
                MetaError::Unusable(why) => Kind::Unusable(why.to_string()),
                MetaError::Store(error) => Kind::Unknown(error.to_string()),
            },
        };
        pb::Failure { kind: Some(kind) }
    }

    fn from_proto(m: pb::Failure) -> Result<Self, DecodeError> {
        use pb::failure::Kind;
        let error = match required(m.kind, "failure")? {
            Kind::NotLeading(m) => return Ok(Undone::NotLeading(m.leader)),
            Kind::Retry(why) => MetaError::Retry(why.into()),
            Kind::Unknown(why) => MetaError::Unknown(why.into()),
            Kind::Closed(why) => MetaError::Closed(why.into()),
            Kind::Refused(why) => MetaError::Refused(from_proto(why)?),
            Kind::Invalid(why) => MetaError::Invalid(why.into()),
            Kind::Unusable(why) => MetaError::Unusable(why.into()),
        };
        Ok(Undone::Error(error))
    }
}

/// The first release sends neither its name nor its newest version.
impl Proto<pb::Introduction> for Introduction {
    fn to_proto(&self) -> pb::Introduction {
        pb::Introduction {
            cluster: self.identity.cluster.to_proto(),
            node: self.identity.node.to_proto(),
            directory: self.identity.directory.to_proto(),
            initialized: self.initialized.to_proto(),
            members: self.members.to_proto(),
            peers: self.peers.to_proto(),
            known: self.known.to_proto(),
            incarnation: self.incarnation.to_proto(),
            version_max: Some(self.release.version_max.0),
            release: Some(self.release.name.clone()),
        }
    }

    fn from_proto(m: pb::Introduction) -> Result<Self, DecodeError> {
        Ok(Self {
            identity: Identity {
                cluster: from_proto(m.cluster)?,
                node: from_proto(m.node)?,
                directory: from_proto(m.directory)?,
            },
            initialized: from_proto(m.initialized)?,
            members: from_proto(m.members)?,
            peers: from_proto(m.peers)?,
            known: from_proto(m.known)?,
            incarnation: from_proto(m.incarnation)?,
            release: Release {
                name: m.release.unwrap_or_default(),
                version_max: m.version_max.map_or(Version::FIRST, Version),
            },
        })
    }
}

pub fn encode_propose<'a>(commands: impl Iterator<Item = &'a Command>, budget: Duration) -> Vec<u8> {
    pb::ProposeRequest {
        commands: commands.map(Proto::to_proto).collect(),
        budget_ms: budget.to_proto(),
    }
    .encode_to_vec()
}

pub fn decode_propose(bytes: &[u8]) -> Result<(Vec<Command>, Duration), DecodeError> {
    strictly("proposal", bytes, |request: pb::ProposeRequest| {
        Ok((from_proto(request.commands)?, from_proto(request.budget_ms)?))
    })
}

pub fn encode_answers(answers: &[Result<Decided, Undone>]) -> Vec<u8> {
    let answers = answers.iter().map(Proto::to_proto).collect();
    pb::ProposeResponse { answers }.encode_to_vec()
}

pub fn decode_answers(bytes: &[u8]) -> Result<Vec<Result<Decided, Undone>>, DecodeError> {
    from_proto(pb::ProposeResponse::decode(bytes)?.answers)
}

pub fn encode_read_index(budget: Duration) -> Vec<u8> {
    encode::<pb::ReadIndexRequest>(&budget)
}

pub fn decode_read_index(bytes: &[u8]) -> Result<Duration, DecodeError> {
    from_proto(pb::ReadIndexRequest::decode(bytes)?)
}

pub fn encode_index(index: &Result<u64, Undone>) -> Vec<u8> {
    let result = Some(index.to_proto());
    pb::ReadIndexResponse { result }.encode_to_vec()
}

pub fn decode_index(bytes: &[u8]) -> Result<Result<u64, Undone>, DecodeError> {
    let response = pb::ReadIndexResponse::decode(bytes)?;
    from_proto(required(response.result, "read index")?)
}

pub fn encode_change(change: &Change, budget: Duration) -> Vec<u8> {
    pb::ChangeRequest {
        change: Some(change.to_proto()),
        budget_ms: budget.to_proto(),
    }
    .encode_to_vec()
}

pub fn decode_change(bytes: &[u8]) -> Result<(Change, Duration), DecodeError> {
    let request = pb::ChangeRequest::decode(bytes)?;
    let change = known_variant(request.change, "change")?;
    Ok((from_proto(change)?, from_proto(request.budget_ms)?))
}

pub fn encode_changed(changed: &Result<(), Undone>) -> Vec<u8> {
    let failure = changed.as_ref().err().map(Proto::to_proto);
    pb::ChangeResponse { failure }.encode_to_vec()
}

pub fn decode_changed(bytes: &[u8]) -> Result<Result<(), Undone>, DecodeError> {
    Ok(match pb::ChangeResponse::decode(bytes)?.failure {
        None => Ok(()),
        Some(message) => Err(from_proto(message)?),
    })
}

pub fn encode_introduction(introduction: &Introduction) -> Vec<u8> {
    encode::<pb::Introduction>(introduction)
}

pub fn decode_introduction(bytes: &[u8]) -> Result<Introduction, DecodeError> {
    from_proto(pb::Introduction::decode(bytes)?)
}
