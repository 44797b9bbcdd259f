//! Remembers where the queues that background tasks poll begin.
//!
//! RocksDB steps over every deleted key until a compaction drops it, and an idle database does not compact. Without this,
//! each poll of an empty queue would cost as much as all the entries that it ever had.

use millrace_metadata::error::StoreError;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::kv::Read;
use millrace_metadata::state::table::{
    DueStreams, ErasureQueue, ExpiringTokens, TrimmedSegments, UnnotedStreams,
};
use millrace_metadata::state::txn::Changes;
use parking_lot::Mutex;

/// The family of each queue, and the prefix of its keys.
const QUEUES: [(Family, &[u8]); 9] = [
    (Family::System, DueStreams::PREFIX),
    (Family::System, UnnotedStreams::PREFIX),
    (Family::System, TrimmedSegments::PREFIX),
    (Family::System, ExpiringTokens::PREFIX),
    (Family::TrimmedStreams, &[]),
    (Family::DeletingBasins, &[]),
    (Family::DeletingStreams, &[]),
    (Family::DeadObjects, &[]),
    (Family::System, ErasureQueue::PREFIX),
];

/// Greater than every key of a queue, because those are shorter.
const BEYOND: &[u8] = &[u8::MAX; 64];

/// For each queue, the least key that a batch adds.
pub struct Added([Option<Vec<u8>>; QUEUES.len()]);

impl Added {
    pub fn by(changes: &Changes) -> Self {
        Self(QUEUES.map(|(family, prefix)| {
            changes
                .range((family, prefix.to_vec())..)
                .take_while(|((of, key), _)| *of == family && key.starts_with(prefix))
                .find(|(_, value)| value.is_some())
                .map(|((_, key), _)| key.clone())
        }))
    }
}

pub struct Heads([Head; QUEUES.len()]);

struct Head {
    /// Held during a search, which may take long. Commits never wait for it.
    searching: Mutex<()>,
    bounds: Mutex<Bounds>,
}

struct Bounds {
    /// The queue has no key below this one.
    floor: Vec<u8>,
    /// The least key that was added since the last search began, which may have missed it.
    added: Option<Vec<u8>>,
}

impl Default for Heads {
    fn default() -> Self {
        Self(QUEUES.map(|(_, prefix)| Head {
            searching: Mutex::new(()),
            bounds: Mutex::new(Bounds {
                floor: prefix.to_vec(),
                added: None,
            }),
        }))
    }
}

impl Heads {
    /// Call it after the batch is written.
    pub fn lower(&self, added: Added) {
        for (head, key) in self.0.iter().zip(added.0) {
            let Some(key) = key else { continue };
            let mut bounds = head.bounds.lock();
            if key < bounds.floor {
                bounds.floor.clone_from(&key);
            }
            if bounds.added.as_ref().is_none_or(|least| key < *least) {
                bounds.added = Some(key);
            }
        }
    }

    /// Where a scan from `from` to `end` can begin without missing a key. The scan must not leave the queue that it
    /// begins in. `latest` sees every commit so far.
    pub fn skip(
        &self,
        latest: &dyn Read,
        family: Family,
        from: &[u8],
        end: Option<&[u8]>,
    ) -> Result<Vec<u8>, StoreError> {
        let is_queue = |(of, prefix): &(Family, &[u8])| *of == family && from.starts_with(prefix);
        let Some(queue) = QUEUES.iter().position(is_queue) else {
            return Ok(from.to_vec());
        };
        let head = &self.0[queue];
        let _searching = head.searching.lock();
        let floor = {
            let mut bounds = head.bounds.lock();
            bounds.added = None;
            bounds.floor.clone()
        };
        if from > floor.as_slice() {
            return Ok(from.to_vec());
        }
        let first = latest.scan(family, &floor, end, 1)?.pop();
        let found = first.map_or_else(|| end.unwrap_or(BEYOND).to_vec(), |(key, _)| key);
        let raised = found.max(floor);
        let mut bounds = head.bounds.lock();
        bounds.floor = match bounds.added.take() {
            Some(added) => added.min(raised),
            None => raised,
        };
        Ok(from.max(bounds.floor.as_slice()).to_vec())
    }
}

#[cfg(test)]
mod tests {
    use millrace_metadata::state::kv::Pair;
    use millrace_metadata::state::memory::MemoryState;
    use proptest::prelude::*;

    use super::*;

    const FAMILY: Family = Family::TrimmedStreams;

    fn change(key: u8, is_put: bool) -> Changes {
        Changes::from([((FAMILY, vec![key]), is_put.then(Vec::new))])
    }

    fn commit(state: &mut MemoryState, heads: &Heads, changes: Changes) {
        let added = Added::by(&changes);
        state.commit(changes);
        heads.lower(added);
    }

    proptest! {
        #[test]
        fn a_scan_skips_all_deleted_keys_at_the_head_and_no_other(
            steps in proptest::collection::vec((0u8..9, any::<bool>(), 0u8..3, proptest::option::of(0u8..9)), 0..40),
        ) {
            let (mut state, heads) = (MemoryState::default(), Heads::default());
            for (key, is_put, from, end) in steps {
                commit(&mut state, &heads, change(key, is_put));
                let (from, end) = (vec![from; usize::from(from > 0)], end.map(|end| vec![end]));
                let start = heads.skip(&state, FAMILY, &from, end.as_deref()).unwrap();
                let all = state.scan(FAMILY, &from, end.as_deref(), 99).unwrap();
                prop_assert_eq!(&state.scan(FAMILY, &start, end.as_deref(), 99).unwrap(), &all);
                if from.is_empty() {
                    let first = all.first().map(|(key, _)| key.as_slice());
                    prop_assert!(start.as_slice() >= first.or(end.as_deref()).unwrap_or(BEYOND));
                }
            }
        }
    }

    /// An empty state to which a key is added just after each scan.
    struct Overtaken<'a>(&'a Heads);

    impl Read for Overtaken<'_> {
        fn get(&self, _: Family, _: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
            Ok(None)
        }

        fn scan(&self, _: Family, _: &[u8], _: Option<&[u8]>, _: usize) -> Result<Vec<Pair>, StoreError> {
            self.0.lower(Added::by(&change(5, true)));
            Ok(Vec::new())
        }
    }

    #[test]
    fn a_key_that_is_added_during_a_search_is_not_skipped() {
        let heads = Heads::default();
        assert_eq!(heads.skip(&Overtaken(&heads), FAMILY, &[], None).unwrap(), [5]);
    }
}
