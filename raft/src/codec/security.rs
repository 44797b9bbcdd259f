//! Security settings.

use super::DecodeError;
use super::common::basin_name;
use crate::pb;
use crate::record::Security;

pub fn message(security: &Security) -> pb::Security {
    pb::Security {
        tokens: security.tokens,
        metrics: security.metrics,
        audit: security.audit.as_ref().map(ToString::to_string),
    }
}

pub fn settings(message: pb::Security) -> Result<Security, DecodeError> {
    Ok(Security {
        tokens: message.tokens,
        metrics: message.metrics,
        audit: message.audit.as_deref().map(basin_name).transpose()?,
    })
}
