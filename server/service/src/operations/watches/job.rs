//! One write of events into one watch, and the limits on it.

use std::sync::Arc;

use millrace_api::batch::AppendBatch;
use millrace_api::id::StreamId;
use millrace_api::name::BasinName;
use millrace_metadata::query::StreamRecord;
use millrace_metadata::record::watch::{Event, Watch};
use millrace_server_base::error::ServiceError;

use super::append::encode;
use super::schedule::Path;
use crate::operations::{Frontend, read_error};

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

pub async fn write(
    frontend: &Frontend,
    watch: StreamId,
    path: Path,
    batches: Vec<AppendBatch>,
) -> Result<(), ServiceError> {
    let events = batches.iter().map(AppendBatch::len).sum::<usize>() as u64;
    let appended = frontend.append_events(watch, batches).await;
    match (&appended, path) {
        (Ok(()), _) => {
            frontend.watch_stats.written[path as usize].inc_by(events);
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
    (id, watch): (StreamId, Watch),
    events: Vec<(StreamId, Event)>,
    batches: Vec<AppendBatch>,
) -> Result<(), ServiceError> {
    let written = write(&frontend, id, Path::Prompt, batches).await;
    let [_, deleted] = split_by_deletion(&frontend, events)?;
    let deleted = deleted.into_iter().map(|(_, event)| Event {
        deleted: true,
        ..event
    });
    let batches = encode(&watch, false, &Vec::from_iter(deleted));
    written.and(write(&frontend, id, Path::Prompt, batches).await)
}

/// Returns the events of live streams, and those of deleted ones.
pub fn split_by_deletion(
    frontend: &Frontend,
    events: Vec<(StreamId, Event)>,
) -> Result<[Vec<(StreamId, Event)>; 2], ServiceError> {
    let mut split = [Vec::new(), Vec::new()];
    for (stream, event) in events {
        let is_deleted = frontend
            .stream_record(stream)?
            .is_none_or(|it| it.deletion.is_some());
        split[usize::from(is_deleted)].push((stream, event));
    }
    Ok(split)
}
