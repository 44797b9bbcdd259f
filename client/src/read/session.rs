//! A read session: batches up to a limit, over breaks of the connection.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream as FuturesStream, StreamExt};
use millrace_api::grpc::{HISTORY_TAG_KEY, ReadRequest as ReadMessage, ReadResponse};
use millrace_api::limits::HEARTBEAT_MAX;
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::read::{ReadRequest, ReadStart};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Streaming;
use tonic::metadata::AsciiMetadataValue;

use super::{ReadBatch, ReadOptions};
use crate::call::owner;
use crate::credentials::Token;
use crate::endpoints::Node;
use crate::error::Error;
use crate::pace::Pace;
use crate::rpc;
use crate::stream::Stream;
use crate::transport::{ConnectionPermit, PoolKind};

/// Time without any message after which a session counts as broken. The server sends a heartbeat three times in it.
const SILENCE_MAX: Duration = Duration::from_secs(3 * HEARTBEAT_MAX.as_secs());

/// An asynchronous stream of [`ReadBatch`]es that can follow new records. Created by [`Stream::read_session`].
///
/// # Reconnection
///
/// If the connection or the node fails, the session reconnects to any endpoint and resumes after the last record it
/// returned, without losing or repeating any. A start relative to the tail is resolved only once. Sequence numbers have
/// gaps only where records were trimmed, expired or [skipped](ReadOptions::skip_commands).
///
/// It never joins two histories. If the stream was deleted and created again meanwhile, it fails with the code
/// `stream_not_found`. If a restore has lost records before its position, it fails with the code `invalid`. Either is
/// [`Error::PastTail`] instead while the stream is shorter than that position.
///
/// # Catching up
///
/// [`ReadBatch::is_caught_up`] marks a batch that reaches the tail. If the session reaches the tail without a record to
/// return, it yields one empty batch with that mark. See also [`caught_up`](Self::caught_up),
/// [`catch_up`](Self::catch_up) and [`when_caught_up`](Self::when_caught_up).
///
/// # Termination
///
/// The session ends as its [`ReadOptions`] specify, or at the tail of a [closed](Stream::close) stream, even if the
/// `close` command was trimmed. It yields an error and then ends if the error is not retryable, or after retrying
/// without progress for [`RetryPolicy::patience`](crate::RetryPolicy::patience).
///
/// # Backpressure
///
/// The session buffers at most one [flow-control window](crate::Windows) and one batch. If you stop polling it, the
/// server stops sending. Calling `next` is cancel safe.
///
/// # Example
///
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
/// # #[tokio::main] async fn main() { with_node(|client, basin| async move {
/// # use millrace_client::*;
/// use futures::StreamExt;
/// # let stream = basin.stream("s")?;
///
/// stream.append(Batch::new(["a", "b"])?).await?;
/// let mut session = stream.read_session(ReadOptions::from_seq_num(0));
/// let mut records = Vec::new();
/// while !session.caught_up() {
///     let Some(batch) = session.next().await else { break };
///     records.extend(batch?);
/// }
/// assert_eq!(records.len(), 2);
/// # drop((client, basin)); Ok(()) }).await }
/// ```
pub struct ReadSession {
    batches: BoxStream<'static, Result<ReadBatch, Error>>,
    place: Arc<Mutex<Reached>>,
    arrivals: watch::Receiver<StreamPosition>,
}

/// The position of a session.
#[derive(Debug, Default, Clone, Copy)]
struct Reached {
    /// The next record to give; `None` while it is not known.
    next: Option<SeqNum>,
    tail: Option<StreamPosition>,
    caught_up: bool,
}

impl ReadSession {
    pub(crate) fn new(stream: Stream, options: ReadOptions) -> Self {
        let place = Arc::new(Mutex::new(Reached::default()));
        let (arrived, arrivals) = watch::channel(StreamPosition::default());
        let reader = Reader {
            options,
            arrived,
            pace: Pace::new(stream.shared()),
            rest: Rest::new(options.request()),
            call: None,
            history_tag: None,
            avoid: None,
            place: place.clone(),
            stream,
        };
        let batches = stream::try_unfold(reader, |mut reader| async move {
            let batch = reader.next().await?;
            Ok(batch.map(|batch| (batch, reader)))
        });
        Self {
            batches: batches.fuse().boxed(),
            place,
            arrivals,
        }
    }

    /// Returns whether the session has yielded all records up to the tail that the server last reported.
    pub fn caught_up(&self) -> bool {
        reached(&self.place).caught_up
    }

    /// Yields batches until the session is [caught up](Self::caught_up) or ends. You can keep using the session
    /// afterwards.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # #[tokio::main] async fn main() { with_node(|client, basin| async move {
    /// # use millrace_client::*;
    /// use futures::TryStreamExt;
    /// # let stream = basin.stream("s")?;
    ///
    /// stream.append(Batch::new(["a", "b"])?).await?;
    /// let mut session = stream.read_session(ReadOptions::from_seq_num(0));
    /// let history: Vec<ReadBatch> = session.catch_up().try_collect().await?;
    /// assert_eq!(history.into_iter().flatten().count(), 2);
    /// # drop((client, basin)); Ok(()) }).await }
    /// ```
    pub fn catch_up(&mut self) -> impl FuturesStream<Item = Result<ReadBatch, Error>> + Send + Unpin {
        stream::poll_fn(|cx| {
            if self.caught_up() {
                Poll::Ready(None)
            } else {
                self.poll_next_unpin(cx)
            }
        })
    }

    /// Returns a future that resolves to the tail as soon as the session is [caught up](Self::caught_up).
    ///
    /// The future does not read, so keep polling the session, for example in another task.
    ///
    /// # Errors
    /// [`Error::Closed`] if the session ends, fails or is dropped first.
    pub fn when_caught_up(&self) -> impl Future<Output = Result<StreamPosition, Error>> + Send + use<> {
        let (mut arrivals, is_caught_up) = (self.arrivals.clone(), self.caught_up());
        arrivals.mark_unchanged();
        async move {
            if !is_caught_up {
                arrivals.changed().await.map_err(|_| Error::Closed)?;
            }
            Ok(*arrivals.borrow())
        }
    }

    /// Returns the tail that the server last reported.
    pub fn tail(&self) -> Option<StreamPosition> {
        reached(&self.place).tail
    }

    /// Returns the sequence number at which the session continues. `None` until the start is known, which for a
    /// timestamp can take until the first record.
    pub fn next_seq_num(&self) -> Option<SeqNum> {
        reached(&self.place).next
    }
}

impl FuturesStream for ReadSession {
    type Item = Result<ReadBatch, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.batches.poll_next_unpin(cx)
    }
}

impl fmt::Debug for ReadSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reached = *reached(&self.place);
        f.debug_struct("ReadSession")
            .field("reached", &reached)
            .finish_non_exhaustive()
    }
}

fn reached(place: &Mutex<Reached>) -> MutexGuard<'_, Reached> {
    place.lock()
}

/// The part of a read that is still to come. Decides, and does nothing itself.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Rest {
    request: ReadRequest,
    /// Behind the last record that was given.
    next: Option<SeqNum>,
    /// Some record was given.
    begun: bool,
}

impl Rest {
    fn new(request: ReadRequest) -> Self {
        let next = match request.start {
            ReadStart::SeqNum(seq_num) => Some(seq_num),
            ReadStart::Timestamp(_) | ReadStart::TailOffset(_) => None,
        };
        Self {
            request,
            next,
            begun: false,
        }
    }

    /// How far before the tail the read starts, if the tail has to be asked for.
    fn tail_offset(&self) -> Option<u64> {
        match self.request.start {
            ReadStart::TailOffset(offset) => Some(offset),
            ReadStart::SeqNum(_) | ReadStart::Timestamp(_) => None,
        }
    }

    fn start_at(&mut self, seq_num: SeqNum) {
        self.request.start = ReadStart::SeqNum(seq_num);
        self.next = Some(seq_num);
    }

    /// The batch is given out.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if it repeats a record.
    fn given(&mut self, batch: &ReadBatch) -> Result<(), Error> {
        let (Some(first), Some(end)) = (batch.records().first(), batch.end_seq_num()) else {
            // A clamped start is fixed here. After a break it would be clamped to a later tail, past unread records.
            if let Some(tail) = batch.tail()
                && self.request.clamp
                && self.next.is_none_or(|next| next > tail.seq_num)
            {
                self.start_at(tail.seq_num);
            }
            return Ok(());
        };
        let is_late = match self.request.start {
            // A start beyond the tail is moved to the tail if the request says so.
            ReadStart::SeqNum(_) if !self.begun && self.request.clamp => false,
            _ => self.next.is_some_and(|next| first.seq_num < next),
        };
        if is_late {
            return Err(Error::corrupt(format!(
                "record {} was delivered twice",
                first.seq_num
            )));
        }
        self.begun = true;
        self.start_at(end);
        self.request.clamp = false;
        let limits = &mut self.request.limits;
        limits.count = limits.count.map(|count| count.saturating_sub(batch.len()));
        limits.bytes = limits
            .bytes
            .map(|bytes| bytes.saturating_sub(batch.metered_bytes()));
        Ok(())
    }

    /// Whether a limit leaves nothing to ask for.
    fn is_done(&self) -> bool {
        let limits = &self.request.limits;
        self.begun && (limits.count == Some(0) || limits.bytes == Some(0))
    }

    /// Whether the read is over, and not wrong, if it starts again at this tail.
    fn ends_at(&self, tail: StreamPosition) -> bool {
        self.begun && self.next == Some(tail.seq_num)
    }
}

struct Reader {
    stream: Stream,
    options: ReadOptions,
    /// Gets the tail whenever a batch reaches it.
    arrived: watch::Sender<StreamPosition>,
    rest: Rest,
    call: Option<Call>,
    /// From the latest call. Older servers send none.
    history_tag: Option<AsciiMetadataValue>,
    pace: Pace,
    avoid: Option<Arc<Node>>,
    place: Arc<Mutex<Reached>>,
}

struct Call {
    replies: Streaming<ReadResponse>,
    node: Arc<Node>,
    token: Token,
    _place: ConnectionPermit,
}

impl Reader {
    /// The next batch that says something new; `None` at the end.
    async fn next(&mut self) -> Result<Option<ReadBatch>, Error> {
        // The caller's pause is no time without progress. The server cuts a session that pauses for long.
        self.pace.progressed();
        loop {
            let error = match self.receive().await {
                Ok(None) => return Ok(None),
                Ok(Some(batch)) => {
                    self.pace.progressed();
                    self.rest.given(&batch)?;
                    let batch = self.options.filter(batch);
                    if self.note(&batch) {
                        return Ok(Some(batch));
                    }
                    continue;
                }
                Err(error) => error,
            };
            match error {
                Error::PastTail { tail } if self.rest.ends_at(tail) => return Ok(None),
                error if error.retryable() => {
                    let pause = self.pace.pause(&error)?;
                    tracing::debug!(%error, ?pause, stream = self.stream.name(), "reconnecting read session");
                    sleep(pause).await;
                }
                error => return Err(error),
            }
        }
    }

    /// Keeps what the batch says of the place. True if the caller should see it.
    fn note(&mut self, batch: &ReadBatch) -> bool {
        let mut reached = reached(&self.place);
        let was_caught_up = reached.caught_up;
        reached.next = self.rest.next;
        if let Some(tail) = batch.tail() {
            reached.tail = Some(tail);
            if batch.is_caught_up() {
                self.arrived.send_replace(tail);
            }
        }
        if batch.end_seq_num().is_some() || batch.tail().is_some() {
            reached.caught_up = batch.is_caught_up();
        }
        !batch.is_empty() || batch.closed_at().is_some() || (reached.caught_up && !was_caught_up)
    }

    /// One message of the call, which is opened first if there is none. After an error there is none.
    async fn receive(&mut self) -> Result<Option<ReadBatch>, Error> {
        let mut call = match self.call.take() {
            Some(call) => call,
            None if self.rest.is_done() => return Ok(None),
            None => {
                self.resolve_start().await?;
                self.open().await?
            }
        };
        // Put back before waiting, so that whoever gives up waiting does not lose it.
        let received = {
            let replies = &mut self.call.insert(call).replies;
            timeout(SILENCE_MAX, replies.message()).await
        };
        let error = match received {
            Ok(Ok(Some(response))) => return ReadBatch::decode(response.into_batch_bytes()).map(Some),
            Ok(Ok(None)) => return Ok(None),
            Ok(Err(status)) => Error::from(status),
            Err(_) => Error::Timeout(SILENCE_MAX),
        };
        call = match self.call.take() {
            Some(call) => call,
            None => return Err(error),
        };
        self.blame(&call.node, &error);
        Err(call.token.failed(error))
    }

    /// A start that depends on the tail is fixed once, so that a break before the first record does not move it.
    async fn resolve_start(&mut self) -> Result<(), Error> {
        if let Some(offset) = self.rest.tail_offset() {
            let tail = self.stream.check_tail().await?;
            self.rest.start_at(tail.seq_num.saturating_sub(offset));
        }
        reached(&self.place).next = self.rest.next;
        Ok(())
    }

    /// Opens a call: at the stream's owner as far as it is known, and if the answer names one, there.
    async fn open(&mut self) -> Result<Call, Error> {
        let shared = self.stream.shared().clone();
        let route = self.stream.route().clone();
        let node = shared
            .endpoints
            .pick(Some(&route), self.avoid.as_ref(), Instant::now());
        let mut call = self.try_open(node).await?;
        if let Some(owner) = shared.endpoints.better(&route, &call.node, Instant::now()) {
            // This call stays as good as it is if the owner cannot be reached from here.
            if let Ok(direct) = self.try_open(owner).await {
                call = direct;
            }
        }
        self.avoid = None;
        Ok(call)
    }

    async fn try_open(&mut self, node: Arc<Node>) -> Result<Call, Error> {
        let shared = self.stream.shared();
        let route = self.stream.route();
        let token = shared.token().await?;
        let message = ReadMessage::new(&route.basin, &route.stream, &self.rest.request);
        let place = shared.endpoints.place(&node, PoolKind::Read);
        let limit = shared.request_timeout;
        let mut stub = rpc::stream(place.channel.clone(), shared.compression);
        let mut request = self.stream.with_metadata(token.request(message));
        if let Some(tag) = self.history_tag.clone().filter(|_| self.options.checks_history) {
            request.metadata_mut().insert(HISTORY_TAG_KEY, tag);
        }
        let opening = stub.read_session(request);
        let error = match timeout(limit, opening).await {
            Ok(Ok(response)) => {
                if let Some(tag) = response.metadata().get(HISTORY_TAG_KEY) {
                    self.history_tag = Some(tag.clone());
                }
                let owner = owner(response.metadata());
                shared.endpoints.succeeded(&node, Some(route), owner);
                return Ok(Call {
                    replies: response.into_inner(),
                    node,
                    token,
                    _place: place,
                });
            }
            Ok(Err(status)) => Error::from(status),
            Err(_) => Error::Timeout(limit),
        };
        self.blame(&node, &error);
        Err(token.failed(error))
    }

    fn blame(&mut self, node: &Arc<Node>, error: &Error) {
        let route = self.stream.route();
        let endpoints = &self.stream.shared().endpoints;
        endpoints.failed(node, Some(route), error, Instant::now());
        self.avoid = error.blames_node().then(|| node.clone());
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use millrace_api::proto;
    use millrace_api::record::SequencedRecord;
    use prost::Message;

    use super::*;

    fn batch(seq_nums: std::ops::Range<u64>) -> ReadBatch {
        let records = seq_nums.map(|seq_num| SequencedRecord {
            seq_num,
            body: Bytes::from_static(b"12345"),
            ..Default::default()
        });
        let batch = proto::ReadBatch {
            records: records.collect(),
            tail: None,
        };
        ReadBatch::decode(batch.encode_to_vec().into()).unwrap()
    }

    #[test]
    fn the_rest_of_a_read_starts_behind_its_last_record_with_what_is_left_of_its_limits() {
        let options = ReadOptions::from_timestamp(9).count(10).bytes(1000);
        let mut rest = Rest::new(options.request());
        assert_eq!(rest.next, None);
        rest.given(&batch(5..8)).unwrap();
        let left = ReadOptions::from_seq_num(8).count(7).bytes(1000 - 3 * 13);
        assert_eq!(rest.request, left.request());
        assert!(!rest.is_done());
        rest.given(&batch(8..15)).unwrap();
        assert!(rest.is_done());
    }

    #[test]
    fn a_record_that_comes_again_is_refused() {
        let mut rest = Rest::new(ReadOptions::from_seq_num(5).request());
        assert!(rest.clone().given(&batch(4..5)).is_err(), "before the start");
        rest.given(&batch(5..7)).unwrap();
        assert!(rest.clone().given(&batch(6..8)).is_err());
        rest.given(&batch(9..10)).unwrap();
    }

    #[test]
    fn a_start_beyond_the_tail_may_be_moved_back_once() {
        let mut rest = Rest::new(ReadOptions::from_seq_num(50).clamp().request());
        rest.given(&batch(5..7)).unwrap();
        assert!(rest.given(&batch(6..7)).is_err());
    }

    #[test]
    fn a_clamped_start_stays_at_the_first_tail_across_breaks() {
        let heartbeat = proto::ReadBatch {
            records: Vec::new(),
            tail: Some(StreamPosition::new(5, 0).into()),
        };
        let heartbeat = ReadBatch::decode(heartbeat.encode_to_vec().into()).unwrap();
        for options in [ReadOptions::from_seq_num(50), ReadOptions::from_timestamp(50)] {
            let mut rest = Rest::new(options.clamp().request());
            rest.given(&heartbeat).unwrap();
            assert_eq!(rest.request.start, ReadStart::SeqNum(5));
        }
    }

    #[test]
    fn a_limited_read_that_starts_again_at_the_tail_is_over() {
        let tail = |seq_num| StreamPosition::new(seq_num, 0);
        let mut rest = Rest::new(ReadOptions::from_seq_num(5).count(10).request());
        assert!(!rest.ends_at(tail(5)), "an error when the caller asked for it");
        rest.given(&batch(5..7)).unwrap();
        assert!(rest.ends_at(tail(7)) && !rest.ends_at(tail(6)));
    }
}
