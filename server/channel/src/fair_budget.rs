//! Divides an amount of a node's memory among watches, by the rule that also divides the outboxes.

use millrace_metadata::record::tenant::{Shares, fair_room};
use rustc_hash::FxHashMap;

pub struct FairBudget {
    pub capacity: usize,
    total: usize,
    /// Without an entry for a share that holds nothing.
    held: FxHashMap<u64, usize>,
}

impl FairBudget {
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity,
            total: 0,
            held: FxHashMap::default(),
        }
    }

    pub fn used(&self) -> usize {
        self.total
    }

    /// How much more a watch with these shares may take, if it holds `own` bytes.
    pub fn room(&self, shares: Shares, own: usize) -> usize {
        let held = shares.map(|share| self.held.get(&share).map_or(0, |it| *it as u64));
        fair_room(self.capacity as u64, self.total as u64, held, own as u64) as usize
    }

    /// Does not check the room.
    pub fn take(&mut self, shares: Shares, bytes: usize) {
        self.total += bytes;
        for share in shares {
            *self.held.entry(share).or_default() += bytes;
        }
    }

    pub fn give_back(&mut self, shares: Shares, bytes: usize) {
        self.total -= bytes;
        for share in shares {
            let left = self.held.remove(&share).unwrap_or(0) - bytes;
            self.held.extend((left > 0).then_some((share, left)));
        }
    }
}
