//! The causes of deletions, and their metric.

use async_trait::async_trait;
use millrace_metadata::command::DeleteDueStreams;
use millrace_metadata::query::StreamRecord;
use millrace_raft::error::MetaError;

use crate::metrics::{Counter, Registry};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Request,
    Ttl,
    ExpiresAt,
    Empty,
    /// A creation or fork was never finished.
    Abandoned,
    /// Deletes old records, not the stream.
    Retention,
}

/// In the order of [`Cause`].
const NAMES: [&str; 6] = ["request", "ttl", "expires-at", "empty", "abandoned", "retention"];

impl Cause {
    pub fn of_expiry(stream: &StreamRecord) -> Self {
        if stream.is_forking() || stream.is_unfinished() {
            Self::Abandoned
        } else if stream.ttl_ms().is_some() {
            Self::Ttl
        } else {
            Self::ExpiresAt
        }
    }

    pub fn as_str(self) -> &'static str {
        NAMES[self as usize]
    }
}

/// The deletions that this node has committed. Clones share the counters.
#[derive(Clone, Default)]
pub struct Deletions([Counter; NAMES.len()]);

impl Deletions {
    pub fn count(&self, cause: Cause) {
        self.0[cause as usize].inc();
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Streams that this node deleted, by cause: request, ttl, expires-at, empty or abandoned (an unfinished \
                    creation or fork). The cause retention counts each removal of old records from a stream";
        registry
            .computed(self.clone())
            .counters("deletions", help, |deletions| {
                let named = NAMES.iter().zip(&deletions.0);
                named
                    .map(|(name, count)| (vec![("cause", name.to_string())], count.get()))
                    .collect()
            });
    }
}

/// Commits the deletions that no client asked for, and records them in the audit log and the metric.
#[async_trait]
pub trait StreamDeleter: Send + Sync {
    /// `streams` includes all that the command names. Works at every cluster version. A refused deletion is no error.
    async fn delete_due(&self, streams: &[StreamRecord], command: DeleteDueStreams) -> Result<(), MetaError>;
}
