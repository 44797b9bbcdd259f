//! Changes of the membership, as requested. Each may be requested again: what is done already stays as it is, and what
//! a lost leader left half done is finished.

use std::collections::BTreeSet;

use millrace_api::id::NodeId;
use millrace_metadata::id::DirectoryId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    AddLearner {
        node: NodeId,
        address: String,
    },
    Voters(BTreeSet<NodeId>),
    Promote(NodeId),
    Remove(NodeId),
    TransferLeader(NodeId),
    /// A member has another address since its restart, or its directory has an id now.
    SetSelf {
        node: NodeId,
        address: String,
        directory: Option<DirectoryId>,
    },
}
