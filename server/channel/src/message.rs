//! The requests to a channel, and its answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use millrace_api::batch::AppendBatch;
use millrace_api::durable::Declined;
use millrace_api::id::{ChannelId, StreamId, StreamletId};
use millrace_api::name::FencingToken;
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::proto;
use millrace_api::read::Seek;
use millrace_server_base::traces::Span;
use millrace_wal::Frame;
use tokio::sync::oneshot;

use super::admission::Permit;
use super::log::{ChunkLog, LogPosition};
use super::moving::Order;
use super::redirect::{Redirect, RedirectSignal};
use super::speculation::cut::Offered;
use super::writers::WriterInput;

/// A request to a channel. Every answer goes through the request's own `oneshot`. A requester that went away costs
/// nothing but the answer.
#[allow(clippy::large_enum_variant)] // Most requests are appends; a box would cost each an allocation.
pub enum Request {
    Append(Append),
    Read(Read),
    /// Asks for the durable tail.
    CheckTail {
        stream: StreamId,
        known_at: u64,
        /// See [`ChannelHandle::flush`](super::handle::ChannelHandle::flush).
        flush: bool,
        reply: oneshot::Sender<Result<StreamPosition, Refusal>>,
    },
    /// The metadata of a stream changed: look again. Answers when the change is in force. For a deletion this means
    /// that nothing of the stream is numbered or answered any more. An importing stream is also flushed and
    /// deactivated, which the answer does not wait for.
    Refresh {
        stream: StreamId,
        /// The channel has to act upon metadata that are at least as new as this log index.
        applied: u64,
        reply: oneshot::Sender<Result<(), Refusal>>,
    },
    /// Hands the stream over to another channel. Answers when it is known where the stream is.
    Move(Order),
    /// From the owner of another channel, whose stream is to move here.
    Offer(Offered),
}

impl ReadReply {
    /// One word for where the record sought is.
    pub fn place(&self) -> &'static str {
        match self {
            Self::Frames { .. } => "memory",
            Self::Chunks { .. } => "chunks",
            Self::Segments { .. } => "segments",
            Self::AtTail { .. } => "tail",
        }
    }

    pub fn view(&self) -> ReadView {
        match self {
            Self::Frames { view, .. }
            | Self::Chunks { view, .. }
            | Self::Segments { view, .. }
            | Self::AtTail { view } => *view,
        }
    }
}

impl Request {
    pub fn stream(&self) -> StreamId {
        match self {
            Self::Append(append) => append.stream,
            Self::Read(read) => read.stream,
            Self::CheckTail { stream, .. } | Self::Refresh { stream, .. } => *stream,
            Self::Move(order) => order.stream,
            Self::Offer(offered) => offered.stream,
        }
    }

    /// The log index of the metadata by which the requester found the stream.
    pub fn known_at(&self) -> u64 {
        match self {
            Self::Append(append) => append.known_at,
            Self::Read(read) => read.known_at,
            Self::CheckTail { known_at, .. } => *known_at,
            Self::Refresh { applied, .. } => *applied,
            Self::Move(order) => order.known_at,
            Self::Offer(offered) => offered.known_at,
        }
    }

    /// Whether a dormant stream is activated for it.
    pub fn activates(&self) -> bool {
        match self {
            Self::Append(_) | Self::Read(_) => true,
            Self::CheckTail { flush, .. } => !flush,
            Self::Refresh { .. } | Self::Move(_) | Self::Offer(_) => false,
        }
    }

    /// The part of its way that it is on, if it is traced.
    pub fn span(&self) -> Option<&Span> {
        match self {
            Self::Append(append) => append.span.as_deref(),
            Self::Read(read) => read.span.as_deref(),
            Self::CheckTail { .. } | Self::Refresh { .. } | Self::Move(_) | Self::Offer(_) => None,
        }
    }

    /// Answers that the request was not carried out. What the same session sent later is refused too.
    pub fn refuse(self, refusal: Refusal) {
        match self {
            Self::Append(append) => {
                append.source.end();
                if let Refusal::Moving { to } = refusal {
                    append.source.redirect(to);
                }
                drop(append.span);
                drop(append.reply.send(Err(refusal)));
            }
            Self::Read(read) => {
                drop(read.span);
                drop(read.reply.send(Err(refusal)));
            }
            Self::CheckTail { reply, .. } => drop(reply.send(Err(refusal))),
            Self::Refresh { reply, .. } => drop(reply.send(Err(refusal))),
            Self::Move(order) => drop(order.reply.send(Err(refusal))),
            Self::Offer(offered) => drop(offered.reply.send(Err(refusal))),
        }
    }
}

pub struct Append {
    pub stream: StreamId,
    /// The log index of the metadata by which the requester found the stream; 0 if they are this node's.
    pub known_at: u64,
    pub batch: AppendBatch,
    pub source: Source,
    /// Accounts for the batch's memory until its outcome is known.
    pub permit: Permit,
    pub reply: oneshot::Sender<Result<AppendAck, Refusal>>,
    /// The part of its way that it is on, if it is traced.
    pub span: Option<Box<Span>>,
}

/// Where an append comes from.
#[derive(Clone, Default)]
pub enum Source {
    /// A request of its own.
    #[default]
    Unary,
    /// An input of a session.
    Session(SessionGate),
    /// An input of a session that numbers its inputs: applied once, however often it is sent.
    Writer(SessionGate, WriterInput),
}

impl Source {
    fn gate(&self) -> Option<&SessionGate> {
        match self {
            Self::Unary => None,
            Self::Session(gate) | Self::Writer(gate, _) => Some(gate),
        }
    }

    /// Whether an earlier input of the session was refused.
    pub fn has_ended(&self) -> bool {
        self.gate().is_some_and(SessionGate::is_closed)
    }

    /// Has everything refused that the session sends from now on.
    pub fn end(&self) {
        if let Some(gate) = self.gate() {
            gate.close();
        }
    }

    /// Tells a session that numbers its inputs that this one was refused with [`Refusal::Moving`].
    pub fn redirect(&self, to: ChannelId) {
        if let Self::Writer(gate, input) = self {
            let number = input.number;
            gate.0.redirect.send(Redirect { to, number });
        }
    }

    pub fn writer(&self) -> Option<&WriterInput> {
        match self {
            Self::Writer(_, input) => Some(input),
            _ => None,
        }
    }
}

/// One append session as a channel sees it: after its first refused input, every later one is refused too.
#[derive(Clone, Default)]
pub struct SessionGate(Arc<Signals>);

#[derive(Default)]
struct Signals {
    is_closed: AtomicBool,
    redirect: RedirectSignal,
}

impl SessionGate {
    pub fn is_closed(&self) -> bool {
        self.0.is_closed.load(Ordering::Acquire)
    }

    pub fn close(&self) {
        self.0.is_closed.store(true, Ordering::Release);
    }

    /// Resolves once an input has been redirected. For one waiter at a time. Cancel safe.
    pub fn redirected(&self) -> impl Future<Output = Redirect> + '_ {
        self.0.redirect.received()
    }
}

pub struct Read {
    pub stream: StreamId,
    /// As for an [`Append`].
    pub known_at: u64,
    pub seek: Seek,
    /// No frame is added once this many records are reached, so the last frame may go beyond.
    pub records_max: usize,
    /// The same for metered bytes.
    pub metered_bytes_max: usize,
    /// At the tail, answer when there is more, and not at once.
    pub wait: bool,
    /// As in [`ReadBounds`](super::handle::ReadBounds).
    pub begun: Option<SeqNum>,
    pub reply: oneshot::Sender<Result<ReadReply, Refusal>>,
    /// As for an [`Append`].
    pub span: Option<Box<Span>>,
}

/// The state of the stream as of a read. The read takes effect with the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadView {
    pub tail: StreamPosition,
    /// Records below are gone for this reader.
    pub trim: SeqNum,
    /// Records below will be gone for everybody: see [`trims`](super::trims). Never below `trim`.
    pub trim_point: SeqNum,
    /// The sequence number of the `close` command.
    pub closed_at: Option<SeqNum>,
    pub unflushed: Unflushed,
    /// The stream's own tag, which changes when records are lost. 0 from another node below cluster version 7.
    pub tag: u64,
}

/// What the owner has made durable since the stream's last flush began. It only serves to estimate the stream's size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Unflushed {
    pub records: u64,
    pub metered_bytes: u64,
}

impl ReadView {
    /// The end of the stream's data: closing does not move it.
    pub fn end(&self) -> SeqNum {
        self.closed_at.unwrap_or(self.tail.seq_num)
    }

    /// Whether there is nothing to read yet, and more may come.
    pub fn may_wait_at(&self, seek: Seek) -> bool {
        self.closed_at.is_none() && self.is_at_tail(seek)
    }

    /// Whether there is nothing at or behind the place sought.
    pub fn is_at_tail(&self, seek: Seek) -> bool {
        let is_empty = self.trim >= self.tail.seq_num;
        is_empty
            || match seek {
                Seek::SeqNum(seq_num) => seq_num >= self.tail.seq_num,
                Seek::Timestamp(timestamp) => timestamp > self.tail.timestamp,
            }
    }
}

/// Where the record sought is.
#[derive(Debug, Clone)]
pub enum ReadReply {
    /// In memory: durable frames in order, without gap. The first one holds the record sought, perhaps behind others.
    Frames { frames: Arc<[Frame]>, view: ReadView },
    /// In the chunk at `start` or a later one. Everything below `end` can be read from chunks.
    Chunks {
        start: LogPosition,
        streamlet: StreamletId,
        end: SeqNum,
        log: Arc<ChunkLog>,
        view: ReadView,
    },
    /// In segments, or gone: everything below `end` that is left is in the segments that the metadata name at the log
    /// index `known_at`.
    Segments {
        end: SeqNum,
        known_at: u64,
        view: ReadView,
    },
    /// There is nothing at or behind the place sought.
    AtTail { view: ReadView },
}

/// Why a channel did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Nothing was applied. `applied` is the log index of the metadata by which the stream was looked up; 0 if they are
    /// the requester's own.
    #[error("this node does not serve the stream")]
    NotHere { applied: u64 },
    /// Nothing was applied. The other channel takes appends already, although the metadata do not show the stream there yet.
    #[error("the stream is moving to channel {to}; retry")]
    Moving { to: ChannelId },
    #[error("the stream is being deleted")]
    Deleting,
    #[error("stream not found")]
    NotFound,
    #[error("fencing token mismatch: the current token is {actual:?}")]
    FencingTokenMismatch { actual: FencingToken },
    #[error("sequence number mismatch: the next sequence number is {next}")]
    SeqNumMismatch { next: SeqNum },
    #[error("s2-encryption-key is not the key of this stream, which keeps the key of its first records")]
    WrongKey,
    #[error("{}", .0.reason)]
    Declined(Declined),
    #[error("{0}")]
    Invalid(String),
    #[error("an earlier input of the session was rejected")]
    SessionEnded,
    /// If the input was sent before, it may have been applied then.
    #[error("the session's writer is no longer known; unacknowledged inputs may have been applied")]
    WriterUnknown,
    /// Too much waits to be flushed. Nothing was applied.
    #[error("the channel's flush backlog is full; retry later")]
    Full,
    /// A disk has no room beyond its reserve. Nothing was applied.
    #[error("disk full: appends are rejected until streams are deleted or trimmed, or disk space is freed")]
    DiskFull,
    /// The channel stopped before the request was carried out; nothing was applied.
    #[error("the channel has stopped")]
    Stopped,
    /// The channel stopped after the batch had left it: for storage, or for another channel in a move.
    #[error(
        "the channel stopped while the append was being written to storage; it may or may not be applied"
    )]
    Unknown,
    /// The node has no right to answer at the moment; nothing was applied.
    #[error("the node that serves the stream holds no valid lease; retry")]
    NoLease,
    /// The node that serves the stream could not be asked; nothing was applied.
    #[error("the node that serves the stream is unreachable; retry")]
    Unreachable,
    /// The metadata group could not be asked; nothing was applied.
    #[error("metadata is unavailable: {0}")]
    Metadata(String),
}

impl Refusal {
    /// Whether the attempt that it answers may have been applied. It says nothing about other attempts with the same input.
    pub fn may_have_happened(&self) -> bool {
        match self {
            Self::Unknown => true,
            Self::NotHere { .. }
            | Self::Moving { .. }
            | Self::Deleting
            | Self::NotFound
            | Self::FencingTokenMismatch { .. }
            | Self::SeqNumMismatch { .. }
            | Self::WrongKey
            | Self::Declined(_)
            | Self::Invalid(_)
            | Self::SessionEnded
            | Self::WriterUnknown
            | Self::Full
            | Self::DiskFull
            | Self::Stopped
            | Self::NoLease
            | Self::Unreachable
            | Self::Metadata(_) => false,
        }
    }

    /// Whether it tells of the stream's state.
    pub fn is_condition(&self) -> bool {
        matches!(
            self,
            Self::FencingTokenMismatch { .. }
                | Self::SeqNumMismatch { .. }
                | Self::WrongKey
                | Self::Declined(_)
        )
    }

    /// Whether nothing was applied, and whoever serves the stream, now or soon, may carry the request out.
    pub fn is_elsewhere(&self) -> bool {
        matches!(
            self,
            Self::NotHere { .. } | Self::Moving { .. } | Self::Stopped | Self::Unreachable | Self::NoLease
        )
    }
}

/// The batch is durable. `end` is exclusive and has the last record's timestamp. `tail` may be further on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendAck {
    pub start: StreamPosition,
    pub end: StreamPosition,
    pub tail: StreamPosition,
}

impl From<&AppendAck> for proto::AppendAck {
    fn from(ack: &AppendAck) -> Self {
        Self {
            start: Some(ack.start.into()),
            end: Some(ack.end.into()),
            tail: Some(ack.tail.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::proto;

    use super::*;

    #[test]
    fn refusing_an_input_ends_its_session() {
        let (reply, mut answer) = oneshot::channel();
        let gate = SessionGate::default();
        let records = vec![proto::AppendRecord::default()];
        let input = proto::AppendInput {
            records,
            ..Default::default()
        };
        let append = Append {
            stream: StreamId(1),
            known_at: 0,
            batch: AppendBatch::from_proto(input).unwrap(),
            source: Source::Session(gate.clone()),
            permit: Permit::alone(),
            reply,
            span: None,
        };
        Request::Append(append).refuse(Refusal::Metadata("no leader".into()));
        assert!(
            gate.is_closed(),
            "what the session sent later must not be applied"
        );
        assert_eq!(
            answer.try_recv().unwrap(),
            Err(Refusal::Metadata("no leader".into()))
        );
    }
}
