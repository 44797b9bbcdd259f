//! Keeps polling a response body that has returned `Pending`, although its client has stopped reading.
//!
//! A read session that returns `Pending` has asked the stream's owner for records. No budget counts the answer until the
//! session is polled and takes it. A connection that cannot write therefore takes one more frame, which is counted.

use std::pin::Pin;
use std::task::{Context, Poll};

use http_body::{Body, Frame, SizeHint};

type Next<B> = Option<Result<Frame<<B as Body>::Data>, <B as Body>::Error>>;

pub(super) struct Lookahead<B: Body> {
    body: B,
    /// The last poll of the body returned `Pending`.
    is_waiting: bool,
    /// Taken from the body, and not passed on yet. Boxed, because it is rarely set.
    next: Option<Box<Next<B>>>,
}

impl<B: Body + Unpin> Lookahead<B> {
    pub(super) fn new(body: B) -> Self {
        Self {
            body,
            is_waiting: false,
            next: None,
        }
    }

    /// Makes the next poll return what the last one did.
    pub(super) fn put_back(&mut self, next: Next<B>) {
        self.next = Some(Box::new(next));
    }

    /// Call it whenever the connection waits for its client instead of polling for a frame.
    pub(super) fn poll_while_blocked(&mut self, cx: &mut Context<'_>) {
        if self.is_waiting
            && let Poll::Ready(next) = Pin::new(&mut *self).poll_frame(cx)
        {
            self.put_back(next);
        }
    }
}

impl<B: Body + Unpin> Body for Lookahead<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Next<B>> {
        if let Some(next) = self.next.take() {
            return Poll::Ready(*next);
        }
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        self.is_waiting = polled.is_pending();
        polled
    }

    fn is_end_stream(&self) -> bool {
        match &self.next {
            Some(next) => next.is_none(),
            None => self.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::time::Duration;

    use axum::Router;
    use axum::body::Body;
    use axum::routing::get;
    use futures::stream::{self, StreamExt};
    use http::Request;
    use tokio::io::{AsyncWriteExt, duplex};
    use tokio::time::sleep;

    use crate::listener::peer::Peer;
    use crate::listener::routes::Routes;
    use crate::listener::{http1, http2};
    use crate::web::{media, reply};

    const SECOND: Duration = Duration::from_secs(1);
    /// More than the socket or the window takes.
    const LONG: usize = 100_000;

    /// A session with events of these sizes and then short ones, a second apart. Counts those that it has produced.
    fn session(sizes: &'static [usize]) -> (Routes, Arc<AtomicUsize>) {
        let produced = Arc::new(AtomicUsize::new(0));
        let count = produced.clone();
        let respond = move || async move {
            let events = stream::iter(0..).then(move |number: usize| {
                let count = count.clone();
                async move {
                    if number > 0 {
                        sleep(SECOND).await;
                    }
                    count.fetch_add(1, Relaxed);
                    Ok::<_, Infallible>(vec![b'\n'; sizes.get(number).copied().unwrap_or(2)])
                }
            });
            reply::stream(media::EVENT_STREAM, Body::from_stream(events))
        };
        (
            Routes::new(Router::new().route("/", get(respond)), None),
            produced,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_http_1_connection_takes_the_event_that_it_asked_for_and_no_more() {
        // Before and after the response has left hyper.
        for sizes in [&[LONG][..], &[2, LONG]] {
            let ((routes, produced), (mut client, server)) = (session(sizes), duplex(64 * 1024));
            tokio::spawn(http1::serve(server, routes, Peer::alone(), 75 * SECOND));
            client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
            sleep(10 * SECOND).await;
            assert_eq!(produced.load(Relaxed), sizes.len() + 1, "{sizes:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_http_2_stream_takes_the_event_that_it_asked_for_and_no_more() {
        let ((routes, produced), (client, server)) = (session(&[LONG, LONG]), duplex(4 << 20));
        let allowance = http2::Allowance::default();
        tokio::spawn(http2::serve(
            server,
            routes,
            Peer::alone(),
            75 * SECOND,
            allowance,
        ));
        let (mut requests, connection) = h2::client::handshake(client).await.unwrap();
        tokio::spawn(connection);
        let request = Request::get("http://test/").body(()).unwrap();
        let _unread = requests.send_request(request, true).unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(produced.load(Relaxed), 3);
    }
}
