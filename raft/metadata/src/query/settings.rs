//! The settings that the voters compare.

use millrace_api::id::NodeId;

use super::View;
use crate::error::StoreError;
use crate::record::DeclaredSetting;
use crate::state::table::{DeclaredSettings, ReadTable};

impl View<'_> {
    /// `None` if the node has never declared any.
    pub fn declared_settings(&self, node: NodeId) -> Result<Option<Vec<DeclaredSetting>>, StoreError> {
        self.state.row::<DeclaredSettings>(&node)
    }
}
