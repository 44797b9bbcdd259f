//! Limits how many connections receive a long request head at a time.
//!
//! hyper keeps a head in memory until it is complete, and no token or budget for requests applies before that. A connection
//! therefore needs a slot to read more than [`SHORT_BYTES`] of one. Without a slot it waits, until its idle timeout at most.
//! HTTP/2 uses the same slots: see [`split_head`](super::split_head).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use millrace_server_base::memory::{Account, Lease};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::peer::Peer;

/// The size of hyper's first buffer, which every connection has.
const SHORT_BYTES: usize = 8 * 1024;
/// How long a connection may keep a slot. Otherwise a few idle ones could block all long heads from their address.
const SLOT_TIME: Duration = Duration::from_secs(5);

/// The right to receive one long head. Dropping it gives it back.
#[derive(Default)]
pub(super) struct Slot {
    lease: Option<Lease>,
    /// Set once it is granted.
    expiry: Option<Pin<Box<Sleep>>>,
}

impl Slot {
    /// Ready while the slot is held. Fails, and wakes the task, when its time is over.
    pub(super) fn poll_held(&mut self, cx: &mut Context<'_>, slots: &Account) -> Poll<io::Result<()>> {
        ready!(self.lease.get_or_insert_with(|| slots.lease()).poll_grow(cx, 1));
        let expiry = self.expiry.get_or_insert_with(|| Box::pin(sleep(SLOT_TIME)));
        if expiry.as_mut().poll(cx).is_ready() {
            self.lease = None;
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Poll::Ready(Ok(()))
    }
}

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
            ready!(head.slot.poll_held(cx, slots))?;
        }
        let before = buf.filled().len();
        // A longer read could bring a long head behind a short one.
        ready!(Pin::new(&mut io.take(SHORT_BYTES as u64)).poll_read(cx, buf))?;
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

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::get;
    use millrace_server_base::memory::{Budget, Client};
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::Instant;

    use super::*;
    use crate::listener::http1::serve;
    use crate::listener::routes::Routes;

    const SHORT: &str = "GET / HTTP/1.1\r\n\r\n";

    async fn send(slots: &Budget, text: &str) -> DuplexStream {
        let ((mut client, server), peer) = (duplex(1 << 20), Peer::alone());
        let io = HeadLimited::new(server, peer.clone(), slots.of(Client::Local));
        let routes = Routes::new(Router::new().route("/", get(|| async {})), None);
        tokio::spawn(serve(io, routes, peer, Duration::from_secs(75)));
        client.write_all(text.as_bytes()).await.unwrap();
        sleep(Duration::from_millis(10)).await;
        client
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_head_waits_until_an_incomplete_one_has_lost_its_slot() {
        let slots = Budget::new("long_heads", 1, Duration::ZERO);
        let long = format!("GET / HTTP/1.1\r\ncookie: {}\r\n", "c".repeat(18_000));
        let (began, mut open) = (Instant::now(), Vec::new());
        // Pipelined requests make hyper's reads longer.
        open.push(send(&slots, &(SHORT.repeat(2000) + &long)).await);
        for (request, waits) in [(SHORT.to_owned(), Duration::ZERO), (long + "\r\n", SLOT_TIME)] {
            let (mut client, mut status) = (send(&slots, &request).await, [0; 12]);
            client.read_exact(&mut status).await.unwrap();
            assert_eq!(
                (&status, began.elapsed().as_secs()),
                (b"HTTP/1.1 200", waits.as_secs())
            );
            open.push(client);
        }
        assert_eq!(slots.used(), 0);
    }
}
