//! Limits how many HTTP/1 connections receive a long request head at a time.
//!
//! hyper keeps a head in memory until it is complete, and no token or budget for requests applies before that. A connection
//! therefore needs a slot to read more than [`SHORT_BYTES`] of one. Without a slot it waits, until its idle timeout at most.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use millrace_server_base::memory::Account;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::peer::Peer;

/// The size of hyper's first buffer, which every connection has.
const SHORT_BYTES: usize = 8 * 1024;

pub(super) struct HeadLimited<T> {
    io: T,
    peer: Arc<Peer>,
    /// The share of the peer's address. `None` after the shutdown, from which on input is only discarded.
    slots: Option<Account>,
}

impl<T> HeadLimited<T> {
    pub(super) fn new(io: T, peer: Arc<Peer>, slots: Account) -> Self {
        Self {
            io,
            peer,
            slots: Some(slots),
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for HeadLimited<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { io, peer, slots } = self.get_mut();
        let Some(slots) = slots.as_ref().filter(|_| peer.activity().requests == 0) else {
            return Pin::new(io).poll_read(cx, buf);
        };
        let mut head = peer.head.lock();
        if head.bytes >= SHORT_BYTES {
            ready!(head.slot.get_or_insert_with(|| slots.lease()).poll_grow(cx, 1));
        }
        let before = buf.filled().len();
        ready!(Pin::new(io).poll_read(cx, buf))?;
        head.bytes += buf.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for HeadLimited<T> {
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
        self.slots = None;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
