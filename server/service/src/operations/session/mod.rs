//! Sessions of appends to one stream, across changes of its owner.
//!
//! Inputs of a session are numbered under a writer (see [`millrace_server_channel::writers`]), so that what has no
//! acknowledgement when an owner goes away is sent to the next one again and applied once. Where that cannot be known
//! the session says so and ends. If the owner has forgotten the writer and nothing is in doubt, it goes on under a new one.
//! A node that is alone has no other owner: its own sessions go without numbers.

mod attempts;
mod joined;
mod redirect;
mod under_way;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use millrace_api::batch::{AppendBatch, Form};
use millrace_api::bug::{Bug, planted};
use millrace_api::config::StorageClass;
use millrace_api::durable::require_json;
use millrace_api::error::ErrorReason;
use millrace_api::id::{StreamId, WriterId};
use millrace_api::name::{BasinName, StreamName};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

use self::attempts::{Attempts, Next, NotApplied};
use self::joined::JoinedAck;
pub use self::under_way::Writer;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::{Charge, LimitedSession};
use millrace_server_base::traces::Span;
use millrace_server_channel::admission::{Admission, Cost, Holder, Permit};
use millrace_server_channel::message::{AppendAck, Refusal, SessionGate};
use millrace_server_channel::writers::WriterInput;

use self::under_way::{Failure, Input, Numbering, UnderWay};
use super::expiry::Renewal;
use super::owner::{OWNER_TIMEOUT, Search, is_unowned};
use super::resolve::{Intent, Lookup, Resolved};
use super::{Frontend, refusal_error};
use crate::audit::Entry;
use crate::auth::Commands;
use crate::cipher::StreamKey;
use crate::context::RequestContext;
use crate::traffic::Submitted;

/// A writer of which nothing is under way is renewed before it is used again after this long.
const WRITER_AGE_MAX: Duration = Duration::from_secs(10);

impl Frontend {
    /// Opens a session on an existing stream, or on one that the basin lets appends create.
    pub async fn append_session(
        self: &Arc<Self>,
        ctx: &RequestContext,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<AppendSession, ServiceError> {
        let lookup = Lookup::new(ctx, basin, stream, Intent::Append);
        if !self.in_cluster {
            let resolved = self.resolve(lookup).await?;
            return self.session(lookup, resolved, Numbering::None);
        }
        let (resolved, writer) = self.new_writer(lookup).await?;
        let own = Numbering::Own {
            writer,
            opened: Instant::now(),
        };
        self.session(lookup, resolved, own)
    }

    /// Opens a session whose inputs the caller numbers, so that it outlives breaks: see [`Writer`].
    pub async fn open_writer(
        self: &Arc<Self>,
        ctx: &RequestContext,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<(AppendSession, Writer), ServiceError> {
        let lookup = Lookup::new(ctx, basin, stream, Intent::Append);
        let (resolved, writer) = self.new_writer(lookup).await?;
        let session = self.session(lookup, resolved, Numbering::Callers { resumed: false })?;
        Ok((session, writer))
    }

    /// Goes on with a writer in a new session. Inputs that were not acknowledged are to be submitted again, in
    /// order and under their numbers.
    pub async fn resume_writer(
        self: &Arc<Self>,
        ctx: &RequestContext,
        basin: &BasinName,
        stream: &StreamName,
        writer: Writer,
    ) -> Result<AppendSession, ServiceError> {
        let lookup = Lookup::new(ctx, basin, stream, Intent::Append);
        let mut asking = self.asking(lookup);
        let resolved = asking.owner().await?;
        if resolved.stream != writer.stream {
            return Err(ServiceError::WriterUnknown);
        }
        self.session(lookup, resolved, Numbering::Callers { resumed: true })
    }

    pub(super) async fn new_writer(&self, lookup: Lookup<'_>) -> Result<(Resolved, Writer), ServiceError> {
        let (resolved, tail) = self.owner_and_tail(lookup).await?;
        let writer = Writer {
            // 0 stands for none.
            id: WriterId((self.env.random_u128() as u64).max(1)),
            stream: resolved.stream,
            opened_at: tail.seq_num,
        };
        Ok((resolved, writer))
    }

    fn session(
        self: &Arc<Self>,
        Lookup {
            ctx, basin, stream, ..
        }: Lookup<'_>,
        resolved: Resolved,
        numbering: Numbering,
    ) -> Result<AppendSession, ServiceError> {
        let key = ctx.key.for_append(&resolved.record)?;
        Ok(AppendSession {
            may_join: matches!(numbering, Numbering::None) && key.is_none(),
            has_traced: AtomicBool::new(false),
            commands: ctx.caller.commands(basin, stream),
            limited: None,
            is_json: resolved.record.is_json(),
            renewal: self.renewal(basin, &resolved.record),
            shared: Arc::new(Shared {
                key,
                joined_ack: JoinedAck::default(),
                frontend: self.clone(),
                ctx: ctx.without_key(),
                basin: basin.clone(),
                name: stream.clone(),
                stream: resolved.stream,
                class: self.class_of(&resolved),
                holder: resolved.holder(),
                admission: self.admission(),
                under_way: Mutex::new(UnderWay {
                    channel: resolved.channel,
                    gate: SessionGate::default(),
                    numbering,
                    next: 1,
                    acked_through: 0,
                    inputs: VecDeque::new(),
                }),
            }),
        })
    }
}

/// A session of appends to one stream, applied in the order of submission.
///
/// After the first input that fails nothing submitted later is applied. Dropping the session does not undo what was
/// submitted.
pub struct AppendSession {
    shared: Arc<Shared>,
    /// Set from the first input on, if the node traces.
    has_traced: AtomicBool,
    /// Those that it takes.
    commands: Commands,
    /// Set if the node has a limits file.
    limited: Option<LimitedSession>,
    is_json: bool,
    may_join: bool,
    renewal: Option<Renewal>,
}

pub struct SessionInput {
    pub batch: AppendBatch,
    /// Without one the session gives a number, if it numbers its inputs.
    pub number: Option<WriterInput>,
}

/// An append on its way. Dropping it does not undo the append.
pub struct PendingAck {
    shared: Arc<Shared>,
    /// The number that the caller gave it, or 0.
    pub(crate) number: u64,
    /// Its records, if it shares a batch with other inputs.
    joined_records: Option<u16>,
    /// In memory of its own: few sessions have limits.
    charge: Option<Box<Charge>>,
    pub(crate) submitted: Submitted,
}

struct Shared {
    frontend: Arc<Frontend>,
    /// Of the request that opened the session.
    ctx: RequestContext,
    basin: BasinName,
    name: StreamName,
    stream: StreamId,
    class: StorageClass,
    holder: Holder,
    /// Set if the stream is encrypted.
    key: Option<StreamKey>,
    admission: Admission,
    under_way: Mutex<UnderWay>,
    joined_ack: JoinedAck,
}

impl AppendSession {
    /// The session, within these limits.
    pub(crate) fn within(self, limited: Option<LimitedSession>) -> Self {
        Self { limited, ..self }
    }

    /// How long the first input has to wait before it is decoded. Later ones wait behind their predecessors.
    pub(crate) fn first_delay(&self) -> Result<Option<Duration>, ServiceError> {
        let patience = self.shared.admission.timeout;
        self.limited
            .as_ref()
            .map_or(Ok(None), |it| it.append_delay(patience))
    }

    /// Charges an input that could not be decoded as an empty append.
    pub(crate) fn charge_malformed(&self) {
        if let Some(limited) = &self.limited {
            limited.charge_malformed(0);
        }
    }

    /// Waits until the limits allow for the batch, the node stops, or the caller's token is not valid any more.
    async fn wait_for_limits(
        &self,
        limited: &LimitedSession,
        batch: &AppendBatch,
    ) -> Result<Charge, ServiceError> {
        tokio::select! {
            allowed = limited.append(batch, self.shared.admission.timeout) => allowed,
            () = self.shared.frontend.drained() => Err(ServiceError::draining()),
            why = self.shared.ctx.ending() => Err(why),
        }
    }

    /// Begins the span of the next input, if it is to be traced. Only the first is part of the caller's trace: a session
    /// may last forever, and a trace may not.
    fn trace(&self) -> Option<Box<Span>> {
        let shared = &self.shared;
        let is_first = !self.has_traced.swap(true, Ordering::Relaxed);
        let parent = shared.ctx.trace_parent.filter(|_| is_first);
        shared
            .frontend
            .trace("append", parent, (&shared.basin, &shared.name))
    }

    /// Waits for room, then hands over the first input, in a group with as many of the next as need no checks of their own.
    /// They are removed from `inputs`. An error concerns the first, and means that none was handed over.
    ///
    /// Not cancel safe: a cancelled call may have handed inputs over. Acknowledgements are to be awaited one after the
    /// other, in the order of submission.
    pub async fn submit_group(
        &self,
        inputs: &mut Vec<SessionInput>,
    ) -> Result<Vec<PendingAck>, ServiceError> {
        let (shared, first) = (&self.shared, &inputs[0].batch);
        let charge = self.check(first).await?;
        let mut count = if charge.is_some() {
            1
        } else {
            self.group_len(inputs)
        };
        let received = Instant::now();
        let (mut pending, mut spans, mut cost) = (Vec::with_capacity(count), Vec::new(), Cost::default());
        let joinable = if self.may_join {
            joined::joinable(&inputs[..count])
        } else {
            0
        };
        let joins = joinable > 1;
        for SessionInput { batch, number } in &inputs[..if joins { joinable } else { count }] {
            pending.push(PendingAck {
                shared: shared.clone(),
                number: number.map_or(0, |it| it.number),
                joined_records: joins.then_some(batch.len() as u16),
                charge: None,
                submitted: Submitted {
                    received,
                    class: shared.class,
                    metered_bytes: batch.metered_bytes(),
                },
            });
        }
        if joins {
            joined::join(inputs, joinable);
            count = 1;
        }
        for SessionInput { batch, .. } in &mut inputs[..count] {
            if let Some(key) = &shared.key {
                *batch = key.encrypt(batch, || shared.frontend.env.random_u128());
            }
            cost = cost.plus(batch);
            if shared.frontend.tracer.is_on() {
                spans.push(self.trace().map(|span| (span.part("room"), span)));
            }
        }
        let mut entry = shared.audited(&inputs[0].batch).await;
        if !inputs[0].batch.commands().is_empty() {
            // It may have waited for the audit.
            shared.ctx.caller.check()?;
        }
        let (mut under_way, mut permit) = shared.lock_with_room(cost).await?;
        under_way.reserve(count);
        let mut spans = spans.into_iter();
        for SessionInput { batch, number } in inputs.drain(..count) {
            let batch = batch.with_importer(shared.ctx.import.is_some());
            let number = number.or_else(|| under_way.next_number());
            let bytes = match number {
                Some(_) => batch.input().clone(),
                None => Bytes::new(),
            };
            let place = under_way.channel.place().await;
            let span = spans.next().flatten().map(|(_room, span)| span);
            let (permit, trace) = (permit.split_off(&batch), span.as_deref().map(Span::below));
            let reply = place.append(shared.stream, batch, under_way.source(number), permit, trace);
            let attempts = Attempts::first(std::mem::take(&mut entry).watch(reply));
            under_way.inputs.push_back(Input {
                number,
                bytes,
                attempts,
                span,
            });
        }
        pending[0].charge = charge.map(|charge| Box::new(charge.sent()));
        Ok(pending)
    }

    /// Refuses a batch that the session may not append, and waits for its limits and the stream's TTL.
    async fn check(&self, batch: &AppendBatch) -> Result<Option<Charge>, ServiceError> {
        let Shared {
            ctx,
            frontend,
            basin,
            name,
            ..
        } = &*self.shared;
        frontend.audit.allow(ctx, self.commands, batch, (basin, name))?;
        if self.is_json {
            require_json(batch).map_err(|error| {
                ServiceError::invalid(error.to_string()).with_reason(ErrorReason::NotJson)
            })?;
        }
        let charge = match self.limited.as_ref().filter(|limited| limited.is_limited()) {
            // Boxed, since few sessions have limits.
            Some(limited) => Some(Box::pin(self.wait_for_limits(limited, batch)).await?),
            None => None,
        };
        if let Some(renewal) = &self.renewal {
            renewal.confirm().await?;
        }
        Ok(charge)
    }

    /// How many inputs the [check](Self::check) of the first one covers.
    fn group_len(&self, inputs: &[SessionInput]) -> usize {
        let mut cost = Cost::from(&inputs[0].batch);
        let joins = |SessionInput { batch, .. }: &&SessionInput| {
            cost = cost.plus(batch);
            self.shared.admission.allows_group(cost)
                && !batch.has_commands()
                && (!self.is_json || require_json(batch).is_ok())
        };
        1 + inputs[1..].iter().take_while(joins).count()
    }
}

impl PendingAck {
    /// Like [`wait`](Self::wait), if the acknowledgement has arrived. Otherwise it changes nothing.
    pub(crate) fn try_ack(&self) -> Option<AppendAck> {
        if let Some(ack) = self.earlier_ack() {
            return Some(ack);
        }
        let mut under_way = self
            .shared
            .under_way
            .try_lock()
            .ok()
            .filter(|_| self.charge.is_none())?;
        let ack = under_way.inputs.front_mut()?.attempts.take_ack()?;
        under_way.acknowledged();
        Some(self.own_part(ack))
    }

    /// Its acknowledgement, if that came with an earlier input's.
    fn earlier_ack(&self) -> Option<AppendAck> {
        self.joined_records?;
        Some(self.own_part(self.shared.joined_ack.take()?))
    }

    fn own_part(&self, ack: AppendAck) -> AppendAck {
        match self.joined_records {
            Some(records) => self.shared.joined_ack.split(ack, records),
            None => ack,
        }
    }

    /// Waits until the append is durable or has failed. While the stream has no owner it waits for one, and for
    /// storage at most for the node's append timeout.
    ///
    /// # Errors
    ///
    /// [`ServiceError::WriterUnknown`] if a numbered input may have been applied when it was sent before.
    pub async fn wait(self) -> Result<AppendAck, ServiceError> {
        if let Some(ack) = self.earlier_ack() {
            return Ok(ack);
        }
        let outcome = match self.shared.oldest().await {
            Ok(Ok(ack)) => Ok(ack),
            // In memory of its own: it is rare, and sessions that wait are many.
            Ok(Err(refused)) => Box::pin(self.shared.search(refused)).await,
            Err(failure) => Err(failure),
        };
        let outcome = outcome.map(|ack| self.own_part(ack)).map_err(ServiceError::from);
        if let Some(charge) = self.charge {
            charge.settle(&outcome);
        }
        outcome
    }
}

impl Shared {
    /// For finding the stream again. The key was checked when the session began.
    fn lookup(&self) -> Lookup<'_> {
        Lookup::new(&self.ctx, &self.basin, &self.name, Intent::Append).needing_key(false)
    }

    /// The audit's entry for one attempt to append the batch.
    async fn audited(&self, batch: &AppendBatch) -> Entry {
        let (audit, names) = (&self.frontend.audit, (&self.basin, &self.name));
        audit.begin_append(&self.ctx, batch, names).await
    }

    /// What becomes of the oldest input.
    async fn oldest(&self) -> Result<Result<AppendAck, Refusal>, Failure> {
        let (next, gate) = {
            let mut under_way = self.under_way.lock().await;
            let next = under_way.inputs.front_mut().map(|input| input.attempts.next());
            (next, under_way.gate.clone())
        };
        let settled = match next {
            Some(Next::Await(reply)) => self.answer(reply, &gate).await,
            // There was no room to send it again together with the inputs before it.
            Some(Next::Send) => Ok(Err(Refusal::NotHere { applied: 0 })),
            Some(Next::GiveUp) | None => Err(refusal_error(Refusal::Unknown)),
        };
        let mut under_way = self.under_way.lock().await;
        if matches!(settled, Ok(Ok(_))) {
            under_way.acknowledged();
        }
        settled.map_err(|error| under_way.failure(error))
    }

    /// Looks for the stream's owner until the oldest input is taken there or must not be sent again.
    async fn search(&self, mut refused: Refusal) -> Result<AppendAck, Failure> {
        let mut search = Search::new(OWNER_TIMEOUT);
        loop {
            {
                let mut under_way = self.under_way.lock().await;
                under_way.note(&refused);
                let renews = under_way.can_be_numbered_anew(&refused);
                if renews.is_none() && !under_way.can_be_sent_again(&refused) {
                    return Err(under_way.failure(refusal_error(refused)));
                }
                // What the former owner refused because of an earlier refusal is sent again too.
                under_way.gate = SessionGate::default();
                let found = async {
                    search.again(&self.frontend, refused).await?;
                    if renews.is_some() {
                        self.renew(&mut under_way, renews).await?;
                    }
                    self.go_on(&mut under_way, &mut search).await
                };
                let found = found.await;
                found.map_err(|error| under_way.failure(error))?;
            }
            match self.oldest().await? {
                Ok(ack) => return Ok(ack),
                Err(again) => refused = again,
            }
        }
    }

    /// Whose room an input takes on its way to the stream's present channel. `by` is `None` if it was admitted before.
    fn holder(&self, under_way: &UnderWay, by: Option<&RequestContext>) -> Holder {
        Holder {
            client: by.map(|ctx| ctx.client().family()),
            owner: under_way.channel.owner(),
            ..self.holder
        }
    }

    /// The session's lock, and room for new inputs. It waits for neither while it holds the other: resends hold the lock
    /// while they wait for room, and acknowledgements need the lock.
    async fn lock_with_room(&self, cost: Cost) -> Result<(MutexGuard<'_, UnderWay>, Permit), ServiceError> {
        loop {
            let mut under_way = self.under_way.lock().await;
            if let Numbering::Own { opened, .. } = &under_way.numbering
                && under_way.inputs.is_empty()
                && opened.elapsed() > WRITER_AGE_MAX
            {
                // In memory of its own, since it is rare.
                Box::pin(self.renew(&mut under_way, None)).await?;
            }
            let holder = self.holder(&under_way, Some(&self.ctx));
            if let Some(permit) = self.admission.at_once(holder, cost) {
                return Ok((under_way, permit));
            }
            drop(under_way);
            let permit = self.admission.permit(holder, cost).await?;
            self.ctx.caller.check()?;
            if planted(Bug::RoomBeforeLock) {
                return Ok((self.under_way.lock().await, permit));
            }
            if let Ok(under_way) = self.under_way.try_lock()
                && under_way.channel.owner() == holder.owner
            {
                return Ok((under_way, permit));
            }
        }
    }

    /// Another writer, for a session of which nothing under way can be applied under the present one.
    async fn renew(&self, under_way: &mut UnderWay, oldest: Option<NotApplied>) -> Result<(), ServiceError> {
        let (resolved, writer) = self.frontend.new_writer(self.lookup()).await?;
        if resolved.stream != self.stream {
            return Err(refusal_error(Refusal::NotFound));
        }
        under_way.channel = resolved.channel;
        under_way.number_anew(writer, Instant::now(), oldest);
        Ok(())
    }

    /// Finds who serves the stream now and sends again what has no acknowledgement, as far as there is room for it. The
    /// rest is sent when the inputs before it are acknowledged.
    async fn go_on(&self, under_way: &mut UnderWay, search: &mut Search) -> Result<(), ServiceError> {
        let resolved = loop {
            match self.frontend.resolve(self.lookup()).await {
                Ok(resolved) => break resolved,
                Err(error) if is_unowned(&error) => search.again(&self.frontend, Refusal::Stopped).await?,
                Err(error) => return Err(error),
            }
        };
        if resolved.stream != self.stream {
            return Err(ServiceError::WriterUnknown);
        }
        under_way.channel = search.redirect(&self.frontend, resolved).channel;
        for input in &mut under_way.inputs {
            input.attempts.supersede();
        }
        for index in 0..under_way.inputs.len() {
            let batch = self.batch_of(&under_way.inputs[index]);
            let entry = self.audited(&batch).await;
            let permit = match self.admission.permit(self.holder(under_way, None), &batch).await {
                Ok(permit) => permit,
                Err(error) if index == 0 || planted(Bug::ResentAsRefused) => return Err(error),
                Err(_) => break,
            };
            self.send_again(under_way, index, batch, permit, entry).await;
        }
        Ok(())
    }

    fn batch_of(&self, input: &Input) -> AppendBatch {
        let decode = |form| AppendBatch::decode_as(form, input.bytes.clone()).expect("it was decoded before");
        let batch = match &self.key {
            Some(key) => key.with_check(decode(Form::Encrypted)),
            None => decode(Form::Clear),
        };
        batch.with_importer(self.ctx.import.is_some())
    }

    /// Makes another attempt with the input at `index`.
    async fn send_again(
        &self,
        under_way: &mut UnderWay,
        index: usize,
        batch: AppendBatch,
        permit: Permit,
        entry: Entry,
    ) {
        let source = under_way.source(under_way.inputs[index].number);
        let place = under_way.channel.place().await;
        let trace = under_way.inputs[index].span.as_deref().map(Span::below);
        let reply = place.append(self.stream, batch, source, permit, trace);
        under_way.inputs[index].attempts.sent_again(entry.watch(reply));
    }
}
