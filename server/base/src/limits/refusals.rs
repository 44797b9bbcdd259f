//! How often each limit has refused a request.

use millrace_metadata::refused::Refused;
use millrace_raft::error::MetaError;

use super::meter::Rate;
use super::{Limits, Shared};
use crate::metrics::Registry;

/// A key of the limits file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitKey {
    AppendBytes,
    AppendBatches,
    ReadBytes,
    Sessions,
    Storage,
    Streams,
    Basins,
    Tokens,
}

/// In the order of [`LimitKey`].
pub(super) const KEYS: [&str; 8] = [
    "append-bytes",
    "append-batches",
    "read-bytes",
    "sessions",
    "storage",
    "streams",
    "basins",
    "tokens",
];

impl From<Rate> for LimitKey {
    fn from(rate: Rate) -> Self {
        match rate {
            Rate::AppendBytes => Self::AppendBytes,
            Rate::AppendBatches => Self::AppendBatches,
            Rate::ReadBytes => Self::ReadBytes,
        }
    }
}

impl Shared {
    pub(super) fn refused(&self, key: LimitKey) {
        self.refusals[key as usize].inc();
    }
}

impl Limits {
    /// Counts the failure of a command that carried this limit, if the limit was the reason.
    pub fn note_failure(&self, key: LimitKey, error: &MetaError) {
        if let (Some(shared), MetaError::Refused(Refused::LimitReached(_))) = (&self.0, error) {
            shared.refused(key);
        }
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Requests and sessions refused by a limit, named by its key in the limits file";
        let mut metrics = registry.computed(self.clone());
        metrics.counters("limit_refusals", help, |limits| {
            let sample = |(index, key): (usize, &str)| {
                let count = limits.0.as_ref().map_or(0, |shared| shared.refusals[index].get());
                (vec![("limit", key.to_owned())], count)
            };
            KEYS.into_iter().enumerate().map(sample).collect()
        });
    }
}
