//! The metrics of queues, and the warning about records that they have skipped.

use std::future::pending;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_api::json::QueueCounts;
use millrace_metadata::command::QueueChange;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::View;
use millrace_metadata::record::queue::QueueTotals;
use millrace_raft::group::Meta;
use millrace_server_base::metrics::Registry;
use tokio::time::sleep;

use crate::operations::Frontend;

/// The least time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);
/// Between two measurements of the oldest wait, and between the pages of queues that one reads.
const WAIT_INTERVAL: Duration = Duration::from_secs(5);
const PAGE_PAUSE: Duration = Duration::from_millis(100);
const PAGE_QUEUES: usize = 256;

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
    let help = "How long the oldest work in any queue has waited for a worker";
    registry
        .computed(frontend.queue_inbox.clone())
        .gauge("queue_oldest_wait_seconds", help, |inbox| {
            inbox.oldest_wait_ms.load(Relaxed) / 1000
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

/// Keeps the metric of the oldest wait current, and sleeps while no work can be waiting. Never returns.
pub(super) async fn measure_oldest_wait(frontend: &Frontend) {
    let mut changed = frontend.meta.queues_changed();
    loop {
        changed.mark_unchanged();
        let measured = oldest_wait_ms(frontend).await;
        match &measured {
            Ok(ms) => frontend
                .queue_inbox
                .oldest_wait_ms
                .store(ms.unwrap_or(0), Relaxed),
            Err(error) => tracing::error!(%error, "failed to read how long the work of queues has waited"),
        }
        sleep(WAIT_INTERVAL).await;
        if matches!(measured, Ok(None)) && changed.changed().await.is_err() {
            return pending().await;
        }
    }
}

/// `None` if no queue has a stream that is ready or could become so by itself.
async fn oldest_wait_ms(frontend: &Frontend) -> Result<Option<u64>, StoreError> {
    let QueueTotals { counts, alarms, .. } = frontend.meta.state().queue_totals()?;
    if counts.ready + counts.leased + counts.delayed + alarms == 0 {
        return Ok(None);
    }
    let (mut oldest_ms, mut after) = (0, None);
    loop {
        let now_ms = frontend.clock.time_for_expiry();
        after = frontend.meta.state().at_once(|view| {
            let page = view.queue_states(after, PAGE_QUEUES)?;
            for (queue, state) in &page {
                oldest_ms = oldest_ms.max(view.oldest_wait_ms(*queue, state, now_ms)?);
            }
            Ok::<_, StoreError>(page.get(PAGE_QUEUES - 1).map(|(queue, _)| *queue))
        })?;
        if after.is_none() {
            return Ok(Some(oldest_ms));
        }
        sleep(PAGE_PAUSE).await;
    }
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
