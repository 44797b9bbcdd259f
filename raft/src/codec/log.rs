//! The log: entries, votes, positions, membership. This is where the types of openraft end.

use std::collections::{BTreeMap, BTreeSet};

use openraft::vote::RaftLeaderIdExt;
use openraft::{EntryPayload, Membership, StoredMembership};
use prost::Message;

use super::{DecodeError, Proto, encode, from_proto, known_variant, strictly};
use crate::pb;
use crate::pb::entry::Payload;
use crate::record::{LogPosition, MemberNode, Members};
use crate::types::{Entry, LeaderId, LogId, StoredMembers, Vote};
use crate::version::Version;

messages! {
    LogPosition = pb::LogId { term, node, index };
    Members = pb::Membership { configs, nodes as members };
    Vote = pb::Vote { committed } flatten leader_id: LeaderId { term, node_id as node };
}

tuples! {
    BTreeSet<u64> = pb::membership::VoterSet { voters };
}

required! {
    LogId = pb::LogId, "log id";
    Members = pb::Membership, "membership";
    Vote = pb::Vote, "vote";
}

impl Proto<pb::LogId> for LogId {
    fn to_proto(&self) -> pb::LogId {
        position_of(self).to_proto()
    }

    fn from_proto(m: pb::LogId) -> Result<Self, DecodeError> {
        from_proto(m).map(log_id_at)
    }
}

impl Proto<Vec<pb::membership::Member>> for BTreeMap<u64, MemberNode> {
    fn to_proto(&self) -> Vec<pb::membership::Member> {
        let members = self.iter().map(|(node, member)| pb::membership::Member {
            node: *node,
            address: member.address.clone(),
            directory: member.directory.to_proto(),
        });
        members.collect()
    }

    fn from_proto(members: Vec<pb::membership::Member>) -> Result<Self, DecodeError> {
        let members = members.into_iter().map(|m| {
            let (address, directory) = (m.address, from_proto(m.directory)?);
            Ok((m.node, MemberNode { address, directory }))
        });
        members.collect()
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
            log_id: self.log_id.to_proto(),
            payload: Some(payload),
        }
    }

    fn from_proto(m: pb::Entry) -> Result<Self, DecodeError> {
        let log_id = from_proto(m.log_id)?;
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
    use pb::command::Kind;
    match &entry.payload {
        Some(pb::entry::Payload::Command(pb::Command {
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
