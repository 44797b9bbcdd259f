//! Whose segments are checked: those of a cell, or those of a backup.

use std::sync::Arc;

use bytes::Bytes;
use millrace_raft::group::Blocking;
use millrace_raft::reader::StateReader;
use millrace_server_base::config::STANDARD_ZONE;
use millrace_server_stores::cell::{Area, ObjectPath};
use millrace_wal::probe::{CopyState, Damage};
use millrace_wal::{ReadRange, StoreError, ZoneStore};
use tokio::task::spawn_blocking;

use super::VerifyError;
use super::outages::CheckedCell;

/// A copy with its content and its bytes, or the error of a store that the cell can do without.
pub(super) type Probed<T> = Result<CopyState<(T, Bytes)>, StoreError>;

#[derive(Clone)]
pub(super) enum Source {
    Cell(CheckedCell),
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

    /// See [`Cell::linearize`](millrace_server_stores::cell::Cell::linearize).
    pub async fn linearize(&self) -> Result<(), VerifyError> {
        if let Self::Cell(cell) = self {
            cell.linearize().await?;
        }
        Ok(())
    }

    /// See [`Cell::segment_copies`](millrace_server_stores::cell::Cell::segment_copies).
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
                let get = async { store.retrying().get(&place.key, range).await };
                cell.outages.ask(place.area, get).await
            }
            Self::Backup { store, .. } => store.get(&place.key, range).await,
        }
    }

    /// Reads and checks a copy of at most `len` bytes.
    pub async fn probe<T: Send + 'static>(
        &self,
        place: &ObjectPath,
        len: u64,
        check: impl FnOnce(&Bytes) -> Result<T, Damage> + Send + 'static,
    ) -> Result<Probed<T>, VerifyError> {
        // One byte more, to see that the object ends there.
        let read = match self.get(place, ReadRange::Range(0..len.saturating_add(1))).await {
            Err(error) if !place.area.is_one_of_several() => return Err(error.into()),
            read => CopyState::of_read(read),
        };
        self.run(move || Ok(read?.check(|bytes| Ok((check(&bytes)?, bytes)))))
            .await
    }

    /// Runs longer work away from the threads that serve requests.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, VerifyError> {
        match self {
            Self::Cell(_) => spawn_blocking(work).await.map_err(|_| VerifyError::Closed),
            Self::Backup { blocking: pool, .. } => Ok(pool.run(move || Ok(work())).await?),
        }
    }
}

/// The store of segment objects, whichever of their copies it reads.
pub(super) const ANY_COPY: Area = Area::Segments { zone: STANDARD_ZONE };
