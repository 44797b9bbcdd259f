//! The log: entries, votes, positions, membership. This is where the types of openraft end.

use millrace_metadata::codec::{DecodeError, Proto, from_proto, known_variant, required, strictly};
use millrace_metadata::messages;
use millrace_metadata::record::{LogPosition, MemberNode, Members};
use millrace_metadata::version::Version;
use openraft::vote::RaftLeaderIdExt;
use openraft::{EntryPayload, Membership, StoredMembership};
use prost::Message;

use super::encode;
use crate::pb;
use crate::pb::entry::Payload;
use crate::types::{Entry, LeaderId, LogId, StoredMembers, Vote};

messages! {
    LogPosition = pb::LogId { term, node, index };
    Vote = pb::Vote { committed } flatten leader_id: LeaderId { term, node_id as node };
}

impl Proto<pb::LogId> for LogId {
    fn to_proto(&self) -> pb::LogId {
        position_of(self).to_proto()
    }

    fn from_proto(m: pb::LogId) -> Result<Self, DecodeError> {
        from_proto(m).map(log_id_at)
    }
}

impl Proto<pb::Entry> for Entry {
    fn to_proto(&self) -> pb::Entry {
        let payload = match &self.payload {
            EntryPayload::Blank => Payload::Blank(pb::Blank {}),
            EntryPayload::Normal(command) => Payload::Command(command.to_proto()),
            EntryPayload::Membership(membership) => Payload::Membership(members_of(membership).to_proto()),
        };
        pb::Entry {
            log_id: Some(self.log_id.to_proto()),
            payload: Some(payload),
        }
    }

    fn from_proto(m: pb::Entry) -> Result<Self, DecodeError> {
        let log_id = from_proto(required(m.log_id, "log id")?)?;
        let payload = match known_variant(m.payload, "entry payload")? {
            Payload::Blank(_) => EntryPayload::Blank,
            Payload::Command(command) => EntryPayload::Normal(from_proto(command)?),
            Payload::Membership(members) => EntryPayload::Membership(membership_of(&from_proto(members)?)?),
        };
        Ok(Self { log_id, payload })
    }
}

pub fn position_of(log_id: &LogId) -> LogPosition {
    LogPosition {
        term: log_id.leader_id.term,
        node: log_id.leader_id.node_id,
        index: log_id.index,
    }
}

pub fn log_id_at(position: LogPosition) -> LogId {
    LogId::new(
        LeaderId::new_committed(position.term, position.node),
        position.index,
    )
}

pub fn members_of(membership: &Membership<u64, MemberNode>) -> Members {
    Members {
        configs: membership.get_joint_config().clone(),
        nodes: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
    }
}

pub fn membership_of(members: &Members) -> Result<Membership<u64, MemberNode>, DecodeError> {
    if *members == Members::default() {
        return Ok(Membership::default());
    }
    Membership::new(members.configs.clone(), members.nodes.clone())
        .map_err(|error| DecodeError::unknown("membership", error))
}

pub fn stored_membership(at: Option<LogPosition>, members: &Members) -> Result<StoredMembers, DecodeError> {
    Ok(StoredMembership::new(at.map(log_id_at), membership_of(members)?))
}

/// The version to which an entry raises the cluster. An entry behind it may have what only that version knows.
pub fn raises_to(entry: &pb::Entry) -> Option<Version> {
    use millrace_metadata::pb::Command;
    use millrace_metadata::pb::command::Kind;
    match &entry.payload {
        Some(pb::entry::Payload::Command(Command {
            kind: Some(Kind::SetVersion(c)),
        })) => Some(Version(c.version)),
        _ => None,
    }
}

pub fn encode_log_id(log_id: &LogId) -> Vec<u8> {
    encode::<pb::LogId>(log_id)
}

pub fn decode_log_id(bytes: &[u8]) -> Result<LogId, DecodeError> {
    from_proto(pb::LogId::decode(bytes)?)
}

pub fn encode_vote(vote: &Vote) -> Vec<u8> {
    encode::<pb::Vote>(vote)
}

pub fn decode_vote(bytes: &[u8]) -> Result<Vote, DecodeError> {
    from_proto(pb::Vote::decode(bytes)?)
}

pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    encode::<pb::Entry>(entry)
}

pub fn decode_entry(bytes: &[u8]) -> Result<Entry, DecodeError> {
    strictly("entry", bytes, Entry::from_proto)
}
