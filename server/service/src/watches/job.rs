//! One write of events into one watch, and the limits on it.

use std::sync::Arc;

use futures::future::join_all;
use millrace_api::batch::AppendBatch;
use millrace_api::id::StreamId;
use millrace_api::name::BasinName;
use millrace_metadata::query::StreamRecord;
use millrace_metadata::record::watch::{Event, Watch};
use millrace_server_base::error::ServiceError;

use super::encode::encode;
use super::schedule::Path;
use super::stats::WatchStats;
use crate::metadata::read_error;
use crate::operations::Frontend;

/// A live watch, as of now.
pub struct Target {
    pub basin: BasinName,
    /// It or its basin has reached its storage limit.
    pub is_full: bool,
}

impl Target {
    /// `None` if the watch is deleted.
    pub fn of(frontend: &Frontend, record: &StreamRecord) -> Result<Option<Self>, ServiceError> {
        let basin = frontend.meta.state().basin_by_id(record.basin);
        let basin = basin.map_err(|error| read_error(&error.into()))?;
        let Some(basin) = basin.filter(|_| record.live_watch().is_some()) else {
            return Ok(None);
        };
        let room = match frontend.limits.on(std::iter::empty(), &basin.name, &record.name) {
            Some(limited) => limited.storage_room()?,
            None => None,
        };
        Ok(Some(Self {
            basin: basin.name,
            is_full: room.is_some_and(|it| it.bytes == 0),
        }))
    }
}

/// On `Ok`, every batch is durable at least once, in any order, or the watch is deleted.
pub async fn write(
    frontend: &Frontend,
    stats: &WatchStats,
    watch: StreamId,
    path: Path,
    batches: Vec<AppendBatch>,
) -> Result<(), ServiceError> {
    let events = batches.iter().map(AppendBatch::len).sum::<usize>() as u64;
    let appends = batches
        .into_iter()
        .map(|batch| frontend.append_by_id(watch, batch));
    let appended = join_all(appends).await.into_iter().collect();
    match (&appended, path) {
        (Ok(()), _) => {
            stats.written[path as usize].inc_by(events);
        }
        (Err(_), Path::Prompt) => frontend.channels.prompt_events().queues.lock().dropped += events,
        (Err(_), Path::Outbox) => {}
    }
    appended
}

/// Writes the prompt events of streams that were live in the watch's present epoch.
///
/// While they are on their way, the outbox may report one of the streams as deleted and a consumer may list the rest. That
/// consumer would only see the late event, so the deletion is repeated after it.
pub async fn write_prompt(
    frontend: Arc<Frontend>,
    stats: WatchStats,
    (id, watch): (StreamId, Watch),
    events: Vec<(StreamId, Event)>,
    batches: Vec<AppendBatch>,
) -> Result<(), ServiceError> {
    let written = write(&frontend, &stats, id, Path::Prompt, batches).await;
    let [_, deleted] = split_by_deletion(&frontend, events)?;
    let deleted = deleted.into_iter().map(|(_, event)| Event {
        deleted: true,
        ..event
    });
    let batches = encode(&watch, false, &Vec::from_iter(deleted));
    written.and(write(&frontend, &stats, id, Path::Prompt, batches).await)
}

/// Returns the events of live streams, and those of deleted ones.
pub fn split_by_deletion(
    frontend: &Frontend,
    events: Vec<(StreamId, Event)>,
) -> Result<[Vec<(StreamId, Event)>; 2], ServiceError> {
    let mut split = [Vec::new(), Vec::new()];
    for (stream, event) in events {
        let is_deleted = frontend
            .metadata
            .stream(stream)?
            .is_none_or(|it| it.deletion.is_some());
        split[usize::from(is_deleted)].push((stream, event));
    }
    Ok(split)
}
