//! Remembers which queues are empty.
//!
//! Tasks poll their queues. A deleted row stays in RocksDB as a tombstone until a compaction, which an idle database
//! never starts, so each scan of an empty queue would step over every row that it once had.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::state::keys::Family;
use crate::state::txn::Changes;

const QUEUES: [Family; 4] = [
    Family::DeletingBasins,
    Family::DeletingStreams,
    Family::DeadObjects,
    Family::TrimmedStreams,
];

#[derive(Default)]
pub(crate) struct Queues(Mutex<BTreeMap<Family, Queue>>);

#[derive(Default, Clone, Copy)]
struct Queue {
    /// Batches that have added rows.
    batches: u64,
    is_empty: bool,
}

impl Queues {
    /// The queues that this batch adds rows to.
    pub fn filled_by(changes: &Changes) -> Vec<Family> {
        let adds = |queue: &Family| {
            let rows = changes.range((*queue, Vec::new())..);
            rows.take_while(|((family, _), _)| family == queue)
                .any(|(_, row)| row.is_some())
        };
        QUEUES.into_iter().filter(adds).collect()
    }

    /// Call this after the batch is written.
    pub fn filled(&self, queues: &[Family]) {
        for family in queues {
            let mut all = self.0.lock();
            let queue = all.entry(*family).or_default();
            queue.batches += 1;
            queue.is_empty = false;
        }
    }

    /// Runs `read` unless the queue is known to be empty. `read` must take its snapshot itself, and return nothing only
    /// if the queue has no row.
    pub fn read<T, E>(&self, family: Family, read: impl FnOnce() -> Result<Vec<T>, E>) -> Result<Vec<T>, E> {
        debug_assert!(QUEUES.contains(&family), "{family:?} is not a queue");
        let before = *self.0.lock().entry(family).or_default();
        if before.is_empty {
            return Ok(Vec::new());
        }
        let rows = read()?;
        if rows.is_empty() {
            let mut all = self.0.lock();
            let queue = all.entry(family).or_default();
            queue.is_empty |= queue.batches == before.batches;
        }
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::error::StoreError;
    use crate::state::kv::Read;
    use crate::store::state::StateDb;

    const QUEUE: Family = Family::DeadObjects;

    #[test]
    fn an_empty_queue_is_not_scanned_until_a_row_is_added() {
        let (state, scans) = (StateDb::in_memory().unwrap(), Cell::new(0));
        let write = |family, row| state.commit([((family, vec![1]), row)].into()).unwrap();
        let poll = || {
            let rows = state.queues().read(QUEUE, || {
                scans.set(scans.get() + 1);
                state.scan(QUEUE, &[], None, 10)
            });
            (rows.unwrap().len(), scans.get())
        };
        assert_eq!([poll(), poll()], [(0, 1), (0, 1)]);
        write(Family::TrimmedStreams, Some(vec![]));
        assert_eq!(poll(), (0, 1));
        write(QUEUE, Some(vec![]));
        assert_eq!([poll(), poll()], [(1, 2), (1, 3)]);
        write(QUEUE, None);
        assert_eq!([poll(), poll()], [(0, 4), (0, 4)]);
    }

    #[test]
    fn a_row_that_is_added_during_a_scan_is_found_by_the_next() {
        let queues = Queues::default();
        let overtaken = queues.read::<u8, StoreError>(QUEUE, || {
            queues.filled(&[QUEUE]);
            Ok(Vec::new())
        });
        assert!(overtaken.unwrap().is_empty());
        let next = queues.read::<u8, StoreError>(QUEUE, || Ok(vec![1]));
        assert_eq!(next.unwrap(), [1]);
    }
}
