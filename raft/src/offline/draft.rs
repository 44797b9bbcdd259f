//! Rows that no node uses yet.

use std::path::Path;
use std::sync::Arc;

use millrace_api::bug::{Bug, planted};
use millrace_metadata::apply::{queue, update_index};
use millrace_metadata::error::StoreError;
use millrace_metadata::state::keys::Family;
use millrace_metadata::state::kv::{Pair, Read};
use millrace_metadata::state::txn::{Changes, Txn};
use millrace_wal::ZoneStore;

use crate::bucket::{self, Cursor};
use crate::error::MetaError;
use crate::reader::StateReader;
use crate::store::cache;
use crate::store::state::StateDb;

/// Bytes of rows that are copied at a time.
const COPY_BYTES: usize = if cfg!(test) { 100 } else { 2 << 20 };

/// A state that is being put together. It is gone when this and its readers are dropped. Its methods block.
pub struct Draft {
    pub(super) state: Arc<StateDb>,
}

impl Draft {
    pub fn in_memory() -> Result<Self, StoreError> {
        let state = Arc::new(StateDb::in_memory()?);
        Ok(Self { state })
    }

    /// An empty draft in the directory `scratch`, which may hold nothing but an earlier draft.
    pub fn on_disk(scratch: &Path) -> Result<Self, MetaError> {
        let state = Arc::new(cache::open(Some(scratch))?);
        Ok(Self { state })
    }

    pub fn commit(&self, changes: Changes) -> Result<(), StoreError> {
        self.state.commit(changes)
    }

    /// Commits what `edit` writes, unless it fails, and keeps queues and the stream index current.
    pub fn edit<T>(&self, edit: impl FnOnce(&mut Txn<'_>) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let mut txn = Txn::new(self);
        let result = edit(&mut txn)?;
        if !planted(Bug::QueueRecoveryWithoutRow) {
            queue::follow(&mut txn, None)?;
        }
        update_index(&mut txn)?;
        self.commit(txn.into_changes())?;
        Ok(result)
    }

    pub fn reader(&self) -> StateReader {
        StateReader::new(self.state.clone())
    }

    /// Writes the rows to a store without a metadata log, for a node that keeps its metadata there. `process` is random.
    pub async fn write_to_store(&self, store: Arc<dyn ZoneStore>, process: u128) -> Result<(), MetaError> {
        bucket::found(store, &self.state, process).await
    }
}

impl Read for Draft {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.state.get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        end: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Pair>, StoreError> {
        self.state.scan(family, from, end, limit)
    }
}

/// Copies all rows of one state into another.
pub(super) fn copy_rows(from: &dyn Read, to: &StateDb) -> Result<(), StoreError> {
    let mut cursor = Cursor::default();
    loop {
        let sections = cursor.next_part(from, COPY_BYTES)?;
        if sections.is_empty() {
            return Ok(());
        }
        let mut changes = Changes::new();
        for (family, rows) in sections {
            changes.extend(rows.into_iter().map(|(key, row)| ((family, key), Some(row))));
        }
        to.commit(changes)?;
    }
}
