//! The order in which queues add items to an entry: round-robin by basin, and within a basin by queue.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use millrace_api::id::{BasinId, StreamId};
use millrace_server_channel::acked_tails::QueueKey;

#[derive(Default)]
pub struct Rotation {
    basins: VecDeque<BasinId>,
    queues: BTreeMap<BasinId, VecDeque<StreamId>>,
    members: BTreeSet<QueueKey>,
}

impl Rotation {
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// A queue that is waiting already keeps its place.
    pub fn push(&mut self, (basin, queue): QueueKey) {
        if self.members.insert((basin, queue)) {
            let queues = self.queues.entry(basin).or_default();
            if queues.is_empty() {
                self.basins.push_back(basin);
            }
            queues.push_back(queue);
        }
    }

    pub fn pop(&mut self) -> Option<QueueKey> {
        let basin = self.basins.pop_front()?;
        let queues = self.queues.get_mut(&basin)?;
        let key = (basin, queues.pop_front()?);
        if queues.is_empty() {
            self.queues.remove(&basin);
        } else {
            self.basins.push_back(basin);
        }
        self.members.remove(&key);
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_basin_with_many_queues_gets_no_more_turns_than_another() {
        let mut rotation = Rotation::default();
        for (basin, queue) in [(1, 1), (1, 2), (1, 1), (1, 3), (2, 9)] {
            rotation.push((BasinId(basin), StreamId(queue)));
        }
        let mut turn = || {
            let key = rotation.pop().unwrap();
            rotation.push(key);
            key.1.0
        };
        assert_eq!([(); 8].map(|()| turn()), [1, 9, 2, 9, 3, 9, 1, 9]);
    }
}
