//! Commands about workers, and about the work that each node offers to do.

use millrace_api::id::{Incarnation, NodeId};

use super::RegisterNode;
use crate::record::{DeclaredSetting, Duties};

/// Registers a node that owns channels but never votes. It comes and goes without an operator. Refused for a node that
/// is registered as anything else.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterWorker(pub RegisterNode);

/// Drops all that is known of a worker that is no member of the group any more. Changes nothing if another incarnation
/// is registered by then, or none.
///
/// Refused while the worker owns a channel: it may still answer under its lease, so only its own release or its expiry
/// frees the channel. Also refused for any other node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForgetWorker {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

/// Records the duties of a registration, until it is replaced. Changes nothing if another incarnation is registered by
/// then, or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetDuties {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub duties: Duties,
}

/// Replaces the settings that a node has declared. They outlast its restarts, so that they count while it is down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclareSettings {
    pub node: NodeId,
    pub settings: Vec<DeclaredSetting>,
}
