//! What is known of one connection, for everything that serves it or may end it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use http::Request;
use millrace_api::error::ErrorCode;
use millrace_server_service::access::ConnectionUser;
use millrace_server_service::context::RequestContext;
use millrace_server_service::traffic::{Action, Code, Exchange, Protocol, Traffic};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::cut_log::CutLog;
use super::long_head::Slot;
use super::observe;
use super::stall::Congestion;
use crate::class::RequestClass;
use crate::router;

pub(super) struct Peer {
    pub(super) addr: SocketAddr,
    pub(super) client: ConnectionUser,
    /// Once cancelled, the connection answers the requests that it has, and ends.
    pub(super) closing: CancellationToken,
    /// Once cancelled, the connection is dropped.
    pub(super) cut: CancellationToken,
    pub(super) congestion: Congestion,
    /// Only the end of the connection marks the end of the current response.
    pub(super) is_close_delimited: AtomicBool,
    pub(super) head: Mutex<Head>,
    cut_log: CutLog,
    /// `None` if its requests are not counted.
    traffic: Option<Traffic>,
    activity: Mutex<Activity>,
}

/// The HTTP/1 request head that is arriving. See [`long_head`](super::long_head).
#[derive(Default)]
pub(super) struct Head {
    pub(super) bytes: usize,
    pub(super) slot: Slot,
}

#[derive(Clone, Copy)]
pub(super) struct Activity {
    /// Requests whose responses are not complete.
    pub(super) requests: usize,
    /// When the last request began or ended, or else when the connection was accepted.
    pub(super) since: Instant,
}

/// A request counts until this is dropped.
pub(super) struct Busy(Arc<Peer>, Exchange);

impl Peer {
    pub(super) fn new(
        addr: SocketAddr,
        shutdown: &CancellationToken,
        cut: &CancellationToken,
        cut_log: CutLog,
        traffic: Option<Traffic>,
    ) -> Arc<Self> {
        Arc::new(Self {
            addr,
            client: ConnectionUser::default(),
            closing: shutdown.child_token(),
            cut: cut.child_token(),
            congestion: Congestion::default(),
            is_close_delimited: AtomicBool::new(false),
            head: Mutex::default(),
            cut_log,
            traffic,
            activity: Mutex::new(Activity {
                requests: 0,
                since: Instant::now(),
            }),
        })
    }

    /// A connection that belongs to no server.
    #[cfg(test)]
    pub(super) fn alone() -> Arc<Self> {
        let never = CancellationToken::new();
        Self::new(
            ([192, 0, 2, 1], 1234).into(),
            &never,
            &never,
            CutLog::default(),
            None,
        )
    }

    /// Classifies and counts a request, and gives it its context.
    pub(super) fn begin<B>(self: &Arc<Self>, request: &mut Request<B>) -> (Busy, RequestClass) {
        let class = router::classify(request);
        let exchange = match (&self.traffic, observe::labels(request, class)) {
            (Some(traffic), Some((action, protocol))) => {
                Exchange::begin(traffic, self.addr.ip(), action, protocol)
            }
            _ => Exchange::default(),
        };
        let ctx = RequestContext::new(self.addr, self.client.clone(), exchange.clone());
        request.extensions_mut().insert(ctx);
        *self.head.lock() = Head::default();
        let mut activity = self.activity.lock();
        activity.requests += 1;
        activity.since = Instant::now();
        (Busy(self.clone(), exchange), class)
    }

    /// Counts an HTTP/1 request whose head was malformed or too large.
    pub(super) fn refused_head(&self) {
        if let Some(traffic) = &self.traffic {
            let exchange = Exchange::begin(traffic, self.addr.ip(), Action::Other, Protocol::Http1);
            exchange.answered(Code::Api(ErrorCode::BadHeader));
        }
    }

    /// Logs that this client was cut off, unless another such line was written a moment ago.
    pub(super) fn log_cut(&self, what: &str) {
        self.cut_log.note(self.addr, what);
    }

    pub(super) fn activity(&self) -> Activity {
        *self.activity.lock()
    }

    /// Resolves when the connection has had no request for so long, counted from this call at the earliest.
    pub(super) async fn idle_for(&self, time: Duration) {
        sleep(time).await;
        loop {
            let Activity { requests, since } = self.activity();
            match requests {
                0 if since.elapsed() >= time => return,
                0 => sleep_until(since + time).await,
                _ => sleep(time).await,
            }
        }
    }
}

impl Busy {
    pub(super) fn peer(&self) -> &Peer {
        &self.0
    }

    pub(super) fn exchange(&self) -> &Exchange {
        &self.1
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        if self.0.congestion.has_stalled() {
            self.1.failed(Code::HANGUP);
        }
        let mut activity = self.0.activity.lock();
        activity.requests -= 1;
        activity.since = Instant::now();
    }
}
