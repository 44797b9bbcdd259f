//! The way for others to ask a channel, on this node or on another one.
//!
//! ```text
//!  ChannelHandle ── Here ───► queue ─► the channel's task
//!                └─ There ──► two queues ─► links of `peer` ─► the owner's node
//! ```

use std::time::Duration;

use millrace_api::batch::AppendBatch;
use millrace_api::id::{ChannelId, NodeId, StreamId, StreamletId};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::read::Seek;
use millrace_server_base::traces::{Span, Trace};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::admission::Permit;
use super::message::{Append, Read, ReadReply, Refusal, Request, Source};
use super::move_trace::MoveTrace;
use super::moving::{Moved, Order};
use super::speculation::cut::{Cut, Offered};
use crate::message::AppendAck;

/// Requests that may wait for the channel's task before senders have to wait. Permits bound what they hold.
pub const REQUESTS_QUEUED_MAX: usize = 4096;
/// Time for another node to catch up with the metadata and act upon them.
pub const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);

/// A way to one channel. Requests of one handle are taken in the order in which they were sent.
#[derive(Clone)]
pub struct ChannelHandle {
    id: ChannelId,
    way: Way,
    /// The log index of the metadata by which the requester looks streams up; 0 if they are those of the channel's
    /// node.
    known_at: u64,
}

#[derive(Clone)]
enum Way {
    /// To the channel's task.
    Here(mpsc::Sender<Request>),
    /// To another node. Appends have a queue of their own, so that they do not hold up the rest.
    There {
        node: NodeId,
        appends: mpsc::Sender<Outgoing>,
        others: mpsc::Sender<Outgoing>,
    },
}

/// An answer on its way. Dropping it does not undo the request.
pub type Pending<T> = oneshot::Receiver<Result<T, Refusal>>;

/// How much of a stream one read may answer, and when.
#[derive(Debug, Clone, Copy)]
pub struct ReadBounds {
    pub records_max: usize,
    pub metered_bytes_max: usize,
    /// At the tail, answer when there is more, and not at once.
    pub wait: bool,
    /// For a reader that has begun before: the trim point that it saw first. Records that were trimmed since remain for
    /// it for a while.
    pub begun: Option<SeqNum>,
}

impl ChannelHandle {
    pub fn new(id: ChannelId) -> (Self, mpsc::Receiver<Request>) {
        let (requests, receiver) = mpsc::channel(REQUESTS_QUEUED_MAX);
        let way = Way::Here(requests);
        let known_at = 0;
        (Self { id, way, known_at }, receiver)
    }

    /// A channel of another node, by the two queues of the links to it.
    pub fn remote(
        id: ChannelId,
        node: NodeId,
        appends: mpsc::Sender<Outgoing>,
        others: mpsc::Sender<Outgoing>,
    ) -> Self {
        let way = Way::There {
            node,
            appends,
            others,
        };
        let known_at = 0;
        Self { id, way, known_at }
    }

    /// For a requester who looks streams up in metadata as of this log index.
    pub fn known_at(self, known_at: u64) -> Self {
        Self { known_at, ..self }
    }

    pub fn id(&self) -> ChannelId {
        self.id
    }

    /// The node that it leads to, if that is another one.
    pub fn owner(&self) -> Option<NodeId> {
        match self.way {
            Way::Here(_) => None,
            Way::There { node, .. } => Some(node),
        }
    }

    /// Waits for a place for an append. Cancel safe.
    ///
    /// The caller keeps the batch until then. Many callers may wait, and a future that is given a batch has room for it
    /// several times.
    pub async fn place(&self) -> QueuePermit<'_> {
        self.place_in(Kind::Appends).await
    }

    pub async fn read(&self, stream: StreamId, seek: Seek, bounds: ReadBounds) -> Pending<ReadReply> {
        self.read_traced(stream, seek, bounds, None).await
    }

    /// The same as a part of a trace, if there is one.
    pub async fn read_traced(
        &self,
        stream: StreamId,
        seek: Seek,
        bounds: ReadBounds,
        trace: Option<Trace>,
    ) -> Pending<ReadReply> {
        let ReadBounds {
            records_max,
            metered_bytes_max,
            wait,
            begun,
        } = bounds;
        let (reply, pending) = oneshot::channel();
        let span = self.way.span(trace, "owner");
        self.send(Request::Read(Read {
            stream,
            known_at: self.known_at,
            seek,
            records_max,
            metered_bytes_max,
            wait,
            begun,
            reply,
            span,
        }))
        .await;
        pending
    }

    /// The durable tail.
    pub async fn check_tail(&self, stream: StreamId) -> Result<StreamPosition, Refusal> {
        self.tail(stream, false).await
    }

    /// The durable tail. Also starts a flush if the stream needs one, without waiting for it. It neither activates the
    /// stream nor keeps it active.
    pub async fn flush(&self, stream: StreamId) -> Result<StreamPosition, Refusal> {
        self.tail(stream, true).await
    }

    async fn tail(&self, stream: StreamId, flush: bool) -> Result<StreamPosition, Refusal> {
        let (reply, pending) = oneshot::channel();
        let known_at = self.known_at;
        self.send(Request::CheckTail {
            stream,
            known_at,
            flush,
            reply,
        })
        .await;
        pending.await.unwrap_or(Err(Refusal::Stopped))
    }

    /// Returns when the channel acts upon the stream's metadata as of the log index `applied`, which this node's
    /// metadata have. A channel that has stopped answers nothing any more, and whoever takes it over knows them.
    pub async fn refresh(&self, stream: StreamId, applied: u64) -> Result<(), Refusal> {
        let (reply, pending) = oneshot::channel();
        let request = Request::Refresh {
            stream,
            applied,
            reply,
        };
        let answer = async {
            self.send(request).await;
            pending.await.unwrap_or(Err(Refusal::Stopped))
        };
        if self.owner().is_none() {
            return answer.await;
        }
        let answer = timeout(REFRESH_TIMEOUT, answer).await;
        answer.unwrap_or(Err(Refusal::Unreachable))
    }

    /// Has the channel hand the stream over to another one. Returns when it is known where the stream is.
    pub async fn hand_over(&self, stream: StreamId, to: ChannelId) -> Result<Moved, Refusal> {
        let (reply, pending) = oneshot::channel();
        let order = Order {
            stream,
            to,
            known_at: self.known_at,
            reply,
            trace: MoveTrace::default(),
        };
        self.send(Request::Move(order)).await;
        // If the channel has stopped, its next owner knows where the stream is.
        pending.await.unwrap_or(Err(Refusal::Unknown))
    }

    /// Has the channel speculate from the cut on. Without a cut, asks whether it would.
    pub async fn offer(
        &self,
        stream: StreamId,
        offer: StreamletId,
        cut: Option<Box<Cut>>,
    ) -> Result<(), Refusal> {
        let (reply, pending) = oneshot::channel();
        let offered = Offered {
            stream,
            known_at: self.known_at,
            offer,
            cut,
            reply,
        };
        self.send(Request::Offer(offered)).await;
        pending.await.unwrap_or(Err(Refusal::Stopped))
    }

    async fn send(&self, request: Request) {
        self.place_in(Kind::Others).await.take(request);
    }

    async fn place_in(&self, kind: Kind) -> QueuePermit<'_> {
        let queue = match (&self.way, kind) {
            (Way::Here(requests), _) => requests.reserve().await.map(Queue::Here),
            (Way::There { appends, .. }, Kind::Appends) => appends.reserve().await.map(Queue::There),
            (Way::There { others, .. }, Kind::Others) => others.reserve().await.map(Queue::There),
        };
        QueuePermit {
            handle: self,
            queue: queue.ok(),
        }
    }
}

impl Way {
    /// The request is handed over: `here` is the name of what follows on this node.
    fn span(&self, trace: Option<Trace>, here: &'static str) -> Option<Box<Span>> {
        let trace = trace?;
        Some(match self {
            Self::Here(_) => trace.part(here),
            Self::There { .. } => trace.part_elsewhere("forward"),
        })
    }
}

/// What a request is: each kind has its own queue to another node.
enum Kind {
    Appends,
    Others,
}

/// A place in the queue of a channel, behind everything that was sent before it was taken.
pub struct QueuePermit<'a> {
    handle: &'a ChannelHandle,
    /// `None` if the channel has stopped.
    queue: Option<Queue<'a>>,
}

enum Queue<'a> {
    Here(mpsc::Permit<'a, Request>),
    There(mpsc::Permit<'a, Outgoing>),
}

impl QueuePermit<'_> {
    /// Hands the batch over, as a part of a trace if there is one.
    pub fn append(
        self,
        stream: StreamId,
        batch: AppendBatch,
        source: Source,
        permit: Permit,
        trace: Option<Trace>,
    ) -> Pending<AppendAck> {
        let (reply, pending) = oneshot::channel();
        let known_at = self.handle.known_at;
        let span = self.handle.way.span(trace, "queue");
        self.take(Request::Append(Append {
            stream,
            known_at,
            batch,
            source,
            permit,
            reply,
            span,
        }));
        pending
    }

    fn take(self, request: Request) {
        let channel = self.handle.id;
        match self.queue {
            Some(Queue::Here(place)) => place.send(request),
            Some(Queue::There(place)) => place.send(Outgoing { channel, request }),
            None => request.refuse(Refusal::Stopped),
        }
    }
}

/// A request for a channel of the node at the other end of a link.
pub struct Outgoing {
    pub channel: ChannelId,
    pub request: Request,
}
