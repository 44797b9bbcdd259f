//! Reads the job for a lease: which records it has, under which tag, and how many were removed before it.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::error::ErrorCode;
use millrace_api::json::Claimed;
use millrace_api::name::StreamName;
use millrace_api::position::SeqNum;
use millrace_api::read::{ReadLimits, ReadRequest, ReadStart};
use millrace_api::scan::{command_seq_nums, without_commands};
use millrace_metadata::command::QueueChange;
use millrace_metadata::query::StreamRecord;
use millrace_metadata::record::queue::{CommandRun, QueueRow, RowState};
use millrace_metadata::record::watch::tag_text;
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use millrace_server_channel::message::ReadView;

use super::{Job, Queue};
use crate::metadata::read_error;
use crate::operations::types::RecordBatch;
use crate::operations::{Lookup, ReadMemory, Rendering, is_after_loss};
use crate::queue_inbox::Grant;

/// A leased stream. It is read by its ID, because its name may be reused.
pub(super) struct Reader<'a> {
    pub queue: &'a Queue<'a>,
    pub stream: &'a StreamRecord,
    /// As the worker sees it.
    pub name: StreamName,
    pub grant: &'a Grant,
    pub lease_ms: u64,
    pub rendering: Rendering,
}

impl Reader<'_> {
    /// Also returns the stream's tail.
    pub async fn job(&self, count: u32) -> Result<(Job, SeqNum), ServiceError> {
        let row = self.row()?;
        let is_retrying = row.is_retrying() && !planted(Bug::QueueRetriesWholeJob);
        let (position, mut count) = (self.grant.next, if is_retrying { 1 } else { u64::from(count) });
        let (mut first, mut memory) = (position, self.memory());
        let (batch, view) = loop {
            let tag_end = self.stream.job_tag(first).through;
            let records = first..tag_end.min(first.saturating_add(count));
            let (batch, view) = self.read(records, false, &mut memory).await?;
            // These records would get the tag of the lost ones. The loss has ended the lease.
            if is_after_loss(&view, self.stream) && !planted(Bug::QueueReadByName) {
                let why = "the stream has lost records during this claim; retry";
                return Err(ServiceError::new(ErrorCode::Unavailable, why));
            }
            first = match batch.count {
                0 => first.max(view.trim),
                count => batch.end_seq() - count as u64,
            };
            let tag_end = self.stream.job_tag(first).through;
            // Behind removed records, the batch may have reached another tag.
            if batch.count > 0 && batch.end_seq() > tag_end {
                continue;
            }
            // A job that reports removed records goes to the worker, which may fail it for having only commands.
            let may_grow = batch.count as u64 == count && batch.end_seq() < tag_end.min(view.tail.seq_num);
            if is_retrying && first > position && may_grow && without_commands(&batch.parts)?.is_empty() {
                count += 1;
                continue;
            }
            break (batch, view);
        };
        self.queue.ctx.exchange.read(batch.metered_bytes);
        let next = first + batch.count as u64;
        let tag = if planted(Bug::QueueRestoreKeepsTag) {
            self.stream.identity().tag
        } else {
            self.stream.job_tag(first).tag
        };
        let claimed = Claimed {
            now: (row.since_ms > 0).then_some(row.since_ms),
            alarm_at: row.alarm_ms,
            stream: self.name.clone(),
            tag: tag_text(tag),
            next,
            lease: self.grant.lease,
            attempt: self.grant.attempts.saturating_add(1),
            skipped: self.count_skipped(row, first).await?,
            closed: view.closed_at.is_some_and(|at| (position..next).contains(&at)),
        };
        let job = Job {
            claimed,
            parts: without_commands(&batch.parts)?,
            memory,
        };
        Ok((job, view.tail.seq_num))
    }

    /// A stream without one is deleted, which the read reports.
    fn row(&self) -> Result<QueueRow, ServiceError> {
        let Queue { frontend, record, .. } = self.queue;
        let row = frontend.meta.state().queue_row(record.id, self.stream.id);
        let row = row.map_err(|error| read_error(&error.into()))?;
        Ok(row.unwrap_or(QueueRow::at(self.grant.next, RowState::Ahead)))
    }

    /// The number of records from the position to `end` that are not commands. All of them are removed, and on `Ok` the
    /// metadata has counted them.
    async fn count_skipped(&self, mut row: QueueRow, end: SeqNum) -> Result<u64, ServiceError> {
        let unflushed = row.first_kept().max(self.stream.tail.seq_num)..end;
        let commands = self.trimmed_commands(unflushed).await;
        row.add_commands(&commands);
        if row.count_removed(end) > 0 && self.queue.has(Feature::QueueSkips) {
            let lease = self.grant.lease;
            let skip = QueueChange::Skip { lease, end, commands };
            self.queue.change(skip).await?;
        }
        Ok(row.skipped.min(end.saturating_sub(row.next)))
    }

    /// Only a flush tells the metadata of commands. Until then, the grace period of a trim lets them be read. Those that
    /// cannot be read count like other records, which must not keep the stream from its worker.
    async fn trimmed_commands(&self, records: Range<SeqNum>) -> Vec<CommandRun> {
        if records.is_empty() {
            return Vec::new();
        }
        let read = self.read(records, true, &mut self.memory()).await;
        let found = read.and_then(|(batch, _)| Ok(command_seq_nums(&batch.parts)?));
        let found = found.inspect_err(|error| tracing::debug!(%error, "failed to read trimmed records"));
        CommandRun::of(found.unwrap_or_default())
    }

    /// A worker that has stopped reading must not keep streams from the others for longer than its lease.
    fn memory(&self) -> ReadMemory {
        let Queue { frontend, ctx, .. } = self.queue;
        let memory = frontend.read_memory(ctx.client(), self.rendering);
        memory.waiting_at_most(Duration::from_millis(self.lease_ms / 4))
    }

    /// If the first of these records are removed, the batch can reach beyond them.
    async fn read(
        &self,
        records: Range<SeqNum>,
        reads_trimmed: bool,
        memory: &mut ReadMemory,
    ) -> Result<(RecordBatch, ReadView), ServiceError> {
        let request = ReadRequest {
            start: ReadStart::SeqNum(records.start),
            clamp: true,
            limits: ReadLimits {
                count: usize::try_from(records.end - records.start).ok(),
                ..ReadLimits::default()
            },
            wait: None,
        };
        // The claim may go on waiting afterwards, which must not keep this stream from expiring.
        let mut ctx = self.queue.ctx.clone();
        ctx.holds = Some(Arc::default());
        let mut lookup = Lookup {
            reads_trimmed,
            ..Lookup::of(&ctx, self.queue.basin, self.stream)
        };
        lookup.id.take_if(|_| planted(Bug::QueueReadByName));
        let limited = self.queue.limited(&self.stream.name);
        self.queue
            .frontend
            .read_with_view(lookup, request, limited.as_ref(), memory)
            .await
    }
}
