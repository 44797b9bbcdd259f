//! The operations that read: one reply, a session, and the tail.

use std::pin::pin;
use std::sync::Arc;

use millrace_api::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX, UNARY_WAIT_MAX};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::StreamPosition;
use millrace_api::read::ReadRequest;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::Limited;
use millrace_server_base::traces::Span;
use millrace_server_base::usage::OfBasin;
use millrace_server_base::usage::counter::Counter;
use millrace_server_channel::message::ReadView;
use tokio::time::{Instant, timeout_at};

use super::memory::start_again;
use super::{Extent, Failed, ReadMemory, ReadSession};
use crate::context::RequestContext;
use crate::operations::Frontend;
use crate::operations::resolve::{Intent, Lookup, Resolved};
use crate::operations::types::{ReadEvent, RecordBatch};
use crate::traffic::Tally;

impl Frontend {
    /// Durable records from the start asked for, as many as the limits allow; empty when all in range are gone, or
    /// when nothing came within the wait. Reserves `memory` for their response.
    pub async fn read(
        self: &Arc<Self>,
        ctx: &RequestContext,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
        limited: Option<&Limited>,
        memory: &mut ReadMemory,
    ) -> Result<RecordBatch, ServiceError> {
        let lookup = Lookup::new(ctx, basin, stream, Intent::Read);
        Ok(self.read_with_view(lookup, request, limited, memory).await?.0)
    }

    /// [`Self::read`], with the stream's state as of the last records.
    pub(crate) async fn read_with_view(
        self: &Arc<Self>,
        lookup: Lookup<'_>,
        mut request: ReadRequest,
        limited: Option<&Limited>,
        memory: &mut ReadMemory,
    ) -> Result<(RecordBatch, ReadView), ServiceError> {
        limited.map_or(Ok(()), Limited::may_read)?;
        let Lookup {
            ctx, basin, stream, ..
        } = lookup;
        let span = self.trace("read", ctx.trace_parent, (basin, stream));
        let attempts = async {
            loop {
                let (batch, view, used) = self
                    .collect_batch(lookup, span.as_deref(), request, memory)
                    .await?;
                if memory.try_reserve(batch.count, batch.metered_bytes) {
                    limited.map_or(Ok(()), |limited| limited.reply(batch.metered_bytes))?;
                    used.read(batch.metered_bytes);
                    return Ok((batch, view));
                }
                let first = batch.end_seq() - batch.count as u64;
                // No budget covers these records.
                drop((batch, used));
                (request.start, request.wait) = (start_again(request.start, request.clamp, first), None);
                Box::pin(self.wait_for_memory(&ctx.caller, memory, request.limits)).await?;
            }
        };
        let answer = attempts.await;
        if let Some(span) = span {
            span.answered(answer.as_ref().err());
        }
        answer
    }

    /// Begins a session: records from the start asked for, then, unless limits forbid it, what is appended. Its trace
    /// ends with the first event.
    pub async fn read_session(
        self: &Arc<Self>,
        ctx: &RequestContext,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
    ) -> Result<ReadSession, ServiceError> {
        self.open_session(Lookup::new(ctx, basin, stream, Intent::Read), request)
            .await
    }

    pub(in crate::operations) async fn open_session(
        self: &Arc<Self>,
        lookup: Lookup<'_>,
        request: ReadRequest,
    ) -> Result<ReadSession, ServiceError> {
        let ctx = lookup.ctx;
        let span = self.trace("read", ctx.trace_parent, (lookup.basin, lookup.stream));
        match self.start_reading(lookup, span.as_deref(), request).await {
            Ok(mut session) => {
                (session.until_first, session.meter.tally) = (span, Tally::new(ctx.exchange.clone()));
                Ok(session)
            }
            Err(error) => {
                if let Some(span) = span {
                    span.answered(Some(&error));
                }
                Err(error)
            }
        }
    }

    /// The durable tail: everything acknowledged before the call is below it.
    pub async fn check_tail(
        &self,
        ctx: &RequestContext,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<StreamPosition, ServiceError> {
        let lookup = Lookup::new(ctx, basin, stream, Intent::Read).without_records();
        let (_resolved, tail) = self.owner_and_tail(lookup).await?;
        self.usage.basin_did(basin, Counter::CheckTail);
        Ok(tail)
    }

    /// The channel that serves the stream and the durable tail, as one linearizable read.
    pub(in crate::operations) async fn owner_and_tail(
        &self,
        lookup: Lookup<'_>,
    ) -> Result<(Resolved, StreamPosition), ServiceError> {
        let mut asking = self.asking(lookup);
        loop {
            let resolved = asking.owner().await?;
            let tail = match resolved.dormant {
                Some(dormant) => Ok(dormant.tail),
                None => resolved.channel.check_tail(resolved.stream).await,
            };
            match tail {
                Ok(tail) => return Ok((resolved, tail)),
                Err(refused) => asking.refused(refused).await?,
            }
        }
    }

    /// Runs a session for the length of one batch.
    async fn collect_batch(
        self: &Arc<Self>,
        lookup: Lookup<'_>,
        span: Option<&Span>,
        mut request: ReadRequest,
        memory: &mut ReadMemory,
    ) -> Result<(RecordBatch, ReadView, OfBasin), ServiceError> {
        let at_most = |limit: Option<usize>, max: usize| Some(limit.unwrap_or(max).min(max));
        request.limits.count = at_most(request.limits.count, BATCH_RECORDS_MAX);
        request.limits.bytes = at_most(request.limits.bytes, BATCH_METERED_BYTES_MAX);
        request.wait = request.wait.map(|wait| wait.min(UNARY_WAIT_MAX));
        let mut session = self.start_reading(lookup, span, request).await?;
        session.extent = Extent::OneReply {
            may_fetch: !memory.counts_fetches(),
        };
        let mut wait_ended = pin!(self.wait_ended(lookup.ctx));
        let mut refusing = pin!(self.lifecycle.refusing());
        let wait_until = request.wait.map(|wait| Instant::now() + wait);
        let mut all = RecordBatch::default();
        loop {
            let is_waiting = session.phase.has_reached_tail();
            let event = tokio::select! {
                biased;
                event = session.next() => event,
                () = wait_ended.as_mut(), if is_waiting => break,
                () = refusing.as_mut() => return Err(ServiceError::draining()),
            };
            let Some(event) = event else { break };
            match event? {
                ReadEvent::Batch(batch) => {
                    if !all.extend(batch) {
                        // What lay between was trimmed meanwhile: no state of the stream has both sides.
                        break;
                    }
                    // More that is there already, but nothing that has to be waited for.
                    session.phase = session.phase.without_following();
                }
                ReadEvent::KeepAlive { .. } if session.is_about_to_fetch() => {
                    self.reserve_fetch(&lookup.ctx.caller, memory).await?;
                    session.extent = Extent::OneReply { may_fetch: true };
                }
                ReadEvent::Heartbeat { .. } | ReadEvent::KeepAlive { .. } => {}
            }
        }
        if let Some(until) = wait_until.filter(|_| all.count == 0 && session.is_at_closed_end()) {
            // A client that polls and does not know `close` would otherwise spin.
            let _ = timeout_at(until, self.wait_ended(lookup.ctx)).await;
        }
        let tail = session.view.map(|view| view.tail);
        all.tail = tail.filter(|tail| all.count == 0 || all.end_seq() == tail.seq_num);
        Ok((all, session.view(), session.meter.used))
    }

    /// Finds the stream's owner and the first record.
    async fn start_reading(
        self: &Arc<Self>,
        lookup: Lookup<'_>,
        span: Option<&Span>,
        request: ReadRequest,
    ) -> Result<ReadSession, ServiceError> {
        let trace = span.map(Span::below);
        let mut asking = self.asking(lookup);
        loop {
            let resolved = asking.owner().await?;
            let mut session = ReadSession::new(self.clone(), lookup, resolved, &request, trace.clone())?;
            match session.start(&request).await {
                Ok(()) => return Ok(session),
                Err(Failed::Refused(refused)) => asking.refused(refused).await?,
                Err(Failed::Service(error)) => return Err(error),
            }
        }
    }
}
