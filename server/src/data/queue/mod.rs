//! The commands for queues, and how `millrace show` describes one.

mod backlog;
mod program;
pub mod seek;
pub mod work;

use std::time::Duration;

use futures::future::join_all;
use millrace_api::error::ErrorCode;
use millrace_api::json::{ListQueuedResponse, QueueCounts, QueueSpec, QueueStatus, QueuedStream};
use millrace_api::name::StreamName;
use millrace_api::printable;
use millrace_http_client::{Error, StreamApi};
use millrace_server::admin::table::table;
use serde_json::json;
use tokio::time::timeout;

use super::connection::Stream;
use super::describe::{duration, time};
use super::failure::Result;
use super::{note, print, print_fields, print_json};

/// Streams that `show` lists.
const SHOWN_MAX: usize = 20;
const STATE_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn show(queue: &Stream, spec: &QueueSpec, json: bool) -> Result<()> {
    let page = match with_work(queue).await {
        Err(error) if error.has_code(ErrorCode::PermissionDenied) => None,
        page => Some(page?),
    };
    let (counts, skipped) = page.as_ref().map(|it| (it.counts, it.skipped)).unzip();
    let oldest_wait_secs = page.as_ref().map(|it| it.oldest_wait_secs);
    let streams = page.map(|it| it.streams).unwrap_or_default();
    if json {
        return print_json(
            &json!({"name": queue.path.stream, "queue": spec, "counts": counts, "skipped": skipped,
                "oldest_wait_secs": oldest_wait_secs, "streams": streams}),
        );
    }
    let by_status = || counts.into_iter().flat_map(QueueCounts::by_status);
    let fields = [
        ("queue", Some(queue.path.to_string())),
        ("prefix", Some(format!("{:?}", spec.prefix))),
        (
            "suffix",
            (!spec.suffix.is_empty()).then(|| format!("{:?}", spec.suffix)),
        ),
        ("max attempts", Some(spec.max_attempts.to_string())),
        (
            "streams",
            counts
                .is_none()
                .then(|| "unknown without the read permission on the prefix".to_owned()),
        ),
    ];
    let skipped = skipped
        .filter(|count| *count > 0)
        .map(|count| format!("{count} (records that were removed before they were handled)"));
    print_fields(
        fields
            .into_iter()
            .chain(by_status().map(|(status, count)| (status.as_str(), Some(count.to_string()))))
            .chain([
                (
                    "oldest wait",
                    oldest_wait_secs.filter(|secs| *secs > 0).map(duration),
                ),
                ("skipped", skipped),
            ]),
    )?;
    if streams.is_empty() {
        return Ok(());
    }
    print_table("STREAM", streams.iter().map(|it| (&it.stream, it)))?;
    match by_status()
        .map(|(_, count)| count)
        .sum::<u64>()
        .saturating_sub(streams.len() as u64)
    {
        0 => Ok(()),
        more => print(format!("and {more} more\n")),
    }
}

/// The queue's figures, and its first streams that are not idle. Those that need attention come first.
async fn with_work(queue: &Stream) -> Result<ListQueuedResponse, Error> {
    use QueueStatus::{Delayed, Leased, Parked, Ready};
    let mut found = ListQueuedResponse::default();
    for status in [Parked, Delayed, Leased, Ready] {
        let mut after = Some(String::new());
        while let Some(start) = after.filter(|_| found.streams.len() < SHOWN_MAX) {
            let limit = SHOWN_MAX - found.streams.len();
            let mut page = queue
                .query(async || queue.api.queued(Some(status), "", &start, limit).await)
                .await?;
            page.streams.splice(..0, found.streams);
            after = page.next_start_after.take();
            found = page;
        }
    }
    Ok(found)
}

/// The stream's state in each of these queues that the token may read. A queue that refuses for another reason, as for a
/// rate limit, only gets a warning, because the rest of `show` is of use without it.
pub async fn states_in(queues: &[StreamName], stream: &Stream) -> Vec<(StreamName, Option<QueuedStream>)> {
    let states = queues.iter().map(async |name| {
        let queue = StreamApi::new(&stream.endpoint, &stream.path.basin, name);
        let why = match timeout(STATE_TIMEOUT, find(&queue, &stream.path.stream)).await {
            Ok(Ok(found)) => return found.map(|it| (name.clone(), Some(it))),
            Ok(Err(error)) if error.has_code(ErrorCode::PermissionDenied) || error.is_not_found() => {
                return None;
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out".to_owned(),
        };
        note(&format!(
            "millrace: warning: the stream's state in the queue {name:?} is unknown: {why}"
        ));
        Some((name.clone(), None))
    });
    join_all(states).await.into_iter().flatten().collect()
}

/// `None` if the queue has no such stream.
async fn find(queue: &StreamApi, name: &StreamName) -> Result<Option<QueuedStream>, Error> {
    let page = queue.queued(None, name, "", 1).await?;
    Ok(page.streams.into_iter().find(|it| it.stream == *name))
}

/// Leaves out the columns of workers and times that no row has.
pub fn print_table<'a>(
    title: &str,
    states: impl Iterator<Item = (&'a StreamName, &'a QueuedStream)>,
) -> Result<()> {
    let headers = [
        title, "STATE", "NEXT", "LAG", "ATTEMPTS", "WORKER", "SINCE", "UNTIL", "ALARM", "ERROR",
    ];
    let cells: Vec<_> = states.map(|(name, it)| row(name, it)).collect();
    let columns: Vec<_> = (0..headers.len())
        .filter(|at| cells.iter().any(|row| row[*at].is_some()))
        .collect();
    let text = |row: &[Option<String>; 10]| {
        columns
            .iter()
            .map(|at| printable::line(row[*at].as_deref().unwrap_or("-")))
            .collect()
    };
    let (headers, rows): (Vec<_>, Vec<_>) = (
        columns.iter().map(|at| headers[*at]).collect(),
        cells.iter().map(text).collect(),
    );
    print("\n".to_owned() + &table(&headers, &rows, &[2, 3, 4]))
}

fn row(name: &StreamName, it: &QueuedStream) -> [Option<String>; 10] {
    [
        Some(name.to_string()),
        Some(it.state.as_str().to_owned()),
        Some(it.next.to_string()),
        Some(it.tail.saturating_sub(it.next).to_string()),
        Some(it.attempts.to_string()),
        it.worker.clone(),
        it.since.map(time),
        it.until.map(time),
        it.alarm_at.map(time),
        Some(it.error.clone().unwrap_or_else(|| "-".to_owned())),
    ]
}
