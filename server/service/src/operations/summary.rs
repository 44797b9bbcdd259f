//! What a stream holds, without reading its records.

use millrace_api::id::StreamId;
use millrace_api::json::StreamSummary;
use millrace_api::name::StreamName;
use millrace_api::position::SeqNum;
use millrace_api::read::Seek;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::StreamRecord;
use millrace_server_base::error::ServiceError;
use millrace_server_channel::handle::{ChannelHandle, ReadBounds};
use millrace_server_channel::message::{ReadView, Refusal};

use super::resolve::Resolved;
use super::{Frontend, Lookup, is_after_loss, read_error};

impl Frontend {
    pub(crate) async fn stream_summary(&self, lookup: Lookup<'_>) -> Result<StreamSummary, ServiceError> {
        let (resolved, view) = self.owner_and_view(lookup).await?;
        let records = view.tail.seq_num.saturating_sub(view.trim_point);
        let bytes = self.estimate_bytes(&resolved, view, records);
        Ok(StreamSummary {
            records,
            bytes: bytes.map_err(|error| read_error(&error.into()))?,
            tail: view.tail,
            closed: view.closed_at.is_some(),
            storage_class: self.class_of(&resolved).into(),
            queues: self
                .queue_names(&resolved.record)
                .map_err(|error| read_error(&error.into()))?,
        })
    }

    fn queue_names(&self, stream: &StreamRecord) -> Result<Vec<StreamName>, StoreError> {
        let (state, mut names) = (self.meta.state(), Vec::new());
        for (id, _) in state.queues_of(stream.basin, &stream.name)? {
            names.extend(
                state
                    .stream_by_id(id)?
                    .filter(|it| it.delivers(stream))
                    .map(|it| it.name),
            );
        }
        names.sort();
        Ok(names)
    }

    /// `records` times the average size of those in segments and those that the owner has counted. This is exact unless a
    /// trim, a running flush or a change of owner makes these other records than the stream's.
    fn estimate_bytes(
        &self,
        resolved: &Resolved,
        view: ReadView,
        records: u64,
    ) -> Result<Option<u64>, StoreError> {
        if records == 0 {
            return Ok(Some(0));
        }
        let (state, stream) = (self.meta.state(), &resolved.record);
        let (mut counted, mut bytes) = (view.unflushed.records, view.unflushed.metered_bytes);
        if view.trim_point < stream.tail.seq_num
            && let Some(first) = state.chain(stream.id, stream.trim, 1)?.first()
        {
            let Some(flushed) = state.indexed_bytes(stream.id)? else {
                return Ok(None);
            };
            counted += stream.tail.seq_num.saturating_sub(first.first_seq());
            bytes += flushed;
        }
        let estimate = (u128::from(bytes) * u128::from(records)).checked_div(counted.into());
        Ok(estimate.and_then(|bytes| bytes.try_into().ok()))
    }

    /// [`Self::owner_and_view`] with only the stream's ID.
    pub(crate) async fn view(&self, lookup: Lookup<'_>) -> Result<(StreamId, ReadView), ServiceError> {
        let (resolved, view) = self.owner_and_view(lookup).await?;
        Ok((resolved.stream, view))
    }

    /// One linearizable read of the stream's state. It neither activates a dormant stream nor extends a TTL.
    pub(super) async fn owner_and_view(
        &self,
        lookup: Lookup<'_>,
    ) -> Result<(Resolved, ReadView), ServiceError> {
        let mut asking = self.asking(lookup.without_records());
        loop {
            let resolved = asking.owner().await?;
            if let Some(dormant) = resolved.dormant {
                return Ok((resolved, dormant.view()));
            }
            match ask_view(&resolved.channel, resolved.stream).await {
                // The old tags would give new records the offsets of lost ones.
                Ok(view) if is_after_loss(&view, &resolved.record) && asking.confirm().await? => {}
                Ok(view) => return Ok((resolved, view)),
                Err(refused) => asking.refused(refused).await?,
            }
        }
    }
}

/// Asks a channel once for the state of one of its active streams.
pub(crate) async fn ask_view(channel: &ChannelHandle, stream: StreamId) -> Result<ReadView, Refusal> {
    let bounds = ReadBounds {
        records_max: 1,
        metered_bytes_max: 1,
        wait: false,
        begun: None,
    };
    let pending = channel.read(stream, Seek::SeqNum(SeqNum::MAX), bounds).await;
    Ok(pending.await.unwrap_or(Err(Refusal::Stopped))?.view())
}
