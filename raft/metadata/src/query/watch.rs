//! Reads of watches and their outboxes.

use millrace_api::id::{BasinId, StreamId};

use super::View;
use crate::command::{FORGOTTEN_ROWS_MAX, ForgetEvents};
use crate::error::StoreError;
use crate::record::StreamRecord;
use crate::record::watch::{Event, Outbox, WatchTotals};
use crate::state::table::{
    OutboxRows, Outboxes, ReadTable, Table, WatchPrefixLengths, WatchPrefixes, WatchTotalsTable,
};

/// The start of an outbox.
pub struct OutboxPage {
    /// `None` once it is purged.
    pub watch: Option<StreamRecord>,
    pub outbox: Outbox,
    pub events: Vec<Event>,
    /// To be proposed when the events, and the announcement of a new epoch, are durable.
    pub forget: ForgetEvents,
}

impl View<'_> {
    pub fn watch_totals(&self) -> Result<WatchTotals, StoreError> {
        Ok(self.state.row::<WatchTotalsTable>(&())?.unwrap_or_default())
    }

    /// The watches whose indexed prefixes this name starts with.
    pub fn watches_of(&self, basin: BasinId, name: &str) -> Result<Vec<StreamId>, StoreError> {
        let mut watches = Vec::new();
        for length in self.state.row::<WatchPrefixLengths>(&basin)?.unwrap_or_default() {
            if let Some(prefix) = name.as_bytes().get(..length.len as usize) {
                let key = (basin, length.is_scoped, prefix.to_vec());
                watches.extend(self.state.row::<WatchPrefixes>(&key)?.unwrap_or_default());
            }
        }
        Ok(watches)
    }

    /// The watches that have an outbox, in the order of their IDs.
    pub fn outboxes(&self, after: Option<StreamId>, limit: usize) -> Result<Vec<StreamId>, StoreError> {
        let after = after.as_ref().map(Outboxes::key);
        let rows = self
            .state
            .rows::<Outboxes>(Outboxes::PREFIX, after.as_deref(), limit)?;
        Ok(rows.into_iter().map(|(watch, _)| watch).collect())
    }

    /// Whole rows, up to the one that reaches `limit` events. `None` if the watch has no outbox.
    pub fn outbox_page(&self, id: StreamId, limit: usize) -> Result<Option<OutboxPage>, StoreError> {
        const ROWS_PER_SCAN: usize = 64;
        let Some(outbox) = self.state.row::<Outboxes>(&id)? else {
            return Ok(None);
        };
        let (prefix, limit) = (
            [OutboxRows::PREFIX, &id.to_bytes()].concat(),
            limit.min(FORGOTTEN_ROWS_MAX),
        );
        let (mut events, mut through, mut has_more, mut read) = (Vec::new(), outbox.after, true, 0);
        while has_more && read < limit {
            let after = OutboxRows::key(&(id, through));
            let rows = self
                .state
                .rows::<OutboxRows>(&prefix, Some(&after), ROWS_PER_SCAN)?;
            has_more = rows.len() == ROWS_PER_SCAN;
            for ((_, position), row) in rows {
                if read < limit {
                    read += row.len();
                    events.extend(row.into_iter().filter(|_| position.index >= outbox.valid_from));
                    through = position;
                }
            }
        }
        let watch = self.stream_by_id(id)?;
        let epoch = watch
            .as_ref()
            .and_then(StreamRecord::live_watch)
            .map_or(0, |it| it.epoch);
        let forget = ForgetEvents {
            watch: id,
            through,
            epoch,
        };
        Ok(Some(OutboxPage {
            watch,
            outbox,
            events,
            forget,
        }))
    }
}
