//! The commands for queues, and how `millrace show` describes one.

mod backlog;
mod program;
pub mod seek;
pub mod work;

use millrace_api::error::ErrorCode;
use millrace_api::json::{QueueCounts, QueueSpec, QueueStatus, QueuedStream};
use millrace_api::printable;
use millrace_http_client::Error;
use millrace_server::admin::table::table;
use serde_json::json;

use super::connection::Stream;
use super::failure::Result;
use super::{print, print_fields, print_json};

/// Streams that `show` lists.
const SHOWN_MAX: usize = 20;

pub async fn show(queue: &Stream, spec: &QueueSpec, json: bool) -> Result<()> {
    let (counts, skipped, streams) = match with_work(queue).await {
        Err(error) if error.has_code(ErrorCode::PermissionDenied) => (None, None, Vec::new()),
        found => found.map(|(counts, skipped, streams)| (Some(counts), Some(skipped), streams))?,
    };
    if json {
        return print_json(
            &json!({"name": queue.path.stream, "queue": spec, "counts": counts, "skipped": skipped,
                "streams": streams}),
        );
    }
    let by_status = || counts.into_iter().flat_map(QueueCounts::by_status);
    let fields = [
        ("queue", Some(queue.path.to_string())),
        ("prefix", Some(format!("{:?}", spec.prefix))),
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
            .chain([("skipped", skipped)]),
    )?;
    if streams.is_empty() {
        return Ok(());
    }
    let rows: Vec<_> = streams.iter().map(row).collect();
    print(
        "\n".to_owned()
            + &table(
                &["STREAM", "STATE", "NEXT", "LAG", "ATTEMPTS", "ERROR"],
                &rows,
                &[2, 3, 4],
            ),
    )?;
    match by_status()
        .map(|(_, count)| count)
        .sum::<u64>()
        .saturating_sub(streams.len() as u64)
    {
        0 => Ok(()),
        more => print(format!("and {more} more\n")),
    }
}

/// The counts, the skipped records, and the first streams that are not idle. Those that need attention come first.
async fn with_work(queue: &Stream) -> Result<(QueueCounts, u64, Vec<QueuedStream>), Error> {
    use QueueStatus::{Delayed, Leased, Parked, Ready};
    let (mut counts, mut skipped, mut streams) = (QueueCounts::default(), 0, Vec::new());
    for status in [Parked, Delayed, Leased, Ready] {
        let mut after = Some(String::new());
        while let Some(start) = after.filter(|_| streams.len() < SHOWN_MAX) {
            let limit = SHOWN_MAX - streams.len();
            let page = queue
                .query(async || queue.api.queued(Some(status), "", &start, limit).await)
                .await?;
            streams.extend(page.streams);
            (counts, skipped, after) = (page.counts, page.skipped, page.next_start_after);
        }
    }
    Ok((counts, skipped, streams))
}

fn row(it: &QueuedStream) -> Vec<String> {
    vec![
        it.stream.to_string(),
        it.state.as_str().to_owned(),
        it.next.to_string(),
        it.tail.saturating_sub(it.next).to_string(),
        it.attempts.to_string(),
        printable::line(it.error.as_deref().unwrap_or("-")),
    ]
}
