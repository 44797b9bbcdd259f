//! Commands about the security settings of the cluster.

use millrace_api::id::{Incarnation, NodeId};

use crate::record::Security;

/// Adds what a voter's settings require to those of the cluster. Turns nothing off, and keeps a recorded audit basin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaiseSecurity(pub Security);

/// Replaces the settings of the cluster, also with weaker ones. Only an operator asks for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetSecurity(pub Security);

/// Opens an [`AuditRun`](crate::record::AuditRun), which replaces the node's previous one, or closes it. Closing changes
/// nothing if the node has another run by then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetAuditRun {
    pub node: NodeId,
    pub run: Incarnation,
    pub since_ms: u64,
    pub is_open: bool,
}
