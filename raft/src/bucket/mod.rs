//! The metadata log of a standalone node, kept in its object store. The local database is only a cache.
//!
//! ```text
//! meta/log/N       create-only and without gaps: a takeover, a batch of entries, or "stopped"
//! meta/state/N     the manifest of all rows as of slot N, written after its parts
//! meta/parts/N-K   part K of that state
//! meta/waiting     a starting process asks a busy owner to leave it a slot
//! ```
//!
//! The process that created the last takeover owns the log. Its takeover occupies the slot that the previous owner would
//! write next, so the previous owner can commit nothing more. Each rule prevents a particular failure:
//!
//! | Rule | Without it |
//! |---|---|
//! | An entry is applied only after its object exists | A flush is applied, its chunks are deleted, and after a crash nothing names its segments |
//! | One create at a time, with the same bytes while its outcome is unknown | Slot 8 is written and 7 is not, which leaves a gap |
//! | A slot that is taken counts as one's own only if it has the same bytes | An owner takes its successor's takeover for its own entries |
//! | Takeovers are never deleted | A suspended owner resumes, finds its next slot free, and commits entries that nobody reads |
//! | After its takeover a process lists the states, and starts over if there is a later one | It takes a slot that was deleted, and there are two owners |
//! | Reads need the lease, and a successor waits until the lease has expired | The previous owner answers with data that its successor has changed |
//! | "Stopped" is written only after one's own wait | A third process starts while the first one's lease is still valid |
//! | A create renews the lease from its first attempt | A retry succeeds in a slot that a successor has read and deleted |
//! | While a create is in doubt, a probe also checks the following slot | The probe finds that deleted slot empty |
//!
//! `load` reads the log, `takeover` makes this process its owner, `owner` appends to it and renews the `lease`, and `state`
//! writes states and deletes what they replace.

mod describe;
mod format;
mod found;
mod lease;
pub(crate) mod load;
mod objects;
pub(crate) mod owner;
mod state;
pub(crate) mod takeover;

use std::sync::Arc;
use std::time::Duration;

use millrace_wal::ZoneStore;

pub use self::describe::{Described, describe};
pub use self::format::Section;
pub(crate) use self::found::found;
pub use self::lease::{Clock, StoreLease};
pub use self::state::Cursor;

/// How long a lease lasts. A successor relies on its predecessor's value, so this is part of the format.
pub const LEASE: Duration = Duration::from_secs(3);

/// A log in a store, and what a process needs to own it.
#[derive(Clone)]
pub struct StoreLog {
    /// Must support conditional creates.
    pub store: Arc<dyn ZoneStore>,
    pub clock: Arc<dyn Clock>,
    /// Random, and new at every start. It makes the objects of this process differ from those of any other.
    pub process: u128,
    pub thresholds: Thresholds,
}

impl std::fmt::Debug for StoreLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoreLog")
            .field("store", &self.store)
            .field("thresholds", &self.thresholds)
            .finish_non_exhaustive()
    }
}

/// When a state is written, and in what parts. Processes that share a log may use different values.
///
/// Large states are written less often: `state_objects` and `state_bytes` are multiplied by the size of the last state
/// divided by twice `state_bytes`, rounded down, and at least by 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Thresholds {
    /// A state is written after this many log objects.
    pub state_objects: u64,
    /// A state is also written after this many bytes of log objects.
    pub state_bytes: u64,
    /// A part ends with the row that brings it to this size.
    pub part_bytes: usize,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            state_objects: 1_000,
            state_bytes: 16 << 20,
            part_bytes: 2 << 20,
        }
    }
}

/// Whether a process has ever kept its metadata in this store. Sends one request and does not retry it.
pub async fn holds_log(store: millrace_wal::StoreHandle<'_>) -> Result<bool, millrace_wal::StoreError> {
    // Other files may be under the prefix, such as those of a data directory that is also the store.
    let first = store.list(format::LOG, Some(&format::log_key(0)), 1).await?;
    Ok(first
        .iter()
        .any(|key| format::slot_of(format::LOG, key).is_some()))
}

#[cfg(test)]
mod tests;
