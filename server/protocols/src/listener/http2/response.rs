//! Runs the handler of one request and sends its response, within the client's flow-control window.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use axum::body::Body;
use bytes::Buf;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::{HeaderValue, Method, Request, Response, header};
use http_body::Body as _;
use millrace_server_base::memory::Lease;
use millrace_server_service::clusters::{ANSWER, ResponseBuffer};
use millrace_server_service::traffic::{Code, Exchange};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::backlog::{Backlog, Outgoing};
use crate::listener::joined::Joined;
use crate::listener::observe;
use crate::listener::peer::{Busy, Peer};
use crate::listener::routes::Routes;
use crate::web::media::{self, ContentType};

/// The task of a request. It ends, and so cancels the handler, when the client resets the stream, goes away, or
/// stops taking the response.
pub(super) fn answer(
    routes: &Routes,
    peer: &Arc<Peer>,
    mut request: Request<Body>,
    mut respond: SendResponse<Outgoing>,
    counted: Option<Lease>,
    is_forwarded: bool,
) -> impl Future<Output = ()> + Send + use<> {
    let (busy, class) = peer.begin(&mut request);
    let if_stalled = reason_if_stalled(&request);
    let mut handler = routes.call(request, class);
    async move {
        let exchange = busy.exchange();
        let started = poll_fn(move |cx| match handler.as_mut().poll(cx) {
            Poll::Ready(response) => {
                observe::response(exchange, &response);
                Poll::Ready(send_head(response, &mut respond))
            }
            Poll::Pending => respond.poll_reset(cx).map(|reset| Err(reset?.into())),
        });
        let sent = match started.await {
            Ok(Some(mut sending)) => {
                poll_fn(|cx| sending.poll_in_time(cx, &busy, if_stalled, is_forwarded)).await
            }
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "failed to send the complete response");
        }
        drop(counted);
    }
}

/// S2's Rust SDK resumes a read session after no other reset than `REFUSED_STREAM`. That code says that the request had no
/// effect, so nothing but a read may get it.
fn reason_if_stalled(request: &Request<Body>) -> Reason {
    if request.method() == Method::GET && media::content_type(request.headers()) == ContentType::S2s {
        Reason::REFUSED_STREAM
    } else {
        Reason::CANCEL
    }
}

/// Returns the body, if there is one.
fn send_head(
    response: Response<Body>,
    respond: &mut SendResponse<Outgoing>,
) -> Result<Option<Sending>, h2::Error> {
    let (mut head, body) = response.into_parts();
    // Handlers set it for HTTP/1.1. HTTP/2 forbids it.
    head.headers.remove(header::CONNECTION);
    head.headers.insert(header::DATE, date());
    head.headers.insert(ANSWER.0, ANSWER.1);
    let cut = head
        .extensions
        .get::<Arc<ResponseBuffer>>()
        .map(|it| Box::pin(it.cut()));
    let is_empty = body.is_end_stream();
    if let Some(length) = body.size_hint().exact().filter(|_| !is_empty) {
        head.headers
            .entry(header::CONTENT_LENGTH)
            .or_insert(length.into());
    }
    let mut body = Joined::new(body);
    body.has_events = head
        .headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|it| it == media::EVENT_STREAM);
    let stream = respond.send_response(Response::from_parts(head, ()), is_empty)?;
    Ok((!is_empty).then(|| Sending {
        body,
        stream,
        waiting: None,
        backlog: Backlog::default(),
        is_handed_over: false,
        cut,
    }))
}

#[allow(clippy::disallowed_methods)] // No decision depends on it. hyper does the same for HTTP/1.1.
fn date() -> HeaderValue {
    HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())).expect("a date is ASCII")
}

struct Sending {
    body: Joined<Body>,
    stream: SendStream<Outgoing>,
    /// Data that wait for the client's window. No further frame is asked for meanwhile.
    waiting: Option<Outgoing>,
    backlog: Backlog,
    /// h2 has the whole response.
    is_handed_over: bool,
    /// Set for a forwarded response.
    cut: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl Sending {
    /// Ready when the whole response has left. Resets the stream if the client stalls before that. A forwarder
    /// does that for its own clients, because only it sees how they read.
    fn poll_in_time(
        &mut self,
        cx: &mut Context<'_>,
        busy: &Busy,
        if_stalled: Reason,
        is_forwarded: bool,
    ) -> Poll<Result<(), h2::Error>> {
        let peer = busy.peer();
        if !self.is_handed_over && self.poll(cx, busy.exchange(), if_stalled)?.is_ready() {
            self.is_handed_over = true;
            self.body = Joined::new(Body::empty());
        }
        if self.is_handed_over && self.backlog.poll_empty(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        if self
            .cut
            .as_mut()
            .is_none_or(|cut| cut.as_mut().poll(cx).is_pending())
        {
            if is_forwarded {
                return Poll::Pending;
            }
            ready!(self.backlog.poll_stalled(cx, &peer.congestion));
        }
        peer.log_cut("reset an HTTP/2 stream: the client stopped reading its response");
        busy.exchange().failed(Code::HANGUP);
        self.stream.send_reset(if_stalled);
        Poll::Ready(Err(if_stalled.into()))
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        exchange: &Exchange,
        if_stalled: Reason,
    ) -> Poll<Result<(), h2::Error>> {
        loop {
            if let Poll::Ready(reason) = self.stream.poll_reset(cx)? {
                return Poll::Ready(Err(reason.into()));
            }
            if self.waiting.is_some() {
                while self.stream.capacity() == 0 {
                    self.body.poll_while_blocked(cx);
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
                None => return Poll::Ready(self.stream.send_data(Outgoing::default(), true)),
                Some(Err(error)) => {
                    tracing::debug!(%error, "response body failed");
                    let can_resume = if_stalled == Reason::REFUSED_STREAM;
                    self.stream.send_reset(if can_resume {
                        if_stalled
                    } else {
                        Reason::INTERNAL_ERROR
                    });
                    return Poll::Ready(Ok(()));
                }
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) if data.has_remaining() => {
                        // Only now, and only one byte: an idle session must not hold any of the connection's window.
                        // h2 asks for the rest when it gets the data.
                        self.stream.reserve_capacity(1);
                        self.waiting = Some(self.backlog.add(data));
                    }
                    Ok(_) => {}
                    Err(frame) => {
                        let trailers = frame.into_trailers().unwrap_or_default();
                        observe::trailers(exchange, &trailers);
                        self.stream.reserve_capacity(0);
                        return Poll::Ready(self.stream.send_trailers(trailers));
                    }
                },
            }
        }
    }
}
