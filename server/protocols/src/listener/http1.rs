//! One HTTP/1.1 connection: requests one after another, bodies in both directions at once.
//!
//! While the node stops, a connection that is idle or still in its TLS handshake closes after half a second. A request
//! sent at that very moment fails without being applied.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use millrace_api::error::ErrorCode;
use millrace_relay::rare;
use millrace_server_base::memory::extra_head_bytes;
use millrace_server_service::clusters::{ANSWER, ResponseBuffer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::follower::{self, Framing};
use super::hangup::{Hangup, Shared};
use super::head_timer::HeadTimer;
use super::lookahead::Lookahead;
use super::peer::{Busy, Peer};
use super::probe::Probe;
use super::routes::Routes;
use super::{hangup, last_call, observe};
use crate::class::{Kind, RequestClass};
use crate::web::client_close::ClientClose;
use crate::web::failure::Failure;
use crate::web::media;

/// All headers of a request together. An escaped stream name of 512 bytes takes 1.5 KiB.
pub(super) const HEAD_BYTES_MAX: usize = 64 * 1024;
/// A connection ends after a head that takes more memory, because it would keep the buffer while no budget counts it.
const KEPT_HEAD_BYTES_MAX: usize = 32 * 1024;
/// Bytes that are read, or queued for writing, at a time: a quarter of the largest batch. So large bodies take few
/// system calls, and an idle client holds little memory.
const BUFFER_BYTES_MAX: usize = 256 * 1024;
/// How long a client may go on sending after the last answer.
const LINGER: Duration = Duration::from_secs(1);
/// How much it may send in that time.
const LINGER_BYTES_MAX: usize = 16 * 1024 * 1024;

const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const CLOSE: HeaderValue = HeaderValue::from_static("close");

/// Serves requests until the client leaves, until no complete request has come for `idle_timeout`, or, once the
/// connection is closing, until the current one is answered.
pub(super) async fn serve<T>(
    io: T,
    routes: Routes,
    peer: Arc<Peer>,
    idle_timeout: Duration,
) -> Result<(), BoxError>
where
    T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (mut io, hangup) = hangup::watch(io);
    let connection = Connection {
        routes,
        peer,
        idle_timeout,
        hangup,
        reader: Arc::default(),
    };
    let ended = loop {
        // Boxed, so that a follower has no room for it.
        let mut follower = match Box::pin(connection.serve_requests(&mut io)).await {
            Ok(Some(follower)) => follower,
            Ok(None) => break Ok(()),
            Err(error) => break Err(error.into()),
        };
        let mut written = pin!(follower::write_body(
            &mut io,
            &mut follower.body,
            follower.framing,
            |answer: &mut Answer, cx: &mut Context<'_>| answer.body.poll_while_blocked(cx),
        ));
        let written = poll_fn(|cx| {
            connection.watch_reader(cx);
            written.as_mut().poll(cx)
        });
        match written.await {
            Ok(()) if follower.keeps_alive => {}
            written => break written.map_err(BoxError::from),
        }
    };
    // The response is dropped before the wait.
    connection.reader.follower.lock().take();
    if ended.is_ok() || !connection.peer.is_close_delimited.load(Ordering::Relaxed) {
        Box::pin(linger(io)).await;
    }
    ended
}

struct Connection<T> {
    routes: Routes,
    peer: Arc<Peer>,
    idle_timeout: Duration,
    hangup: Hangup<T>,
    reader: Arc<Reader>,
}

/// What a connection and its read session tell each other.
#[derive(Default)]
struct Reader {
    /// The latest request may wait for long, or is a change that is held.
    is_watched: AtomicBool,
    /// The client has closed its side.
    has_closed: Arc<AtomicBool>,
    /// A response that has left hyper.
    follower: Mutex<Option<Box<Follower>>>,
}

struct Follower {
    body: Answer,
    framing: Framing,
    keeps_alive: bool,
}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection<T> {
    /// Runs hyper until the connection ends, or until a response continues as a [`follower`].
    async fn serve_requests(&self, io: &mut Shared<T>) -> hyper::Result<Option<Box<Follower>>> {
        let persistence = Persistence::new(self.idle_timeout);
        let service = service_fn(|mut request: hyper::Request<Incoming>| {
            let (busy, class) = self.peer.begin(&mut request);
            answer(
                &self.routes,
                persistence.clone(),
                busy,
                class,
                &self.reader,
                request,
            )
        });
        let mut http = Builder::new()
            .timer(HeadTimer::new(self.idle_timeout))
            // Time for the head of a request, counted from the end of the request before it.
            .header_read_timeout(self.idle_timeout)
            .max_header_size(HEAD_BYTES_MAX)
            .max_buf_size(BUFFER_BYTES_MAX)
            // A client may end its own direction after the request and still wait for acknowledgements.
            .half_close(true)
            .serve_connection(TokioIo::new(io), service);
        let last_call = pin!(last_call(&self.peer.closing).fuse());
        let mut last_call = rare(last_call);
        let mut follower: Option<Box<Follower>> = None;
        let ended = poll_fn(|cx| {
            loop {
                // `poll_without_shutdown` would end before the last response has left hyper's buffer.
                if let Poll::Ready(ended) = http.poll_unpin(cx) {
                    return Poll::Ready(ended.map(|()| None));
                }
                // Only now, because hyper closes an idle connection without looking for a request.
                if last_call.poll_unpin(cx).is_ready() {
                    Pin::new(&mut http).graceful_shutdown();
                    continue;
                }
                if follower.is_some() && self.hangup.take_flushed() {
                    return Poll::Ready(Ok(follower.take()));
                }
                let Some(left) = self.reader.follower.lock().take() else {
                    break;
                };
                // Only a flush from now on shows that hyper's buffer is empty.
                follower = Some(left);
                self.hangup.take_flushed();
            }
            if let Some(follower) = &mut follower {
                follower.body.body.poll_while_blocked(cx);
            }
            self.watch_reader(cx);
            Poll::Pending
        })
        .await;
        if ended.as_ref().is_err_and(hyper::Error::is_parse) {
            self.peer.refused_head();
        }
        let parts = http.into_parts();
        parts.io.into_inner().unread(&parts.read_buf);
        ended
    }

    /// A reader that closes its side may have left. Its session must not count until a heartbeat fails.
    fn watch_reader(&self, cx: &mut Context<'_>) {
        if self.reader.is_watched.load(Ordering::Relaxed)
            && !self.reader.has_closed.load(Ordering::Relaxed)
            && self.peer.activity().requests > 0
            && self.hangup.poll(cx).is_ready()
        {
            self.reader.has_closed.store(true, Ordering::Relaxed);
            // The response starts its probes when it is polled again.
            cx.waker().wake_by_ref();
        }
    }
}

type ResponseFuture = BoxFuture<'static, Result<Response<Answer>, Infallible>>;

/// What an answer says about the future of its connection. HTTP/1.1 cannot close a connection without the chance that a
/// request is on its way, so clients have to know beforehand.
#[derive(Clone)]
struct Persistence {
    /// The value of `keep-alive`, for clients that use it.
    promise: HeaderValue,
}

impl Persistence {
    fn new(idle_timeout: Duration) -> Self {
        // A tenth less than the actual time, to allow for the way of a request.
        let seconds = (idle_timeout * 9 / 10).as_secs();
        let promise = HeaderValue::try_from(format!("timeout={seconds}")).expect("plain text");
        Self { promise }
    }

    fn tell(self, peer: &Peer, response: &mut Response, asked: bool) {
        let headers = response.headers_mut();
        if peer.closing.is_cancelled() {
            headers.insert(header::CONNECTION, CLOSE);
        } else if asked && !headers.contains_key(header::CONNECTION) {
            headers.insert(header::CONNECTION, HeaderValue::from_static("keep-alive"));
            headers.insert(KEEP_ALIVE, self.promise);
        }
    }
}

/// Whether the client wants to send further requests. hyper handles HTTP/1.0.
fn asks_to_stay(request: &hyper::Request<Incoming>) -> bool {
    let close = |value: &HeaderValue| {
        let mut options = value.as_bytes().split(|byte| *byte == b',');
        options.any(|option| option.trim_ascii().eq_ignore_ascii_case(b"close"))
    };
    request.version() == Version::HTTP_11 && !request.headers().get_all(header::CONNECTION).iter().any(close)
}

/// If a refusal does not wait for the rest of the request, it says that the connection ends. Otherwise the client would
/// send its next request here, and nobody would read it.
fn answer(
    routes: &Routes,
    persistence: Persistence,
    busy: Busy,
    class: RequestClass,
    reader: &Arc<Reader>,
    mut request: hyper::Request<Incoming>,
) -> ResponseFuture {
    let stays = asks_to_stay(&request);
    let is_heavy = extra_head_bytes(request.uri(), request.headers()) > KEPT_HEAD_BYTES_MAX;
    let has_chunks = request.version() != Version::HTTP_10;
    let is_held_change = routes.is_holding() && !request.method().is_safe();
    reader
        .is_watched
        .store(class.kind.waits() || is_held_change, Ordering::Relaxed);
    let claimant = class
        .kind
        .holds_lease()
        .then(|| ClientClose(reader.has_closed.clone()));
    if class.kind.waits() || is_held_change {
        request
            .extensions_mut()
            .insert(ClientClose(reader.has_closed.clone()));
    }
    let probed = (class.kind == Kind::Follow).then(|| (request.uri().clone(), reader.has_closed.clone()));
    let reader = (request.method() == Method::GET && request.body().is_end_stream()).then(|| reader.clone());
    let read = Arc::new(AtomicBool::new(request.body().is_end_stream()));
    let request = request.map(|inner| {
        Body::new(Watched {
            inner,
            read: read.clone(),
        })
    });
    let handler = routes.call(request, class);
    Box::pin(async move {
        let mut response = match claimant {
            Some(close) => tokio::select! {
                biased;
                () = close.wait() => abandoned_claim(),
                response = handler => response,
            },
            None => handler.await,
        };
        observe::response(busy.exchange(), &response);
        if is_heavy || (!response.status().is_success() && !read.load(Ordering::Relaxed)) {
            response.headers_mut().insert(header::CONNECTION, CLOSE);
        }
        if !has_chunks && !has_length(&response) {
            busy.peer().is_close_delimited.store(true, Ordering::Relaxed);
        }
        persistence.tell(busy.peer(), &mut response, stays);
        response.headers_mut().insert(ANSWER.0, ANSWER.1);
        if let Some(buffer) = response.extensions().get::<Arc<ResponseBuffer>>() {
            buffer.cut_with(&busy.peer().cut);
        }
        let probe = probed.and_then(|(uri, has_closed)| Probe::of(&uri, response.headers(), has_closed));
        let handover = reader.filter(|_| is_session(&response)).map(|reader| Handover {
            reader,
            framing: if has_chunks {
                Framing::Chunked
            } else {
                Framing::UntilClose
            },
            keeps_alive: stays && response.headers().get(header::CONNECTION) != Some(&CLOSE),
        });
        Ok(response.map(|body| Answer {
            body: Lookahead::new(body),
            probe,
            handover,
            busy: Some(busy),
        }))
    })
}

/// A worker that has stopped must get no lease, or that stream would wait for the lease to expire.
fn abandoned_claim() -> Response {
    let why = "the client closed its side of the connection during a claim; keep it open until the response";
    Failure::new(ErrorCode::Invalid, why).into_response()
}

fn is_session(response: &Response) -> bool {
    let content_type = response.headers().get(header::CONTENT_TYPE);
    content_type.is_some_and(|it| it == media::EVENT_STREAM || it == media::S2S)
        && response.status() == StatusCode::OK
        && !has_length(response)
}

fn has_length(response: &Response) -> bool {
    response.body().size_hint().exact().is_some() || response.headers().contains_key(header::CONTENT_LENGTH)
}

/// The body of a response. The connection is busy until it is dropped.
struct Answer {
    body: Lookahead<Body>,
    /// Set for a read session.
    probe: Option<Probe>,
    /// Set if it leaves hyper when it first has to wait.
    handover: Option<Handover>,
    /// `None` once it has left.
    busy: Option<Busy>,
}

struct Handover {
    reader: Arc<Reader>,
    framing: Framing,
    keeps_alive: bool,
}

impl Answer {
    fn hand_over(&mut self, to: &Handover) {
        // hyper must neither write more nor end the response.
        let never = Body::from_stream(futures::stream::pending::<Result<Bytes, Infallible>>());
        let body = Self {
            body: std::mem::replace(&mut self.body, Lookahead::new(never)),
            probe: self.probe.take(),
            handover: None,
            busy: self.busy.take(),
        };
        *to.reader.follower.lock() = Some(Box::new(Follower {
            body,
            framing: to.framing,
            keeps_alive: to.keeps_alive,
        }));
    }
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Some(to) = self.handover.take_if(|_| polled.is_pending()) {
            self.hand_over(&to);
        }
        match &mut self.probe {
            Some(probe) if polled.is_pending() => {
                let probed = ready!(probe.poll(cx));
                return Poll::Ready(Some(probed.map(Frame::data).map_err(axum::Error::new)));
            }
            Some(probe) => {
                if let Poll::Ready(Some(Ok(frame))) = &polled {
                    probe.restart(frame.data_ref().and_then(|data| data.last().copied()));
                }
            }
            None => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a request, which notes when all of it was read.
struct Watched {
    inner: Incoming,
    read: Arc<AtomicBool>,
}

impl HttpBody for Watched {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(cx));
        if frame.is_none() || self.inner.is_end_stream() {
            self.read.store(true, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Ends our side of the connection, then discards what still arrives. Closing a socket with unread input resets it, and
/// a reset destroys answers that the client has not read yet: the terminal frame of a session, or the refusal of a
/// request whose body is still on its way.
async fn linger<T: AsyncRead + AsyncWrite + Unpin>(mut io: T) {
    let swallow = async {
        io.shutdown().await?;
        let mut scratch = vec![0; 16 * 1024];
        let mut left = LINGER_BYTES_MAX;
        while left > 0 {
            match io.read(&mut scratch).await? {
                0 => break,
                read => left = left.saturating_sub(read),
            }
        }
        Ok::<(), std::io::Error>(())
    };
    // Nobody is left who could use an error or a time-out.
    let _ = tokio::time::timeout(LINGER, swallow).await;
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::extract::Path;
    use axum::routing::get;
    use millrace_server_base::config::ConnectionLimits;
    use millrace_server_base::rpc::output::{Broken, written_by};
    use tokio::io::DuplexStream;
    use tokio::task::JoinHandle;
    use tokio::time::{Instant, sleep};
    use tokio_util::sync::CancellationToken;

    use super::*;

    type Served = JoinHandle<Result<(), BoxError>>;

    /// A connection as a node has it, and what ends the node.
    fn connection() -> (DuplexStream, Served, CancellationToken) {
        let (client, server) = tokio::io::duplex(64 * 1024);
        let peer = Peer::alone();
        let shutdown = peer.closing.clone();
        let slow = || async {
            sleep(Duration::from_secs(200)).await;
            "answer"
        };
        let router = Router::new()
            .route("/", get(|| async { "answer" }))
            .route("/large", get(|| async { "x".repeat(200_000) + "answer" }))
            .route("/events/{first}/{end}", get(events))
            .route("/slow", get(slow));
        let idle_timeout = ConnectionLimits::default().idle_timeout;
        let served = tokio::spawn(serve(server, Routes::new(router, None), peer, idle_timeout));
        (client, served, shutdown)
    }

    /// So many bytes at once, and after a pause a word and an end that is `clean` or an error.
    async fn events(Path((first, end)): Path<(usize, String)>) -> Response {
        let body = written_by(|output| async move {
            output.send("x".repeat(first).into()).await?;
            sleep(Duration::from_secs(100)).await;
            output.send("la".into()).await?;
            output.send("ter".into()).await?;
            if end == "clean" { Ok(()) } else { Err(Broken) }
        });
        crate::web::reply::stream(media::EVENT_STREAM, body)
    }

    /// All that follows the first response head, for a client that starts to read late.
    async fn after_head(requests: &str) -> String {
        let (mut client, _served, _shutdown) = connection();
        client.write_all(requests.as_bytes()).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let mut all = String::new();
        client.read_to_string(&mut all).await.unwrap();
        all.split_once("\r\n\r\n").unwrap().1.to_owned()
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_leaves_hyper_is_whole_and_the_next_request_is_served() {
        // The larger one does not fit into the socket.
        for first in [1, 100_000] {
            for (headers, stays) in [("", true), ("connection: close\r\n", false)] {
                let rest = after_head(&format!(
                    "GET /events/{first}/clean HTTP/1.1\r\n{headers}\r\nGET / HTTP/1.1\r\n\r\n"
                ))
                .await;
                // hyper would make a chunk of each piece.
                let body = format!("{first:X}\r\n{}\r\n5\r\nlater\r\n0\r\n\r\n", "x".repeat(first));
                let next = rest.strip_prefix(&body).expect("the whole body");
                assert_eq!((next.ends_with("answer"), next.is_empty()), (stays, !stays));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_gets_no_last_chunk_after_an_error_and_no_chunks_in_http_1_0() {
        let next = "\r\n\r\nGET / HTTP/1.1\r\n\r\n";
        assert_eq!(
            after_head(&format!("GET /events/1/broken HTTP/1.1{next}")).await,
            "1\r\nx\r\n5\r\nlater\r\n"
        );
        assert_eq!(
            after_head(&format!(
                "GET /events/1/clean HTTP/1.0\r\nconnection: keep-alive{next}"
            ))
            .await,
            "xlater"
        );
    }

    async fn ask(client: &mut DuplexStream, headers: &str) -> String {
        ask_for(client, "/", headers).await
    }

    async fn ask_for(client: &mut DuplexStream, path: &str, headers: &str) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\n{headers}\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"answer") {
            assert_ne!(client.read_buf(&mut answer).await.unwrap(), 0, "closed");
        }
        String::from_utf8(answer).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_rests_for_longer_than_proxies_keep_theirs() {
        let (mut client, served, _shutdown) = connection();
        for _ in 0..3 {
            let answer = ask(&mut client, "").await;
            assert!(answer.contains("keep-alive: timeout=67\r\n"), "{answer}");
            sleep(Duration::from_secs(67)).await;
        }
        ask(&mut client, "").await;
        let rests = Instant::now();
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(rests.elapsed().as_secs(), 75);
        assert!(
            served
                .await
                .unwrap()
                .unwrap_err()
                .downcast::<hyper::Error>()
                .unwrap()
                .is_timeout()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_for_a_head_starts_again_after_a_request_that_outlasts_it() {
        let (mut client, served, _shutdown) = connection();
        ask(&mut client, "").await;
        sleep(Duration::from_secs(10)).await;
        ask_for(&mut client, "/slow", "").await;
        let answered = Instant::now();
        // Part of a head earns no time.
        sleep(Duration::from_secs(60)).await;
        client.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        client.read_to_end(&mut Vec::new()).await.unwrap();
        assert_eq!(answered.elapsed().as_secs(), 75);
        assert!(
            served
                .await
                .unwrap()
                .unwrap_err()
                .downcast::<hyper::Error>()
                .unwrap()
                .is_timeout()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_on_its_way_when_the_node_stops_is_answered_as_the_last() {
        let (mut client, served, shutdown) = connection();
        ask(&mut client, "").await;
        shutdown.cancel();
        sleep(Duration::from_millis(100)).await;
        let answer = ask(&mut client, "").await;
        assert!(answer.contains("connection: close\r\n"), "{answer}");
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        drop(client);
        served.await.unwrap().unwrap();

        let (mut client, _served, shutdown) = connection();
        ask(&mut client, "").await;
        shutdown.cancel();
        assert_eq!(
            client.read(&mut [0]).await.unwrap(),
            0,
            "one that rests is closed"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_response_of_a_connection_arrives_whole_through_a_full_socket() {
        let (mut client, _served, _shutdown) = connection();
        let answer = ask_for(&mut client, "/large", "connection: close\r\n").await;
        assert!(answer.len() > 200_000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_after_a_very_large_head() {
        let (mut client, _served, _shutdown) = connection();
        let answer = ask_for(&mut client, "/", &format!("cookie: {}\r\n", "c".repeat(30_000))).await;
        assert!(answer.contains("connection: close"), "{answer}");
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_promised_to_a_client_that_leaves() {
        let (mut client, _served, _shutdown) = connection();
        let answer = ask(&mut client, "connection: TE, Close\r\n").await;
        assert!(!answer.contains("keep-alive"), "{answer}");
    }
}
