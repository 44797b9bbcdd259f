//! The recorded uptime of the cluster.

use super::{StateReader, View};
use crate::error::StoreError;
use crate::record::Uptime;
use crate::state::table::{ReadTable, UptimeTable};

impl StateReader {
    /// `None` until it is first recorded.
    pub fn uptime(&self) -> Result<Option<Uptime>, StoreError> {
        View::new(&*self.db).state.row::<UptimeTable>(&())
    }
}
