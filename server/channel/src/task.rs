//! The task that owns a channel: it waits for an event, lets [`ChannelState`] decide, and carries out the decision.
//!
//! ```text
//!  requests ──┐                                         ┌─► chunks to the writer
//!  durable ───┼─► next_event ─► ChannelState ─► effects ┼─► a flush, if one is due
//!  timers ────┤                                         ├─► answers, if the lease allows them
//!  jobs ──────┘                                         └─► commands to the metadata, as jobs
//! ```
//!
//! - A request for a stream that is not open here waits while a job looks it up, activates or deactivates it. Requests
//!   for one stream go on in the order in which they came.
//! - Rare events come before requests, so that a flood of requests delays none of them.
//! - Whatever ends the task, every request gets an answer first.

use std::collections::HashMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, ChunkSeq, Epoch, StreamId, StreamletId};
use millrace_metadata::command::{ActivateStream, DeactivateStream};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::StreamRecord;
use millrace_metadata::refused::Refused;
use millrace_raft::error::MetaError;
use millrace_raft::group::{Meta, OpenedStreams};
use millrace_relay::rare;
use millrace_server_base::clock::CellClock;
use millrace_server_base::usage::Usage;
use millrace_wal::{EpochWriter, FRAME_HEADER_LEN, FencedBy, WriteEvent};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::append_queue::AppendQueue;
use super::brought::Brought;
use super::deleted::Deleted;
use super::flushing::{Flushing, Outcome};
use super::gate::Gate;
use super::grouping::Grouping;
use super::importing::Imports;
use super::message::{Append, Refusal, Request};
use super::resting::Resting;
use super::speculation::departures::{Departures, Progress, Ticket};
use super::speculation::{Router, Verdict};
use super::state::{ChannelState, Effect};
use super::stats::ChannelStats;
use super::streamlet::{Streamlet, StreamletStart};
use crate::held_answers::{Answer, HeldAnswers};
use crate::lease::Lease;
use crate::watching::Watching;

/// Requests taken from the queue before chunks are looked at again.
const REQUESTS_PER_TURN: usize = 256;
/// While a replica store is down, every chunk is retried. The metrics count all retries.
const RETRY_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How often idle streams and writers are looked for: as often as a stream may be idle, within these bounds.
const IDLE_LOOKS_MIN: Duration = Duration::from_millis(500);
const IDLE_LOOKS_MAX: Duration = Duration::from_secs(5);
/// Before a command is proposed again that the metadata group did not take.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A node that was granted no lease for this long has its epoch confirmed before it acknowledges anything more.
const ACK_HORIZON: Duration = Duration::from_secs(10);
/// How long the group may take to confirm the epoch. Without a leader it cannot. Then the chunks alone decide: a later
/// owner seals their slots.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long this node's metadata may take to become as new as those of whoever asks.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a channel looks at all its streams: for idle ones, and for what each writes.
pub fn looks_every(idle_timeout: Duration) -> Duration {
    idle_timeout.clamp(IDLE_LOOKS_MIN, IDLE_LOOKS_MAX)
}

/// How a channel ended.
#[derive(Debug)]
pub enum Ended {
    /// It was told to stop. With `sealed_end`, the epoch's chunks are those below it, all are durable, and nobody
    /// writes another. Without it, storage has not taken everything.
    Stopped { sealed_end: Option<ChunkSeq> },
    /// Another owner has written or sealed a slot of the epoch. That owner knows everything that was acknowledged.
    Fenced(FencedBy),
    /// The metadata have a later epoch.
    Replaced(Epoch),
    /// Storage has taken no chunk for too long.
    Stuck,
    /// The metadata refuse a flush, or the flush failed.
    Unflushable(String),
}

/// Everything that one epoch of a channel needs to run.
pub struct ChannelTask {
    pub id: ChannelId,
    pub epoch: Epoch,
    /// Gives records their timestamps.
    pub clock: CellClock,
    pub meta: Meta,
    pub state: ChannelState,
    pub gate: Gate,
    pub writer: EpochWriter,
    pub written: mpsc::UnboundedReceiver<WriteEvent>,
    pub requests: mpsc::Receiver<Request>,
    /// A stream that was not used for this long is deactivated, once all of it is in segments.
    pub idle_timeout: Duration,
    pub stop: CancellationToken,
    pub stats: Arc<ChannelStats>,
    pub usage: Usage,
    pub watching: Watching,
    pub waiting: Waiting,
    pub departures: Departures,
    pub router: Router,
    pub flushing: Flushing,
    /// The right to answer reads, tails and failed conditions. Acknowledgements need none, because seals fence a former
    /// owner.
    pub lease: Lease,
    /// The channel ends when a chunk has waited this long for a store that is not merely full.
    pub stuck_after: Option<Duration>,
    /// When the group was last asked whether the epoch is still the channel's.
    pub confirmed: Option<Instant>,
}

/// Requests that cannot be served yet, and the metadata commands under way.
#[derive(Default)]
pub struct Waiting {
    appends: AppendQueue,
    /// By stream, while a job is under way for it.
    parked: HashMap<StreamId, Vec<Request>>,
    /// For streams that are [arriving](ChannelState::is_arriving). Appends need not wait.
    arriving: Vec<Request>,
    jobs: JoinSet<JobDone>,
    answers: HeldAnswers,
    pub(super) resting: Resting,
    pub(super) deleted: Deleted,
    pub(super) imports: Imports,
}

impl Waiting {
    pub(super) fn take_appends(&mut self, stream: StreamId) -> Vec<Append> {
        self.appends.take(stream)
    }

    /// Keeps a request until a chunk is durable, a flush ends, or a move to this channel is decided.
    pub(super) fn until_arrival(&mut self, request: Request) {
        self.arriving.push(request);
    }

    pub(super) fn spawn(&mut self, job: impl Future<Output = JobDone> + Send + 'static) {
        self.jobs.spawn(job);
    }

    /// `None` at once if no job is under way. Cancel safe.
    pub(super) async fn next_job(&mut self) -> Option<JobDone> {
        Some(self.jobs.join_next().await?.unwrap_or(JobDone::Nothing))
    }

    /// Keeps all requests that come for a stream, until a job for several streams has ended.
    pub(super) fn hold(&mut self, stream: StreamId) {
        self.parked.entry(stream).or_default();
    }

    /// Keeps the requests for a stream, and all that come, until the job has ended.
    pub(super) fn park(
        &mut self,
        stream: StreamId,
        requests: Vec<Request>,
        job: impl Future<Output = JobDone> + Send + 'static,
    ) {
        self.parked.insert(stream, requests);
        self.jobs.spawn(job);
    }
}

/// What to do when a job has ended.
pub(super) enum JobDone {
    /// Look the stream up again and serve its parked requests.
    Look {
        stream: StreamId,
    },
    Refuse {
        stream: StreamId,
        refusal: Refusal,
    },
    /// [`JobDone::Look`] for a group of idle streams.
    Rested(Vec<StreamId>),
    /// A group of deleted streams is closed.
    Closed,
    /// A speculative move out of this channel has made progress.
    Departure(Ticket, Progress),
    /// One into this channel is decided.
    Arrival(StreamId, Verdict),
    Nothing,
}

enum Event {
    Requests,
    Written(WriteEvent),
    Job(JobDone),
    Flushed(Outcome),
    /// See [`ChannelTask::deadline`].
    Deadline,
    /// Nothing else is to be done, and more frames are in memory than the bound allows.
    Evict,
    /// The lease has decided about held answers.
    Lease,
    /// Some channel may have another owner.
    Channels,
    /// A new queue may have to learn of unflushed records.
    Queues,
    Stop,
}

impl ChannelTask {
    /// Serves until it is told to stop, or cannot go on. Never returns with an answer owed.
    pub async fn run(mut self) -> Ended {
        let mut batch = Vec::with_capacity(REQUESTS_PER_TURN);
        let mut grouping = Grouping::default();
        let idle_looks = looks_every(self.idle_timeout);
        let mut idle_at = Instant::now() + idle_looks;
        let mut channels = self.meta.channels_changed();
        let opened = self.meta.opened_streams(self.id);
        // Both outlast the turns: setting them up anew would cost as much as a small append.
        let mut alarm = pin!(sleep_until(idle_at));
        let mut stopped = rare(Box::pin(self.stop.clone().cancelled_owned()));
        let mut now = Instant::now();
        let mut log_retry_at = now;
        // The previous owner's last prompt events and wake-ups may be lost.
        if self.watching.has_watches() {
            self.state.flush_records_soon();
        }
        loop {
            let deadline = self.deadline(idle_at, now);
            if deadline != alarm.deadline() {
                alarm.as_mut().reset(deadline);
            }
            let event = self
                .next_event(&mut batch, alarm.as_mut(), &mut stopped, &mut channels)
                .await;
            if matches!(event, Event::Requests) && batch.len() < REQUESTS_PER_TURN {
                grouping.gather().await;
                let more = std::iter::from_fn(|| self.requests.try_recv().ok());
                batch.extend(more.take(REQUESTS_PER_TURN - batch.len()));
            }
            now = Instant::now();
            match event {
                Event::Requests => {
                    grouping.served(batch.len(), now);
                    // Once for all of them.
                    let now_ms = self.clock.records_ms();
                    for request in batch.drain(..) {
                        self.request(request, now, now_ms);
                    }
                }
                Event::Written(WriteEvent::Durable { slot, .. }) => {
                    if let Some(later) = self.durable(slot).await {
                        return self.end(Ended::Replaced(later)).await;
                    }
                    self.go_on_with_arrived(now);
                }
                Event::Written(WriteEvent::Fenced { by, slot }) => {
                    tracing::warn!(channel = %self.id, epoch = %self.epoch, %slot, ?by,
                        "fenced: another owner took over the channel; this node no longer acknowledges its appends");
                    return self.end(Ended::Fenced(by)).await;
                }
                Event::Written(WriteEvent::Retrying { slot, error, since }) => {
                    self.stats.chunk_retried();
                    if now >= log_retry_at {
                        log_retry_at = now + RETRY_LOG_INTERVAL;
                        tracing::warn!(channel = %self.id, epoch = %self.epoch, %slot, %error, waiting = ?since,
                            "failed to write a chunk; retrying the same chunk");
                    }
                    if error.is_full() {
                        // The channel stays: no other node could seal the epoch, so reads and deletions would end too.
                        self.close_undurable();
                    } else if self.stuck_after.is_some_and(|bound| since > bound) {
                        return self.end(Ended::Stuck).await;
                    }
                }
                Event::Job(done) => {
                    if let Some(ended) = self.job_done(done, now) {
                        return self.end(ended).await;
                    }
                }
                Event::Flushed(outcome) => {
                    if let Some(ended) = self.flushed(outcome) {
                        return self.end(ended).await;
                    }
                    self.rest_flushed_imports(now);
                    self.go_on_with_arrived(now);
                }
                Event::Deadline if now >= idle_at => {
                    idle_at = now + idle_looks;
                    *self.stats.loads.lock() = self.state.loads(idle_looks);
                    self.state.forget_idle_writers(now);
                    self.adopt(&opened, now);
                    self.deactivate_idle(now);
                    self.go_on_with_arrived(now);
                }
                Event::Evict => self.state.evict(),
                Event::Lease => self.waiting.answers.release(&self.lease, &self.stats),
                Event::Deadline | Event::Queues => {}
                Event::Channels if planted(Bug::WithdrawnInAnyEpoch) => {}
                Event::Channels => {
                    if let Some(later) = self.later_epoch() {
                        return self.end(Ended::Replaced(later)).await;
                    }
                }
                Event::Stop => return self.stop().await,
            }
            self.relieve_if_crowded(now);
            self.go_on(now);
            self.write_chunks(now);
            self.advance_departures(now);
            self.flush_imports(now);
            self.flush_if_due(now);
            self.carry_out();
            self.watching.note_unflushed(&mut self.state);
            self.stats.set_unflushed(self.state.unflushed_bytes());
        }
    }

    /// When something is due without any event: a look for idle streams and writers, a chunk, a flush, the end of a wait.
    /// All that was due at `now` has been done.
    fn deadline(&mut self, idle_at: Instant, now: Instant) -> Instant {
        let write = self
            .state
            .write_deadline()
            .filter(|_| self.writer.free_slots() > 0);
        let appends = if self.state.is_full() {
            self.waiting.appends.deadline()
        } else {
            self.gate.pause_ends(now)
        };
        let others = [
            write,
            appends,
            self.state.flush_deadline(now),
            self.departures_deadline(now),
            self.imports_deadline(now),
        ];
        others.into_iter().flatten().fold(idle_at, Instant::min)
    }

    async fn next_event(
        &mut self,
        batch: &mut Vec<Request>,
        alarm: Pin<&mut Sleep>,
        stopped: impl Future<Output = ()>,
        channels: &mut watch::Receiver<u64>,
    ) -> Event {
        tokio::select! {
            biased;
            Some(written) = self.written.recv() => Event::Written(written),
            Some(done) = self.waiting.jobs.join_next() => Event::Job(done.unwrap_or(JobDone::Nothing)),
            Some(outcome) = self.flushing.next() => Event::Flushed(outcome),
            () = self.waiting.answers.decided(&self.lease) => Event::Lease,
            Ok(()) = channels.changed() => Event::Channels,
            () = stopped => Event::Stop,
            () = alarm => Event::Deadline,
            // Behind everything that is rare, so that a flood of requests delays none of it.
            received = self.requests.recv_many(batch, REQUESTS_PER_TURN) => match received {
                0 => Event::Stop,
                _ => Event::Requests,
            },
            () = tokio::task::yield_now(), if self.state.has_to_evict() => Event::Evict,
            () = self.watching.may_have_unnoted() => Event::Queues,
        }
    }

    /// The channel's epoch in this node's metadata, if it is later than this owner's.
    pub(super) fn later_epoch(&self) -> Option<Epoch> {
        match self.meta.state().channel(self.id) {
            Ok(record) => record
                .map(|record| record.epoch)
                .filter(|epoch| *epoch > self.epoch),
            Err(error) => {
                tracing::error!(channel = %self.id, %error, "failed to read the channel's metadata");
                None
            }
        }
    }

    /// The chunk in this slot is durable, so its records can be acknowledged. If the metadata have a later epoch,
    /// nothing is acknowledged and that epoch is returned.
    async fn durable(&mut self, slot: ChunkSeq) -> Option<Epoch> {
        let later = self.confirm_epoch().await;
        if later.is_none() {
            self.state.durable(slot, Instant::now());
        }
        later
    }

    /// To be called before anything is acknowledged: the later epoch, if the metadata have one. Asks the group first if
    /// the leader has not been heard for long, because this process may have been suspended.
    async fn confirm_epoch(&mut self) -> Option<Epoch> {
        if self.lease.heard_within(ACK_HORIZON) || self.confirmed.is_some_and(|at| at.elapsed() < ACK_HORIZON)
        {
            return None;
        }
        let asked = tokio::time::timeout(CONFIRM_TIMEOUT, self.meta.linearize()).await;
        if !matches!(asked, Ok(Ok(_))) {
            tracing::warn!(channel = %self.id, epoch = %self.epoch, "failed to confirm the epoch with the leader; relying on fencing in storage alone");
        }
        self.confirmed = Some(Instant::now());
        self.later_epoch()
    }

    fn request(&mut self, request: Request, now: Instant, now_ms: u64) {
        let stream = request.stream();
        if let Some(parked) = self.waiting.parked.get_mut(&stream) {
            parked.push(request);
        } else if self.state.contains(stream) {
            self.serve(request, now, now_ms);
        } else {
            self.look_up(stream, vec![request], now);
        }
    }

    /// Takes requests that have waited, in their order.
    pub(super) fn resume(&mut self, requests: Vec<Request>, now: Instant) {
        let now_ms = self.clock.records_ms();
        for request in requests {
            self.request(request, now, now_ms);
        }
    }

    /// Serves a request for a stream that is open.
    fn serve(&mut self, request: Request, now: Instant, now_ms: u64) {
        let Some(request) = self.departures.route(request) else {
            return;
        };
        if !matches!(request, Request::Append(_)) && self.state.is_arriving(request.stream()) {
            if planted(Bug::CutOfAnyOffer)
                && let Request::Offer(offered) = request
            {
                return drop(offered.reply.send(Ok(())));
            }
            if self.state.is_overdue(request.stream(), now) {
                return request.refuse(Refusal::NoLease);
            }
            return self.waiting.until_arrival(request);
        }
        match request {
            Request::Append(append) if self.takes_at_once(&append, now) => self.append(append, now, now_ms),
            Request::Append(append) => self.waiting.appends.push(append, now),
            Request::Move(order) => self.begin_move(order, now),
            Request::Offer(_) => request.refuse(Refusal::Invalid("the stream is open there already".into())),
            Request::Read(read) => self.state.read(read, now),
            Request::CheckTail {
                stream, flush, reply, ..
            } => {
                let tail = if flush {
                    self.state.flush_through_tail(stream)
                } else {
                    self.state.check_tail(stream, now)
                };
                match tail {
                    Ok(tail) => {
                        self.waiting
                            .answers
                            .send(&self.lease, &self.stats, Answer::Tail(reply, tail));
                    }
                    Err(refusal) => drop(reply.send(Err(refusal))),
                }
            }
            Request::Refresh { stream, reply, .. } => {
                match self.record(stream) {
                    Ok(Some(record)) if record.deletion.is_none() => {
                        self.state.refresh(stream, record.config, record.trim);
                        self.rest_if_importing(stream, now);
                        self.rest_if_closing(stream, now);
                    }
                    Ok(_) if planted(Bug::DeletedStaysOpen) => {}
                    Ok(_) => self.begin_close(stream),
                    Err(error) => {
                        tracing::error!(%stream, %error, "failed to read the metadata of an open stream");
                    }
                }
                let _ = reply.send(Ok(()));
            }
        }
    }

    fn append(&mut self, append: Append, now: Instant, now_ms: u64) {
        self.stats.append_received(&append.batch);
        self.gate
            .pause(self.state.pause_after(frame_len_max(&append)), now);
        self.state.append(append, now, now_ms);
    }

    fn takes_at_once(&mut self, append: &Append, now: Instant) -> bool {
        if self.state.is_full() || self.waiting.appends.holds(append.stream) {
            return false;
        }
        let has_its_turn = self.waiting.appends.is_empty() && self.gate.admits(self.state.backlog(), now);
        let unacknowledged = self
            .state
            .streamlet(append.stream)
            .map_or(0, Streamlet::unacknowledged);
        // Asked in any case: that is how the gate learns of quiet streams.
        self.gate.lets_pass(frame_len_max(append), unacknowledged, now) || has_its_turn
    }

    /// Serves waiting appends while there is room for them, and refuses those that waited for a flush for too long.
    pub(super) fn go_on(&mut self, now: Instant) {
        if !self.waiting.appends.is_empty() {
            // What has passed the queue is durable sooner in a chunk of its own.
            self.write_chunks(now);
        }
        while !self.waiting.appends.is_empty() {
            if self.state.backlog().is_backed_up {
                self.write_chunks(now);
            }
            let append = match self.state.is_full() {
                true => self.waiting.appends.expired(now),
                false if self.gate.admits(self.state.backlog(), now) => self.waiting.appends.next(),
                false => None,
            };
            let Some(append) = append else { return };
            let now_ms = self.clock.records_ms();
            if self.state.contains(append.stream) {
                self.append(append, now, now_ms);
            } else {
                // The stream was deleted meanwhile: none is deactivated while appends to it wait.
                self.request(Request::Append(append), now, now_ms);
            }
        }
    }

    /// The stream is not open: decides by this node's metadata what to do with the requests.
    fn look_up(&mut self, stream: StreamId, requests: Vec<Request>, now: Instant) {
        let known_at = requests.iter().map(Request::known_at).max().unwrap_or(0);
        if known_at > self.meta.applied_index() {
            let meta = self.meta.clone();
            let caught_up = async move { catch_up(&meta, stream, known_at).await };
            return self.waiting.park(stream, requests, caught_up);
        }
        let record = match self.record(stream) {
            Ok(Some(record)) => record,
            Ok(None) => return refuse_all(requests, &Refusal::NotFound),
            Err(error) => return refuse_all(requests, &Refusal::Metadata(error.to_string())),
        };
        if record.deletion.is_some() {
            return self.refuse_deleting(stream, &record, requests);
        }
        match &record.open {
            Some(open) if open.channel == self.id => {
                if let Err(refusal) = self.open(stream, now) {
                    return refuse_all(requests, &refusal);
                }
                self.resume(requests, now);
            }
            Some(_) => {
                for request in requests {
                    match request {
                        // An offer before it was accepted.
                        _ if self.state.contains(stream) => self.resume(vec![request], now),
                        Request::Offer(offered) => self.take_offer(offered, now),
                        _ => request.refuse(Refusal::NotHere { applied: 0 }),
                    }
                }
            }
            None if !requests.iter().any(Request::activates) => {
                refuse_all(requests, &Refusal::NotHere { applied: 0 });
            }
            None => {
                let (meta, channel) = (self.meta.clone(), self.id);
                let activated = async move { activate(&meta, stream, channel).await };
                self.waiting.park(stream, requests, activated);
            }
        }
    }

    /// Opens a stream that the metadata have here, with what it has brought if it comes from another channel.
    fn open(&mut self, stream: StreamId, now: Instant) -> Result<(), Refusal> {
        let unreadable = |error: &dyn std::fmt::Display| Refusal::Metadata(error.to_string());
        let open = self.meta.state().open_streamlet(self.id, stream);
        let mut open = open
            .map_err(|error| unreadable(&error))?
            .ok_or(Refusal::NotHere { applied: 0 })?;
        let has_moved = !open.frames.is_empty();
        let brought = Brought::of_metadata(std::mem::take(&mut open.frames), open.forgotten, now);
        let brought = brought.map_err(|error| unreadable(&error))?;
        let moved_at = has_moved.then(|| self.meta.state().applied_index());
        let moved_at = moved_at.transpose().map_err(|error| unreadable(&error))?;
        let start = StreamletStart::of_metadata(&open);
        self.state.open(stream, start, brought.writers, now);
        if let Some(log_index) = moved_at {
            self.state.bring(stream, &brought.records, now);
            self.state.moved_in_at(stream, log_index);
        }
        Ok(())
    }

    /// A stream that is being deleted and not open here has nothing in flight. If its streamlet is still this
    /// channel's, nobody else will close it.
    fn refuse_deleting(&mut self, stream: StreamId, record: &StreamRecord, requests: Vec<Request>) {
        if let Some(open) = record.open.filter(|open| open.channel == self.id) {
            self.close_deleted(vec![(stream, open.streamlet)]);
        }
        refuse_all(requests, &Refusal::Deleting);
    }

    /// `Some` if the channel cannot go on.
    fn job_done(&mut self, done: JobDone, now: Instant) -> Option<Ended> {
        match done {
            JobDone::Look { stream } => self.go_on_with(stream, now),
            JobDone::Refuse { stream, refusal } => {
                refuse_all(self.waiting.parked.remove(&stream).unwrap_or_default(), &refusal);
            }
            JobDone::Rested(streams) => self.group_rested(streams, now),
            JobDone::Closed => self.close_next_group(),
            JobDone::Departure(ticket, progress) => return self.departure_progressed(ticket, progress, now),
            JobDone::Arrival(stream, verdict) => return self.arrival_decided(stream, verdict, now),
            JobDone::Nothing => {}
        }
        None
    }

    /// Serves what waited until it is known where the stream is.
    pub(super) fn go_on_with(&mut self, stream: StreamId, now: Instant) {
        let requests = self.waiting.parked.remove(&stream).unwrap_or_default();
        if requests.is_empty() {
            return;
        }
        if !self.state.contains(stream) {
            return self.look_up(stream, requests, now);
        }
        self.resume(requests, now);
    }

    /// Serves what [waited](Waiting::until_arrival) for streams that may have arrived by now.
    pub(super) fn go_on_with_arrived(&mut self, now: Instant) {
        if self.waiting.arriving.is_empty() {
            return;
        }
        let requests = std::mem::take(&mut self.waiting.arriving);
        self.resume(requests, now);
    }

    pub(super) fn write_chunks(&mut self, now: Instant) {
        while self.writer.free_slots() > 0
            && let Some(builder) = self.state.next_chunk(now)
        {
            let chunk = self.writer.submit_watched(builder, self.state.watch_puts());
            self.stats.chunk_submitted(chunk.encoded_len());
        }
    }

    pub(super) fn carry_out(&mut self) {
        self.usage.appended(self.state.appended());
        let closed = self.answer();
        self.watching.report(&mut self.state);
        self.close_deleted(closed);
    }

    /// Sends or holds the answers that the state has made. Returns the streamlets that it has closed.
    fn answer(&mut self) -> Vec<(StreamId, StreamletId)> {
        let (held, lease) = (&mut self.waiting.answers, &self.lease);
        let mut closed = Vec::new();
        for effect in self.state.take_effects() {
            match effect {
                Effect::Append(reply, Err(refusal)) if refusal.is_condition() => {
                    held.send(lease, &self.stats, Answer::FailedCondition(reply, refusal));
                }
                // A requester that went away has no use for the answer.
                Effect::Append(reply, answer) => drop(reply.send(answer)),
                Effect::Followed(reply, answer) if lease.is_valid() => {
                    self.stats.read_answered(&answer);
                    drop(reply.send(Ok(answer)));
                }
                Effect::Followed(reply, _) => drop(reply.send(Err(Refusal::NoLease))),
                Effect::Read(reply, Ok(answer)) => held.send(lease, &self.stats, Answer::Read(reply, answer)),
                Effect::Read(reply, answer) => drop(reply.send(answer)),
                Effect::Closed { stream, streamlet } => closed.push((stream, streamlet)),
            }
        }
        closed
    }

    /// Opens the streams that the metadata have here and that no request has reached, so that they become dormant like
    /// any other.
    fn adopt(&mut self, opened: &OpenedStreams, now: Instant) {
        if planted(Bug::OpenedUnnoticed) {
            return;
        }
        let streams = match opened.take(|| self.meta.state().open_streams(self.id, usize::MAX)) {
            Ok(streams) => streams,
            Err(error) => {
                tracing::error!(channel = %self.id, %error, "failed to read the channel's open streams");
                return;
            }
        };
        for stream in streams {
            if self.waiting.parked.contains_key(&stream) {
                // Its requests may be refused without a look at the metadata.
                opened.put_back(stream);
            } else if !self.state.contains(stream) {
                self.look_up(stream, Vec::new(), now);
            }
        }
    }

    /// Stops serving a stream that is idle and wholly in segments. The caller parks it and proposes the result.
    pub(super) fn take_if_idle(
        &mut self,
        stream: StreamId,
        idle_since: Instant,
        now: Instant,
    ) -> Option<DeactivateStream> {
        if self.waiting.appends.holds(stream) || self.departures.contains(stream) {
            return None;
        }
        let standing = self.state.deactivate(stream, idle_since, now)?;
        Some(deactivation(
            stream,
            standing,
            self.id,
            self.epoch,
            self.flushing.now_ms(),
        ))
    }

    /// Writes out everything that was numbered, waits until it is durable, and ends.
    async fn stop(mut self) -> Ended {
        self.requests.close();
        while let Ok(request) = self.requests.try_recv() {
            request.refuse(Refusal::Stopped);
        }
        while !self.state.is_settled() {
            self.write_all();
            match self.written.recv().await {
                Some(WriteEvent::Durable { slot, .. }) => {
                    if let Some(later) = self.durable(slot).await {
                        return self.end(Ended::Replaced(later)).await;
                    }
                }
                Some(WriteEvent::Fenced { by, .. }) => return self.end(Ended::Fenced(by)).await,
                // If the epoch's stores were replaced, the chunk is neither stored nor fenced, ever.
                Some(WriteEvent::Retrying { since, .. }) => {
                    if self.stuck_after.is_some_and(|bound| since > bound) {
                        return self.end(Ended::Stuck).await;
                    }
                }
                None => return self.end(Ended::Stopped { sealed_end: None }).await,
            }
            self.carry_out();
        }
        self.settle_arrivals().await;
        let mut sealed_end = Some(self.writer.next_slot());
        if planted(Bug::ReleasedOneEarly) {
            sealed_end = sealed_end.map(|end| ChunkSeq(end.0.saturating_sub(1)));
        }
        self.end(Ended::Stopped { sealed_end }).await
    }

    /// Hands chunks to the writer without waiting for anything: at least one, if there is a place for it.
    fn write_all(&mut self) {
        if let Some(due) = self.state.write_deadline() {
            self.write_chunks(due);
        }
        self.write_chunks(Instant::now());
    }

    /// Refuses every request that is left.
    async fn end(mut self, ended: Ended) -> Ended {
        self.writer.close();
        self.state.stop();
        // The next owner finds deletions in the metadata and closes their streamlets.
        self.answer();
        self.waiting.answers.release(&self.lease, &self.stats);
        self.waiting.answers.refuse_all();
        self.departures.end();
        while let Some(append) = self.waiting.appends.next() {
            Request::Append(append).refuse(Refusal::Stopped);
        }
        refuse_all(std::mem::take(&mut self.waiting.arriving), &Refusal::Stopped);
        for requests in std::mem::take(&mut self.waiting.parked).into_values() {
            refuse_all(requests, &Refusal::Stopped);
        }
        self.requests.close();
        while let Ok(request) = self.requests.try_recv() {
            request.refuse(Refusal::Stopped);
        }
        // Jobs hold the metadata, whose directory the next process wants.
        self.waiting.jobs.shutdown().await;
        ended
    }

    pub(super) fn record(&self, stream: StreamId) -> Result<Option<StreamRecord>, StoreError> {
        self.meta.state().stream_by_id(stream)
    }
}

fn frame_len_max(append: &Append) -> u64 {
    (FRAME_HEADER_LEN + append.batch.encoded_len_max()) as u64
}

fn refuse_all(requests: Vec<Request>, refusal: &Refusal) {
    for request in requests {
        request.refuse(refusal.clone());
    }
}

fn deactivation(
    stream: StreamId,
    at: StreamletStart,
    channel: ChannelId,
    epoch: Epoch,
    now_ms: u64,
) -> DeactivateStream {
    DeactivateStream {
        stream,
        streamlet: at.id,
        channel,
        epoch,
        tail: at.tail,
        flushed: at.flushed.seq_num,
        fencing: at.fencing,
        trim: at.trim,
        forgotten: at.forgotten,
        now_ms,
    }
}

/// Waits until this node's metadata are as new as those of whoever asks for the stream.
async fn catch_up(meta: &Meta, stream: StreamId, known_at: u64) -> JobDone {
    match tokio::time::timeout(CATCH_UP_TIMEOUT, meta.wait_applied(known_at)).await {
        Ok(Ok(())) => JobDone::Look { stream },
        Ok(Err(error)) => JobDone::Refuse {
            stream,
            refusal: Refusal::Metadata(error.to_string()),
        },
        Err(_) => JobDone::Refuse {
            stream,
            refusal: Refusal::NotHere { applied: 0 },
        },
    }
}

async fn activate(meta: &Meta, stream: StreamId, channel: ChannelId) -> JobDone {
    match meta.propose(ActivateStream { stream, channel }).await {
        // Placed here, placed elsewhere meanwhile, deleted or gone: the record says which.
        Ok(_) => JobDone::Look { stream },
        Err(MetaError::Refused(Refused::ChannelInactive(_))) => JobDone::Refuse {
            stream,
            refusal: Refusal::Stopped,
        },
        Err(MetaError::Refused(_)) => JobDone::Look { stream },
        Err(error) => JobDone::Refuse {
            stream,
            refusal: Refusal::Metadata(error.to_string()),
        },
    }
}
