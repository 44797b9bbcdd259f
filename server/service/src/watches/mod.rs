//! Watches: their creation and that of queues, and the list with which a consumer starts. [`Publisher`] writes their events.

mod encode;
mod job;
mod publisher;
mod schedule;
mod stats;

use std::time::Duration;

use futures::{StreamExt, stream};
use millrace_api::config::{Named, StreamConfig};
use millrace_api::error::ErrorCode;
use millrace_api::id::{BasinId, StreamId};
use millrace_api::json::{self, ListWatchedResponse, WatchSpec};
use millrace_api::name::{BasinName, StreamName};
use millrace_metadata::command::{self, CreateMode, CreateWatch};
use millrace_metadata::query::StreamRecord;
use millrace_metadata::record::watch::{Event, Watch};
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::Limited;
use millrace_server_base::usage::counter::Counter;
use millrace_server_channel::message::ReadView;
use tokio::time::{Instant, timeout_at};

pub use self::publisher::Publisher;
pub use self::stats::WatchStats;
use crate::audit::{Detail, Subject};
use crate::context::RequestContext;
use crate::metadata::read_error;
use crate::operations::types::{CreateStream, ListRequest, Provisioned, StreamInfo};
use crate::operations::{
    Frontend, Lookup, ask_view, page_limit, provisioned_stream, request_key, stream_not_found,
};

/// How long a page waits for the owners of its streams, and how many requests to them it has in flight.
pub(crate) const OWNERS_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const OWNER_REQUESTS_MAX: usize = 64;
/// What a page costs of the `read-bytes` limits, and each of its streams beside its name.
pub const LISTED_BYTES: usize = 128;

/// The operations on watches.
#[derive(Clone, Copy)]
pub struct Watches<'a> {
    frontend: &'a Frontend,
}

impl<'a> Watches<'a> {
    pub fn of(frontend: &'a Frontend) -> Self {
        Self { frontend }
    }

    /// Whether the cluster's version has this kind of stream.
    pub async fn supports(self, watch: &Watch) -> Result<bool, ServiceError> {
        Ok(!watch.is_queue() || self.frontend.metadata.has_feature(queue_feature(watch).1).await?)
    }

    /// Like [`Frontend::create_stream`]. The watch gets a random epoch.
    pub async fn create(
        self,
        ctx: &RequestContext,
        basin: &BasinName,
        name: StreamName,
        request: CreateStream,
        watch: Watch,
    ) -> Result<Provisioned<StreamInfo>, ServiceError> {
        let requested = (json::StreamConfig::from(request.config.clone()), detail(&watch));
        let request_key = request.request_token.map(|token| match &requested {
            (config, Detail::Watch { watch }) => request_key(&token, &(config, watch)),
            _ => request_key(&token, &requested),
        });
        self.provision(
            ctx,
            basin,
            name,
            request.config,
            CreateMode::CreateOnly { request_key },
            watch,
        )
        .await
    }

    /// Like [`Frontend::ensure_stream`], but fails if an existing stream is not this watch.
    pub async fn ensure(
        self,
        ctx: &RequestContext,
        basin: &BasinName,
        name: StreamName,
        config: Named<StreamConfig>,
        watch: Watch,
    ) -> Result<Provisioned<StreamInfo>, ServiceError> {
        self.provision(ctx, basin, name, config, CreateMode::Ensure, watch)
            .await
    }

    async fn provision(
        self,
        ctx: &RequestContext,
        basin: &BasinName,
        name: StreamName,
        Named { config, class_name }: Named<StreamConfig>,
        mode: CreateMode,
        watch: Watch,
    ) -> Result<Provisioned<StreamInfo>, ServiceError> {
        self.frontend.admit()?;
        watch.validate().map_err(ServiceError::invalid)?;
        config
            .validate()
            .map_err(|error| ServiceError::invalid(error.to_string()))?;
        if watch.is_queue() {
            let (what, feature) = queue_feature(&watch);
            self.frontend.metadata.require_feature(what, feature).await?;
        }
        self.frontend.require_room_for(basin, &name)?;
        let most = self.frontend.stream_limit(basin).await?;
        let has_tenants = self.frontend.metadata.has_feature(Feature::WatchTenants).await?;
        let now_ms = self.frontend.clock.later_ms();
        let subject = Subject::stream(basin, &name).with(detail(&watch));
        let command = CreateWatch {
            create: command::CreateStream {
                basin: basin.clone(),
                name: name.clone(),
                id: StreamId::new(now_ms, self.frontend.env.random_u128()),
                config,
                class_name,
                mode,
                now_ms,
            },
            watch: Watch {
                epoch: self.frontend.env.random_u128() as u64,
                creator: watch.creator.filter(|_| has_tenants),
                ..watch
            },
            most,
        };
        let reply = self
            .frontend
            .metadata
            .propose(ctx, command, |reply| subject.provisioned(reply.outcome))
            .await;
        let reply = self.frontend.created(basin, &name, reply).await?;
        self.frontend.refresh(&reply.stream).await?;
        Ok(provisioned_stream(&reply))
    }

    /// Whether a watch covers this stream whose creator had a shorter stream prefix than `scope_len`.
    pub async fn has_wider(
        self,
        basin: &BasinName,
        name: &StreamName,
        scope_len: usize,
    ) -> Result<bool, ServiceError> {
        self.frontend.admit()?;
        self.frontend.metadata.linearize().await?;
        let watches = self
            .frontend
            .meta
            .state()
            .watches_of(self.frontend.metadata.basin(basin)?.id, name);
        let watches = watches.map_err(|error| read_error(&error.into()))?;
        Ok(watches.iter().any(|(_, watch)| watch.scope_len() < scope_len))
    }

    /// A page of the streams that a watch reports, under the names in its events. Renews no TTL.
    ///
    /// Every stream that it looks at counts against `limited`, also one that it leaves out.
    pub async fn list(
        self,
        ctx: &RequestContext,
        basin: &BasinName,
        name: &StreamName,
        request: ListRequest,
        limited: Option<&Limited>,
    ) -> Result<ListWatchedResponse, ServiceError> {
        // The tail comes first, so that the page includes every change that is reported only before it.
        let (id, view) = self.frontend.view(Lookup::existing(ctx, basin, name)).await?;
        self.frontend.metadata.linearize().await?;
        let record = self
            .frontend
            .metadata
            .stream(id)?
            .ok_or_else(|| stream_not_found(name))?;
        let not_a_watch = || ServiceError::invalid(format!("stream {name:?} is not a watch or a queue"));
        let watch = record
            .watch
            .as_deref()
            .filter(|it| !it.is_queue())
            .ok_or_else(not_a_watch)?;
        let mut response = ListWatchedResponse {
            epoch: watch.epoch_text(),
            next_seq_num: view.tail.seq_num,
            next_offset: record
                .durable_settings()
                .tags
                .offset(view.tail.seq_num)
                .to_string(),
            streams: Vec::new(),
            next_start_after: None,
        };
        self.frontend.usage.basin_did(basin, Counter::ListStreams);
        let records;
        (records, response.next_start_after) = self.page(record.basin, &watch.spec, &request, limited)?;
        let deadline = Instant::now() + OWNERS_TIMEOUT;
        let mut events = stream::iter(records)
            .map(|record| self.current_event(record, deadline))
            .buffered(OWNER_REQUESTS_MAX);
        while let Some(event) = events.next().await {
            response
                .streams
                .extend(event?.and_then(|event| watch.show(&event)));
        }
        Ok(response)
    }

    /// The streams of a page that `limited` can afford, and the `start_after` of the next page.
    pub(crate) fn page(
        self,
        basin: BasinId,
        spec: &WatchSpec,
        request: &ListRequest,
        limited: Option<&Limited>,
    ) -> Result<(Vec<StreamRecord>, Option<String>), ServiceError> {
        let Some((prefix, after)) = listed_range(spec, request) else {
            return Ok((Vec::new(), None));
        };
        let limited = limited.and_then(|it| Some((it, it.read_rate()?)));
        let affordable = limited.map_or(usize::MAX, |(_, rate)| rate as usize / LISTED_BYTES + 1);
        let page = self.frontend.meta.state().list_stream_records(
            basin,
            &prefix,
            &after,
            page_limit(request.limit).min(affordable),
        );
        let mut page = page.map_err(|error| read_error(&error.into()))?;
        if let Some((limited, rate)) = limited {
            let (count, bytes) = affordable_names(page.items.iter().map(|it| it.name.len()), rate);
            page.has_more |= count < page.items.len();
            page.items.truncate(count);
            limited.has_read(bytes);
        }
        let last = page.items.last().filter(|_| page.has_more);
        let next = last.map(|last| last.name[spec.strip_prefix.len()..].to_owned());
        Ok((page.items, next))
    }

    /// The state of an active stream, if its owner answers by the deadline.
    pub(crate) async fn view_by(self, record: &StreamRecord, deadline: Instant) -> Option<ReadView> {
        let open = record.open.filter(|_| Instant::now() < deadline)?;
        let channel = self.frontend.channels.get(open.channel).ok()??;
        timeout_at(deadline, ask_view(&channel, record.id))
            .await
            .ok()?
            .ok()
    }

    /// If the owner does not answer, the flushed state is enough: the flush of any later record queues an event.
    async fn current_event(
        self,
        record: StreamRecord,
        deadline: Instant,
    ) -> Result<Option<Event>, ServiceError> {
        if record.deletion.is_some() || !record.is_watchable() {
            return Ok(None);
        }
        if let Some(view) = self.view_by(&record, deadline).await {
            return Ok(record.event_at(view.tail.seq_num, view.closed_at));
        }
        let event = record.flushed_event();
        // Only the owner knows whether its creation has finished, and a stream that is left out counts as deleted.
        if event.is_none() && record.open.is_some() {
            return Err(ServiceError::new(
                ErrorCode::Unavailable,
                "the owner of a new stream did not answer; retry",
            ));
        }
        Ok(event)
    }
}

/// The newest thing that a queue needs of the cluster's version.
fn queue_feature(queue: &Watch) -> (&'static str, Feature) {
    match queue.suffix.as_str() {
        "" => ("a queue", Feature::Queues),
        _ => ("a queue's suffix", Feature::Alarms),
    }
}

/// For the audit log.
pub(crate) fn detail(watch: &Watch) -> Detail {
    match watch.queue_spec() {
        Some(queue) => Detail::Queue { queue },
        None => Detail::Watch {
            watch: watch.spec.clone(),
        },
    }
}

/// The prefix of the whole names that a list asks for, and the name after which it starts. `None` if the watch has none.
fn listed_range(watch: &WatchSpec, request: &ListRequest) -> Option<(String, String)> {
    let WatchSpec { prefix, strip_prefix } = watch;
    let [asked, after] = [&request.prefix, &request.start_after].map(|text| format!("{strip_prefix}{text}"));
    (asked.starts_with(prefix) || prefix.starts_with(&asked)).then(|| (asked.max(prefix.clone()), after))
}

/// How many names of these lengths a page has, and their cost. It takes at most a second's worth and one stream, so that
/// the next page need not wait long.
fn affordable_names(lengths: impl Iterator<Item = usize>, rate: u64) -> (usize, usize) {
    let (mut count, mut bytes) = (0, 0);
    for length in lengths {
        if bytes as u64 > rate {
            break;
        }
        (count, bytes) = (count + 1, bytes + LISTED_BYTES + length);
    }
    (count, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_stays_within_the_prefix_of_its_watch() {
        let watch = WatchSpec {
            prefix: "tenant/chat/".into(),
            strip_prefix: "tenant/".into(),
        };
        for (asked, listed) in [
            ("", Some("tenant/chat/")),
            ("ch", Some("tenant/chat/")),
            ("chat/a", Some("tenant/chat/a")),
            ("d", None),
        ] {
            let request = ListRequest {
                prefix: asked.into(),
                start_after: "x".into(),
                ..ListRequest::default()
            };
            assert_eq!(
                listed_range(&watch, &request),
                listed.map(|it| (it.to_owned(), "tenant/x".to_owned()))
            );
        }
    }

    #[test]
    fn a_page_costs_a_seconds_worth_and_one_stream() {
        for (rate, count) in [(0, 1), (199, 1), (200, 2), (10_000, 3)] {
            assert_eq!(
                affordable_names([200 - LISTED_BYTES; 3].into_iter(), rate),
                (count, count * 200)
            );
        }
    }
}
