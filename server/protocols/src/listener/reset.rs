//! Makes a cut visible in HTTP/1.0, which nginx uses by default. There a response without a length ends with its
//! connection, so from its first byte until an orderly shutdown, closing the socket sends a TCP reset.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use millrace_server_base::env::{BoxedIo, set_reset_on_close};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::peer::Peer;

pub(super) struct ResetOnCut {
    io: BoxedIo,
    peer: Arc<Peer>,
    is_armed: bool,
}

impl ResetOnCut {
    pub(super) fn new(io: BoxedIo, peer: Arc<Peer>) -> Self {
        Self {
            io,
            peer,
            is_armed: false,
        }
    }

    fn arm(&mut self, is_armed: bool) -> io::Result<Pin<&mut BoxedIo>> {
        if self.is_armed != is_armed {
            set_reset_on_close(&*self.io, is_armed)?;
            self.is_armed = is_armed;
        }
        Ok(Pin::new(&mut self.io))
    }

    fn for_write(&mut self) -> io::Result<Pin<&mut BoxedIo>> {
        self.arm(self.peer.is_close_delimited.load(Ordering::Relaxed))
    }
}

impl AsyncRead for ResetOnCut {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for ResetOnCut {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.for_write()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.for_write()?.poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A reset would discard what the kernel has not sent yet.
        self.arm(false)?.poll_shutdown(cx)
    }
}
