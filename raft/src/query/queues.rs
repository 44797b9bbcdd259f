//! Reads of the queues that tasks poll. A queue that is known to be empty is not scanned: see [`crate::store::queues`].

use millrace_api::id::StreamId;

use super::{
    DeadObjectCursor, DeadObjectRecord, DeletingBasinRecord, DeletingCursor, DeletingStreamRecord,
    StateReader, View,
};
use crate::error::StoreError;
use crate::state::keys::Family;

impl StateReader {
    /// [`View::deleting_basins`] at one moment.
    pub fn deleting_basins(&self) -> Result<Vec<DeletingBasinRecord>, StoreError> {
        self.poll(Family::DeletingBasins, true, |view| view.deleting_basins())
    }

    /// [`View::deleting_streams`] at one moment.
    pub fn deleting_streams(
        &self,
        after: Option<DeletingCursor>,
        limit: usize,
    ) -> Result<Vec<DeletingStreamRecord>, StoreError> {
        self.poll(Family::DeletingStreams, after.is_none() && limit > 0, |view| {
            view.deleting_streams(after, limit)
        })
    }

    /// [`View::dead_objects`] at one moment.
    pub fn dead_objects(
        &self,
        after: Option<DeadObjectCursor>,
        limit: usize,
    ) -> Result<Vec<DeadObjectRecord>, StoreError> {
        self.poll(Family::DeadObjects, after.is_none(), |view| {
            view.dead_objects(after, limit)
        })
    }

    /// [`View::trimmed_streams`] at one moment.
    pub fn trimmed_streams(
        &self,
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<StreamId>, StoreError> {
        self.poll(Family::TrimmedStreams, after.is_none(), |view| {
            view.trimmed_streams(after, limit)
        })
    }

    /// `reads_head`: the query returns the first row of the queue, if there is one.
    fn poll<T>(
        &self,
        queue: Family,
        reads_head: bool,
        query: impl FnOnce(View<'_>) -> Result<Vec<T>, StoreError>,
    ) -> Result<Vec<T>, StoreError> {
        if reads_head {
            self.db.queues().read(queue, || self.at_once(query))
        } else {
            self.at_once(query)
        }
    }
}
