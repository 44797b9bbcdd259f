//! Lets h2 read in rounds of a fixed size, so that its unread frames can be compacted in between.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// Bytes that are read in one round. With one byte in each frame, h2 holds about 6 MiB for them until the round ends.
pub(super) const ROUND_BYTES: usize = 256 * 1024;

/// What was read from a connection. Only the connection's task uses it.
pub(super) struct Meter(Arc<Mutex<Reads>>);

struct Reads {
    /// Of the current round.
    bytes_left: usize,
    last: Instant,
    /// Of all rounds. It wraps around.
    total: usize,
}

/// At the end of a round its reads are pending **without a wake-up**: whoever polls it must then call
/// [`Meter::next_round`] and poll again.
pub(super) struct Metered<T> {
    io: T,
    reads: Arc<Mutex<Reads>>,
}

impl Meter {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Reads {
            bytes_left: ROUND_BYTES,
            last: Instant::now(),
            total: 0,
        })))
    }

    pub(super) fn wrap<T>(&self, io: T) -> Metered<T> {
        let reads = self.0.clone();
        Metered { io, reads }
    }

    pub(super) fn is_round_over(&self) -> bool {
        self.0.lock().bytes_left == 0
    }

    pub(super) fn total(&self) -> usize {
        self.0.lock().total
    }

    pub(super) fn next_round(&self) {
        let mut reads = self.0.lock();
        (reads.bytes_left, reads.last) = (ROUND_BYTES, Instant::now());
    }

    /// Between two rounds it is this node that does not read, so the client is not silent.
    pub(super) fn last_read(&self) -> Instant {
        let reads = self.0.lock();
        if reads.bytes_left == 0 {
            Instant::now()
        } else {
            reads.last
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Metered<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { io, reads } = self.get_mut();
        let mut reads = reads.lock();
        if reads.bytes_left == 0 {
            return Poll::Pending;
        }
        let before = buf.filled().len();
        ready!(Pin::new(&mut io.take(reads.bytes_left as u64)).poll_read(cx, buf))?;
        let read = buf.filled().len() - before;
        reads.bytes_left -= read;
        reads.total = reads.total.wrapping_add(read);
        reads.last = Instant::now();
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Metered<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
