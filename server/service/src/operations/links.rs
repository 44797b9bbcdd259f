//! What read links need from the node: whether they are enabled, and the time.

use millrace_api::error::ErrorCode;
use millrace_server_base::error::ServiceError;

use super::Frontend;

impl Frontend {
    pub(crate) fn accepts_links(&self) -> Result<(), ServiceError> {
        let why = match self.read_links {
            Some(false) => "read links are disabled on this node (read-links = false)",
            None if self.lifecycle.leader_refuses_read_links() => {
                "read links are disabled in this cluster (read-links = false)"
            }
            Some(true) | None => return Ok(()),
        };
        Err(ServiceError::new(ErrorCode::NotImplemented, why))
    }

    /// The time by which links expire, as tokens do.
    pub(crate) fn link_time_ms(&self) -> u64 {
        self.clock.time_for_expiry()
    }
}
