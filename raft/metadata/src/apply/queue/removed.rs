//! Counts the records that are removed before a worker has handled them, from cluster version 7.
//!
//! Each is counted once, by the entry that first shows its removal, so no worker has to run. A worker may trim
//! what it is handling, so its job counts only if it is not acknowledged.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;

use super::editor::Queue;
use crate::record::StreamRecord;
use crate::record::queue::{QueueRow, RowState};

impl Queue {
    /// The stream's records before `end` are trimmed or have expired.
    pub fn count_removed(&mut self, stream: StreamId, row: &mut QueueRow, end: SeqNum) {
        self.add_skipped(stream, row.count_removed(end));
    }

    /// `stream` is the row from before its deletion. Its unflushed records count as one, because the metadata knows only
    /// that they exist. A leased job counts too: it can no longer be acknowledged, and its end is not known.
    pub fn count_deleted(&mut self, stream: &StreamRecord, mut row: QueueRow) {
        let flushed = stream.tail.seq_num;
        let count = if row.next < flushed {
            row.count_removed(flushed)
        } else {
            // An alarm's job may have no records.
            let has_records = row.state != RowState::Ahead && !row.has_due_alarm();
            u64::from(stream.open.is_some() && has_records && row.removed_end <= row.next)
        };
        self.add_skipped(stream.id, count);
    }

    fn add_skipped(&mut self, stream: StreamId, count: u64) {
        if count > 0 && !planted(Bug::QueueRemovalUncounted) {
            self.state.skipped = self.state.skipped.saturating_add(count);
            self.last_skipped = Some(stream);
        }
    }
}
