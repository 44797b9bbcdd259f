//! Runs the handler of one request and sends its response, within the client's flow-control window.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use axum::Router;
use axum::body::Body;
use bytes::Buf;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::{HeaderValue, Request, Response, header};
use http_body::Body as _;
use tower::Service;

use crate::frontend::listener::joined::Joined;
use crate::rpc::pieces::Pieces;

/// The task of a request. It ends, and so cancels the handler, when the client resets the stream or goes away.
pub(super) fn answer(
    router: &Router,
    request: Request<Body>,
    mut respond: SendResponse<Pieces>,
) -> impl Future<Output = ()> + Send + use<> {
    // A router is always ready. Boxed, so that the task of a long session keeps no room for it.
    let mut handler = Box::pin(router.clone().call(request));
    async move {
        let started = poll_fn(move |cx| match handler.as_mut().poll(cx) {
            Poll::Ready(Ok(response)) => Poll::Ready(send_head(response, &mut respond)),
            Poll::Pending => respond.poll_reset(cx).map(|reset| Err(reset?.into())),
        });
        let sent = match started.await {
            Ok(Some(mut sending)) => poll_fn(|cx| sending.poll(cx)).await,
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "failed to send the complete response");
        }
    }
}

/// Returns the body, if there is one.
fn send_head(
    response: Response<Body>,
    respond: &mut SendResponse<Pieces>,
) -> Result<Option<Sending>, h2::Error> {
    let (mut head, body) = response.into_parts();
    // Handlers set it for HTTP/1.1. HTTP/2 forbids it.
    head.headers.remove(header::CONNECTION);
    head.headers.insert(header::DATE, date());
    let is_empty = body.is_end_stream();
    if let Some(length) = body.size_hint().exact().filter(|_| !is_empty) {
        head.headers
            .entry(header::CONTENT_LENGTH)
            .or_insert(length.into());
    }
    let stream = respond.send_response(Response::from_parts(head, ()), is_empty)?;
    Ok((!is_empty).then(|| Sending {
        body: Joined::new(body),
        stream,
        waiting: None,
    }))
}

#[allow(clippy::disallowed_methods)] // No decision depends on it. hyper does the same for HTTP/1.1.
fn date() -> HeaderValue {
    HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())).expect("a date is ASCII")
}

struct Sending {
    body: Joined<Body>,
    stream: SendStream<Pieces>,
    /// Data that wait for the client's window. The body is not polled meanwhile.
    waiting: Option<Pieces>,
}

impl Sending {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        loop {
            if let Poll::Ready(reason) = self.stream.poll_reset(cx)? {
                return Poll::Ready(Err(reason.into()));
            }
            if self.waiting.is_some() {
                while self.stream.capacity() == 0 {
                    ready!(self.stream.poll_capacity(cx)).ok_or(Reason::STREAM_CLOSED)??;
                }
            }
            if let Some(data) = self.waiting.take() {
                let is_last = self.body.is_end_stream();
                self.stream.send_data(data, is_last)?;
                if is_last {
                    return Poll::Ready(Ok(()));
                }
                continue;
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                None => return Poll::Ready(self.stream.send_data(Pieces::default(), true)),
                Some(Err(error)) => {
                    tracing::debug!(%error, "response body failed");
                    self.stream.send_reset(Reason::INTERNAL_ERROR);
                    return Poll::Ready(Ok(()));
                }
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) if data.has_remaining() => {
                        // Only now, and only one byte: an idle session must not hold any of the connection's window.
                        // h2 asks for the rest when it gets the data.
                        self.stream.reserve_capacity(1);
                        self.waiting = Some(data);
                    }
                    Ok(_) => {}
                    Err(frame) => {
                        let trailers = frame.into_trailers().unwrap_or_default();
                        self.stream.reserve_capacity(0);
                        return Poll::Ready(self.stream.send_trailers(trailers));
                    }
                },
            }
        }
    }
}
