//! The list of a queue's streams, with their positions and states.

use futures::{StreamExt, stream};
use millrace_api::id::StreamId;
use millrace_api::json::{ListQueuedResponse, QueueStatus, QueuedStream, WatchSpec};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{StreamRecord, View};
use millrace_metadata::record::queue::{QueueRow, RowState};
use millrace_metadata::record::watch::tag_text;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::Limited;
use millrace_server_base::usage::counter::Counter;
use tokio::time::Instant;

use super::Queue;
use crate::metadata::read_error;
use crate::operations::page_limit;
use crate::operations::types::ListRequest;
use crate::watches::{LISTED_BYTES, OWNER_REQUESTS_MAX, OWNERS_TIMEOUT, Watches};

/// Rows that a page of a filtered list looks at, and what each costs of the `read-bytes` limits.
const ROWS_MAX: usize = 4096;
const ROW_BYTES: usize = 16;

type Page = (Vec<StreamId>, Option<String>);

impl Queue<'_> {
    /// In the order of names. With a `status`, it is in the order of IDs, and a page can be empty although more follow.
    pub async fn list(
        &self,
        request: ListRequest,
        status: Option<QueueStatus>,
        limited: Option<&Limited>,
    ) -> Result<ListQueuedResponse, ServiceError> {
        self.frontend.metadata.linearize().await?;
        self.frontend.usage.basin_did(self.basin, Counter::ListStreams);
        let now_ms = self.frontend.clock.time_for_expiry();
        let (ids, mut next_start_after) = match status {
            Some(status) => self.page_of_rows(&request, status, now_ms, limited)?,
            None => self.page_of_names(&request, limited)?,
        };
        let prefix = format!("{}{}", self.ctx.caller.stream_prefix(), request.prefix);
        let read = self.frontend.meta.state().at_once(|view| {
            let counts = view.queue_counts(self.record.id, now_ms)?;
            let state = view.queue_state(self.record.id)?.unwrap_or_default();
            let wait_ms = view.oldest_wait_ms(self.record.id, &state, now_ms)?;
            Ok::<_, StoreError>((
                counts,
                state.skipped,
                wait_ms,
                self.positions(view, ids, &prefix)?,
            ))
        });
        let (counts, skipped, wait_ms, mut positions) = read.map_err(|error| read_error(&error.into()))?;
        // The page has paid for no error text or label, and a page of rows for no name.
        let unpaid = positions.iter().map(|(record, row)| {
            row.error.len() + row.worker.len() + status.map_or(0, |_| record.name.len())
        });
        let count = limited.map_or(positions.len(), |it| charge_what_fits(it, unpaid));
        if count < positions.len() {
            positions.truncate(count);
            next_start_after = positions.last().map(|(last, _)| match status {
                Some(_) => last.id.to_string(),
                None => last.name[self.ctx.caller.stream_prefix().len()..].to_owned(),
            });
        }
        let deadline = Instant::now() + OWNERS_TIMEOUT;
        let described =
            stream::iter(positions).map(|(record, row)| self.describe(record, row, now_ms, deadline));
        let streams: Vec<_> = described.buffered(OWNER_REQUESTS_MAX).collect().await;
        let streams = streams
            .into_iter()
            .flatten()
            .filter(|it| status.is_none_or(|status| it.state == status));
        Ok(ListQueuedResponse {
            counts,
            skipped,
            oldest_wait_secs: wait_ms / 1000,
            streams: streams.collect(),
            next_start_after,
        })
    }

    fn page_of_names(&self, request: &ListRequest, limited: Option<&Limited>) -> Result<Page, ServiceError> {
        let spec = WatchSpec {
            prefix: self.prefix().to_owned(),
            strip_prefix: self.ctx.caller.stream_prefix().to_owned(),
        };
        let (records, next) = Watches::of(self.frontend).page(self.record.basin, &spec, request, limited)?;
        Ok((records.iter().map(|it| it.id).collect(), next))
    }

    fn page_of_rows(
        &self,
        request: &ListRequest,
        status: QueueStatus,
        now_ms: u64,
        limited: Option<&Limited>,
    ) -> Result<Page, ServiceError> {
        if status == QueueStatus::Idle {
            return Err(ServiceError::invalid(
                "idle streams cannot be selected; list without a state",
            ));
        }
        let after = match request.start_after.as_str() {
            "" => None,
            text => Some(
                u128::from_str_radix(text, 16)
                    .ok()
                    .filter(|_| text.len() == 32)
                    .map(StreamId)
                    .ok_or_else(|| {
                        ServiceError::invalid(
                            "with a state, start_after must be the next_start_after of the previous page",
                        )
                    })?,
            ),
        };
        let rows = self.frontend.meta.state().at_once(|view| {
            let counts = view.queue_counts(self.record.id, now_ms)?;
            if counts.by_status().contains(&(status, 0)) {
                return Ok(Vec::new());
            }
            view.queue_rows(self.record.id, after, ROWS_MAX)
        });
        let rows = rows.map_err(|error: StoreError| read_error(&error.into()))?;
        let rate = limited.and_then(Limited::read_rate);
        let limit =
            page_limit(request.limit).min(rate.map_or(usize::MAX, |it| it as usize / LISTED_BYTES + 1));
        let matching = rows.iter().filter(|(_, row)| row.status(now_ms) == status);
        let ids: Vec<_> = matching.map(|(id, _)| *id).take(limit).collect();
        limited.inspect(|it| it.has_read(rows.len() * ROW_BYTES + ids.len() * LISTED_BYTES));
        let last = ids.get(limit - 1).or(rows.get(ROWS_MAX - 1).map(|(id, _)| id));
        let next = last.map(StreamId::to_string);
        Ok((ids, next))
    }

    /// A stream without a row is at its flushed tail, so both must be read at one moment.
    fn positions(
        &self,
        view: View<'_>,
        ids: Vec<StreamId>,
        prefix: &str,
    ) -> Result<Vec<(StreamRecord, QueueRow)>, StoreError> {
        let mut positions = Vec::new();
        for id in ids {
            if let Some(record) = view
                .stream_by_id(id)?
                .filter(|it| self.record.delivers(it) && it.name.starts_with(prefix))
            {
                let row = view.queue_row(self.record.id, id)?;
                let row = row.unwrap_or(QueueRow::at(record.tail.seq_num, RowState::Ahead));
                positions.push((record, row));
            }
        }
        Ok(positions)
    }

    async fn describe(
        &self,
        record: StreamRecord,
        row: QueueRow,
        now_ms: u64,
        deadline: Instant,
    ) -> Option<QueuedStream> {
        let (stream, tag) = (
            self.ctx.caller.shown(&record.name)?,
            tag_text(record.identity().tag),
        );
        let view = Watches::of(self.frontend).view_by(&record, deadline).await;
        let tail = view
            .map_or(record.tail, |it| it.tail)
            .seq_num
            .max(row.first_kept());
        // Its wake-up is on the way.
        let is_waking = row.state == RowState::Ahead && row.next < tail;
        Some(QueuedStream {
            stream,
            tag,
            next: row.first_kept(),
            tail,
            state: if is_waking {
                QueueStatus::Ready
            } else {
                row.status(now_ms)
            },
            since: row.status_since_ms(now_ms),
            until: row.state.timer_ms().filter(|ms| *ms > now_ms),
            alarm_at: row.alarm_ms,
            worker: (!row.worker.is_empty()).then_some(row.worker),
            attempts: row.attempts,
            error: (row.attempts > 0).then_some(row.error),
        })
    }
}

/// Charges the first lengths, until they exceed one second of the rate. Returns their number.
fn charge_what_fits(limited: &Limited, lengths: impl Iterator<Item = usize>) -> usize {
    let rate = limited.read_rate().unwrap_or(u64::MAX);
    let (mut count, mut bytes) = (0, 0);
    for length in lengths {
        (count, bytes) = (count + 1, bytes + length);
        if bytes as u64 > rate {
            break;
        }
    }
    limited.has_read(bytes);
    count
}
