//! Appends. The protocol's clients cope badly with errors: a producer stops for good after one 429 or 5xx, and other
//! writers retry blindly. So the frontend waits and resends for them wherever that cannot store a record twice.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_api::batch::{AppendBatch, Form};
use millrace_api::durable::{Conditions, ContentType, Declined, Producer, Reason, parse_body};
use millrace_api::error::ErrorCode;
use millrace_api::id::StreamId;
use millrace_metadata::version::Feature;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::{Charge, Limited};
use millrace_server_base::rpc::messages::MESSAGE_MAX;
use millrace_server_base::traces::Span;
use millrace_server_channel::message::{Refusal, SessionGate, Source};
use millrace_server_channel::writers::{WriterInput, is_gap};
use tokio::time::{Instant, sleep};

use super::{DurableError, StreamState};
use crate::operations::owner::Asking;
use crate::operations::resolve::READ_ONLY;
use crate::operations::streams::stream_not_found;
use crate::operations::{Frontend, Lookup, refusal_error};

/// How long an append waits for rate limits and is resent, in total. Node's `fetch` gives up after five minutes.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
const RESEND_PAUSE: Duration = Duration::from_millis(100);
/// Added while an unknown producer waits, because each attempt sends the whole body.
const ADOPTION_PAUSE: Duration = Duration::from_millis(400);
/// What fits a message between nodes. It also holds on a single node, so that no client depends on more.
const INPUT_BYTES_MAX: usize = MESSAGE_MAX - 4096;

#[derive(Clone)]
pub struct Post {
    pub body: Bytes,
    pub content_type: Option<ContentType>,
    pub closes: bool,
    pub conditions: Conditions,
    /// How long it has waited for its rate before it was decoded.
    pub waited: Duration,
}

pub struct Appended {
    /// Right after the append.
    pub state: StreamState,
    /// Set if this request stored nothing.
    pub declined: Option<Reason>,
}

/// The stream that an append may go to.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    Any,
    OfType(&'a ContentType),
    Only(StreamId),
}

impl Frontend {
    pub(crate) async fn durable_append(
        self: &Arc<Self>,
        lookup: Lookup<'_>,
        post: Post,
        limited: Option<&Limited>,
    ) -> Result<Appended, DurableError> {
        let bad = |why: &str| DurableError::BadRequest(why.into());
        let Post {
            body,
            content_type,
            closes,
            conditions,
            waited,
        } = post;
        let (has_body, len) = (!body.is_empty(), body.len());
        let content_type = content_type.filter(|_| has_body);
        let batch = match &content_type {
            None if has_body => return Err(bad("a request with a body needs a Content-Type")),
            None if !closes => return Err(bad("the request has no body, and no Stream-Closed: true")),
            None => parse_body(&body, &ContentType::default(), closes, conditions),
            Some(content_type) => parse_body(&body, content_type, closes, conditions),
        };
        drop(body);
        let target = content_type.as_ref().map_or(Target::Any, Target::OfType);
        let invalid = match batch {
            Ok(Some(batch)) if !has_body || !batch.has_only_commands() => {
                return self.send_durable(lookup, target, batch, limited, waited).await;
            }
            Ok(_) => bad("an empty JSON array has no message to append"),
            Err(invalid) => invalid.into(),
        };
        if let Some(limited) = limited {
            limited.charge_malformed(len);
        }
        self.refuse_by_state(lookup, target).await?.ok_or(invalid)
    }

    /// The answer to a producer's request if it is already stored. An append with an empty `Stream-Seq` finds that out, since
    /// it is never accepted.
    pub(crate) async fn find_stored(
        self: &Arc<Self>,
        lookup: Lookup<'_>,
        producer: Producer,
    ) -> Result<Option<Appended>, DurableError> {
        let conditions = Conditions {
            producer: Some(producer),
            stream_seq: Some(Bytes::new()),
            ..Conditions::default()
        };
        let probe = parse_body(
            &Bytes::from_static(b"0"),
            &ContentType::default(),
            false,
            conditions,
        )?;
        let answer = self
            .send_durable(
                lookup,
                Target::Any,
                probe.expect("it has a body"),
                None,
                Duration::ZERO,
            )
            .await?;
        Ok(matches!(answer.declined, Some(Reason::Duplicate(_))).then_some(answer))
    }

    /// What outranks an invalid body, in this order: the stream is missing, is closed, or has another type.
    async fn refuse_by_state(
        &self,
        lookup: Lookup<'_>,
        target: Target<'_>,
    ) -> Result<Option<Appended>, DurableError> {
        // Boxed, since it is rare.
        let state = Box::pin(self.inspect(lookup)).await?.finished()?;
        if state.is_closed {
            return Ok(Some(Appended {
                state,
                declined: Some(Reason::Closed),
            }));
        }
        let actual = &state.settings().content_type;
        match target {
            Target::OfType(sent) if !sent.matches(actual) => Err(DurableError::Conflict(format!(
                "Content-Type is {sent}, but the stream's type is {actual}"
            ))),
            _ => Ok(None),
        }
    }

    /// Appends a batch within the caller's limits. It has `waited` for them already.
    pub(super) async fn send_durable(
        self: &Arc<Self>,
        lookup: Lookup<'_>,
        target: Target<'_>,
        batch: AppendBatch,
        limited: Option<&Limited>,
        waited: Duration,
    ) -> Result<Appended, DurableError> {
        let (ctx, received) = (lookup.ctx, Instant::now());
        let metered_bytes = batch.metered_bytes();
        let mut delivery = Delivery {
            frontend: self,
            lookup: lookup.needing_key(!batch.has_only_commands()),
            span: self.trace("append", ctx.trace_parent, (lookup.basin, lookup.stream)),
            received,
            deadline: received + PATIENCE.saturating_sub(waited),
            target,
            input: batch.input().clone(),
            conditions: batch.conditions().cloned().unwrap_or_default(),
            batch: Some(batch),
            limited,
            charge: None,
            writer: None,
            is_in_doubt: false,
        };
        let result = delivery.run().await;
        if result.as_ref().is_ok_and(|it| it.declined.is_none()) {
            ctx.exchange.appended(metered_bytes);
        } else if is_callers_fault(&result) {
            delivery.release_charge(Charge::reject);
        } else {
            delivery.release_charge(Charge::refund);
        }
        if let Some(span) = delivery.span {
            span.answered(match &result {
                Err(DurableError::Service(error)) => Some(error),
                _ => None,
            });
        }
        result
    }
}

/// Gaps and duplicates are not: a correct producer causes them by sending several requests at once, and by retrying.
fn is_callers_fault(result: &Result<Appended, DurableError>) -> bool {
    match result {
        Ok(appended) => !matches!(
            appended.declined,
            None | Some(Reason::Gap(_) | Reason::Duplicate(_))
        ),
        Err(DurableError::Service(error)) => error.is_callers_fault(),
        Err(_) => true,
    }
}

/// One append, over all its attempts.
struct Delivery<'a> {
    frontend: &'a Arc<Frontend>,
    lookup: Lookup<'a>,
    span: Option<Box<Span>>,
    received: Instant,
    /// No wait for a rate lasts beyond this, and no attempt begins after it.
    deadline: Instant,
    target: Target<'a>,
    /// For the first attempt. Later ones decode `input`, which takes less memory meanwhile.
    batch: Option<AppendBatch>,
    input: Bytes,
    conditions: Conditions,
    limited: Option<&'a Limited>,
    charge: Option<Charge>,
    /// Set only while the append is in doubt.
    writer: Option<WriterInput>,
    /// An attempt may have been stored.
    is_in_doubt: bool,
}

impl<'a> Delivery<'a> {
    /// An append that may be stored keeps its charge.
    fn release_charge(&mut self, release: fn(Charge)) {
        if let Some(charge) = self.charge.take_if(|_| !self.is_in_doubt) {
            release(charge);
        }
    }

    async fn run(&mut self) -> Result<Appended, DurableError> {
        let mut asking = self.frontend.asking(self.lookup);
        loop {
            let error = match self.attempt(&mut asking).await {
                Ok(Some(appended)) => return Ok(appended),
                Ok(None) => continue,
                // Whatever an unfinished fork has stored is gone with it, and was never visible.
                Err(error) if error.is_missing() && self.lookup.ctx.import.is_some() => return Err(error),
                Err(DurableError::Service(error)) => error,
                Err(error) => return Err(error),
            };
            let is_temporary = error
                .code()
                .is_some_and(|code| code.retryable() && code != ErrorCode::RateLimited)
                && !error.is_importing();
            let may_resend = self.conditions.producer.is_some() || self.writer.is_some();
            if is_temporary
                && may_resend
                && !self.frontend.lifecycle.is_refusing()
                && Instant::now() < self.deadline
            {
                sleep(RESEND_PAUSE).await;
                asking = self.frontend.asking(self.lookup);
            } else if self.is_in_doubt
                && !error.may_have_happened()
                && !matches!(error, ServiceError::SeqNumMismatch { .. })
            {
                let why = format!("the append may or may not be stored: {error}");
                return Err(ServiceError::new(ErrorCode::Other, why).into());
            } else {
                return Err(error.into());
            }
        }
    }

    /// `None` if the next attempt can be made at once.
    async fn attempt(&mut self, asking: &mut Asking<'a>) -> Result<Option<Appended>, DurableError> {
        let (frontend, lookup) = (self.frontend, self.lookup);
        let resolved = asking.owner().await?;
        let stream = resolved.stream;
        match self.target {
            Target::Only(meant) if meant != stream => return Err(stream_not_found(lookup.stream).into()),
            _ if resolved.record.watch.is_some() => {
                // The name may belong to another stream by now.
                return if asking.confirm().await? {
                    Ok(None)
                } else {
                    Err(ServiceError::invalid(READ_ONLY).into())
                };
            }
            Target::OfType(sent) if !sent.matches(&resolved.record.durable_settings().content_type) => {
                return frontend.refuse_by_state(lookup, self.target).await;
            }
            _ => {}
        }
        let batch = self.batch.take().unwrap_or_else(|| {
            let decoded =
                AppendBatch::decode_durable(Form::Clear, self.input.clone(), self.conditions.clone());
            decoded.expect("it was decoded before")
        });
        let closes = batch.closes();
        if let Some(limited) = self.limited.filter(|_| self.charge.is_none()) {
            // A fork has no client that could retry one of its appends.
            let charge = if self.conditions.producer.is_some() || lookup.ctx.import.is_some() {
                let patience = self.deadline.saturating_duration_since(Instant::now());
                tokio::select! {
                    charge = limited.append_within(&batch, patience) => charge,
                    () = frontend.lifecycle.refusing() => Err(ServiceError::draining()),
                }
            } else {
                limited.append(&batch)
            };
            self.charge = Some(charge?.sent());
            // The wait must not use up the time for finding an owner.
            *asking = frontend.asking(lookup);
        }
        let mut writer = self.writer;
        if frontend.in_cluster && self.conditions.producer.is_none() && writer.is_none() {
            writer = frontend.idle_writers.take(stream);
            if writer.is_none() {
                let (_, new) = Box::pin(frontend.new_writer(lookup)).await?;
                if new.stream != stream {
                    return Ok(None);
                }
                writer = Some(WriterInput {
                    writer: new.id,
                    opened_at: new.opened_at,
                    number: 1,
                    acked_through: 0,
                });
            }
        }
        lookup
            .ctx
            .exchange
            .appending(frontend.class_of(&resolved), self.received);
        let batch = frontend.encrypted(batch, &resolved, lookup)?;
        if batch.input().len() > INPUT_BYTES_MAX {
            return Err(DurableError::TooLarge(format!(
                "once encrypted, the messages exceed the limit of {INPUT_BYTES_MAX} bytes; send fewer in one request"
            )));
        }
        let source = writer.map_or(Source::Unary, |input| {
            Source::Writer(SessionGate::default(), input)
        });
        let answer = frontend
            .send_once(lookup, &resolved, self.span.as_deref(), batch, source)
            .await;
        let answer = answer.and_then(|answer| match answer {
            Err(refused) if refused.may_have_happened() => Err(refusal_error(refused)),
            answer => Ok(answer),
        });
        if answer.as_ref().is_err_and(ServiceError::may_have_happened) {
            (self.is_in_doubt, self.target, self.writer) = (true, Target::Only(stream), writer);
            let version = frontend.meta.version();
            self.conditions.is_resent =
                self.conditions.producer.is_some() && version.is_ok_and(|it| it.has(Feature::MarkedResends));
        }
        let answer = answer?;
        if let Some(mut next) = writer.filter(|_| !self.is_in_doubt) {
            if answer.is_ok() {
                (next.acked_through, next.number) = (next.number, next.number + 1);
            }
            frontend.idle_writers.put(stream, next);
        }
        let (end, is_closed, declined) = match answer {
            Ok(ack) => (ack.end.seq_num - u64::from(closes), closes, None),
            Err(Refusal::Declined(it)) if it.reason == Reason::AwaitsEarlier => {
                // The earlier requests may be waiting for this rate.
                self.release_charge(Charge::refund);
                sleep(ADOPTION_PAUSE).await;
                return Err(ServiceError::new(ErrorCode::HotServer, it.reason.to_string()).into());
            }
            // A later epoch replaces what the stream knew about this request.
            Err(
                refused @ Refusal::Declined(Declined {
                    reason: Reason::StaleEpoch(_) | Reason::Closed,
                    ..
                }),
            ) if self.is_in_doubt && self.conditions.producer.is_some() => {
                return Err(refusal_error(refused).into());
            }
            Err(Refusal::Declined(it)) => {
                if it.reason == Reason::Gap(0) {
                    // On a recreated stream, the npm client repeats this request without a pause of its own.
                    self.release_charge(Charge::refund);
                    sleep(RESEND_PAUSE).await;
                }
                (it.end, it.is_closed, Some(it.reason))
            }
            Err(refused) if (refused == Refusal::WriterUnknown || is_gap(&refused)) && !self.is_in_doubt => {
                frontend.idle_writers.clear(stream);
                asking.refused(Refusal::NotHere { applied: 0 }).await?;
                return Ok(None);
            }
            Err(refused) => {
                asking.refused(refused).await?;
                return Ok(None);
            }
        };
        let state = StreamState {
            record: resolved.record,
            end,
            is_closed,
        };
        Ok(Some(Appended { state, declined }))
    }
}
