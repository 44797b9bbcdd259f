//! Remembers the few rows that nearly every command reads, and prefetched ones, so that a batch gets each from the database once.

use std::cell::RefCell;

use crate::error::StoreError;
use crate::state::keys::Family;
use crate::state::kv::{Pair, Read};
use crate::state::table::{BasinBytes, StreamCounts, WatchPrefixLengths};
use crate::state::txn::Changes;

/// Reads from `base`, which must not change while this exists.
pub struct Memo<'a> {
    base: &'a dyn Read,
    rows: RefCell<Changes>,
}

impl<'a> Memo<'a> {
    pub fn new(base: &'a dyn Read) -> Self {
        let rows = RefCell::default();
        Self { base, rows }
    }
}

/// Whether many commands are likely to read this row. Those of single streams are not worth keeping.
fn is_shared(family: Family, key: &[u8]) -> bool {
    match family {
        Family::Basins | Family::BasinIds | Family::Channels | Family::Epochs | Family::Nodes => true,
        Family::System => {
            let of_basins = [
                WatchPrefixLengths::PREFIX,
                StreamCounts::PREFIX,
                BasinBytes::PREFIX,
            ];
            !key.contains(&b'/') || of_basins.iter().any(|prefix| key.starts_with(prefix))
        }
        _ => false,
    }
}

impl Read for Memo<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let place = (family, key.to_vec());
        if let Some(row) = self.rows.borrow().get(&place) {
            return Ok(row.clone());
        }
        let row = self.base.get(family, key)?;
        if is_shared(family, key) {
            self.rows.borrow_mut().insert(place, row.clone());
        }
        Ok(row)
    }

    fn prefetch(&self, family: Family, keys: Vec<Vec<u8>>) -> Result<(), StoreError> {
        let mut rows = self.rows.borrow_mut();
        let places = keys.into_iter().map(|key| (family, key));
        let missing = places.filter(|place| !rows.contains_key(place));
        let keys: Vec<_> = missing.map(|(_, key)| key).collect();
        let values = self.base.get_many(family, &keys)?;
        rows.extend(keys.into_iter().map(|key| (family, key)).zip(values));
        Ok(())
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        end: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError> {
        self.base.scan(family, from, end, limit)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use millrace_api::id::StreamId;

    use super::*;
    use crate::state::table::{ReadTable, Streams};
    use crate::state::txn::Txn;

    /// Counts its reads. Every row but `absent` exists, and holds its family and key.
    #[derive(Default)]
    struct Counting(Cell<usize>);

    impl Read for Counting {
        fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
            self.0.set(self.0.get() + 1);
            Ok((key != b"absent").then(|| [family.name().as_bytes(), key].concat()))
        }

        fn scan(&self, _: Family, _: &[u8], _: Option<&[u8]>, _: usize) -> Result<Vec<Pair>, StoreError> {
            unreachable!("the test does not scan")
        }
    }

    #[test]
    fn prefetched_rows_are_read_once() {
        let (base, keys) = (Counting::default(), ["b", "absent", "a"].map(Vec::from));
        let memo = Memo::new(&base);
        for _ in 0..2 {
            memo.prefetch(Family::Streams, keys.to_vec()).unwrap();
            let rows = Counting::default().get_many(Family::Streams, &keys).unwrap();
            assert_eq!(memo.get_many(Family::Streams, &keys).unwrap(), rows);
        }
        assert_eq!(base.0.take(), keys.len());
        let streams = [StreamId(2), StreamId(1)];
        Txn::new(&memo).prefetch_rows::<Streams>(&streams).unwrap();
        assert_eq!(
            base.0.get(),
            streams.len(),
            "a command's prefetch reaches the memo"
        );
    }

    #[test]
    fn shared_rows_are_read_once_and_rows_of_streams_are_not_kept() {
        let base = Counting::default();
        let memo = Memo::new(&base);
        for (family, key, reads) in [
            (Family::Basins, "a", 1),
            (Family::Basins, "absent", 1),
            (Family::Channels, "a", 1),
            (Family::System, "a", 1),
            (Family::System, "a/b", 2),
            (Family::Streams, "a", 2),
        ] {
            let row = Counting::default().get(family, key.as_bytes()).unwrap();
            for _ in 0..2 {
                assert_eq!(memo.get(family, key.as_bytes()).unwrap(), row);
            }
            assert_eq!(base.0.take(), reads, "{family:?} {key}");
        }
    }
}
