//! The database of the state.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use millrace_metadata::error::StoreError;
use millrace_metadata::record::Applied;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::kv::{Pair, Read};
use millrace_metadata::state::table::{AppliedTable, ReadTable};
use millrace_metadata::state::txn::Changes;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{ColumnFamily, DB, DBIteratorWithThreadMode, Direction, IteratorMode, ReadOptions, WriteBatch};

use crate::store::costs::{ROWS_READ, ROWS_WRITTEN};
use crate::store::heads::{Added, Heads};
use crate::store::lookups::{Lookups, Outdated};
use crate::store::{rocks, tail};

/// One state on disk. Direct reads see every commit so far; [`StateDb::at_once`] reads one moment.
pub struct StateDb {
    // `None` only while this is dropped.
    db: Option<DB>,
    path: PathBuf,
    /// A snapshot has replaced this state: its directory is deleted when this is dropped.
    obsolete: AtomicBool,
    /// `false` for a state that is never opened again, and so needs no write-ahead log.
    durable: bool,
    heads: Heads,
    /// The lock of a cache directory, released after the database is gone.
    _lock: Option<File>,
    lookups: Lookups,
}

impl StateDb {
    /// Opens or creates the state in `path`. It is as it was after some batch: what is missing behind that, whether it was
    /// torn or damaged, is applied again from the log, or comes from a snapshot.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        tail::logs(path)?.iter().try_for_each(tail::Log::cut)?;
        let db = rocks::open_state(path, &family_names())?;
        Ok(Self::over(db, path))
    }

    /// Opens a state without writing to it.
    pub fn open_read_only(path: &Path) -> Result<Self, StoreError> {
        Ok(Self::over(rocks::open_read_only(path, &family_names())?, path))
    }

    /// Creates an empty state that touches no file.
    pub fn in_memory() -> Result<Self, StoreError> {
        let mut state = Self::over(rocks::open_in_memory(&family_names())?, Path::new(""));
        state.durable = false;
        Ok(state)
    }

    /// Creates an empty state in `path`, which must not exist and is deleted when the state is dropped.
    pub fn disposable(path: &Path, lock: File) -> Result<Self, StoreError> {
        Ok(Self {
            db: Some(rocks::open_state(path, &family_names())?),
            path: path.to_owned(),
            obsolete: AtomicBool::new(true),
            durable: false,
            heads: Heads::default(),
            _lock: Some(lock),
            lookups: Lookups::default(),
        })
    }

    fn over(db: DB, path: &Path) -> Self {
        Self {
            db: Some(db),
            path: path.to_owned(),
            obsolete: AtomicBool::new(false),
            durable: true,
            heads: Heads::default(),
            _lock: None,
            lookups: Lookups::default(),
        }
    }

    /// Writes a batch. After a crash it is there as a whole or not at all, and no later batch is there without it.
    pub fn commit(&self, changes: Changes) -> Result<(), StoreError> {
        ROWS_WRITTEN.add(changes.len());
        let outdated = Outdated::by(&changes);
        let added = Added::by(&changes);
        let mut batch = WriteBatch::default();
        for ((family, key), value) in changes {
            let family = rocks::family(self.db(), family.name())?;
            match value {
                Some(value) => batch.put_cf(family, key, value),
                None => batch.delete_cf(family, key),
            }
        }
        let written = if self.durable {
            self.db().write(batch)
        } else {
            self.db().write_without_wal(batch)
        };
        self.lookups.forget(outdated);
        self.heads.lower(added);
        written.map_err(|error| StoreError::io("write state", error))
    }

    pub(crate) fn lookups(&self) -> &Lookups {
        &self.lookups
    }

    /// Returns when everything committed so far is on disk.
    pub fn sync(&self) -> Result<(), StoreError> {
        self.db()
            .flush_wal(true)
            .map_err(|error| StoreError::io("sync state", error))
    }

    /// Writes the write buffers to table files, while commits go on. Blocks.
    pub fn flush(&self) -> Result<(), StoreError> {
        for name in family_names() {
            let flushed = self.db().flush_cf(rocks::family(self.db(), name)?);
            flushed.map_err(|error| StoreError::io("flush state", error))?;
        }
        Ok(())
    }

    /// Writes a consistent copy to `to`, which must not exist.
    pub fn checkpoint(&self, to: &Path) -> Result<(), StoreError> {
        Checkpoint::new(self.db())
            .and_then(|checkpoint| checkpoint.create_checkpoint(to))
            .map_err(|error| StoreError::io("checkpoint state", error))
    }

    /// Drops from the table files the records that came with moves and are deleted by now. See [`rocks::rewrite`].
    pub fn erase_moves(&self, free_bytes: u64) -> Result<bool, StoreError> {
        rocks::rewrite(self.db(), Family::ChannelStreamlets.name(), None, free_bytes)
    }

    pub fn applied(&self) -> Result<Applied, StoreError> {
        Ok(self.row::<AppliedTable>(&())?.unwrap_or_default())
    }

    /// Runs reads over one moment of the state.
    pub fn at_once<T>(&self, reads: impl FnOnce(&dyn Read) -> T) -> T {
        reads(&self.moment())
    }

    /// Like [`StateDb::at_once`], for a poll of a queue: deleted entries at its head cost nothing. An entry that is
    /// added or removed meanwhile may be left out.
    pub fn poll<T>(&self, reads: impl FnOnce(&dyn Read) -> T) -> T {
        reads(&Poll {
            latest: self,
            moment: self.moment(),
        })
    }

    /// The state as it is now, unaffected by later commits.
    pub fn moment(&self) -> Moment<'_> {
        Moment {
            db: self.db(),
            snapshot: self.db().snapshot(),
        }
    }

    /// Another state has replaced this one. Its directory is deleted with its last reader.
    pub fn retire(&self) {
        self.obsolete.store(true, Ordering::Release);
    }

    fn db(&self) -> &DB {
        self.db.as_ref().expect("taken only when dropped")
    }
}

impl Drop for StateDb {
    fn drop(&mut self) {
        drop(self.db.take());
        if self.obsolete.load(Ordering::Acquire)
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            // It is removed at the next start.
            tracing::warn!(path = %self.path.display(), %error, "failed to remove a replaced state database");
        }
    }
}

fn family_names() -> [&'static str; Family::ALL.len()] {
    Family::ALL.map(Family::name)
}

impl Read for StateDb {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let family = rocks::family(self.db(), family.name())?;
        ROWS_READ.add(1);
        self.db()
            .get_cf(family, key)
            .map_err(|error| StoreError::io("read state", error))
    }

    fn get_many(&self, family: Family, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        let family = rocks::family(self.db(), family.name())?;
        ROWS_READ.add(keys.len());
        let mut order: Vec<usize> = (0..keys.len()).collect();
        order.sort_unstable_by_key(|at| &keys[*at]);
        let mut values = vec![None; keys.len()];
        // In steps, because each value pins its block in the cache.
        for step in order.chunks(64) {
            let found = self
                .db()
                .batched_multi_get_cf(family, step.iter().map(|at| &keys[*at]), true);
            for (at, value) in step.iter().zip(found) {
                let value = value.map_err(|error| StoreError::io("read state", error))?;
                values[*at] = value.map(|it| it.to_vec());
            }
        }
        Ok(values)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        end: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError> {
        scan(self.db(), family, (from, end), limit, |family, options, mode| {
            self.db().iterator_cf_opt(family, options, mode)
        })
    }
}

/// The state at one moment.
pub struct Moment<'a> {
    db: &'a DB,
    snapshot: rocksdb::Snapshot<'a>,
}

impl Read for Moment<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let family = rocks::family(self.db, family.name())?;
        ROWS_READ.add(1);
        self.snapshot
            .get_cf(family, key)
            .map_err(|error| StoreError::io("read state", error))
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        end: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError> {
        scan(self.db, family, (from, end), limit, |family, options, mode| {
            self.snapshot.iterator_cf_opt(family, options, mode)
        })
    }
}

struct Poll<'a> {
    latest: &'a StateDb,
    moment: Moment<'a>,
}

impl Read for Poll<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.moment.get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        end: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError> {
        let from = self.latest.heads.skip(self.latest, family, from, end)?;
        self.moment.scan(family, &from, end, limit)
    }
}

/// Rows from a key on and before another, of the database or of a moment of it: `iterate` says which.
fn scan<'a>(
    db: &'a DB,
    family: Family,
    (from, end): (&[u8], Option<&[u8]>),
    limit: usize,
    iterate: impl FnOnce(&'a ColumnFamily, ReadOptions, IteratorMode) -> DBIteratorWithThreadMode<'a, DB>,
) -> Result<Vec<Pair>, StoreError> {
    if end.is_some_and(|end| end <= from) {
        return Ok(Vec::new());
    }
    let family = rocks::family(db, family.name())?;
    let mode = IteratorMode::From(from, Direction::Forward);
    let rows = iterate(family, rocks::ordered(end), mode).take(limit);
    let rows = rows.map(|row| match row {
        Ok((key, value)) => Ok((key.into_vec(), value.into_vec())),
        Err(error) => Err(StoreError::io("read state", error)),
    });
    let rows: Vec<Pair> = rows.collect::<Result<_, _>>()?;
    ROWS_READ.add(rows.len().max(1));
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_keys_read_as_they_do_singly_from_files_and_memory() {
        let state = StateDb::in_memory().unwrap();
        let keys: Vec<Vec<u8>> = (0..300u32).map(|n| vec![(n * 37 % 251) as u8]).collect();
        for (step, is_put) in [(1, true), (3, false), (5, true)] {
            state.flush().unwrap();
            let change = |key: &Vec<u8>| {
                let value = is_put.then(|| vec![key[0], step as u8]);
                ((Family::Segments, key.clone()), value)
            };
            let changes = keys.iter().step_by(step).map(change).collect();
            state.commit(changes).unwrap();
        }
        let singly = keys.iter().map(|key| state.get(Family::Segments, key).unwrap());
        let singly: Vec<_> = singly.collect();
        assert_eq!(state.get_many(Family::Segments, &keys).unwrap(), singly);
    }
}
