//! The log position and the membership that the state records.

use std::collections::{BTreeMap, BTreeSet};

use super::{DecodeError, Proto, from_proto};
use crate::pb;
use crate::record::{LogPosition, MemberNode, Members};

messages! {
    LogPosition = pb::LogId { term, node, index };
    Members = pb::Membership { configs, nodes as members };
}

tuples! {
    BTreeSet<u64> = pb::membership::VoterSet { voters };
}

required! {
    Members = pb::Membership, "membership";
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
