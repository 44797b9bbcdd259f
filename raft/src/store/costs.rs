//! The time that applying entries takes. One thread applies all of them, so this limits the rate of changes in a cell.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// A lookup or scan that finds nothing counts as one row.
pub static ROWS_READ: RowCount = RowCount(AtomicU64::new(0));
/// Includes deleted rows.
pub static ROWS_WRITTEN: RowCount = RowCount(AtomicU64::new(0));

/// Rows of all states of this process, so that it continues when a snapshot replaces the state.
pub struct RowCount(AtomicU64);

impl RowCount {
    pub(crate) fn add(&self, rows: usize) {
        self.0.fetch_add(rows as u64, Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// Totals since the start of the process, in elapsed time.
#[derive(Debug, Clone, Default)]
pub struct ApplyCosts {
    /// By the name of the command. Refused commands count too.
    pub commands: BTreeMap<&'static str, CommandCost>,
    /// Writing the changed rows, which happens once for a batch of entries.
    pub writing: Duration,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct CommandCost {
    pub entries: u64,
    pub time: Duration,
}

impl ApplyCosts {
    pub(crate) fn add(&mut self, command: &'static str, time: Duration) {
        let cost = self.commands.entry(command).or_default();
        cost.entries += 1;
        cost.time += time;
    }
}
