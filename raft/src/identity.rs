//! Who a member of the group is, and how it proves that to the others.

use std::fmt;

use millrace_api::id::{Incarnation, NodeId};
use millrace_metadata::id::{ClusterId, DirectoryId};
use millrace_metadata::version::Release;

/// What a member says about itself in every call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// `None` for a group of one that was never given a cluster.
    pub cluster: Option<ClusterId>,
    pub node: NodeId,
    /// `None` for a group of one whose directory was never given an id.
    pub directory: Option<DirectoryId>,
}

/// The sender of a call, after a check that it belongs to this cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    pub node: NodeId,
    pub directory: DirectoryId,
    /// The call names the directory of this member as its destination.
    pub names_directory: bool,
}

/// A voter or learner, according to the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    pub address: String,
    pub voter: bool,
    /// `None` for a member that joined before directories had ids.
    pub directory: Option<DirectoryId>,
}

/// The answer of a member to a node that wants to form a group with it, or to add it to one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Introduction {
    pub identity: Identity,
    /// Its log is not empty: it belongs to a group, even if it has not heard of the others.
    pub initialized: bool,
    pub members: Vec<Member>,
    /// The members of the group that it wants to form; empty if it does not form one.
    pub peers: Vec<PeerAddress>,
    /// What it knows about the past of other members. A member that knows less about itself runs on an old copy.
    pub known: Vec<Known>,
    pub release: Release,
    /// The incarnation of this start; `None` until it was written down to be registered.
    pub incarnation: Option<Incarnation>,
}

impl Introduction {
    /// Whether it says that a forced recovery has removed this member.
    pub fn fences(&self, member: &Identity) -> bool {
        let is_fence =
            |known: &Known| known.node == member.node && known.incarnation == Some(Incarnation::FENCED);
        self.identity.cluster == member.cluster && self.known.iter().any(is_fence)
    }
}

/// A forced recovery has removed this node from its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {0} was removed by `millrace recover`. If the recovered cluster is in use, add this machine again \
     with a new node ID and an empty data directory. If that recovery was not finished, keep this directory \
     and see \"Lost majority\" in the manual"
)]
pub struct Fenced(pub NodeId);

/// What a member knows about another member's past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Known {
    pub node: NodeId,
    /// The incarnation that registered last.
    pub incarnation: Option<Incarnation>,
    /// Index of the last entry that it reported as stored, to this member as the leader.
    pub reached: Option<u64>,
}

/// One entry of a peer list.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerAddress {
    pub node: NodeId,
    pub address: String,
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.node, self.address)
    }
}
