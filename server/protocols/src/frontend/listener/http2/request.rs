//! Request bodies whose unread frames the connection can take out of h2.
//!
//! The flow-control window reopens only when the handler reads the bytes. So the windows bound what is buffered here, and
//! a handler that waits makes its client wait.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use http::{Request, header};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;

/// Shorter frames are copied together. Longer ones are kept as they are.
const COPIED_BELOW: usize = 1024;
/// Copied frames are joined into pieces of about this size.
const PIECE_BYTES: usize = 16 * 1024;

/// The request bodies of one connection.
#[derive(Default)]
pub(super) struct Bodies(Vec<Weak<Mutex<Inbox>>>);

impl Bodies {
    pub(super) fn open(&mut self, request: Request<RecvStream>) -> Request<Body> {
        if request.body().is_end_stream() {
            return request.map(|_| Body::empty());
        }
        // h2 resets a stream whose data do not match this header.
        let length = request.headers().get(header::CONTENT_LENGTH);
        let remaining = length.and_then(|length| length.to_str().ok()?.parse().ok());
        if self.0.len() == self.0.capacity() {
            self.0.retain(|inbox| inbox.strong_count() > 0);
        }
        request.map(|stream| {
            let inbox = Arc::new(Mutex::new(Inbox {
                stream,
                pieces: VecDeque::new(),
                open_piece: BytesMut::new(),
                reader: Waker::noop().clone(),
            }));
            self.0.push(Arc::downgrade(&inbox));
            Body::new(RequestBody { inbox, remaining })
        })
    }

    /// Takes all unread DATA frames out of h2.
    pub(super) fn compact(&mut self) {
        for inbox in self.0.iter().filter_map(Weak::upgrade) {
            inbox.lock().compact();
        }
    }
}

/// The unread bytes of a request, oldest first: `pieces`, `open_piece`, then what h2 still has.
struct Inbox {
    stream: RecvStream,
    pieces: VecDeque<Bytes>,
    open_piece: BytesMut,
    /// h2 remembers the waker of the last poll only, so a compaction polls with that of the handler.
    reader: Waker,
}

impl Inbox {
    /// An error or the end stays in h2, which reports it again to the handler.
    fn compact(&mut self) {
        let reader = self.reader.clone();
        let mut cx = Context::from_waker(&reader);
        while let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(&mut cx) {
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

    fn close_piece(&mut self) {
        if !self.open_piece.is_empty() {
            let piece = std::mem::take(&mut self.open_piece);
            self.pieces.push_back(piece.freeze());
        }
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        self.reader.clone_from(cx.waker());
        if self.pieces.is_empty() {
            self.close_piece();
        }
        let data = match self.pieces.pop_front() {
            Some(piece) => Some(piece),
            None => ready!(self.stream.poll_data(cx)?),
        };
        let Some(data) = data else {
            let trailers = ready!(self.stream.poll_trailers(cx))?;
            return Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))));
        };
        self.reopen_window(data.len());
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn reopen_window(&mut self, bytes: usize) {
        // It fails only if h2 has released the bytes itself, because the stream is closed.
        let _ = self.stream.flow_control().release_capacity(bytes);
    }

    fn buffered_bytes(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum::<usize>() + self.open_piece.len()
    }
}

impl Drop for Inbox {
    /// What a handler leaves unread must not count against the window of the connection.
    fn drop(&mut self) {
        let unread = self.buffered_bytes();
        if unread > 0 {
            self.reopen_window(unread);
        }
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
