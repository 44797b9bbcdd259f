//! What a copy needs of a stream besides its records and configuration.

use millrace_api::error::ErrorCode;
use millrace_api::json::{ExportedFork, StreamExport, StreamSeq};
use millrace_metadata::command::ImportedState;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{DurableSettings, ForkRequest};
use millrace_server_base::error::ServiceError;
use millrace_server_channel::message::Refusal;

use super::durable::DurableError;
use super::owner::{OWNER_TIMEOUT, Search};
use super::streams::stream_not_found;
use super::{Frontend, Lookup, flushes, read_error};

impl Frontend {
    /// An unfinished creation or fork counts as missing. This does not extend a TTL.
    pub(crate) async fn export(
        &self,
        lookup: Lookup<'_>,
        with_stream_seq: bool,
    ) -> Result<StreamExport, ServiceError> {
        let state = self.durable_state(lookup).await;
        let state = state.map_err(|error| match self.explain_missing(lookup, error) {
            DurableError::Service(error) => error,
            _ => stream_not_found(lookup.stream),
        })?;
        let stream_seq = if with_stream_seq {
            self.last_stream_seq(lookup).await?
        } else {
            None
        };
        let settings = state.settings().into_owned();
        Ok(StreamExport {
            content_type: settings.content_type,
            expiry: settings.expiry,
            tags: settings.tags,
            fork: settings.fork.and_then(|fork| {
                Some(ExportedFork {
                    source: lookup.ctx.caller.shown(&fork.source)?,
                    offset: fork.offset,
                    sub_offset: fork.sub_offset,
                })
            }),
            closed_at: state.is_closed.then_some(state.end),
            stream_seq,
        })
    }

    /// Has the stream flushed, which takes the value into the metadata. It is exact unless there are appends meanwhile.
    async fn last_stream_seq(&self, lookup: Lookup<'_>) -> Result<Option<StreamSeq>, ServiceError> {
        let caller = &lookup.ctx.caller;
        let is_exempt = caller.is_operator()
            && self
                .limits
                .on(caller.lineage(), lookup.basin, lookup.stream)
                .is_none();
        let (mut search, mut first_tail) = (Search::new(OWNER_TIMEOUT), None);
        loop {
            let (resolved, tail) = self.owner_and_tail(lookup.without_records()).await?;
            let (id, state) = (resolved.stream, self.meta.state());
            let rows =
                state.at_once(|view| Ok::<_, StoreError>((view.stream_by_id(id)?, view.producers(id)?)));
            let (record, producers) = rows.map_err(|error| read_error(&error.into()))?;
            let flushed = record.ok_or_else(|| stream_not_found(lookup.stream))?.tail;
            if flushed.seq_num >= first_tail.get_or_insert(tail).seq_num {
                return Ok(producers.and_then(|it| it.stream_seq).map(StreamSeq));
            }
            if !is_exempt && !self.take_early_flush(lookup.ctx, resolved.channel.id())? {
                return Err(ServiceError::Code {
                    code: ErrorCode::RateLimited,
                    message:
                        "rate limit exceeded: stream_seq takes a flush, of which a client gets one per second"
                            .into(),
                    retry_after: Some(flushes::INTERVAL),
                    reason: None,
                });
            }
            // Whatever the owner says, the metadata show whether it has worked.
            let _ = resolved.channel.flush(id).await;
            let waited = search.again(self, Refusal::Stopped).await;
            waited.map_err(|_| {
                ServiceError::new(ErrorCode::Unavailable, "the stream is still being flushed; retry")
            })?;
        }
    }
}

/// What the end of an import stores of an export.
pub(super) fn imported_state(export: StreamExport) -> Box<ImportedState> {
    Box::new(ImportedState {
        settings: DurableSettings {
            content_type: export.content_type,
            expiry: export.expiry,
            tags: export.tags,
            fork: export.fork.map(|fork| ForkRequest {
                source: fork.source,
                offset: fork.offset,
                sub_offset: fork.sub_offset,
            }),
            has_first_append: false,
        },
        closed_at: export.closed_at,
        stream_seq: export.stream_seq.map(|it| it.0),
    })
}
