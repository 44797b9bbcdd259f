//! Appends of a single batch. Sessions are in [`super::session`].

use std::time::Duration;

use futures::FutureExt;
use millrace_api::batch::AppendBatch;
use millrace_api::durable::require_json;
use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::name::{BasinName, StreamName};
use millrace_server_base::error::ServiceError;
use millrace_server_base::traces::Span;
use millrace_server_channel::admission::{Admission, Holder};
use millrace_server_channel::handle::Pending;
use millrace_server_channel::message::AppendAck;
use millrace_server_channel::message::{Refusal, Source};
use tokio::time::{Instant, timeout};

use super::Frontend;
use super::resolve::{Intent, Lookup, Resolved};
use crate::context::RequestContext;

impl Frontend {
    /// Appends one batch; it is durable when this returns `Ok`.
    pub async fn append(
        &self,
        ctx: &RequestContext,
        basin: &BasinName,
        stream: &StreamName,
        batch: AppendBatch,
    ) -> Result<AppendAck, ServiceError> {
        let lookup = Lookup::new(ctx, basin, stream, Intent::Append).needing_key(!batch.has_only_commands());
        let span = self.trace("append", ctx.trace_parent, (basin, stream));
        let answer = self.send_to_owner(lookup, span.as_deref(), batch).await;
        if let Some(span) = span {
            span.answered(answer.as_ref().err());
        }
        answer
    }

    /// Tries again while the stream's channel changes.
    async fn send_to_owner(
        &self,
        lookup: Lookup<'_>,
        span: Option<&Span>,
        batch: AppendBatch,
    ) -> Result<AppendAck, ServiceError> {
        let ctx = lookup.ctx;
        // Moved before it is borrowed, so that the future has room for one copy less.
        let mut batch = Some(batch);
        let first = batch.as_ref().expect("it was just set");
        let received = Instant::now();
        let input = first.input().clone();
        let mut asking = self.asking(lookup);
        loop {
            let resolved = asking.owner().await?;
            ctx.exchange.appending(self.class_of(&resolved), received);
            let batch = match batch.take() {
                Some(batch) => batch,
                None => AppendBatch::decode(input.clone()).expect("it was decoded before"),
            };
            if resolved.record.is_json()
                && let Err(invalid) = require_json(&batch)
            {
                // The name may belong to a stream of another type by now.
                if asking.confirm().await? {
                    continue;
                }
                return Err(ServiceError::invalid(invalid.to_string()).with_reason(ErrorReason::NotJson));
            }
            let batch = self.encrypted(batch, &resolved, lookup)?;
            match self
                .send_once(lookup, &resolved, span, batch, Source::Unary)
                .await?
            {
                Ok(ack) => return Ok(ack),
                Err(refused) => asking.refused(refused).await?,
            }
        }
    }

    /// Waits for memory, hands the batch to the channel, and waits for its answer.
    pub(super) async fn send_once(
        &self,
        lookup: Lookup<'_>,
        resolved: &Resolved,
        span: Option<&Span>,
        batch: AppendBatch,
        source: Source,
    ) -> Result<Result<AppendAck, Refusal>, ServiceError> {
        let ctx = lookup.ctx;
        let room = span.map(|span| span.part("room"));
        let entry = self
            .audit
            .begin_append(ctx, &batch, (lookup.basin, lookup.stream))
            .await;
        let holder = Holder {
            client: Some(ctx.client().family()),
            ..resolved.holder()
        };
        let permit = self.admission.permit(holder, &batch).await?;
        let place = resolved.channel.place().await;
        ctx.caller.check()?;
        ctx.revocation.submitting();
        drop(room);
        let trace = span.map(Span::below);
        let reply = place.append(resolved.stream, batch, source, permit, trace);
        settled(entry.watch(reply), self.admission.timeout).await
    }

    /// The batch as the stream stores it. Every attempt encrypts anew: the name may belong to another stream by then.
    pub(super) fn encrypted(
        &self,
        batch: AppendBatch,
        resolved: &Resolved,
        lookup: Lookup<'_>,
    ) -> Result<AppendBatch, ServiceError> {
        let batch = if lookup.needs_key
            && let Some(key) = lookup.ctx.key.for_append(&resolved.record)?
        {
            key.encrypt(&batch, || self.env.random_u128())
        } else {
            batch
        };
        Ok(batch.with_importer(lookup.ctx.import.is_some()))
    }

    /// The admission permits for appends, those that other nodes forward included.
    pub fn admission(&self) -> Admission {
        self.admission.clone()
    }
}

/// The channel's answer to an append that was handed over, or an error if there is none within `wait`.
pub(super) async fn settled(
    mut reply: Pending<AppendAck>,
    wait: Duration,
) -> Result<Result<AppendAck, Refusal>, ServiceError> {
    // Answers of a session come in bunches, and only the first needs a timer.
    let answer = match (&mut reply).now_or_never() {
        Some(answer) => Ok(answer),
        None => timeout(wait, reply).await,
    };
    match answer {
        Ok(answer) => Ok(answer.unwrap_or(Err(Refusal::Unknown))),
        Err(_) => Err(ServiceError::new(
            ErrorCode::Other,
            format!(
                "timed out after {wait:?} waiting for storage to confirm the append; it may still become durable"
            ),
        )),
    }
}
