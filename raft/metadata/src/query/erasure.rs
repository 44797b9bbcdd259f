//! Reads of the [erasure marks](crate::record::erasure).

use std::ops::Range;

use millrace_api::segment::SegmentObjectId;

use super::{View, page_limit};
use crate::error::StoreError;
use crate::record::erasure::{Erasure, ErasureMark};
use crate::state::keys::key_after;
use crate::state::table::{ErasureMarks, ErasureQueue, ErasureTable, ReadTable, Table};

impl View<'_> {
    /// `None` until erasure has begun, which takes cluster version 6.
    pub fn erasure(&self) -> Result<Option<Erasure>, StoreError> {
        self.state.row::<ErasureTable>(&())
    }

    pub fn erasure_mark(&self, object: SegmentObjectId) -> Result<Option<u64>, StoreError> {
        self.state.row::<ErasureMarks>(&object)
    }

    pub fn is_due_for_erasure(&self, object: SegmentObjectId) -> Result<bool, StoreError> {
        let marked = self.erasure()?.zip(self.erasure_mark(object)?);
        Ok(marked.is_some_and(|(erasure, at_ms)| erasure.is_due(at_ms)))
    }

    /// The marks before `before_ms` and those in the future, oldest first. A limit of 0 or above 1000 means 1000.
    pub fn erasure_marks(
        &self,
        before_ms: u64,
        after: Option<ErasureMark>,
        limit: usize,
    ) -> Result<Vec<ErasureMark>, StoreError> {
        let future_ms = self.erasure()?.unwrap_or_default().clock_ms.saturating_add(1);
        let after = after.map(|mark| key_after(&ErasureQueue::key(&mark)));
        let mut marks = Vec::new();
        for Range { start, end } in [0..before_ms, future_ms.max(before_ms)..u64::MAX] {
            let from = ErasureQueue::at(start).max(after.clone().unwrap_or_default());
            let (end, left) = (ErasureQueue::at(end), page_limit(limit) - marks.len());
            if from < end && left > 0 {
                let rows = self.state.rows_between::<ErasureQueue>(&from, Some(&end), left)?;
                marks.extend(rows.into_iter().map(|(mark, ())| mark));
            }
        }
        Ok(marks)
    }
}
