//! Commands about the security settings of the cluster.

use crate::record::Security;

/// Adds what a voter's settings require to those of the cluster. Turns nothing off, and keeps a recorded audit basin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaiseSecurity(pub Security);

/// Replaces the settings of the cluster, also with weaker ones. Only an operator asks for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetSecurity(pub Security);
