//! One connection to a peer: made when it is needed, and again after it was lost.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::{Mutex, Notify};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::body::Body;

use super::CONNECTION_WINDOW_BYTES;
use super::connect::{Connect, Io};
use super::failures::LoggedFailures;
use super::signer::Signer;
use super::tls::{Tls, server_name};
use crate::group::GroupRuntime;

/// A connection that takes longer would come too late.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Nodes that start together open their ports within this time. A failure to connect is not logged until then.
const START_GRACE: Duration = Duration::from_secs(5);

/// The shortest pause between two attempts to connect.
const BACK_OFF_MIN: Duration = Duration::from_millis(20);
/// The longest one; shorter than an election.
const BACK_OFF_MAX: Duration = Duration::from_millis(500);

/// Time between two pings.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// A peer that does not answer a ping within this time is lost.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

const FRAME_BYTES_MAX: u32 = 1 << 20;

/// Why a request has no response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Lost {
    /// It was not sent.
    #[error("{0}")]
    NotSent(Arc<str>),
    /// It was not sent, because the TLS handshake failed.
    #[error("TLS: {0}")]
    TlsHandshake(Arc<str>),
    /// It was not sent, because a new connection ended before its first response.
    #[error("no answer: {0}")]
    ClosedEarly(Arc<str>),
    /// At least a part of it was sent.
    #[error("{0}")]
    Sent(Arc<str>),
}

impl Lost {
    pub(super) fn not_sent(cause: impl std::fmt::Display) -> Self {
        Lost::NotSent(cause.to_string().into())
    }
}

/// What all channels of a node, or of an operator, share.
pub struct Shared {
    pub connect: Box<dyn Connect>,
    pub tls: Option<Tls>,
    /// Runs the connections, whichever task asked for them.
    pub runtime: GroupRuntime,
    /// All channels to a peer fail together, and one line is enough.
    pub logged_failures: parking_lot::Mutex<LoggedFailures>,
    pub created: Instant,
    /// Bytes of a response that may arrive before they are read.
    pub stream_window: u32,
}

/// A peer as a tonic client sees it. Clones share the connection. Every request gets headers that name its sender. Only
/// the caller limits the time of a request.
#[derive(Clone)]
pub struct Channel {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    signer: Signer,
    link: Mutex<Link>,
    disconnected: Arc<Notify>,
}

type Attempt = JoinHandle<Result<SendRequest<Body>, Lost>>;

/// The state of the connection. It is locked while a connection is made, so that later callers wait for that one.
#[derive(Default)]
struct Link {
    sender: Option<SendRequest<Body>>,
    /// The last attempt failed, for this reason. There is no new one before this time.
    failed: Option<(Lost, Instant)>,
    /// The attempt under way. If its caller gives up, later callers wait for it until this time, and then begin another.
    attempt: Option<(Attempt, Instant)>,
    pause: Duration,
    was_connected: bool,
}

impl std::fmt::Debug for Channel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Channel({})", self.inner.signer)
    }
}

impl Channel {
    pub(super) fn new(shared: Arc<Shared>, signer: Signer) -> Self {
        let inner = Inner {
            shared,
            signer,
            link: Mutex::default(),
            disconnected: Arc::default(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// For a caller that gives up on [`Self::ready`] before the attempt has failed.
    pub(super) fn log_failure(&self, why: &str) {
        self.inner.log_failure(why);
    }

    /// Resolves when a connection ends after this call.
    pub(super) async fn disconnected(&self) {
        self.inner.disconnected.notified().await;
    }

    /// Connects if there is no connection. Afterwards a request is sent without waiting.
    pub fn ready(&self) -> BoxFuture<'static, Result<(), Lost>> {
        let inner = self.inner.clone();
        Box::pin(async move { inner.sender().await.map(drop) })
    }
}

impl Inner {
    async fn sender(self: &Arc<Self>) -> Result<SendRequest<Body>, Lost> {
        let mut link = self.link.lock().await;
        if let Some(sender) = link.sender.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        link.sender = None;
        if let Some((why, until)) = &link.failed
            && Instant::now() < *until
        {
            return Err(why.clone());
        }
        match self.attempt(&mut link).await {
            Ok(sender) => {
                let peer = self.signer.to_string();
                if self.shared.logged_failures.lock().end_outage(&peer) {
                    tracing::info!(%peer, "reconnected to a peer");
                }
                link.failed = None;
                link.was_connected = true;
                link.pause = Duration::ZERO;
                link.sender = Some(sender.clone());
                Ok(sender)
            }
            Err(lost) => {
                let may_be_starting = !link.was_connected && self.shared.created.elapsed() < START_GRACE;
                if !may_be_starting || !matches!(lost, Lost::NotSent(_)) {
                    self.log_failure(&lost.to_string());
                }
                link.failed = Some((lost.clone(), Instant::now() + link.pause));
                Err(lost)
            }
        }
    }

    fn log_failure(&self, why: &str) {
        // An operator's call reports the failure itself, and the console makes one at every refresh.
        if matches!(self.signer, Signer::Operator { .. }) {
            return;
        }
        let mut logged = self.shared.logged_failures.lock();
        if logged.record(&self.signer.to_string(), why) {
            tracing::warn!(peer = %self.signer, why, "failed to connect to a peer");
        }
    }

    async fn attempt(self: &Arc<Self>, link: &mut Link) -> Result<SendRequest<Body>, Lost> {
        // That a caller gave up says nothing about the peer, and its attempt may yet succeed.
        if let Some((abandoned, until)) = &mut link.attempt {
            let outcome = timeout_at(*until, abandoned).await;
            link.attempt = None;
            if let Ok(Ok(Ok(sender))) = outcome
                && !sender.is_closed()
            {
                return Ok(sender);
            }
        }
        link.pause = (link.pause * 2).clamp(BACK_OFF_MIN, BACK_OFF_MAX);
        let inner = self.clone();
        let connecting = self.shared.runtime.handle().spawn(async move {
            let connected = timeout(CONNECT_TIMEOUT, inner.connect()).await;
            connected.unwrap_or_else(|_| Err(Lost::not_sent("connection timed out")))
        });
        let until = Instant::now() + link.pause;
        let (attempt, _) = link.attempt.insert((connecting, until));
        let outcome = attempt.await;
        link.attempt = None;
        outcome.unwrap_or_else(|_| Err(Lost::not_sent("this node is stopping")))
    }

    async fn connect(&self) -> Result<SendRequest<Body>, Lost> {
        let address = self.signer.address();
        let plain = self.shared.connect.connect(address).await;
        let mut io: Box<dyn Io> = plain.map_err(Lost::not_sent)?;
        if let Some(tls) = &self.shared.tls {
            let name = server_name(address).map_err(Lost::not_sent)?;
            let secured = tls.connector().connect(name, io).await;
            io = Box::new(secured.map_err(|error| Lost::TlsHandshake(error.to_string().into()))?);
        }
        let handshake = http2::Builder::new(millrace_relay::Executor)
            .timer(TokioTimer::new())
            .initial_stream_window_size(self.shared.stream_window)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES_MAX)
            .keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .handshake(TokioIo::new(millrace_relay::Corked::new(io)))
            .await;
        let (mut sender, connection) = handshake.map_err(Lost::not_sent)?;
        let disconnected = self.disconnected.clone();
        millrace_relay::spawn(async move {
            // Requests hear for themselves how the connection ended.
            let _ = connection.await;
            disconnected.notify_waiters();
        });
        sender.ready().await.map_err(Lost::not_sent)?;
        // A connection counts once an answer came back on it, whichever: requests on a connection that nobody serves
        // would have an unknown outcome.
        let mut hello = http::Request::new(Body::empty());
        *hello.uri_mut() = Uri::from_static(self.signer.hello());
        self.signer.sign(&mut hello)?;
        let answered = sender.send_request(hello).await;
        answered.map_err(|error| Lost::ClosedEarly(chain(&error).into()))?;
        Ok(sender)
    }

    async fn send(self: &Arc<Self>, mut request: http::Request<Body>) -> Result<http::Response<Body>, Lost> {
        self.signer.sign(&mut request)?;
        let mut sender = self.sender().await?;
        match sender.try_send_request(request).await {
            Ok(response) => Ok(response.map(Body::new)),
            Err(mut error) => {
                let sent = error.take_message().is_none();
                let why: Arc<str> = chain(error.error()).into();
                if sent {
                    Err(Lost::Sent(why))
                } else {
                    Err(Lost::NotSent(why))
                }
            }
        }
    }
}

/// An error with its causes.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text += &format!(": {error}");
        cause = error.source();
    }
    text
}

impl tower::Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = Lost;
    type Future = BoxFuture<'static, Result<Self::Response, Lost>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Lost>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let inner = self.inner.clone();
        Box::pin(async move { inner.send(request).await })
    }
}
