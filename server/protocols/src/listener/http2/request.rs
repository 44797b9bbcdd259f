//! Request bodies whose unread frames the connection can take out of h2.
//!
//! The flow-control window reopens only when the handler has read the bytes and asks for more. So the windows bound what
//! one connection buffers, and a handler that waits makes its client wait.
//!
//! A window cannot be taken back, so the bound over all connections works differently. Unread bytes count for the client
//! that the handler [names](Inflow::charge_to). A connection with bytes beyond that client's share, or not yet charged, stops
//! reading its socket until they are consumed or covered.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use http::{Request, header};
use http_body::{Frame, SizeHint};
use millrace_server_base::memory::Lease;
use parking_lot::Mutex;

use super::CONNECTION_WINDOW;
use crate::intake::{Backlog, Inflow};

/// Shorter frames are copied together. Longer ones are kept as they are.
const COPIED_BELOW: usize = 1024;
/// Copied frames are joined into pieces of about this size.
const PIECE_BYTES: usize = 16 * 1024;
/// Unread bytes of a connection that need not be covered by a budget.
pub(super) const UNCOVERED_BYTES_MAX: usize = 64 * 1024;

/// The request bodies of one connection.
#[derive(Default)]
pub(super) struct Bodies {
    inboxes: Vec<Weak<Mutex<Inbox>>>,
    backlog: Arc<Backlog>,
}

impl Bodies {
    pub(super) fn open(&mut self, mut request: Request<RecvStream>) -> Request<Body> {
        if request.body().is_end_stream() {
            return request.map(|_| Body::empty());
        }
        // h2 resets a stream whose data do not match this header.
        let length = request.headers().get(header::CONTENT_LENGTH);
        let remaining = length.and_then(|length| length.to_str().ok()?.parse().ok());
        if self.inboxes.len() == self.inboxes.capacity() {
            self.inboxes.retain(|inbox| inbox.strong_count() > 0);
        }
        let inflow = Inflow::new(self.backlog.clone(), CONNECTION_WINDOW as usize);
        request.extensions_mut().insert(inflow.clone());
        request.map(|stream| {
            let inbox = Arc::new(Mutex::new(Inbox {
                stream,
                pieces: VecDeque::new(),
                open_piece: BytesMut::new(),
                reader: Waker::noop().clone(),
                unread: 0,
                lent: 0,
                inflow,
                lease: None,
            }));
            self.inboxes.push(Arc::downgrade(&inbox));
            Body::new(RequestBody { inbox, remaining })
        })
    }

    /// Whether a request was short of memory since the last call.
    pub(super) fn take_shortage(&self) -> bool {
        self.backlog.is_short.load(Relaxed) && self.backlog.is_short.swap(false, Relaxed)
    }

    /// As of the last compaction.
    pub(super) fn unread(&self) -> usize {
        self.backlog.bytes.load(Relaxed)
    }

    pub(super) fn count(&self) -> usize {
        self.inboxes
            .iter()
            .filter(|inbox| inbox.strong_count() > 0)
            .count()
    }

    /// Tells the handlers how many bytes the connection has read so far.
    pub(super) fn set_received(&self, bytes: usize) {
        self.backlog.received.store(bytes, Relaxed);
    }

    /// Takes all unread DATA frames out of h2, and returns whether the connection may read more. If not, `cx` is woken
    /// when that may have changed.
    pub(super) fn compact(&mut self, cx: &mut Context<'_>) -> bool {
        let mut may_read = self.uncovered(cx) <= UNCOVERED_BYTES_MAX;
        if !may_read {
            self.backlog.waker.register(cx.waker());
            // A handler may have gone on before that.
            may_read = self.uncovered(cx) <= UNCOVERED_BYTES_MAX;
        }
        self.backlog.is_paused.store(!may_read, Relaxed);
        may_read
    }

    fn uncovered(&self, cx: &mut Context<'_>) -> usize {
        let mut uncovered = 0;
        for inbox in self.inboxes.iter().filter_map(Weak::upgrade) {
            let mut inbox = inbox.lock();
            inbox.compact();
            uncovered += inbox.cover(cx);
        }
        uncovered
    }
}

/// The unread bytes of a request, oldest first: `pieces`, `open_piece`, then what h2 still has.
struct Inbox {
    stream: RecvStream,
    pieces: VecDeque<Bytes>,
    open_piece: BytesMut,
    /// h2 remembers the waker of the last poll only, so a compaction polls with that of the handler.
    reader: Waker,
    /// Bytes that were taken out of h2, and whose part of the window is not reopened yet.
    unread: usize,
    /// Those of them that the handler got last.
    lent: usize,
    inflow: Inflow,
    /// Covers `unread` as of the last compaction, or waits to.
    lease: Option<Lease>,
}

impl Inbox {
    /// An error or the end stays in h2, which reports it again to the handler.
    fn compact(&mut self) {
        let reader = self.reader.clone();
        let mut cx = Context::from_waker(&reader);
        while let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(&mut cx) {
            self.count(data.len());
            if data.len() >= COPIED_BELOW {
                self.close_piece();
                self.pieces.push_back(data);
                continue;
            }
            if self.open_piece.len() + data.len() > PIECE_BYTES {
                self.close_piece();
            }
            self.open_piece.extend_from_slice(&data);
        }
    }

    fn count(&mut self, bytes: usize) {
        self.unread += bytes;
        self.inflow.backlog().bytes.fetch_add(bytes, Relaxed);
    }

    /// Asks for memory for the unread bytes. Returns how many have none.
    fn cover(&mut self, cx: &mut Context<'_>) -> usize {
        let Some(account) = self.inflow.account().filter(|_| self.unread > 0) else {
            return self.unread;
        };
        let lease = self.lease.get_or_insert_with(|| account.lease());
        match lease.poll_grow(cx, self.unread) {
            Poll::Ready(()) => 0,
            Poll::Pending => self.unread.saturating_sub(lease.bytes()),
        }
    }

    fn close_piece(&mut self) {
        if !self.open_piece.is_empty() {
            let piece = std::mem::take(&mut self.open_piece);
            self.pieces.push_back(piece.freeze());
        }
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        self.reader.clone_from(cx.waker());
        let lent = std::mem::take(&mut self.lent);
        self.release(lent);
        if self.pieces.is_empty() {
            self.close_piece();
        }
        let data = match self.pieces.pop_front() {
            Some(piece) => Some(piece),
            None => ready!(self.stream.poll_data(cx)?).inspect(|data| self.count(data.len())),
        };
        let Some(data) = data else {
            let trailers = ready!(self.stream.poll_trailers(cx))?;
            return Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))));
        };
        let data = self.join_ready(data, cx);
        self.lent = data.len();
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    /// Adds the small frames that have arrived with a small one, so that their messages are handled as a group.
    fn join_ready(&mut self, first: Bytes, cx: &mut Context<'_>) -> Bytes {
        if first.len() >= COPIED_BELOW || !self.pieces.is_empty() || !self.open_piece.is_empty() {
            return first;
        }
        let mut joined = Vec::new();
        while joined.len() < PIECE_BYTES
            && let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(cx)
        {
            self.count(data.len());
            if data.len() >= COPIED_BELOW {
                self.pieces.push_back(data);
                break;
            }
            if joined.is_empty() {
                joined.extend_from_slice(&first);
            }
            joined.extend_from_slice(&data);
        }
        if joined.is_empty() { first } else { joined.into() }
    }

    /// Reopens the window for bytes that are gone, and gives back their memory.
    fn release(&mut self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        // It fails only if h2 has released the bytes itself, because the stream is closed.
        let _ = self.stream.flow_control().release_capacity(bytes);
        self.unread -= bytes;
        if let Some(lease) = &mut self.lease
            && self.unread <= lease.bytes()
        {
            lease.shrink(self.unread);
        }
        let backlog = self.inflow.backlog();
        backlog.bytes.fetch_sub(bytes, Relaxed);
        backlog.waker.wake();
    }
}

impl Drop for Inbox {
    /// What a handler leaves unread must not count against the window of the connection.
    fn drop(&mut self) {
        self.release(self.unread);
    }
}

struct RequestBody {
    inbox: Arc<Mutex<Inbox>>,
    /// Bytes still to come, if the request announced its length.
    remaining: Option<u64>,
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let frame = ready!(self.inbox.lock().poll_frame(cx)?);
        if let (Some(remaining), Some(data)) = (&mut self.remaining, frame.as_ref().and_then(Frame::data_ref))
        {
            *remaining = remaining.saturating_sub(data.len() as u64);
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        let inbox = self.inbox.lock();
        inbox.pieces.is_empty() && inbox.open_piece.is_empty() && inbox.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map(SizeHint::with_exact).unwrap_or_default()
    }
}
