//! The group's types, under the names that the consensus library wants.

use millrace_metadata::command::Command;
use millrace_metadata::command::Response;
use millrace_metadata::record::MemberNode;
use millrace_metadata::refused::Refused;

/// The answer of a log entry; `None` for an entry without a command.
pub type EntryOutcome = Option<Result<Response, Refused>>;

openraft::declare_raft_types!(
    pub TypeConfig:
        D = Command,
        R = EntryOutcome,
        NodeId = u64,
        Node = MemberNode,
);

pub type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
pub type StoredMembers = openraft::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
