//! Appends events to a watch. It goes by ID, so a later stream of the watch's name never gets them.

use std::sync::Arc;

use futures::future::join_all;
use millrace_api::batch::AppendBatch;
use millrace_api::id::StreamId;
use millrace_api::json::{self, WatchEvent};
use millrace_api::limits::BATCH_RECORDS_MAX;
use millrace_api::proto::AppendRecord;
use millrace_metadata::record::watch::{Event, Watch};
use millrace_server_base::error::ServiceError;
use millrace_server_channel::message::{Refusal, Source};

use crate::audit::batches;
use crate::operations::append::settled;
use crate::operations::owner::{OWNER_TIMEOUT, Search, is_unowned};
use crate::operations::{Frontend, refusal_error};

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

impl Frontend {
    /// On `Ok`, every batch is durable at least once, in any order, or the watch is deleted.
    pub(super) async fn append_events(
        &self,
        watch: StreamId,
        batches: Vec<AppendBatch>,
    ) -> Result<(), ServiceError> {
        let appends = batches.into_iter().map(|batch| self.append_batch(watch, batch));
        join_all(appends).await.into_iter().collect()
    }

    async fn append_batch(&self, watch: StreamId, batch: AppendBatch) -> Result<(), ServiceError> {
        let mut search = Search::new(OWNER_TIMEOUT);
        while let Some(record) = self.stream_record(watch)?.filter(|it| it.deletion.is_none()) {
            let answer = match self.placed(Arc::new(record)) {
                Err(error) if is_unowned(&error) => Err(Refusal::Stopped),
                resolved => {
                    let resolved = search.redirect(self, resolved?);
                    let permit = self.admission.permit(resolved.holder(), &batch).await?;
                    let place = resolved.channel.place().await;
                    let reply = place.append(watch, batch.clone(), Source::Unary, permit, None);
                    settled(reply, self.admission.timeout).await?
                }
            };
            match answer {
                Ok(_) | Err(Refusal::Deleting) => break,
                Err(refused)
                    if refused.is_elsewhere() || matches!(refused, Refusal::Unknown | Refusal::NotFound) =>
                {
                    search.again(self, refused).await?;
                }
                Err(refused) => return Err(refusal_error(refused)),
            }
        }
        Ok(())
    }
}
