//! Reads: one reply, or a session that follows the stream.
//!
//! Both are one loop: ask the channel, which answers from memory, points to chunks, or says that this is the tail;
//! cut what comes to the request's limits; at the tail end, or wait there.

mod advance;
mod alive;
mod at_tail;
mod memory;
mod requests;
mod state;
mod unowned;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use millrace_api::durable::Tags;
use millrace_api::error::ErrorCode;
use millrace_api::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::read::{ReadLimits, ReadRequest, ReadStart, Seek};
use millrace_metadata::query::StreamRecord;
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::LimitedSession;
use millrace_server_base::traces::{Span, Trace};
use millrace_server_base::usage::OfBasin;
use millrace_server_channel::chunk_reader::ChunkRange;
use millrace_server_channel::handle::ReadBounds;
use millrace_server_channel::message::{ReadReply, ReadView, Refusal};
use millrace_wal::Frame;
use tokio::time::Instant;

use self::alive::Confirming;
pub use self::memory::{ReadMemory, Rendering};
use self::state::{Extent, Phase, Source, Timers};
use super::Frontend;
use super::Intent;
use super::cut::encrypted::next_decrypted_batch;
use super::cut::{FirstRecord, Remaining, next_batch};
use super::expiry::Renewal;
use super::fan_out::Asked;
use super::owner::Search;
use super::resolve::{Dormant, Lookup, Resolved};
use super::types::RecordBatch;
use crate::cipher::StreamKey;
use crate::context::RequestContext;
use crate::traffic::Tally;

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
    ctx: RequestContext,
    names: (BasinName, StreamName),
    intent: Intent,
    renewal: Option<Renewal>,
    resolved: Resolved,
    /// Set if the stream is encrypted.
    key: Option<Box<StreamKey>>,
    /// What to ask the channel for next.
    seek: Seek,
    /// The first record to deliver; a walk through chunks may start before it.
    wanted: FirstRecord,
    is_resumable: bool,
    remaining: Remaining,
    phase: Phase,
    extent: Extent,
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
    timers: Timers,
    /// What its questions are a part of, as long as it is traced.
    trace: Option<Trace>,
    /// Of the way to the first event.
    until_first: Option<Box<Span>>,
    meter: Meter,
    /// Set if its batches become responses.
    memory: Option<ReadMemory>,
}

/// Counts what the client gets.
struct Meter {
    used: OfBasin,
    /// For the metrics, `millrace top` and the access log.
    tally: Tally,
    /// Set if the node has a limits file.
    limited: Option<LimitedSession>,
    /// Metered bytes since the start or the last rewind.
    delivered: usize,
    /// Metered bytes that were counted before a rewind, and are not delivered again yet.
    credit: usize,
}

impl Meter {
    /// The part of a batch that has not been counted before.
    fn uncounted(&mut self, metered_bytes: usize) -> usize {
        let counted = self.credit.min(metered_bytes);
        self.credit -= counted;
        self.delivered += metered_bytes;
        metered_bytes - counted
    }

    fn add(&mut self, now: Instant, batches: u64, metered_bytes: usize) {
        self.used.streamed(batches, metered_bytes);
        self.tally.read(now, batches, metered_bytes);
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

impl ReadSession {
    fn new(
        frontend: Arc<Frontend>,
        Lookup {
            ctx,
            basin,
            stream,
            intent,
            reads_trimmed,
            ..
        }: Lookup<'_>,
        resolved: Resolved,
        request: &ReadRequest,
        trace: Option<Trace>,
    ) -> Result<Self, ServiceError> {
        Ok(Self {
            key: ctx
                .key
                .for_stream(resolved.stream, resolved.record.cipher)?
                .map(Box::new),
            meter: Meter {
                used: frontend.used(basin),
                tally: Tally::default(),
                limited: None,
                delivered: 0,
                credit: 0,
            },
            memory: None,
            intent,
            renewal: frontend.renewal(basin, &resolved.record),
            frontend,
            ctx: ctx.without_key(),
            names: (basin.clone(), stream.clone()),
            resolved,
            seek: Seek::SeqNum(0),
            wanted: FirstRecord::default(),
            is_resumable: true,
            remaining: Remaining::new(&request.limits),
            phase: if request.may_follow() {
                Phase::CatchingUp
            } else {
                Phase::UpToTail
            },
            extent: if request.limits.is_unlimited() && request.wait.is_none() {
                Extent::Endless
            } else {
                Extent::Limited
            },
            view: None,
            begun: reads_trimmed.then_some(0),
            frames: VecDeque::new(),
            source: Source::Unknown,
            setbacks: Setbacks::default(),
            confirming: None,
            read_without_owner: 0,
            search: None,
            timers: Timers::new(request.wait),
            trace,
            until_first: None,
        })
    }

    /// The session, within these limits.
    pub(crate) fn within(mut self, limited: Option<LimitedSession>) -> Self {
        self.meter.limited = limited;
        self
    }

    /// The stream's row when the session found it.
    pub(super) fn record(&self) -> &Arc<StreamRecord> {
        &self.resolved.record
    }

    /// The stream as of the answer that the latest event came from.
    pub(super) fn view(&self) -> ReadView {
        self.view.expect("the session has started")
    }

    /// Tell the stream from others that had its name, and from what a restore has lost.
    pub fn tags(&self) -> Tags {
        self.record().durable_settings().into_owned().tags
    }

    /// The next record of a session that did not start at a timestamp, or was clamped.
    pub fn position(&self) -> SeqNum {
        self.wanted.seq_num
    }

    /// Whether the client could continue in a new session without a gap. After a start that depends on the tail, it
    /// first needs an event with a position.
    pub fn is_resumable(&self) -> bool {
        self.is_resumable
    }

    /// Ends the session after this many records.
    pub(super) fn limit_to(&mut self, count: u64) {
        self.remaining = Remaining::new(&ReadLimits {
            count: usize::try_from(count).ok(),
            ..ReadLimits::default()
        });
    }

    /// Goes back to read these records again, without following. What it has delivered is not metered a second time.
    pub(super) fn rewind(&mut self, records: Range<SeqNum>) {
        self.meter.credit += std::mem::take(&mut self.meter.delivered);
        self.frames.clear();
        (self.source, self.confirming, self.read_without_owner) = (Source::Unknown, None, 0);
        self.release_memory();
        (self.seek, self.wanted) = (Seek::SeqNum(records.start), FirstRecord::at(records.start));
        self.phase = Phase::UpToTail;
        self.limit_to(records.end - records.start);
    }

    /// Whether the stream is closed and has nothing more for the session.
    pub fn is_at_closed_end(&self) -> bool {
        self.frames.is_empty()
            && self
                .view
                .is_some_and(|view| view.closed_at.is_some() && view.is_at_tail(self.seek))
    }

    /// Set while what it reads is limited, which a reload of the limits file may change.
    fn read_limits(&self) -> Option<&LimitedSession> {
        self.meter
            .limited
            .as_ref()
            .filter(|limited| limited.limits_reads())
    }

    /// Finds the start, or refuses one that the request may not have.
    async fn start(&mut self, request: &ReadRequest) -> Result<(), Failed> {
        let seek = match request.start {
            ReadStart::SeqNum(seq_num) => Seek::SeqNum(seq_num),
            ReadStart::Timestamp(timestamp) => Seek::Timestamp(timestamp),
            ReadStart::TailOffset(offset) => Seek::SeqNum(self.tail().await?.seq_num.saturating_sub(offset)),
        };
        let view = self.look(seek).await?;
        if is_after_loss(&view, self.record()) {
            return Err(Failed::Service(records_lost()));
        }
        let tail = view.tail;
        // A waiting reader would keep an unfinished creation active, and so keep its name taken.
        let record = &self.resolved.record;
        if self.phase.follows() && record.has_first_append() && tail.seq_num == 0 {
            return Err(Failed::Service(super::streams::stream_not_found(&record.name)));
        }
        let (beyond, at_tail) = match seek {
            Seek::SeqNum(seq_num) => (seq_num > tail.seq_num, seq_num == tail.seq_num),
            Seek::Timestamp(timestamp) => (timestamp > tail.timestamp, tail.seq_num == 0),
        };
        let clamped = beyond && request.clamp;
        // An empty read is no error in the Durable Streams protocol.
        let may_be_empty = self.phase.follows() || self.intent == Intent::Existing;
        if (beyond && !clamped) || ((at_tail || clamped) && !may_be_empty) {
            return Err(Failed::Service(ServiceError::ReadPastTail { tail }));
        }
        self.is_resumable = !clamped && !matches!(request.start, ReadStart::TailOffset(_));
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
        match self.resolved.dormant {
            Some(dormant) => Ok(dormant.tail),
            None => self.resolved.channel.check_tail(self.resolved.stream).await,
        }
    }

    /// The state of the stream; keeps the channel's answer if it is one to go on with.
    async fn look(&mut self, seek: Seek) -> Result<ReadView, Refusal> {
        if let Some(dormant) = self.idle(seek) {
            return Ok(dormant.view());
        }
        let reply = self.ask(seek, false).await.await?;
        let view = reply.view();
        self.take(reply, seek);
        Ok(view)
    }

    /// Set if the metadata can answer for the stream. Only a reader that has to wait activates it.
    fn idle(&self, seek: Seek) -> Option<Dormant> {
        self.resolved
            .dormant
            .filter(|it| !self.phase.follows() || it.closed_at.is_some() || !it.view().is_at_tail(seek))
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

    fn is_about_to_fetch(&self) -> bool {
        self.extent == (Extent::OneReply { may_fetch: false }) && self.source.is_stored()
    }

    /// Whether the session stands at the tail as far as it knows, and has asked for what comes.
    fn waits_at_tail(&self) -> bool {
        self.phase.has_reached_tail() && !self.source.is_stored() && self.search.is_none() && !self.is_owed()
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
        // A shared wait at an earlier record would return trimmed records, which remain for readers that began before.
        if let Seek::SeqNum(seq_num) = &mut self.seek {
            *seq_num = view.trim.max(*seq_num);
        }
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
                    client: self.ctx.client(),
                    trace: self.trace.clone(),
                }));
            }
            ReadReply::Segments { end, known_at, view } => {
                let (stream, wanted) = (self.resolved.stream, (seek, self.remaining.limits()));
                let stored = self.frontend.in_segments(
                    stream,
                    wanted,
                    view,
                    end,
                    known_at,
                    (self.ctx.client(), self.trace.clone()),
                );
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

/// Whether the stream has lost records since `known` was read from the metadata. Those of `view` may then not continue
/// what a client has already got.
pub(crate) fn is_after_loss(view: &ReadView, known: &StreamRecord) -> bool {
    view.tag != known.own_tag() && view.tag != 0 && !known.durable_settings().tags.continues(view.tag, 0)
}

fn records_lost() -> ServiceError {
    let why = "a takeover may have dropped records of this stream; resume the read to find out";
    ServiceError::new(ErrorCode::Unavailable, why)
}

fn storage(error: &dyn std::fmt::Display) -> ServiceError {
    ServiceError::new(ErrorCode::Storage, error.to_string())
}
