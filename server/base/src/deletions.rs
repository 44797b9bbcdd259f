//! The causes of deletions, and their metric.

use async_trait::async_trait;
use millrace_metadata::command::{DeleteDueStreams, ForgetExpiredTokens};
use millrace_metadata::query::StreamRecord;
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;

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
    /// The stream's basin was deleted.
    Basin,
    /// Deletes an access token, not a stream.
    TokenExpiry,
}

/// In the order of [`Cause`].
const NAMES: [&str; 8] = [
    "request",
    "ttl",
    "expires-at",
    "empty",
    "abandoned",
    "retention",
    "basin",
    "token-expiry",
];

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
        self.add(cause, 1);
    }

    pub fn add(&self, cause: Cause, count: usize) {
        self.0[cause as usize].inc_by(count as u64);
    }

    pub fn get(&self, cause: Cause) -> u64 {
        self.0[cause as usize].get()
    }

    /// Removes one step of expired tokens. Concurrent callers may count the same ones.
    pub async fn forget_expired_tokens(&self, meta: &Meta, now_ms: u64) -> Result<(), MetaError> {
        let count = meta
            .state()
            .at_once(|view| view.removable_access_tokens(now_ms))?;
        meta.propose(ForgetExpiredTokens { now_ms }).await?;
        self.add(Cause::TokenExpiry, count);
        Ok(())
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Streams that this node deleted, by cause: request, basin (with their basin), ttl, expires-at, empty or \
                    abandoned (an unfinished creation or fork). The cause retention counts each removal of old records \
                    from a stream, and token-expiry counts removed access tokens";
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
