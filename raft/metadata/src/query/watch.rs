//! Reads of watches and their outboxes.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{BasinId, StreamId};

use super::View;
use crate::command::{FORGOTTEN_ROWS_MAX, ForgetEvents};
use crate::error::StoreError;
use crate::record::StreamRecord;
use crate::record::queue::queue_tree;
use crate::record::watch::{Event, Outbox, OutboxRow, Watch, WatchTotals, watch_tree};
use crate::state::prefix_tree;
use crate::state::table::{
    OutboxRows, Outboxes, ReadTable, Table, WatchPrefixLengths, WatchPrefixes, WatchRevisions,
    WatchTotalsTable,
};

/// The start of an outbox.
pub struct OutboxPage {
    /// `None` once it is purged.
    pub watch: Option<StreamRecord>,
    pub outbox: Outbox,
    pub events: Vec<Event>,
    /// At least the size of the events as records. The rows of an earlier epoch add a little.
    pub bytes: usize,
    /// The outbox may have more rows.
    pub is_full: bool,
    /// To be proposed when the events, and the announcement of a new epoch, are durable.
    pub forget: ForgetEvents,
}

/// Finds the watches of many names in one state.
pub struct WatchFinder<'a> {
    view: View<'a>,
    trees: prefix_tree::Reader<'a>,
}

impl WatchFinder<'_> {
    /// The watches whose indexed prefixes this name starts with.
    pub fn watches_of(&mut self, basin: BasinId, name: &str) -> Result<Vec<StreamId>, StoreError> {
        let mut watches = self.view.legacy_watches_of(basin, name)?;
        watches.extend(self.trees.covering(watch_tree(basin), name.as_bytes())?);
        Ok(watches)
    }

    /// The same for queues.
    pub fn queues_of(&mut self, basin: BasinId, name: &str) -> Result<Vec<StreamId>, StoreError> {
        self.trees.covering(queue_tree(basin), name.as_bytes())
    }
}

impl<'a> View<'a> {
    pub fn watch_finder(&self) -> WatchFinder<'a> {
        WatchFinder {
            view: *self,
            trees: prefix_tree::Reader::new(self.state),
        }
    }

    pub fn watch_totals(&self) -> Result<WatchTotals, StoreError> {
        Ok(self.state.row::<WatchTotalsTable>(&())?.unwrap_or_default())
    }

    /// Changes whenever the basin gets a new watch or queue. `None` if it has watches without a creator, which do not change it.
    pub fn watch_revision(&self, basin: BasinId) -> Result<Option<u64>, StoreError> {
        if self.state.row::<WatchPrefixLengths>(&basin)?.is_some() {
            return Ok(None);
        }
        Ok(Some(self.state.row::<WatchRevisions>(&basin)?.unwrap_or(0)))
    }

    /// The live watches that cover a stream, or would if it were watchable.
    pub fn watches_of(&self, basin: BasinId, name: &str) -> Result<Vec<(StreamId, Watch)>, StoreError> {
        self.covering(self.watch_finder().watches_of(basin, name)?, name)
    }

    /// Checks suffixes, and the rest of prefixes that are longer than their indexed part.
    pub(super) fn covering(
        &self,
        ids: Vec<StreamId>,
        name: &str,
    ) -> Result<Vec<(StreamId, Watch)>, StoreError> {
        let mut watches = Vec::new();
        for id in ids {
            let watch = self.stream_by_id(id)?.and_then(|it| it.watch);
            watches.extend(
                watch
                    .filter(|it| it.covers(name) || planted(Bug::QueueWakeIgnoresSuffix))
                    .map(|it| (id, *it)),
            );
        }
        Ok(watches)
    }

    pub(crate) fn legacy_watches_of(&self, basin: BasinId, name: &str) -> Result<Vec<StreamId>, StoreError> {
        let mut watches = Vec::new();
        for length in self.state.row::<WatchPrefixLengths>(&basin)?.unwrap_or_default() {
            if let Some(prefix) = name.as_bytes().get(..length.len as usize) {
                let key = (basin, length.is_scoped, prefix.to_vec());
                watches.extend(self.state.row::<WatchPrefixes>(&key)?.unwrap_or_default());
            }
        }
        Ok(watches)
    }

    /// In the order of their watches' IDs.
    pub fn outboxes(
        &self,
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<(StreamId, Outbox)>, StoreError> {
        let after = after.as_ref().map(Outboxes::key);
        self.state
            .rows::<Outboxes>(Outboxes::PREFIX, after.as_deref(), limit)
    }

    /// Whole rows, up to the one whose events reach `bytes_max`. `None` if the watch has no outbox.
    pub fn outbox_page(&self, id: StreamId, bytes_max: usize) -> Result<Option<OutboxPage>, StoreError> {
        const ROWS_PER_SCAN: usize = 16;
        const STALE_ROW_BYTES: usize = 128;
        let Some(outbox) = self.state.row::<Outboxes>(&id)? else {
            return Ok(None);
        };
        let watch = self.stream_by_id(id)?;
        let epoch = watch
            .as_ref()
            .and_then(StreamRecord::live_watch)
            .map(|it| it.epoch);
        let prefix = [OutboxRows::PREFIX, &id.to_bytes()].concat();
        let (mut events, mut through, mut bytes) = (Vec::new(), outbox.after, 0);
        let (mut is_full, mut stale_rows) = (false, 0);
        'scans: for scan in 1.. {
            let after = OutboxRows::key(&(id, through));
            let rows = self
                .state
                .rows::<OutboxRows>(&prefix, Some(&after), ROWS_PER_SCAN)?;
            let has_more = rows.len() == ROWS_PER_SCAN;
            for ((_, position), row) in rows {
                if epoch.is_some() && position.index >= outbox.valid_from {
                    let (least, start) = (row.encoded_bytes_min(), events.len());
                    self.add_events(row, &mut events)?;
                    bytes += least.max(events[start..].iter().map(Event::encoded_bytes).sum());
                } else {
                    stale_rows += 1;
                }
                through = position;
                is_full = bytes >= bytes_max;
                if is_full {
                    break 'scans;
                }
            }
            is_full = scan * ROWS_PER_SCAN >= FORGOTTEN_ROWS_MAX;
            if is_full || !has_more {
                break;
            }
        }
        let forget = ForgetEvents {
            watch: id,
            through,
            epoch: epoch.unwrap_or(0),
        };
        Ok(Some(OutboxPage {
            watch,
            outbox,
            events,
            bytes: bytes + stale_rows * STALE_ROW_BYTES,
            is_full,
            forget,
        }))
    }

    /// A stream that is deleted by now is left out, because a later row has its deletion.
    fn add_events(&self, row: OutboxRow, events: &mut Vec<Event>) -> Result<(), StoreError> {
        events.extend(row.events);
        for id in row.streams {
            let record = self.stream_by_id(id)?.filter(|it| it.deletion.is_none());
            events.extend(record.and_then(|it| it.flushed_event()));
        }
        Ok(())
    }
}
