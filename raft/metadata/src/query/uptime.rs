//! The recorded uptime of the cluster.

use super::View;
use crate::error::StoreError;
use crate::record::Uptimes;
use crate::state::table::{ReadTable, UptimeTable};

impl View<'_> {
    /// `None` until it is first recorded.
    pub fn uptime(&self) -> Result<Option<Uptimes>, StoreError> {
        self.state.row::<UptimeTable>(&())
    }
}
