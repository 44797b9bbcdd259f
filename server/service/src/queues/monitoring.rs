//! The metrics of queues, and the warning about records that they have skipped.

use std::future::pending;
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_api::json::QueueCounts;
use millrace_metadata::command::QueueChange;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::View;
use millrace_raft::group::Meta;
use millrace_server_base::metrics::Registry;
use tokio::time::sleep;

use crate::operations::Frontend;

/// The least time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

pub fn register(frontend: &Frontend, registry: &mut Registry) {
    let help = "Changes to queues that this node has proposed, by kind";
    registry
        .computed(frontend.queue_inbox.clone())
        .counters("queue_items", help, |inbox| {
            let kinds = QueueChange::KINDS.into_iter().zip(&inbox.proposed);
            // Purges belong to the deletion task.
            let kinds = kinds.filter(|(kind, _)| *kind != "purge");
            kinds
                .map(|(kind, count)| (vec![("kind", kind.to_owned())], count.get()))
                .collect()
        });
    let mut totals = registry.computed(frontend.meta.clone());
    totals.gauge_if_known("queues", "Queues in the cluster", |meta| {
        Some(meta.state().watch_totals().ok()?.queues)
    });
    totals.counters(
        "queue_expired_leases",
        "Leases in the cluster's queues that have expired",
        |meta| {
            Vec::from_iter(
                meta.state()
                    .queue_totals()
                    .map(|it| (Vec::new(), it.expired_leases)),
            )
        },
    );
    let help = "Records that were trimmed, expired or deleted before a queue's worker had handled them";
    totals.counters("queue_skipped_records", help, |meta| {
        Vec::from_iter(meta.state().queue_totals().map(|it| (Vec::new(), it.skipped)))
    });
    let help = "Streams in the cluster's queues, by state: ready, leased, delayed or parked";
    registry
        .computed((frontend.meta.clone(), frontend.clock.clone()))
        .gauges("queue_streams", help, |(meta, clock)| {
            let now_ms = clock.time_for_expiry();
            let counts = meta.state().at_once(|view| view.all_queue_counts(now_ms));
            counts
                .into_iter()
                .flat_map(QueueCounts::by_status)
                .map(|(status, count)| (vec![("state", status.as_str().to_owned())], count))
                .collect()
        });
}

/// Logs when the cluster's count of skipped records grows. Never returns.
pub(super) async fn warn_of_skipped(meta: &Meta) {
    let (mut changed, mut known) = (meta.queues_changed(), None);
    loop {
        changed.mark_unchanged();
        match meta.state().at_once(|view| warn_if_above(view, known)) {
            Ok(skipped) => known = Some(skipped),
            Err(error) => {
                tracing::error!(%error, "failed to read the count of records that queues have skipped");
            }
        }
        sleep(WARNING_INTERVAL).await;
        if changed.changed().await.is_err() {
            return pending().await;
        }
    }
}

/// Returns the count.
fn warn_if_above(view: View<'_>, known: Option<u64>) -> Result<u64, StoreError> {
    let totals = view.queue_totals()?;
    let records = totals.skipped.saturating_sub(known.unwrap_or(u64::MAX));
    if records > 0
        && let Some((queue, stream)) = totals.last_skipped_queue.zip(totals.last_skipped_stream)
    {
        let (last_queue, last_stream) = (path(view, queue)?, path(view, stream)?);
        tracing::warn!(
            records,
            ?last_queue,
            ?last_stream,
            "records were trimmed, expired or deleted before a queue's worker had handled them; check the queue with `millrace show`"
        );
    }
    Ok(totals.skipped)
}

/// `BASIN/STREAM`, or the ID of a stream that is already purged.
fn path(view: View<'_>, id: StreamId) -> Result<String, StoreError> {
    if let Some(stream) = view.stream_by_id(id)?
        && let Some(basin) = view.basin_by_id(stream.basin)?
    {
        return Ok(format!("{}/{}", basin.name, stream.name));
    }
    Ok(id.to_string())
}
