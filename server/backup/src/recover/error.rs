//! Why a forced recovery is refused, or fails.

use std::path::PathBuf;

use millrace_api::id::NodeId;
use millrace_raft::error::MetaError;
use millrace_raft::identity::Fenced;
use millrace_server_channel::claims::ClaimError;
use millrace_server_cluster::ClusterError;

#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The settings or the data directory do not allow a recovery.
    #[error("{0}")]
    Unusable(String),
    #[error("the data directory does not belong to a cluster named {0:?}: check --cluster and --data-dir")]
    OtherCluster(String),
    #[error(
        "no recovery is needed: this node and the running nodes ({running}) are a majority of the voters. \
         Start this node"
    )]
    Majority { running: String },
    #[error(
        "node {0} is running, and this node is no longer a member of its cluster: recover from a node that \
         is one"
    )]
    NotMember(NodeId),
    #[error(transparent)]
    Fenced(#[from] Fenced),
    #[error("store {url} cannot be used: {why}")]
    NoStore { url: String, why: String },
    #[error(
        "only zone {0} can be read. If the other two are lost for good, pass --zones-from {0}; otherwise make \
         one of them reachable"
    )]
    OneZone(u32),
    #[error("--zones-from {given}: {why}")]
    ZonesFrom { given: u32, why: String },
    #[error(
        "no replica store can be read here ({0}), and this cell has no other store: recover on a node whose \
         disk is one, or restore a backup"
    )]
    NoZone(String),
    #[error("data may be lost ({0}). The metadata is unchanged; to recover anyway, pass --accept-loss")]
    Loss(String),
    #[error(
        "the majority may be alive ({0}). Nothing was changed; to recover anyway, pass --accept-live-majority"
    )]
    MayBeAlive(String),
    #[error(
        "this node may have missed revocations of access tokens. Nothing was changed; pass `--tokens revoke` to revoke \
         all of them, including the root token, or `--tokens keep` to keep them as this node knows them"
    )]
    TokensUndecided,
    #[error(
        "this node was recovered, but the fence of node {0} has been deleted from the store, so the cluster went on \
         without it. Add this machine again with a new node ID and an empty data directory"
    )]
    Abandoned(NodeId),
    #[error(
        "this node was recovered, but the lost node {node} has run since, and starting would discard what it \
         acknowledged. If the lost nodes are in use again, add this machine with a new node ID and an empty data \
         directory. Otherwise stop them, delete {}, and start this node again",
        .note.display()
    )]
    LostNodeRuns { node: NodeId, note: PathBuf },
    #[error(
        "the other nodes are fenced and cannot be used again, but they had written more, and data may be lost \
         ({0}). To finish the recovery, run the command again with --accept-loss"
    )]
    LossAfterFence(String),
    #[error(
        "the other nodes are fenced and cannot be used again, but one still uses the store ({0}). Stop it, then \
         run the command again"
    )]
    InUse(String),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("{0}. The metadata is unchanged, but other nodes may be fenced already: run the command again")]
    Store(#[from] millrace_wal::StoreError),
    #[error("metadata: {0}")]
    Meta(#[from] MetaError),
}

impl From<millrace_metadata::error::StoreError> for RecoverError {
    fn from(error: millrace_metadata::error::StoreError) -> Self {
        Self::Meta(error.into())
    }
}
