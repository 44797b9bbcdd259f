//! The time that applying entries takes. One thread applies all of them, so this limits the rate of changes in a cell.

use std::collections::BTreeMap;
use std::time::Duration;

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
