//! The security settings of the cluster.

use millrace_api::id::NodeId;

use super::View;
use crate::error::StoreError;
use crate::record::{AuditRun, Security};
use crate::state::table::{AuditRuns, ReadTable, SecuritySetTable, SecurityTable};

impl View<'_> {
    /// `None` until something is recorded, and always below version 3.
    pub fn security(&self) -> Result<Option<Security>, StoreError> {
        self.state.row::<SecurityTable>(&())
    }

    /// Whether an operator has ever set them. Until then they are only what some voters have recorded so far.
    pub fn is_security_set(&self) -> Result<bool, StoreError> {
        Ok(self.state.row::<SecuritySetTable>(&())?.is_some())
    }

    pub fn audit_runs(&self) -> Result<Vec<(NodeId, AuditRun)>, StoreError> {
        self.all::<AuditRuns>(AuditRuns::PREFIX)
    }
}
