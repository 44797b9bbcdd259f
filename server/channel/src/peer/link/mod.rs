//! The way of this node's requests to the channels of one other node: one stream there and back, on which answers
//! come as they are ready.
//!
//! - Requests for a channel arrive in the order in which they were handed to the link.
//! - When the stream breaks, what was sent and not answered has an unknown outcome if it was an append; everything
//!   else did not happen. Nothing is sent again here: whoever asked finds out who serves the stream now.
//! - The same goes for requests that are not answered when metadata have had another owner of their channel for a
//!   moment: the node at the other end may be cut off, which its connection shows much later.
//! - And for requests that a node leaves unanswered for too long, although its connection is alive.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use millrace_api::id::ChannelId;
use millrace_raft::grpc::Channel;
use millrace_server_base::deadline::sleep_until;
use millrace_server_base::rpc::calls;
use millrace_server_base::rpc::messages::Malformed;
use millrace_server_base::rpc::messages::Messages;
use millrace_server_base::traces::Span;
use rustc_hash::FxHashMap;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::client::GrpcService;

use super::codec;
use super::directory::Dialer;
use super::parts::{Outbox, Requests};
use super::pb::{self, link_reply::Reply, link_request};
use crate::admission::Permit;
use crate::grouping::Grouping;
use crate::handle::Outgoing;
use crate::handle::ReadBounds;
use crate::message::AppendAck;
use crate::message::{Append, Read, ReadReply, Refusal, Request, Source};
use crate::moving::{Moved, Order};
use crate::speculation::cut::Offered;

/// Where a link is asked for; where that goes, the connection decides.
const LINK: &str = "http://millrace.peer/millrace.peer.v1.Peer/Link";
/// Requests on their way and not answered, beyond which more are refused.
pub(super) const PENDING_MAX: usize = 65_536;
/// Requests that are ready together leave as a group, until it has this many bytes.
const GROUP_BYTES: usize = 48 * 1024;
/// Groups handed to the connection and not taken by it yet.
const OUTGOING_MAX: usize = 256;
/// After a failed connect nobody is kept waiting for the next one.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// An owner that gave its channel away has this long to bring its last answers here.
const LAST_ANSWERS: Duration = Duration::from_millis(500);

/// Time for a node to accept a link.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for an answer. An owner answers a read that waits at the tail after half of it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// The same for a move, which flushes its stream first.
const MOVE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time between two looks for overdue requests.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// Who waits for an answer.
enum Waiting {
    Append {
        reply: oneshot::Sender<Result<AppendAck, Refusal>>,
        source: Source,
        /// Accounts for the batch here as long as it may be under way.
        _permit: Permit,
        /// Ends with the answer, before anybody hears of it.
        span: Option<Box<Span>>,
    },
    Read {
        reply: oneshot::Sender<Result<ReadReply, Refusal>>,
        channel: ChannelId,
        span: Option<Box<Span>>,
    },
    CheckTail(oneshot::Sender<Result<millrace_api::position::StreamPosition, Refusal>>),
    Refresh(oneshot::Sender<Result<(), Refusal>>),
    Move(oneshot::Sender<Result<Moved, Refusal>>),
    Offer(oneshot::Sender<Result<(), Refusal>>),
}

/// Serves what is handed to it until every sender is gone.
pub async fn run(dialer: Dialer, mut outgoing: mpsc::Receiver<Outgoing>) {
    let mut is_logged = false;
    while let Some(first) = outgoing.recv().await {
        let mut owners = dialer.channels_changed();
        let opened = tokio::select! {
            biased;
            opened = timeout(OPEN_TIMEOUT, dialer.link()) => opened,
            // A silent node must not keep the requests from the next owner.
            true = owners.wait_for(|_| !dialer.may_own(first.channel)).map(|it| it.is_ok()) => {
                first.request.refuse(Refusal::Unreachable);
                continue;
            }
        };
        match opened.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out opening a link"))) {
            Ok(opened) => {
                is_logged = false;
                let (may_own, channels) = (|channel| dialer.may_own(channel), dialer.channels_changed());
                if let Some(End { why, unanswered }) =
                    connected(may_own, channels, first, &mut outgoing, opened).await
                    && unanswered > 0
                {
                    tracing::warn!(node = %dialer.node(), why, unanswered,
                        "a link to a node ended; appends among its unanswered requests may have been applied");
                }
            }
            Err(error) => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::warn!(node = %dialer.node(), %error, "node is unreachable");
                }
                first.request.refuse(Refusal::Unreachable);
                refuse_for(RECONNECT_PAUSE, &mut outgoing).await;
            }
        }
    }
}

async fn refuse_for(pause: Duration, outgoing: &mut mpsc::Receiver<Outgoing>) {
    let over = tokio::time::sleep(pause);
    tokio::pin!(over);
    loop {
        tokio::select! {
            () = &mut over => return,
            next = outgoing.recv() => match next {
                Some(next) => next.request.refuse(Refusal::Unreachable),
                None => return,
            },
        }
    }
}

/// How a link broke.
struct End {
    why: &'static str,
    unanswered: usize,
}

/// Until the stream breaks, or nobody is left to send. `channels` tells when `may_own` may have changed.
async fn connected(
    may_own: impl Fn(ChannelId) -> bool,
    mut channels: watch::Receiver<u64>,
    first: Outgoing,
    outgoing: &mut mpsc::Receiver<Outgoing>,
    (sender, mut answers): Opened,
) -> Option<End> {
    const CLOSED: &str = "the connection was closed or lost";
    const SILENT: &str = "the node has stopped answering";
    let mut pending = Pending::default();
    let mut looks = interval(LOOK_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut next = Some(first);
    // When to give up what waits for channels that have another owner.
    let mut due: Option<Instant> = None;
    let why = loop {
        if let Some(one) = next.take() {
            let Some((message, id)) = pending.add(one, Instant::now()) else {
                continue;
            };
            // A link that is only busy takes a request in this time.
            let stuck_at = Instant::now() + LAST_ANSWERS;
            // Answers are taken while there is no room: the other end may be waiting for that.
            let room = loop {
                tokio::select! {
                    biased;
                    room = sender.reserve() => break room.map_err(|_| CLOSED),
                    _ = pending.take_answers(&mut answers) => break Err(CLOSED),
                    Ok(()) = channels.changed() => due = Some(Instant::now() + LAST_ANSWERS),
                    // A break leaves every waiting append in doubt, so a change of other nodes' channels is no reason.
                    () = sleep_until(due.map(|due| due.max(stuck_at))) => {
                        if !pending.lost(&may_own).is_empty() {
                            break Err("the node takes no requests and has lost a channel");
                        }
                        due = None;
                    }
                    _ = looks.tick() => if !pending.give_up_overdue() {
                        break Err(SILENT);
                    },
                }
            };
            match room {
                Ok(room) => {
                    pending.grouping.gather().await;
                    room.send(pending.group(message, outgoing));
                }
                Err(why) => {
                    pending.never_sent(id);
                    break why;
                }
            }
            continue;
        }
        tokio::select! {
            biased;
            answer = answers.next() => match answer {
                Ok(Some(answer)) => if pending.answer_group(answer, &mut answers).is_err() {
                    break CLOSED;
                },
                Ok(None) | Err(_) => break CLOSED,
            },
            Ok(()) = channels.changed() => due = Some(Instant::now() + LAST_ANSWERS),
            () = sleep_until(due) => {
                let left = pending.abandon(&may_own);
                due = left.then(|| Instant::now() + LAST_ANSWERS);
            }
            _ = looks.tick(), if !pending.is_empty() => {
                // A request may have come through an old handle, after the last change.
                pending.abandon(&may_own);
                if !pending.give_up_overdue() {
                    break SILENT;
                }
            }
            more = outgoing.recv() => match more {
                Some(more) => next = Some(more),
                None if pending.is_empty() => return None,
                None => {
                    let _ = timeout(MOVE_TIMEOUT, pending.take_answers(&mut answers)).await;
                    break CLOSED;
                }
            },
        }
    };
    let unanswered = pending.waiting.len();
    pending.broken();
    Some(End { why, unanswered })
}

/// The stream has ended.
struct Broken;

#[derive(Default)]
struct Pending {
    waiting: FxHashMap<u64, Asked>,
    last_id: u64,
    grouping: Grouping,
    /// Looks for overdue requests since the last answer.
    silent_looks: u32,
}

/// A request that is on its way.
struct Asked {
    channel: ChannelId,
    since: Instant,
    waiting: Waiting,
}

impl Asked {
    fn is_overdue(&self, now: Instant) -> bool {
        let waited = now.duration_since(self.since);
        match &self.waiting {
            // Its sender has the node's append timeout.
            Waiting::Append { reply, .. } => waited >= ANSWER_TIMEOUT && reply.is_closed(),
            Waiting::Move(_) => waited >= MOVE_TIMEOUT,
            _ => waited >= ANSWER_TIMEOUT,
        }
    }
}

impl Pending {
    fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Takes the request apart: what is sent, and who waits. Refuses it when too much is under way.
    fn add(&mut self, outgoing: Outgoing, now: Instant) -> Option<(pb::LinkRequest, u64)> {
        let Outgoing { channel, request } = outgoing;
        if self.waiting.len() >= PENDING_MAX {
            request.refuse(Refusal::Stopped);
            return None;
        }
        let (stream, known_at) = (request.stream(), request.known_at());
        let trace = request.span().map(codec::trace);
        let (message, waiting) = match request {
            Request::Append(Append {
                batch,
                source,
                permit,
                reply,
                span,
                ..
            }) => (
                link_request::Request::Append(codec::append(&batch, &source)),
                Waiting::Append {
                    reply,
                    source,
                    _permit: permit,
                    span,
                },
            ),
            Request::Read(Read {
                seek,
                records_max,
                metered_bytes_max,
                wait,
                begun,
                reply,
                span,
                ..
            }) => {
                let bounds = ReadBounds {
                    records_max,
                    metered_bytes_max,
                    wait,
                    begun,
                };
                (
                    link_request::Request::Read(codec::read(seek, bounds)),
                    Waiting::Read { reply, channel, span },
                )
            }
            Request::CheckTail { reply, flush, .. } => (
                link_request::Request::CheckTail(pb::CheckTail { flush }),
                Waiting::CheckTail(reply),
            ),
            Request::Refresh { reply, applied, .. } => (
                link_request::Request::Refresh(pb::Refresh {
                    applied_index: applied,
                }),
                Waiting::Refresh(reply),
            ),
            Request::Move(Order { to, reply, .. }) => (
                link_request::Request::MoveTo(pb::Move { channel: to.0 }),
                Waiting::Move(reply),
            ),
            Request::Offer(Offered {
                offer, cut, reply, ..
            }) => (
                link_request::Request::Offer(pb::Offer {
                    streamlet: offer.0,
                    cut: cut.map(|cut| codec::cut(*cut)),
                }),
                Waiting::Offer(reply),
            ),
        };
        self.last_id += 1;
        let asked = Asked {
            channel,
            since: now,
            waiting,
        };
        self.waiting.insert(self.last_id, asked);
        let message = pb::LinkRequest {
            id: self.last_id,
            channel: channel.0,
            stream: stream.to_bytes().to_vec().into(),
            known_at,
            trace,
            request: Some(message),
        };
        Some((message, self.last_id))
    }

    /// Frames `first` together with the requests that wait behind it.
    fn group(&mut self, first: pb::LinkRequest, outgoing: &mut mpsc::Receiver<Outgoing>) -> Vec<Bytes> {
        let (mut group, now) = (Requests::default(), Instant::now());
        let first_id = first.id;
        group.push(first);
        while group.size() < GROUP_BYTES
            && let Ok(next) = outgoing.try_recv()
            && let Some((message, _)) = self.add(next, now)
        {
            group.push(message);
        }
        self.grouping.served((self.last_id - first_id) as usize + 1, now);
        group.into_parts()
    }

    /// Passes on `first` and the answers that have arrived with it.
    fn answer_group(&mut self, first: pb::LinkReply, answers: &mut Answers) -> Result<(), Malformed> {
        self.answer(first);
        while let Some(answer) = answers.decode()? {
            self.answer(answer);
        }
        Ok(())
    }

    async fn take_answers(&mut self, answers: &mut Answers) -> Broken {
        while !self.is_empty() {
            match answers.next().await {
                Ok(Some(answer)) => self.answer(answer),
                Ok(None) | Err(_) => break,
            }
        }
        Broken
    }

    fn answer(&mut self, answer: pb::LinkReply) {
        self.silent_looks = 0;
        let Some(asked) = self.waiting.remove(&answer.id) else {
            return;
        };
        let decoded = match answer.reply {
            Some(reply) => asked.waiting.answer(reply),
            None => {
                asked.waiting.lost();
                Err(Malformed("unknown response type, possibly from a newer release"))
            }
        };
        if let Err(error) = decoded {
            tracing::warn!(%error, "invalid response from a peer");
        }
    }

    fn never_sent(&mut self, id: u64) {
        if let Some(asked) = self.waiting.remove(&id) {
            asked.waiting.refuse(Refusal::Unreachable);
        }
    }

    /// The channels that something waits for and that the node may not own any more.
    fn lost(&self, may_own: impl Fn(ChannelId) -> bool) -> BTreeSet<ChannelId> {
        let mut channels: BTreeSet<_> = self.waiting.values().map(|asked| asked.channel).collect();
        channels.retain(|channel| !may_own(*channel));
        channels
    }

    /// Gives up what has waited long enough for channels that the node may not own any more. Whether something else
    /// waits for them.
    fn abandon(&mut self, may_own: impl Fn(ChannelId) -> bool) -> bool {
        let lost = self.lost(may_own);
        let late = self
            .waiting
            .extract_if(|_, asked| lost.contains(&asked.channel) && asked.since.elapsed() >= LAST_ANSWERS);
        for (_, asked) in late {
            asked.waiting.lost();
        }
        self.waiting.values().any(|asked| lost.contains(&asked.channel))
    }

    /// Returns `false` if something is overdue and the node answers nothing at all. Then the link has to end, because the
    /// connection may still hold the bytes of appends.
    fn give_up_overdue(&mut self) -> bool {
        let now = Instant::now();
        self.silent_looks = self.silent_looks.saturating_add(1);
        if LOOK_INTERVAL * self.silent_looks >= ANSWER_TIMEOUT {
            return !self.waiting.values().any(|asked| asked.is_overdue(now));
        }
        for (_, asked) in self.waiting.extract_if(|_, asked| asked.is_overdue(now)) {
            asked.waiting.lost();
        }
        true
    }

    fn broken(&mut self) {
        for (_, asked) in self.waiting.drain() {
            asked.waiting.lost();
        }
    }
}

impl Waiting {
    /// Passes the answer on. One that does not decode counts as lost.
    fn answer(self, reply: Reply) -> Result<(), Malformed> {
        const OTHER: Malformed = Malformed("response does not match the request");
        match self {
            Self::Append {
                reply: to,
                source,
                span,
                ..
            } => {
                drop(span);
                if let Reply::Refusal(refused) = &reply
                    && let Some(pb::refusal::Refusal::Moving(channel)) = refused.refusal
                {
                    source.redirect(ChannelId(channel));
                }
                tell(to, reply, Refusal::Unknown, |reply| match reply {
                    Reply::Ack(ack) => codec::ack(ack),
                    _ => Err(OTHER),
                })
            }
            Self::Read {
                reply: to,
                channel,
                span,
            } => {
                drop(span);
                tell(to, reply, Refusal::Unreachable, |reply| {
                    codec::from_read_reply(reply, channel)
                })
            }
            Self::CheckTail(to) => tell(to, reply, Refusal::Unreachable, |reply| match reply {
                Reply::Tail(tail) => codec::from_position(Some(tail)),
                _ => Err(OTHER),
            }),
            Self::Refresh(to) => tell(to, reply, Refusal::Unreachable, |reply| match reply {
                Reply::Refreshed(_) => Ok(()),
                _ => Err(OTHER),
            }),
            Self::Offer(to) => tell(to, reply, Refusal::Unreachable, |reply| match reply {
                Reply::Accepted(_) => Ok(()),
                _ => Err(OTHER),
            }),
            Self::Move(to) => tell(to, reply, Refusal::Unknown, |reply| match reply {
                Reply::Moved(moved) => Ok(codec::from_moved(moved)),
                _ => Err(OTHER),
            }),
        }
    }

    /// No answer will come. An append or a move may have happened all the same.
    fn lost(self) {
        self.refuse(Refusal::Unknown);
    }

    /// Nothing but appends and moves changes anything: everything else may simply be asked again.
    fn refuse(self, change: Refusal) {
        match self {
            Self::Append { reply, .. } => drop(reply.send(Err(change))),
            Self::Move(reply) => drop(reply.send(Err(change))),
            Self::Read { reply, .. } => drop(reply.send(Err(Refusal::Unreachable))),
            Self::CheckTail(reply) => drop(reply.send(Err(Refusal::Unreachable))),
            Self::Refresh(reply) | Self::Offer(reply) => drop(reply.send(Err(Refusal::Unreachable))),
        }
    }
}

/// Tells who has asked what came: a refusal, what `decode` makes of another answer, or `otherwise`.
fn tell<T>(
    to: oneshot::Sender<Result<T, Refusal>>,
    reply: Reply,
    otherwise: Refusal,
    decode: impl FnOnce(Reply) -> Result<T, Malformed>,
) -> Result<(), Malformed> {
    let answer = match reply {
        Reply::Refusal(refused) => codec::from_refusal(refused).map(Err),
        reply => decode(reply).map(Ok),
    };
    let (answer, understood) = match answer {
        Ok(answer) => (answer, Ok(())),
        Err(error) => (Err(otherwise), Err(error)),
    };
    // Whoever has asked may be gone.
    let _ = to.send(answer);
    understood
}

/// What comes back on a link.
pub type Answers = Messages<Body, pb::LinkReply>;

/// Where framed requests go, each as its parts, and what comes back.
pub type Opened = (mpsc::Sender<Vec<Bytes>>, Answers);

/// Opens the stream on a connection. It ends when the sender is gone.
pub async fn open(mut channel: Channel) -> Result<Opened, Status> {
    let (sender, messages) = mpsc::channel(OUTGOING_MAX);
    let request = calls::request(LINK, Body::new(Outbox::new(messages)));
    let response = channel.call(request).await;
    let response = response.map_err(|lost| Status::unavailable(lost.to_string()))?;
    Ok((sender, calls::answers(response)?))
}

#[cfg(test)]
mod tests;
