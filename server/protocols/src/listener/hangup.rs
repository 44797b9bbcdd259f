//! Notices that an HTTP/1.1 client has closed its side while hyper does not read.
//!
//! hyper either ends every request then or none. None may end, because a client may close its side and wait for the
//! answer. A read session uses the news to [`probe`](super::probe) its client, and a claim or a held change ends.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A client that sends more behind its request is noticed only when a write fails.
const AHEAD_BYTES_MAX: usize = 16 * 1024;

/// The half that HTTP reads from and writes to.
pub(super) struct Shared<T>(Arc<Mutex<State<T>>>);

/// The half that looks for the end. Both are used by one task.
pub(super) struct Hangup<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    io: T,
    /// Bytes that were read in search of the end. HTTP gets them first.
    ahead: Vec<u8>,
    /// A flush has ended, and no write was tried since.
    is_flushed: bool,
}

pub(super) fn watch<T>(io: T) -> (Shared<T>, Hangup<T>) {
    let ahead = Vec::new();
    let state = Arc::new(Mutex::new(State {
        io,
        ahead,
        is_flushed: true,
    }));
    (Shared(state.clone()), Hangup(state))
}

impl<T> Shared<T> {
    /// Puts back bytes that were read and not used.
    pub(super) fn unread(&self, bytes: &[u8]) {
        self.0.lock().ahead.splice(..0, bytes.iter().copied());
    }
}

impl<T: Unpin> State<T> {
    fn for_write(&mut self) -> Pin<&mut T> {
        self.is_flushed = false;
        Pin::new(&mut self.io)
    }
}

impl<T: AsyncRead + Unpin> Hangup<T> {
    /// Whether a flush has ended since the last call, and no write was tried after it.
    pub(super) fn take_flushed(&self) -> bool {
        std::mem::take(&mut self.0.lock().is_flushed)
    }

    /// Ready when the client has closed its side, or the connection has failed.
    pub(super) fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.0.lock();
        if state.ahead.len() >= AHEAD_BYTES_MAX {
            return Poll::Pending;
        }
        let mut scratch = [0; 256];
        let mut read = ReadBuf::new(&mut scratch);
        if ready!(Pin::new(&mut state.io).poll_read(cx, &mut read)).is_err() || read.filled().is_empty() {
            return Poll::Ready(());
        }
        state.ahead.extend_from_slice(read.filled());
        // HTTP may be waiting for these bytes, and the end may follow them.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Shared<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        if state.ahead.is_empty() {
            return Pin::new(&mut state.io).poll_read(cx, buf);
        }
        let len = buf.remaining().min(state.ahead.len());
        buf.put_slice(state.ahead.drain(..len).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Shared<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.lock().for_write().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().for_write().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.for_write().poll_flush(cx))?;
        state.is_flushed = true;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use axum::Router;
    use axum::body::Body;
    use axum::routing::any;
    use http::{HeaderMap, HeaderValue};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::sleep;

    use crate::listener::http1::serve;
    use crate::listener::peer::Peer;
    use crate::listener::routes::Routes;

    const SECOND: Duration = Duration::from_secs(1);
    const UNARY: &str = "GET /v1/streams/s/records HTTP/1.1\r\nhost: x\r\n\r\n";
    const EVENTS: &str = "GET /v1/streams/s/records HTTP/1.1\r\nhost: x\r\naccept: text/event-stream\r\n\r\n";
    const READS: &str = "GET /v1/streams/s/records HTTP/1.1\r\nhost: x\r\ncontent-type: s2s/proto\r\n\r\n";
    const BOUNDED: &str =
        "GET /v1/streams/s/records?seq_num=0&count=9 HTTP/1.1\r\nhost: x\r\ncontent-type: s2s/proto\r\n\r\n";
    const APPENDS: &str = "POST /v1/streams/s/records HTTP/1.1\r\nhost: x\r\ncontent-type: s2s/proto\r\n\r\n";

    /// Each response is a session that is silent for ten seconds.
    fn connect() -> (DuplexStream, Arc<Peer>) {
        let slow = |request: HeaderMap| async move {
            let content_type = request.get("content-type").cloned();
            let content_type = content_type.unwrap_or(HeaderValue::from_static("text/event-stream"));
            let body = futures::stream::once(async {
                sleep(10 * SECOND).await;
                Ok::<_, std::io::Error>("answer")
            });
            ([("content-type", content_type)], Body::from_stream(body))
        };
        let routes = Routes::new(Router::new().fallback(any(slow)), None);
        let (peer, (client, server)) = (Peer::alone(), duplex(64 * 1024));
        tokio::spawn(serve(server, routes, peer.clone(), 75 * SECOND));
        (client, peer)
    }

    async fn send(client: &mut DuplexStream, requests: &[&str]) {
        for request in requests {
            client.write_all(request.as_bytes()).await.unwrap();
            sleep(SECOND).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_closes_only_its_side_gets_every_response() {
        for requests in [&[UNARY][..], &[APPENDS], &[EVENTS], &[BOUNDED], &[EVENTS, UNARY]] {
            let (mut client, _peer) = connect();
            send(&mut client, requests).await;
            client.shutdown().await.unwrap();
            let mut text = String::new();
            client.read_to_string(&mut text).await.unwrap();
            assert_eq!(
                text.replace("millrace-answer", "").matches("answer").count(),
                requests.len(),
                "{requests:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_read_session_ends_when_its_client_is_gone() {
        for requests in [&[EVENTS][..], &[READS], &[EVENTS, "more"]] {
            let (mut client, peer) = connect();
            send(&mut client, requests).await;
            assert_eq!(peer.activity().requests, 1);
            drop(client);
            sleep(3 * SECOND).await;
            assert_eq!(peer.activity().requests, 0, "{requests:?}");
        }
    }
}
