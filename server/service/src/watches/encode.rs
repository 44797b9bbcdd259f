//! Turns events into the records of a watch.

use millrace_api::batch::AppendBatch;
use millrace_api::json::{self, WatchEvent};
use millrace_api::limits::BATCH_RECORDS_MAX;
use millrace_api::proto::AppendRecord;
use millrace_metadata::record::watch::{Event, Watch};

use crate::audit_writer::batches;

/// With `announces_epoch`, the first record has only the epoch.
pub fn encode<'a>(
    watch: &Watch,
    announces_epoch: bool,
    events: impl IntoIterator<Item = &'a Event>,
) -> Vec<AppendBatch> {
    let states = events.into_iter().filter_map(|event| watch.show(event)).map(Some);
    let mut event = WatchEvent {
        epoch: watch.epoch_text(),
        state: None,
    };
    let records = announces_epoch
        .then_some(None)
        .into_iter()
        .chain(states)
        .map(|state| {
            event.state = state;
            AppendRecord {
                body: json::to_vec(&event).into(),
                ..AppendRecord::default()
            }
        });
    let records: Vec<_> = records.collect();
    records
        .chunks(BATCH_RECORDS_MAX)
        .flat_map(|records| batches(records.to_vec()))
        .collect()
}
