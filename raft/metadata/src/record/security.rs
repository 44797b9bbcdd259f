//! The settings `auth`, `auth-metrics` and `audit`, of a cluster or of one node.

use std::fmt;

use millrace_api::id::Incarnation;
use millrace_api::name::BasinName;

/// The default requires nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Security {
    /// Clients need an access token.
    pub tokens: bool,
    /// So does `/metrics`.
    pub metrics: bool,
    /// The basin of the audit log.
    pub audit: Option<BasinName>,
}

impl Security {
    /// Everything that either requires. If both have an audit basin, that of `self` stays.
    pub fn with(&self, other: &Self) -> Self {
        Self {
            tokens: self.tokens || other.tokens,
            metrics: self.metrics || other.metrics,
            audit: self.audit.as_ref().or(other.audit.as_ref()).cloned(),
        }
    }

    /// Whether `other` requires nothing more than this.
    pub fn covers(&self, other: &Self) -> bool {
        self.with(other) == *self
    }
}

impl fmt::Display for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.tokens {
            "auth = tokens"
        } else {
            "auth = none"
        })?;
        if self.metrics {
            f.write_str(", auth-metrics = true")?;
        }
        match &self.audit {
            Some(basin) => write!(f, ", audit = {basin}"),
            None => f.write_str(", no audit"),
        }
    }
}

/// A process that may have audit events that are not written yet. If the row outlives it, they are lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditRun {
    pub run: Incarnation,
    pub since_ms: u64,
}
