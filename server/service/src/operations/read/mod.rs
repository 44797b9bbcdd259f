//! Reads: one reply, or a session that follows the stream.
//!
//! Both are one loop: ask the channel, which answers from memory, points to chunks, or says that this is the tail;
//! cut what comes to the request's limits; at the tail end, or wait there.

mod alive;
mod at_tail;
mod memory;
mod unowned;

use std::collections::VecDeque;
use std::future::pending;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use millrace_api::error::ErrorCode;
use millrace_api::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX, HEARTBEAT_MAX, UNARY_WAIT_MAX};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::read::Seek;
use millrace_api::read::{ReadRequest, ReadStart};
use millrace_wal::Frame;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use self::alive::Confirming;
pub use self::memory::{ReadMemory, Rendering};
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::{Limited, LimitedSession};
use millrace_server_base::traces::{Caller, Span, Trace};
use millrace_server_base::usage::OfBasin;
use millrace_server_base::usage::counter::Counter;
use millrace_server_channel::chunk_reader::ChunkRange;
use millrace_server_channel::handle::ReadBounds;
use millrace_server_channel::message::{ReadReply, ReadView, Refusal};

use super::cut::encrypted::next_decrypted_batch;
use super::cut::{FirstRecord, Remaining, next_batch};
use super::owner::{OWNER_TIMEOUT, Search, is_unowned};
use super::resolve::{Dormant, Intent, Resolved};
use super::stored::{Stored, Unread};
use super::types::{ReadEvent, RecordBatch};
use super::{Frontend, refusal_error};
use crate::auth;
use crate::cipher::{RequestKey, StreamKey};
use crate::operations::fan_out::Asked;
use crate::traffic::{Exchange, Tally};

impl Frontend {
    /// Durable records from the start asked for, as many as the limits allow; empty when all in range are gone, or
    /// when nothing came within the wait.
    pub async fn read(
        self: &Arc<Self>,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
    ) -> Result<RecordBatch, ServiceError> {
        self.read_for(None, &RequestKey::NONE, basin, stream, request)
            .await
    }

    /// The same for a caller that may have a trace, and a key for encrypted streams.
    pub async fn read_for(
        self: &Arc<Self>,
        caller: Option<Caller>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
    ) -> Result<RecordBatch, ServiceError> {
        let anybody = auth::Caller::anybody();
        let mut memory = self.read_memory(anybody.client(), Rendering::Protobuf);
        self.read_as(
            (&anybody, Intent::Read, None, &mut memory),
            caller,
            key,
            basin,
            stream,
            request,
        )
        .await
    }

    /// The same within the limits of `who`, with the memory for a response of these records reserved.
    pub(crate) async fn read_as(
        self: &Arc<Self>,
        (who, intent, limited, memory): (&auth::Caller, Intent, Option<&Limited>, &mut ReadMemory),
        caller: Option<Caller>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        mut request: ReadRequest,
    ) -> Result<RecordBatch, ServiceError> {
        limited.map_or(Ok(()), Limited::may_read)?;
        let span = self.trace("read", caller, (basin, stream));
        let answer = loop {
            let trace = span.as_deref().map(Span::below);
            let first = match self
                .read_in((who, intent, &mut *memory), trace, key, basin, stream, request)
                .await
            {
                Ok((batch, used)) if memory.try_reserve(batch.count, batch.metered_bytes) => {
                    if let Some(Err(error)) = limited.map(|limited| limited.reply(batch.metered_bytes)) {
                        break Err(error);
                    }
                    used.read(batch.metered_bytes);
                    break Ok(batch);
                }
                Ok((batch, _)) => batch.end_seq() - batch.count as u64,
                Err(error) => break Err(error),
            };
            (request.start, request.wait) = (
                self::memory::start_again(request.start, request.clamp, first),
                None,
            );
            if let Err(error) = Box::pin(self.wait_for_memory(who, memory, request.limits)).await {
                break Err(error);
            }
        };
        if let Some(span) = span {
            span.answered(answer.as_ref().err());
        }
        answer
    }

    async fn read_in(
        self: &Arc<Self>,
        (who, intent, memory): (&auth::Caller, Intent, &mut ReadMemory),
        trace: Option<Trace>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        mut request: ReadRequest,
    ) -> Result<(RecordBatch, OfBasin), ServiceError> {
        let count = request
            .limits
            .count
            .unwrap_or(BATCH_RECORDS_MAX)
            .min(BATCH_RECORDS_MAX);
        let bytes = request
            .limits
            .bytes
            .unwrap_or(BATCH_METERED_BYTES_MAX)
            .min(BATCH_METERED_BYTES_MAX);
        request.limits.count = Some(count);
        request.limits.bytes = Some(bytes);
        request.wait = request.wait.map(|wait| wait.min(UNARY_WAIT_MAX));
        let mut session = self
            .read_session_in(intent, trace, key, basin, stream, request)
            .await?;
        session.extent = Extent::OneReply;
        session.pauses_before_fetch = memory.counts_fetches();
        let mut drained = pin!(self.drained());
        let mut all = RecordBatch::default();
        loop {
            let event = tokio::select! {
                biased;
                event = session.next() => event,
                () = drained.as_mut() => return Err(ServiceError::draining()),
            };
            let Some(event) = event else { break };
            match event? {
                ReadEvent::Batch(batch) => {
                    if !all.extend(batch) {
                        // What lay between was trimmed meanwhile: no state of the stream has both sides.
                        break;
                    }
                    // More that is there already, but nothing that has to be waited for.
                    session.follow = false;
                }
                ReadEvent::KeepAlive { .. } if session.is_about_to_fetch() => {
                    self.reserve_fetch(who, memory).await?;
                    session.pauses_before_fetch = false;
                }
                ReadEvent::Heartbeat { .. } | ReadEvent::KeepAlive { .. } => {}
            }
        }
        let next = all.end_seq();
        all.tail = session
            .view
            .map(|view| view.tail)
            .filter(|tail| all.count == 0 || next == tail.seq_num);
        Ok((all, session.used))
    }

    /// The durable tail: everything acknowledged before the call is below it.
    pub async fn check_tail(
        &self,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<StreamPosition, ServiceError> {
        self.check_tail_as(Intent::Read, basin, stream).await
    }

    /// The same for a caller that may be the stream's importer.
    pub(crate) async fn check_tail_as(
        &self,
        intent: Intent,
        basin: &BasinName,
        stream: &StreamName,
    ) -> Result<StreamPosition, ServiceError> {
        let (_resolved, tail) = self.owner_and_tail(basin, stream, intent, None).await?;
        self.usage.basin_did(basin, Counter::CheckTail);
        Ok(tail)
    }

    /// The channel that serves the stream and the durable tail, as one linearizable read.
    pub(super) async fn owner_and_tail(
        &self,
        basin: &BasinName,
        stream: &StreamName,
        intent: Intent,
        key: Option<&RequestKey>,
    ) -> Result<(Resolved, StreamPosition), ServiceError> {
        let mut asking = self.asking(basin, stream, intent, key);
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

    /// Begins a session: records from the start asked for, then, unless limits forbid it, what is appended.
    pub async fn read_session(
        self: &Arc<Self>,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
    ) -> Result<ReadSession, ServiceError> {
        self.read_session_for(None, &RequestKey::NONE, basin, stream, request)
            .await
    }

    /// The same for a caller that may have a trace, and a key for encrypted streams. The trace has the way to the first event: a session may last for ever, and a
    /// trace may not.
    pub async fn read_session_for(
        self: &Arc<Self>,
        caller: Option<Caller>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
    ) -> Result<ReadSession, ServiceError> {
        self.read_session_as(Intent::Read, caller, key, basin, stream, request)
            .await
    }

    /// The same for a caller that may be the stream's importer.
    pub(crate) async fn read_session_as(
        self: &Arc<Self>,
        intent: Intent,
        caller: Option<Caller>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
    ) -> Result<ReadSession, ServiceError> {
        let span = self.trace("read", caller, (basin, stream));
        let trace = span.as_deref().map(Span::below);
        match self
            .read_session_in(intent, trace, key, basin, stream, request)
            .await
        {
            Ok(mut session) => {
                session.until_first = span;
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

    async fn read_session_in(
        self: &Arc<Self>,
        intent: Intent,
        trace: Option<Trace>,
        key: &RequestKey,
        basin: &BasinName,
        stream: &StreamName,
        request: ReadRequest,
    ) -> Result<ReadSession, ServiceError> {
        let mut asking = self.asking(basin, stream, intent, Some(key));
        loop {
            let resolved = asking.owner().await?;
            let key = key.for_stream(resolved.stream, resolved.cipher)?;
            let names = (basin.clone(), stream.clone());
            let mut session = ReadSession::new(self.clone(), names, resolved, &request);
            session.trace = trace.clone();
            session.key = key.map(Box::new);
            match session.start(&request).await {
                Ok(()) => return Ok(session),
                Err(Failed::Refused(refused)) => asking.refused(refused).await?,
                Err(Failed::Service(error)) => return Err(error),
            }
        }
    }
}

/// So often in a row records may not be where they were said to be: they were flushed, merged or dropped meanwhile.
const MOVES_MAX: u32 = 10;
/// How long a session tries to go on while the store does not answer.
const STORE_PATIENCE: Duration = OWNER_TIMEOUT;
/// Before it asks anew where its records are. Others ask too.
const STORE_PAUSE: Duration = Duration::from_millis(500);

/// Why a read did not begin.
enum Failed {
    Refused(Refusal),
    Service(ServiceError),
}

impl From<Refusal> for Failed {
    fn from(refused: Refusal) -> Self {
        Self::Refused(refused)
    }
}

/// A read in progress. After the end or an error nothing follows. While the stream has no owner it waits for one.
pub struct ReadSession {
    frontend: Arc<Frontend>,
    names: (BasinName, StreamName),
    resolved: Resolved,
    /// Set if the stream is encrypted.
    key: Option<Box<StreamKey>>,
    /// What to ask the channel for next.
    seek: Seek,
    /// The first record to deliver; a walk through chunks may start before it.
    wanted: FirstRecord,
    remaining: Remaining,
    follow: bool,
    extent: Extent,
    wait: Option<Duration>,
    /// The session has been at the tail: it waits for what comes.
    live: bool,
    /// As the last answer had it. What is buffered or on its way from storage belongs to that answer.
    view: Option<ReadView>,
    /// The trim point when the session began.
    begun: Option<SeqNum>,
    frames: VecDeque<Frame>,
    source: Source,
    setbacks: Setbacks,
    /// Set while a heartbeat waits for the owner's word.
    confirming: Option<Confirming>,
    /// How far metadata named segments when the session last [went on](Self::read_on_without_owner) by them alone.
    read_without_owner: SeqNum,
    /// Set while the stream's owner is looked for.
    search: Option<Search>,
    /// When the session began to wait for the next record; `None` while it does not.
    silent_since: Option<Instant>,
    heartbeat_at: Instant,
    /// How long after the last event that is.
    heartbeat_after: Duration,
    /// Set for the next thing that time brings, or for something before it: it is not set anew for every batch.
    alarm: Pin<Box<Sleep>>,
    ended: bool,
    /// What its questions are a part of, as long as it is traced.
    trace: Option<Trace>,
    /// Of the way to the first event.
    until_first: Option<Box<Span>>,
    /// Counts what the client gets.
    used: OfBasin,
    /// The same for the metrics, `millrace top` and the access log.
    tally: Tally,
    /// Set if the node has a limits file.
    limited: Option<LimitedSession>,
    /// Set if its batches become responses.
    memory: Option<ReadMemory>,
    /// Set from when it has dropped its records for lack of memory until it has some.
    lacks_memory: bool,
    /// Set for a unary read that has yet to reserve for its fetches. The session yields a keep-alive instead of fetching.
    pauses_before_fetch: bool,
}

/// How much is read, and so how long the session tries to go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// Everything becomes one reply. Its client hears nothing before that, and is told of trouble soon.
    OneReply,
    Limited,
    /// All that comes, for ever.
    Endless,
}

/// Where the next records come from.
enum Source {
    /// The stream's owner is to be asked.
    Unknown,
    Asked(Asked),
    Stored(Stored),
}

impl Source {
    fn is_stored(&self) -> bool {
        matches!(self, Self::Stored(_))
    }
}

/// What has kept the session from its next records since the last ones.
#[derive(Default)]
struct Setbacks {
    /// How often records were not where they were said to be.
    moved: u32,
    /// Since when the store does not answer.
    unanswered_since: Option<Instant>,
}

enum Step {
    Reply(Result<ReadReply, Refusal>),
    Stored(Option<Result<Vec<Frame>, Unread>>),
    Confirmed(Result<ReadReply, Refusal>),
    /// The client has heard nothing for a while.
    Due,
    WaitOver,
}

impl ReadSession {
    fn new(
        frontend: Arc<Frontend>,
        names: (BasinName, StreamName),
        resolved: Resolved,
        request: &ReadRequest,
    ) -> Self {
        let now = Instant::now();
        Self {
            used: frontend.used(&names.0),
            tally: Tally::default(),
            limited: None,
            memory: None,
            lacks_memory: false,
            pauses_before_fetch: false,
            frontend,
            names,
            resolved,
            key: None,
            seek: Seek::SeqNum(0),
            wanted: FirstRecord::default(),
            remaining: Remaining::new(&request.limits),
            follow: request.may_follow(),
            extent: if request.limits.is_unlimited() && request.wait.is_none() {
                Extent::Endless
            } else {
                Extent::Limited
            },
            wait: request.wait,
            live: false,
            view: None,
            begun: None,
            frames: VecDeque::new(),
            source: Source::Unknown,
            setbacks: Setbacks::default(),
            confirming: None,
            read_without_owner: 0,
            search: None,
            silent_since: None,
            heartbeat_at: now + HEARTBEAT_MAX,
            heartbeat_after: HEARTBEAT_MAX,
            alarm: Box::pin(sleep_until(now + HEARTBEAT_MAX)),
            ended: false,
            trace: None,
            until_first: None,
        }
    }

    /// The session, within these limits.
    pub fn within(self, limited: Option<LimitedSession>) -> Self {
        Self { limited, ..self }
    }

    /// The session, with its batches counted for this request.
    pub(crate) fn counted_for(mut self, exchange: Exchange) -> Self {
        self.tally = Tally::new(exchange);
        self
    }

    /// Set while what it reads is limited, which a reload of the limits file may change.
    fn read_limits(&self) -> Option<&LimitedSession> {
        self.limited.as_ref().filter(|limited| limited.limits_reads())
    }

    /// Finds the start, or refuses one that the request may not have.
    async fn start(&mut self, request: &ReadRequest) -> Result<(), Failed> {
        let seek = match request.start {
            ReadStart::SeqNum(seq_num) => Seek::SeqNum(seq_num),
            ReadStart::Timestamp(timestamp) => Seek::Timestamp(timestamp),
            ReadStart::TailOffset(offset) => Seek::SeqNum(self.tail().await?.seq_num.saturating_sub(offset)),
        };
        let view = self.look(seek).await?;
        let tail = view.tail;
        let (beyond, at_tail) = match seek {
            Seek::SeqNum(seq_num) => (seq_num > tail.seq_num, seq_num == tail.seq_num),
            Seek::Timestamp(timestamp) => (timestamp > tail.timestamp, tail.seq_num == 0),
        };
        let clamped = beyond && request.clamp;
        if (beyond && !clamped) || ((at_tail || clamped) && !self.follow) {
            return Err(Failed::Service(ServiceError::ReadPastTail { tail }));
        }
        self.seek = if clamped || at_tail {
            Seek::SeqNum(tail.seq_num)
        } else {
            seek
        };
        self.wanted = match self.seek {
            Seek::SeqNum(seq_num) => FirstRecord::at(seq_num),
            Seek::Timestamp(timestamp) => FirstRecord {
                seq_num: 0,
                timestamp: Some(timestamp),
            },
        };
        self.view = Some(view);
        self.begun = Some(view.trim);
        self.schedule_heartbeat();
        Ok(())
    }

    async fn tail(&mut self) -> Result<StreamPosition, Refusal> {
        match self.idle() {
            Some(dormant) => Ok(dormant.tail),
            None => self.resolved.channel.check_tail(self.resolved.stream).await,
        }
    }

    /// The state of the stream; keeps the channel's answer if it is one to go on with.
    async fn look(&mut self, seek: Seek) -> Result<ReadView, Refusal> {
        if let Some(dormant) = self.idle() {
            return Ok(dormant.view());
        }
        let reply = self.ask(seek, false).await.await?;
        let view = reply.view();
        self.take(reply, seek);
        Ok(view)
    }

    /// Set when the stream stands in metadata and segments alone, and there is nobody to wait for.
    fn idle(&self) -> Option<Dormant> {
        self.resolved.dormant.filter(|_| !self.follow)
    }

    async fn ask(&mut self, seek: Seek, wait: bool) -> Asked {
        // Whoever answers serves it.
        self.resolved.dormant = None;
        let (channel, stream) = (&self.resolved.channel, self.resolved.stream);
        if let (true, Seek::SeqNum(seq_num)) = (wait, seek) {
            return self.frontend.followed.wait(channel, stream, seq_num);
        }
        let bounds = ReadBounds {
            records_max: self.remaining.records().min(BATCH_RECORDS_MAX),
            metered_bytes_max: self.remaining.metered_bytes().min(BATCH_METERED_BYTES_MAX),
            wait,
            begun: self.begun,
        };
        let trace = self.trace.clone();
        Asked::Alone(channel.read_traced(stream, seek, bounds, trace).await)
    }

    /// The next thing to say; `None` at a clean end.
    ///
    /// Cancel safe: what was not returned is returned by the next call.
    pub async fn next(&mut self) -> Option<Result<ReadEvent, ServiceError>> {
        if let Some(limited) = self.read_limits() {
            Box::pin(limited.read()).await;
        }
        let event = self.advance().await.transpose();
        if !matches!(event, Some(Ok(_))) {
            self.ended = true;
        }
        if let Some(span) = self.until_first.take() {
            // What is fetched ahead is for later events.
            if let Some(trace) = self.trace.take() {
                trace.close();
            }
            span.answered(event.as_ref().and_then(|event| event.as_ref().err()));
        }
        event
    }

    async fn advance(&mut self) -> Result<Option<ReadEvent>, ServiceError> {
        loop {
            if self.ended {
                return Ok(None);
            }
            if !self.remaining.is_exhausted() && !self.reserve() {
                // Boxed, since it is rare.
                match Box::pin(self.wait_for_memory_or_speak()).await {
                    Some(event) => return Ok(Some(event)),
                    None => continue,
                }
            }
            if let Some(batch) = self.cut()? {
                if self.extent != Extent::OneReply {
                    self.used.streamed(1, batch.metered_bytes);
                    self.tally.read(Instant::now(), 1, batch.metered_bytes);
                }
                if let Some(limited) = self.read_limits() {
                    limited.has_read(batch.metered_bytes);
                }
                self.silent_since = None;
                self.schedule_heartbeat();
                return Ok(Some(ReadEvent::Batch(batch)));
            }
            if self.remaining.is_exhausted() {
                return Ok(None);
            }
            if self.is_about_to_fetch() {
                return Ok(Some(self.keep_alive()));
            }
            match self.step().await {
                Step::Reply(reply) => {
                    (self.source, self.confirming) = (Source::Unknown, None);
                    let reply = match reply {
                        Err(_) if self.frontend.draining() => return Err(ServiceError::draining()),
                        Err(refused) if refused.is_elsewhere() => {
                            if self.read_on_without_owner() {
                                continue;
                            }
                            match self.find_owner_or_speak(refused).await? {
                                Some(event) => return Ok(Some(event)),
                                None => continue,
                            }
                        }
                        reply => reply.map_err(refusal_error)?,
                    };
                    self.search = None;
                    self.look_at(reply.view());
                    match reply {
                        ReadReply::AtTail { .. } if !self.follow => return Ok(None),
                        ReadReply::AtTail { view } => {
                            self.live = true;
                            // It may wait for long, and is empty.
                            self.frames.shrink_to_fit();
                            return Ok(Some(self.at_tail(view)));
                        }
                        reply => self.take(reply, self.seek),
                    }
                }
                Step::Stored(Some(Ok(frames))) => {
                    self.setbacks = Setbacks::default();
                    self.frames.extend(frames);
                }
                Step::Stored(Some(Err(Unread::Failed(why)))) => return Err(storage(&why)),
                Step::Stored(Some(Err(Unread::Unanswered(why)))) => {
                    (self.source, self.read_without_owner) = (Source::Unknown, 0);
                    let since = *self.setbacks.unanswered_since.get_or_insert_with(Instant::now);
                    if self.extent == Extent::OneReply || since.elapsed() >= STORE_PATIENCE {
                        return Err(storage(&why));
                    }
                    sleep(STORE_PAUSE).await;
                }
                Step::Stored(Some(Err(Unread::Behind))) => {
                    let why = "this node's metadata is too far behind; retry or use another node";
                    return Err(ServiceError::new(ErrorCode::Unavailable, why));
                }
                Step::Stored(Some(Err(Unread::Untold))) => {
                    let why = "the stream's owner has not confirmed the removal of old records yet; retry";
                    return Err(ServiceError::new(ErrorCode::Unavailable, why));
                }
                Step::Stored(Some(Err(Unread::Moved))) => {
                    self.source = Source::Unknown;
                    self.setbacks.moved += 1;
                    if self.setbacks.moved > MOVES_MAX {
                        return Err(storage(
                            &"records were not found at the location given by the metadata",
                        ));
                    }
                    let refused = Refusal::NotHere { applied: 0 };
                    if let Some(event) = self.find_owner_or_speak(refused).await? {
                        return Ok(Some(event));
                    }
                }
                Step::Stored(None) => {
                    self.release_fetch();
                    if let Source::Stored(stored) = mem::replace(&mut self.source, Source::Unknown) {
                        self.seek = Seek::SeqNum(self.wanted.seq_num.max(stored.end));
                    }
                }
                Step::Confirmed(reply) => {
                    self.confirming = None;
                    return Ok(Some(self.confirmed(reply)));
                }
                Step::Due => {
                    if let Some(event) = self.due() {
                        return Ok(Some(event));
                    }
                }
                Step::WaitOver => return Ok(None),
            }
        }
    }

    /// Another look for who serves the stream; the session goes on there where it stands. Cancel safe: what was not
    /// found is looked for by the next call.
    async fn find_owner(&mut self, refused: Refusal) -> Result<(), ServiceError> {
        let search = self.search.get_or_insert_with(|| Search::new(OWNER_TIMEOUT));
        search.again(&self.frontend, refused).await?;
        let (basin, stream) = &self.names;
        let intent = Intent::Read.or_import(self.resolved.by_importer, self.resolved.stream);
        let found = self.frontend.resolve_settled(basin, stream, intent, None).await;
        match found {
            Ok(resolved) if resolved.stream == self.resolved.stream => self.resolved = resolved,
            Ok(_) => return Err(refusal_error(Refusal::NotFound)),
            // Asked again through the former owner, who will refuse again.
            Err(error) if is_unowned(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Waits for the next thing that happens to a session with nothing buffered.
    async fn step(&mut self) -> Step {
        if let Source::Unknown = self.source {
            if let Some(dormant) = self.idle() {
                return Step::Reply(Ok(dormant.answer(self.seek)));
            }
            // A new owner says first whether there is anything.
            let wait = self.live && self.follow && self.search.is_none();
            if wait && !self.is_owed() {
                // The next record may be long in coming.
                self.release_fetch();
            }
            self.source = Source::Asked(self.ask(self.seek, wait).await);
        }
        let wait_over = self
            .wait
            .filter(|_| self.live && !self.source.is_stored() && !(self.follow && self.is_owed()))
            .map(|wait| *self.silent_since.get_or_insert_with(Instant::now) + wait);
        let alarm_at = wait_over.map_or(self.heartbeat_at, |over| over.min(self.heartbeat_at));
        let progress = async {
            match &mut self.source {
                Source::Stored(stored) => Step::Stored(stored.frames.next().await),
                Source::Asked(asked) => Step::Reply(asked.await),
                Source::Unknown => unreachable!("asked above"),
            }
        };
        let confirmed = async {
            match &mut self.confirming {
                Some(confirming) => confirming.await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            step = progress => step,
            reply = confirmed => Step::Confirmed(reply),
            () = sounded(self.alarm.as_mut(), alarm_at) => match wait_over {
                Some(over) if over <= alarm_at => Step::WaitOver,
                _ => Step::Due,
            },
        }
    }

    fn is_about_to_fetch(&self) -> bool {
        self.pauses_before_fetch && self.source.is_stored()
    }

    /// Whether the session stands at the tail as far as it knows, and has asked for what comes.
    fn waits_at_tail(&self) -> bool {
        self.live && !self.source.is_stored() && self.search.is_none() && !self.is_owed()
    }

    /// Whether there are records that the client has yet to get.
    fn is_owed(&self) -> bool {
        self.view
            .is_some_and(|view| self.wanted.seq_num.max(view.trim) < view.tail.seq_num)
    }

    /// An answer that others got too may be from before this session saw a trim.
    fn look_at(&mut self, mut view: ReadView) {
        view.trim = view.trim.max(self.view.map_or(0, |before| before.trim));
        self.view = Some(view);
    }

    fn take(&mut self, reply: ReadReply, seek: Seek) {
        match reply {
            ReadReply::Frames { frames, .. } => self.frames.extend(frames.iter().cloned()),
            ReadReply::Chunks {
                start,
                streamlet,
                end,
                log,
                view,
            } => {
                self.source = Source::Stored(self.frontend.in_chunks(ChunkRange {
                    stream: self.resolved.stream,
                    streamlet,
                    start,
                    seek,
                    floor: view.trim,
                    end,
                    log,
                    trace: self.trace.clone(),
                }));
            }
            ReadReply::Segments { end, known_at, view } => {
                let stream = self.resolved.stream;
                let stored = self
                    .frontend
                    .in_segments(stream, seek, view, end, known_at, self.trace.clone());
                self.source = Source::Stored(stored);
            }
            ReadReply::AtTail { .. } => {}
        }
    }

    /// A batch from what is buffered, or `None` if nothing of it is wanted.
    fn cut(&mut self) -> Result<Option<RecordBatch>, ServiceError> {
        let trim = self.view.map_or(0, |view| view.trim);
        self.wanted.seq_num = self.wanted.seq_num.max(trim);
        let (frames, wanted, remaining) = (&mut self.frames, self.wanted, &mut self.remaining);
        let batch = match &self.key {
            Some(key) => next_decrypted_batch(frames, wanted, remaining, key),
            None => next_batch(frames, wanted, remaining).map_err(|error| storage(&error)),
        };
        let Some(batch) = batch? else {
            return Ok(None);
        };
        self.wanted = FirstRecord::at(batch.end_seq());
        self.seek = Seek::SeqNum(self.wanted.seq_num);
        Ok(Some(batch.up_to(self.view.map(|view| view.tail))))
    }
}

/// Waits for the time. The alarm may be set for an earlier one: it is set anew when it has sounded.
async fn sounded(mut alarm: Pin<&mut Sleep>, at: Instant) {
    if alarm.deadline() > at {
        alarm.as_mut().reset(at);
    }
    loop {
        alarm.as_mut().await;
        if alarm.deadline() >= at || Instant::now() >= at {
            return;
        }
        alarm.as_mut().reset(at);
    }
}

fn storage(error: &dyn std::fmt::Display) -> ServiceError {
    ServiceError::new(ErrorCode::Storage, error.to_string())
}
