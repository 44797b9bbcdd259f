//! Security settings in the messages of the admin service.

use millrace_api::name::{BasinName, InvalidName};
use millrace_metadata::record::Security;

use super::pb;

impl From<&Security> for pb::Security {
    fn from(security: &Security) -> Self {
        Self {
            tokens: security.tokens,
            metrics: security.metrics,
            audit: security.audit.as_ref().map(ToString::to_string),
        }
    }
}

impl pb::Security {
    /// # Errors
    ///
    /// If the audit basin has an invalid name.
    pub fn settings(&self) -> Result<Security, InvalidName> {
        Ok(Security {
            tokens: self.tokens,
            metrics: self.metrics,
            audit: self.audit.clone().map(BasinName::new).transpose()?,
        })
    }
}
