//! Whose segments are checked: those of a cell, or those of a backup.

use std::sync::Arc;

use bytes::Bytes;
use millrace_raft::group::Blocking;
use millrace_raft::reader::StateReader;
use millrace_server_base::config::STANDARD_ZONE;
use millrace_server_stores::cell::{Area, Cell, ObjectPath};
use millrace_wal::{ReadRange, StoreError, ZoneStore};

use super::{VerifyError, blocking};

#[derive(Clone)]
pub(super) enum Source {
    Cell(Cell),
    /// Metadata that does not change, and one copy of each object in a store that retries by itself.
    Backup {
        state: StateReader,
        store: Arc<dyn ZoneStore>,
        blocking: Blocking,
    },
}

impl Source {
    pub fn state(&self) -> StateReader {
        match self {
            Self::Cell(cell) => cell.meta.state(),
            Self::Backup { state, .. } => state.clone(),
        }
    }

    /// See [`Cell::linearize`].
    pub async fn linearize(&self) -> Result<(), VerifyError> {
        if let Self::Cell(cell) = self {
            cell.linearize().await?;
        }
        Ok(())
    }

    /// See [`Cell::segment_copies`].
    pub fn segment_copies(&self) -> (Vec<Area>, usize) {
        match self {
            Self::Cell(cell) => cell.segment_copies(),
            Self::Backup { .. } => (vec![ANY_COPY], 1),
        }
    }

    pub async fn get(&self, place: &ObjectPath, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        match self {
            Self::Cell(cell) => {
                let store = cell.store(place.area)?;
                store.retrying().get(&place.key, range).await
            }
            Self::Backup { store, .. } => store.get(&place.key, range).await,
        }
    }

    /// Runs longer work away from the threads that serve requests.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, VerifyError> {
        match self {
            Self::Cell(_) => blocking(work).await,
            Self::Backup { blocking: pool, .. } => Ok(pool.run(move || Ok(work())).await?),
        }
    }
}

/// The store of segment objects, whichever of their copies it reads.
pub(super) const ANY_COPY: Area = Area::Segments { zone: STANDARD_ZONE };
