//! The security settings of the cluster.

use super::{StateReader, View};
use crate::error::StoreError;
use crate::record::Security;
use crate::state::table::{ReadTable, SecurityTable};

impl View<'_> {
    /// `None` until something is recorded, and always below version 3.
    pub fn security(&self) -> Result<Option<Security>, StoreError> {
        self.state.row::<SecurityTable>(&())
    }
}

impl StateReader {
    /// The latest row, without a snapshot: one get.
    pub fn security(&self) -> Result<Option<Security>, StoreError> {
        View::new(&*self.db).security()
    }
}
