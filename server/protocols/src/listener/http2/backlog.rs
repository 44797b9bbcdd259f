//! The bytes of a response that have not left yet. h2 keeps data for as long as the client's window is closed, also after
//! the end of the body, and does not say how much it holds. So the data count themselves as h2 consumes them.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Buf;
use futures::task::AtomicWaker;
use millrace_server_base::rpc::pieces::Pieces;

use crate::listener::stall::{Congestion, Stall};

#[derive(Default)]
pub(super) struct Backlog {
    added: u64,
    gone: Arc<Gone>,
    stall: Stall,
}

/// Bytes that were sent or discarded.
#[derive(Default)]
struct Gone {
    bytes: AtomicU64,
    /// Set only at the end of the response.
    waiting: AtomicWaker,
}

/// Data of a response.
#[derive(Default)]
pub(super) struct Outgoing {
    pieces: Pieces,
    gone: Option<Arc<Gone>>,
}

impl Backlog {
    pub(super) fn add(&mut self, pieces: Pieces) -> Outgoing {
        self.added += pieces.remaining() as u64;
        let gone = Some(self.gone.clone());
        Outgoing { pieces, gone }
    }

    /// Ready when everything that was added has left.
    pub(super) fn poll_empty(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.gone.waiting.register(cx.waker());
        if self.gone.bytes.load(Ordering::Acquire) == self.added {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Ready if the client takes too little. Streams take turns on a slow link, so a stream is not blamed while its
    /// connection is congested; the connection has a deadline of its own.
    pub(super) fn poll_stalled(&mut self, cx: &mut Context<'_>, congestion: &Congestion) -> Poll<()> {
        let gone = self.gone.bytes.load(Ordering::Acquire);
        self.stall
            .poll(cx, gone, self.added - gone, || congestion.total())
    }
}

impl Buf for Outgoing {
    fn remaining(&self) -> usize {
        self.pieces.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.chunk()
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.pieces.chunks_vectored(slices)
    }

    fn advance(&mut self, count: usize) {
        self.pieces.advance(count);
        if let Some(gone) = self.gone.as_ref().filter(|_| count > 0) {
            gone.bytes.fetch_add(count as u64, Ordering::AcqRel);
            if !self.pieces.has_remaining() {
                gone.waiting.wake();
            }
        }
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.advance(self.remaining());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::Router;
    use axum::routing::any;
    use bytes::Bytes;
    use h2::client::{Builder, SendRequest};
    use h2::{Reason, RecvStream};
    use http::{Method, Request};
    use tokio::io::duplex;
    use tokio::time::sleep;

    use super::*;
    use crate::listener::http2::{Allowance, serve};
    use crate::listener::peer::Peer;
    use crate::listener::routes::Routes;
    use crate::listener::stall::PERIOD;

    const RESPONSE_BYTES: usize = 1 << 20;
    const WINDOW_BYTES: u32 = 32 * 1024;

    async fn connect() -> (SendRequest<Bytes>, Arc<Peer>) {
        let router = Router::new().route("/", any(|| async { vec![0_u8; RESPONSE_BYTES] }));
        let (peer, (near, far)) = (Peer::alone(), duplex(1 << 20));
        tokio::spawn(serve(
            far,
            Routes::new(router, None),
            peer.clone(),
            100 * PERIOD,
            Allowance::default(),
        ));
        let handshake = Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(1 << 24)
            .handshake(near);
        let (requests, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        (requests, peer)
    }

    async fn ask(requests: &mut SendRequest<Bytes>, method: Method, content_type: &str) -> RecvStream {
        let request = Request::builder().method(method).uri("http://test/");
        let request = request.header("content-type", content_type).body(()).unwrap();
        let (response, _) = requests.send_request(request, true).unwrap();
        response.await.unwrap().into_body()
    }

    /// Reads to the end, with a pause after each frame.
    async fn take(mut body: RecvStream, pause: Duration) -> Result<usize, Option<Reason>> {
        let mut taken = 0;
        while let Some(data) = body.data().await {
            let len = data.map_err(|error| error.reason())?.len();
            taken += len;
            sleep(pause).await;
            // It fails if the stream is over.
            let _ = body.flow_control().release_capacity(len);
        }
        Ok(taken)
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_whose_window_stays_closed_is_reset_and_only_a_read_is_called_refused() {
        let (mut requests, peer) = connect().await;
        for (method, content_type, reason) in [
            (Method::GET, "application/json", Reason::CANCEL),
            (Method::POST, "s2s/proto", Reason::CANCEL),
            (Method::GET, "s2s/proto", Reason::REFUSED_STREAM),
        ] {
            let body = ask(&mut requests, method, content_type).await;
            sleep(PERIOD - Duration::from_secs(1)).await;
            assert_eq!(peer.activity().requests, 1);
            sleep(PERIOD + Duration::from_secs(2)).await;
            assert_eq!(peer.activity().requests, 0);
            assert_eq!(take(body, Duration::ZERO).await, Err(Some(reason)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_gets_everything_and_then_counts_no_more() {
        let (mut requests, peer) = connect().await;
        let body = ask(&mut requests, Method::GET, "s2s/proto").await;
        assert_eq!(take(body, PERIOD / 6).await, Ok(RESPONSE_BYTES));
        assert_eq!(peer.activity().requests, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn opening_the_window_by_single_bytes_is_no_progress() {
        let (mut requests, peer) = connect().await;
        let mut body = ask(&mut requests, Method::GET, "s2s/proto").await;
        body.data().await.unwrap().unwrap();
        for _ in 0..=2 * PERIOD.as_secs() {
            sleep(Duration::from_secs(1)).await;
            let _ = body.flow_control().release_capacity(1);
        }
        assert_eq!(peer.activity().requests, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_is_not_blamed_for_a_congested_connection() {
        let start = tokio::time::Instant::now();
        let congested = || start.elapsed().min(5 * PERIOD);
        let mut stall = Stall::default();
        std::future::poll_fn(|cx| stall.poll(cx, 0, 1, congested)).await;
        assert_eq!(start.elapsed().as_secs(), 6 * PERIOD.as_secs());
    }
}
