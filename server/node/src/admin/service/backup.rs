//! A backup that an operator asks for, as a stream of its progress. The work itself is in `backup`.

use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use millrace_api::id::NodeId;
use millrace_server_backup::archive::ArchiveError;
use millrace_server_backup::{BackupError, Backups, Created, Progress, Running};
use tokio::time::{Instant, timeout};
use tonic::Status;

use crate::admin::pb::{self, backup_event::Event};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The last event has the result. Dropping the stream cancels the backup; a slow reader does not delay it.
pub type BackupEvents = BoxStream<'static, Result<pb::BackupEvent, Status>>;

pub(super) fn create(backups: &Backups, node: NodeId, url: &str) -> Result<BackupEvents, Status> {
    let running = backups.start(url).map_err(status)?;
    let first = progress(&running);
    let rest = stream::unfold(Some(running), move |running| async move {
        let mut running = running?;
        let finished = timeout(PROGRESS_INTERVAL, running.finish()).await;
        Some(match finished {
            Ok(result) => (result.map(|done| created(&done, node)).map_err(status), None),
            Err(_) => (Ok(progress(&running)), Some(running)),
        })
    });
    Ok(stream::iter([Ok(first)]).chain(rest).boxed())
}

fn progress(running: &Running) -> pb::BackupEvent {
    let progress: Progress = *running.progress.borrow();
    let now = Instant::now();
    let event = Event::Progress(pb::BackupProgress {
        phase: progress.phase.as_str().into(),
        streams_unflushed: progress.streams_unflushed,
        objects: progress.objects,
        objects_total: progress.objects_total,
        bytes: progress.bytes,
        bytes_total: progress.bytes_total,
        bytes_per_second: progress.bytes_per_second(now),
        seconds_left: progress.time_left(now).map(|left| left.as_secs()),
    });
    pb::BackupEvent { event: Some(event) }
}

fn created(created: &Created, node: NodeId) -> pb::BackupEvent {
    let manifest = &created.manifest;
    let event = Event::Created(pb::BackupCreated {
        id: manifest.id.to_string(),
        node: node.0,
        began_ms: manifest.began_ms,
        took_ms: u64::try_from(created.took.as_millis()).unwrap_or(u64::MAX),
        basins: manifest.basins,
        streams: manifest.streams,
        objects: manifest.objects,
        object_bytes: manifest.object_bytes,
        copied_objects: created.copied_objects,
        copied_bytes: created.copied_bytes,
        metadata_bytes: manifest.row_bytes,
        metadata_bytes_written: created.row_bytes_written,
        warning: created.warning.clone(),
    });
    pb::BackupEvent { event: Some(event) }
}

fn status(error: BackupError) -> Status {
    let text = error.to_string();
    match error {
        BackupError::Target { .. } => Status::invalid_argument(text),
        BackupError::Damaged { .. } => Status::data_loss(text),
        BackupError::Busy => Status::resource_exhausted(text),
        BackupError::Archive(error) if error.is_full() => Status::unavailable(format!(
            "the backup target is full; see `millrace backup prune --from URL --keep DURATION --target-full` ({text})"
        )),
        BackupError::Archive(ArchiveError::Store(_))
        | BackupError::Meta(_)
        | BackupError::Unflushed { .. }
        | BackupError::Unreadable { .. }
        | BackupError::Outrun { .. }
        | BackupError::NoLease
        | BackupError::Canceled => Status::unavailable(text),
        BackupError::Archive(_) => Status::failed_precondition(text),
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;
    use tonic::Code;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn progress_is_repeated_until_the_result_ends_the_stream() {
        let (backups, orders) = Backups::new(CancellationToken::new());
        let mut events = create(&backups, NodeId::ALONE, "s3://backups").unwrap();
        for _ in 0..3 {
            let event = events.next().await.unwrap().unwrap().event;
            assert!(matches!(event, Some(Event::Progress(it)) if it.phase == "waiting"));
        }
        drop(orders);
        assert_eq!(
            events.next().await.unwrap().unwrap_err().code(),
            Code::Unavailable
        );
        assert!(events.next().await.is_none());
    }
}
