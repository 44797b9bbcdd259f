//! The chunks and segment objects that the metadata expects in the stores.
//!
//! Verification, repair, backups, the replacement of a store and forced recovery all start here. A takeover keeps its
//! own walk, because it decides where an epoch ends.

use std::ops::Range;

use millrace_api::id::{ChunkSeq, Epoch};
use millrace_api::segment::SegmentObjectId;

use super::{ChannelRecord, EpochState, SegmentObjectRecord, View};
use crate::error::StoreError;

impl ChannelRecord {
    /// The first slot that a replay reads in one of [`epochs`](Self::epochs).
    pub fn first_slot(&self, epoch: Epoch) -> u64 {
        if epoch == self.checkpoint.epoch {
            self.checkpoint.slot.0
        } else {
            0
        }
    }

    /// Whether the slot is before the checkpoint, so that no replay reads it.
    pub fn is_flushed(&self, epoch: Epoch, slot: ChunkSeq) -> bool {
        (epoch, slot) < (self.checkpoint.epoch, self.checkpoint.slot)
    }

    /// Whether the epoch has ended and left nothing to replay. On an idle channel, the checkpoint can stay in such an
    /// epoch for ever.
    pub fn is_drained(&self, epoch: Epoch) -> bool {
        let state = self.epochs.iter().find(|(it, _)| *it == epoch);
        let seal = state.and_then(|(_, state)| state.seal);
        epoch < self.checkpoint.epoch
            || seal.is_some_and(|seal| seal.adopted == 0 && seal.end.0 <= self.first_slot(epoch))
    }

    /// For each epoch, the unflushed slots that must hold a chunk: up to its recorded end, or else the adopted ones. An
    /// epoch without a recorded end may have more chunks, and its range may end before it starts.
    pub fn expected_chunks(&self) -> impl Iterator<Item = (Epoch, &EpochState, Range<u64>)> {
        self.epochs.iter().map(|(epoch, state)| {
            let end = state.seal.map_or(state.adopted, |seal| seal.end.0);
            (*epoch, state, self.first_slot(*epoch)..end)
        })
    }
}

/// Lists the live segment objects and manifests that have a row, in order of their names. Manifests name further objects.
pub struct LiveObjects {
    rows_per_page: usize,
    after: Option<SegmentObjectId>,
}

impl LiveObjects {
    pub fn new(rows_per_page: usize) -> Self {
        Self {
            rows_per_page,
            after: None,
        }
    }

    /// `None` at the end. A page of dead objects is returned empty, so that each call takes a bounded time.
    pub fn next_page(&mut self, view: View<'_>) -> Result<Option<Vec<SegmentObjectRecord>>, StoreError> {
        let mut page = view.segment_objects(None, self.after, self.rows_per_page)?;
        let Some(last) = page.last() else { return Ok(None) };
        self.after = Some(last.object);
        page.retain(|record| record.dead_at_ms.is_none());
        Ok(Some(page))
    }
}
