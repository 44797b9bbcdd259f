//! Streams: list, create, configure, delete.

use std::time::Duration;

use millrace_api::access::{Names, Operation};
use millrace_api::config::{Named, ResolvedStreamConfig, StreamConfig, StreamReconfiguration};
use millrace_api::json::{QueueSpec, StreamSummary, WatchSpec};
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::record::watch::Watch;
use millrace_server_base::error::ServiceError;
use tokio::time::timeout;

use super::{Access, narrowed};
use crate::operations::Lookup;
use crate::operations::types::{CreateStream, ListRequest, Page, Provisioned, StreamInfo};

const SUMMARY_TIMEOUT: Duration = Duration::from_secs(2);

impl Access {
    /// Shows streams within the caller's scope only, under the names that they have for them.
    pub async fn list_streams(
        &self,
        basin: &BasinName,
        request: ListRequest,
    ) -> Result<Page<StreamInfo>, ServiceError> {
        let (names, whole) = self.listed_streams(basin, request)?;
        let Some(whole) = whole else {
            self.frontend.require_basin(basin).await?;
            return Ok(Page::empty());
        };
        let page = self.frontend.list_streams(basin, whole).await?;
        let page = page.within(&names, |stream| &stream.name);
        let shown = |stream: StreamInfo| {
            let name = self.ctx.caller.shown(&stream.name)?;
            Some(self.shown_info(name, stream))
        };
        Ok(Page {
            items: page.items.into_iter().filter_map(shown).collect(),
            has_more: page.has_more,
        })
    }

    /// For a stream in a list. `None` if the caller may not check its tail, or if the stream cannot answer now: one such
    /// stream must not fail the list.
    pub async fn stream_summary(&self, basin: &BasinName, name: &StreamName) -> Option<StreamSummary> {
        let whole = self.ctx.caller.whole(name).ok()?;
        let may = |operation| {
            self.ctx
                .caller
                .may(operation, Some(basin), Some(&whole), None)
                .is_ok()
        };
        if !may(Operation::CheckTail) {
            return None;
        }
        let asked = self
            .frontend
            .stream_summary(Lookup::existing(&self.ctx, basin, &whole));
        let mut summary = timeout(SUMMARY_TIMEOUT, asked).await.ok()?.ok()?;
        summary.bytes = summary.bytes.filter(|_| may(Operation::StreamMetrics));
        let listed = self.ctx.caller.listed(|scope| &scope.streams);
        summary.queues.retain(|queue| listed.contain(queue));
        summary.queues = summary
            .queues
            .iter()
            .filter_map(|it| self.ctx.caller.shown(it))
            .collect();
        Some(summary)
    }

    /// The names that the caller may see, and the request for them with whole names; `None` if it has none of them.
    pub(super) fn listed_streams(
        &self,
        basin: &BasinName,
        request: ListRequest,
    ) -> Result<(Names, Option<ListRequest>), ServiceError> {
        self.may(Operation::ListStreams, Some(basin), None, None)?;
        self.require_room_for(&request)?;
        let names = self.ctx.caller.listed(|scope| &scope.streams);
        let prefix = self.ctx.caller.stream_prefix();
        let whole = ListRequest {
            prefix: format!("{prefix}{}", request.prefix),
            // Also passes over a stream that is named like the prefix: without it, nothing is left of the name.
            start_after: format!("{prefix}{}", request.start_after),
            limit: request.limit,
        };
        let whole = narrowed(whole, &names);
        Ok((names, whole))
    }

    pub async fn create_stream(
        &self,
        basin: &BasinName,
        name: StreamName,
        request: CreateStream,
        watch: Option<WatchSpec>,
        queue: Option<QueueSpec>,
    ) -> Result<Provisioned<StreamInfo>, ServiceError> {
        let whole = self.enter(Operation::CreateStream, basin, &name)?;
        let done = match Watch::requested(watch, queue)
            .map_err(ServiceError::invalid)?
            .map(|watch| self.authorize_watch(basin, &whole, watch))
            .transpose()?
        {
            Some(watch) => {
                self.watches()
                    .create(&self.ctx, basin, whole, request, watch)
                    .await
            }
            None => {
                self.frontend
                    .create_stream(&self.ctx, basin, whole, request)
                    .await
            }
        };
        self.shown_as(name, done)
    }

    pub async fn ensure_stream(
        &self,
        basin: &BasinName,
        name: StreamName,
        config: Named<StreamConfig>,
    ) -> Result<Provisioned<StreamInfo>, ServiceError> {
        self.enter(Operation::ReconfigureStream, basin, &name)?;
        let whole = self.enter(Operation::CreateStream, basin, &name)?;
        let done = self.frontend.ensure_stream(&self.ctx, basin, whole, config).await;
        self.shown_as(name, done)
    }

    /// Hides a fork's source if it is outside the caller's scope.
    fn shown_info(&self, name: StreamName, mut info: StreamInfo) -> StreamInfo {
        info.durable.forked_from = info
            .durable
            .forked_from
            .and_then(|source| self.ctx.caller.shown(&source));
        info.watch = info.watch.map(|spec| self.shown_watch(&spec));
        info.queue = info.queue.map(|spec| self.shown_queue(spec));
        StreamInfo { name, ..info }
    }

    fn shown_as(
        &self,
        name: StreamName,
        done: Result<Provisioned<StreamInfo>, ServiceError>,
    ) -> Result<Provisioned<StreamInfo>, ServiceError> {
        let Provisioned { outcome, item } = done.map_err(|error| self.redact_error(error))?;
        Ok(Provisioned {
            outcome,
            item: self.shown_info(name, item),
        })
    }

    pub async fn stream_config(
        &self,
        basin: &BasinName,
        name: &StreamName,
    ) -> Result<Named<ResolvedStreamConfig>, ServiceError> {
        let whole = self.enter(Operation::GetStreamConfig, basin, name)?;
        let config = self.frontend.stream_config(basin, &whole).await;
        config.map_err(|error| self.redact_error(error))
    }

    pub async fn reconfigure_stream(
        &self,
        basin: &BasinName,
        name: &StreamName,
        change: Named<StreamReconfiguration>,
        max_attempts: Option<u32>,
    ) -> Result<Named<ResolvedStreamConfig>, ServiceError> {
        let whole = self.enter(Operation::ReconfigureStream, basin, name)?;
        let change = self
            .frontend
            .reconfigure_stream(&self.ctx, basin, &whole, change, max_attempts);
        change.await.map_err(|error| self.redact_error(error))
    }

    pub async fn delete_stream(&self, basin: &BasinName, name: &StreamName) -> Result<(), ServiceError> {
        let whole = self.enter(Operation::DeleteStream, basin, name)?;
        let deleted = self.frontend.delete_stream(&self.ctx, basin, &whole).await;
        deleted.map_err(|error| self.redact_error(error))
    }
}
