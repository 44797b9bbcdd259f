//! Connections of clients: accepts them, tells HTTP/1.1 from HTTP/2, serves a router on each, and ends them all.
//!
//! ```text
//!  accept (places) ─► stall ─► TLS ─► sniff ─┬─► http1 (hangup, follower) ────► router
//!                                            └─► http2 (joined frames) ◄─ gather
//! ```
//!
//! One port serves both versions, with or without TLS: HTTP/2 clients are known by the preface that they send first.
//! Everything that a connection may hold is limited: the number of connections, the time for a handshake, for the
//! next request and for taking a response, the size of heads and windows.

mod cut_log;
mod eviction;
mod follower;
mod gather;
mod hangup;
mod head_timer;
mod http1;
mod http2;
mod joined;
mod long_head;
mod lookahead;
mod observe;
mod peer;
mod places;
mod probe;
pub mod proxy;
mod reset;
mod routes;
mod sniff;
mod split_head;
mod stall;

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use axum::{BoxError, Router};
use futures::FutureExt;
use millrace_relay::rare;
use millrace_server_base::config::ConnectionLimits;
use millrace_server_base::env::{BoxedIo, Listener};
use millrace_server_base::memory::{Budget, Client};
use millrace_server_base::metrics::Registry;
use millrace_server_base::tls::Tls;
use millrace_server_service::access::ConnectionUser;
use millrace_server_service::context::RequestContext;
use millrace_server_service::traffic::{Exchange, Traffic};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::cut_log::CutLog;
use self::long_head::HeadLimited;
use self::peer::Peer;
use self::places::Places;
use self::proxy::Upstream;
use self::reset::ResetOnCut;
pub use self::routes::Hold;
use self::routes::Routes;
use self::sniff::Sniffed;
use self::split_head::SplitHeadLimited;
use self::stall::Impatient;
use crate::class::LAST_CALL;
use crate::http::Shortcut;
use crate::router;

/// Time for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed accept. The cause may be one connection, or a temporary lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A port that is served. Dropping this closes the port and all connections.
pub struct Server {
    addr: SocketAddr,
    routes: Routes,
    places: Arc<Places>,
    connections: TaskTracker,
    shutdown: CancellationToken,
    cut: CancellationToken,
}

impl Server {
    /// Serves `router` on the connections of the listener. Without `tls` they are plain.
    pub fn start(
        listener: Box<dyn Listener>,
        tls: Option<Tls>,
        router: Router,
        limits: ConnectionLimits,
    ) -> io::Result<Self> {
        Self::start_for_clients(listener, tls, router, limits, None, None)
    }

    /// The same, with every request of the API counted in `traffic`. With `hold`, requests wait for [`Self::switch_to`].
    pub fn start_for_clients(
        listener: Box<dyn Listener>,
        tls: Option<Tls>,
        router: Router,
        limits: ConnectionLimits,
        traffic: Option<Traffic>,
        hold: Option<Hold>,
    ) -> io::Result<Self> {
        let server = Self {
            addr: listener.local_addr()?,
            routes: Routes::new(router, hold),
            places: Places::new(limits),
            connections: TaskTracker::new(),
            shutdown: CancellationToken::new(),
            cut: CancellationToken::new(),
        };
        let acceptor = Acceptor {
            listener,
            places: server.places.clone(),
            traffic,
            cut_log: CutLog::default(),
            connections: server.connections.clone(),
            shutdown: server.shutdown.clone(),
            cut: server.cut.clone(),
            connection: Arc::new(Connection {
                routes: server.routes.clone(),
                tls,
                idle_timeout: limits.idle_timeout,
                wide: Budget::new("wide", limits.wide.min(usize::MAX / 2), Duration::ZERO),
                long_heads: (limits.long_heads < usize::MAX)
                    .then(|| Budget::new("long_heads", limits.long_heads, Duration::ZERO)),
                narrow_window: limits.narrow_window,
                in_flight: limits.in_flight,
                streams: limits
                    .streams
                    .map(|count| Budget::new("streams", count, Duration::ZERO)),
            }),
        };
        server.connections.spawn(acceptor.run());
        Ok(server)
    }

    /// Serves all further requests with `router`, also on open connections, except those that `shortcut` takes. Panics if it
    /// is called twice.
    pub fn switch_to(&self, router: Router, shortcut: Option<Shortcut>) {
        self.routes.replace(router, shortcut);
    }

    /// Until [`Self::switch_to`], passes requests on to another node instead of holding or refusing them.
    pub fn set_upstream(&self, upstream: Option<Arc<dyn Upstream>>) {
        self.routes.set_upstream(upstream);
    }

    /// Serves a request that a starting node has passed on, and counted. `None` if the
    /// request is malformed.
    pub fn serve_proxied(
        &self,
        wrapped: Request,
        proxy: ConnectionUser,
    ) -> Option<impl Future<Output = Response> + use<>> {
        let (mut request, client) = proxy::unwrap(wrapped)?;
        let ctx = RequestContext::new(client, proxy, Exchange::default());
        request.extensions_mut().insert(ctx);
        let class = router::classify(&request);
        Some(self.routes.call(request, class).map(proxy::mark))
    }

    /// Has each connection of at least this age finish its requests and end.
    pub fn close_connections(&self, age: Duration) {
        self.places.close(age);
    }

    /// Adds the metrics of its connections.
    pub fn register(&self, registry: &mut Registry) {
        self.places.register(registry);
    }

    /// The address with the actual port.
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// Refuses new connections, answers the requests on the others, and after `wait` closes the rest. No connection is
    /// left when this returns.
    pub async fn stop(&self, wait: Duration) {
        self.shutdown.cancel();
        self.routes.end_hold();
        self.connections.close();
        if tokio::time::timeout(wait, self.connections.wait()).await.is_err() {
            // Without a wait, not even the acceptor has had the time to end.
            if !wait.is_zero() {
                tracing::warn!(
                    connections = self.connections.len(),
                    timeout = ?wait,
                    "shutdown timeout reached; closing the remaining connections"
                );
            }
            self.cut.cancel();
            self.connections.wait().await;
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shutdown.cancel();
        self.cut.cancel();
    }
}

struct Acceptor {
    listener: Box<dyn Listener>,
    places: Arc<Places>,
    traffic: Option<Traffic>,
    cut_log: CutLog,
    connections: TaskTracker,
    shutdown: CancellationToken,
    cut: CancellationToken,
    connection: Arc<Connection>,
}

impl Acceptor {
    /// Runs until the shutdown, then closes the port.
    async fn run(self) {
        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => {}
            () = self.places.make_room() => {}
            () = self.accept() => {}
        }
        let time = self.listener.refuse_new_connections();
        if !time.is_zero() && !self.cut.is_cancelled() {
            // The timeout accepts what is ready before it looks at the time, and no task budget may interrupt that.
            let _ = tokio::time::timeout(time, tokio::task::unconstrained(self.accept())).await;
        }
    }

    /// Never returns.
    async fn accept(&self) {
        loop {
            // The permit comes first, so that connections beyond the limit take no file descriptor.
            let permit = self.places.permit().await;
            match self.listener.accept().await {
                Ok((io, addr)) => self.spawn(io, addr, permit),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn spawn(&self, io: BoxedIo, addr: SocketAddr, permit: OwnedSemaphorePermit) {
        let connection = self.connection.clone();
        let peer = Peer::new(
            addr,
            &self.shutdown,
            &self.cut,
            self.cut_log.clone(),
            self.traffic.clone(),
        );
        let place = self.places.take(permit, peer.clone());
        let tracked = self.connections.token();
        millrace_relay::spawn(async move {
            let _counted = (place, tracked);
            let cut = pin!(peer.cut.cancelled());
            tokio::select! {
                () = connection.serve(io, &peer) => {}
                () = rare(cut) => {}
            }
        });
    }
}

struct Connection {
    routes: Routes,
    tls: Option<Tls>,
    idle_timeout: Duration,
    /// See [`ConnectionLimits::wide`]. Each address has a share.
    wide: Budget,
    /// The same for [`ConnectionLimits::long_heads`].
    long_heads: Option<Budget>,
    narrow_window: u32,
    in_flight: u32,
    streams: Option<Budget>,
}

/// Ready when idle connections have been kept for long enough after `shutdown`. Poll the connection before this.
async fn last_call(shutdown: &CancellationToken) {
    shutdown.cancelled().await;
    tokio::time::sleep(LAST_CALL).await;
    // After a pause of this process, one more round of the I/O driver finds the requests that arrived meanwhile.
    tokio::time::sleep(Duration::from_millis(1)).await;
}

impl Connection {
    /// Logs failures for debugging only: the client or the network causes them.
    async fn serve(&self, io: BoxedIo, peer: &Arc<Peer>) {
        if let Err(error) = self.try_serve(io, peer).await {
            tracing::debug!(peer = %peer.addr, error, "connection ended");
        }
        if peer.congestion.has_stalled() {
            peer.log_cut("closed a connection: the client stopped reading its responses");
        }
    }

    /// Completes the TLS handshake, and finds the HTTP version.
    async fn open(&self, io: BoxedIo, peer: &Arc<Peer>) -> io::Result<Sniffed<BoxedIo>> {
        let io = Impatient::new(ResetOnCut::new(io, peer.clone()), peer.congestion.clone());
        let io = match &self.tls {
            None => Box::new(io) as BoxedIo,
            Some(tls) => {
                // Boxed, so that plain connections allocate no room for it.
                let handshake = Box::pin(tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.acceptor().accept(io)));
                let stream = tokio::select! {
                    biased;
                    done = handshake => done??,
                    () = last_call(&peer.closing) => return Ok(Sniffed::Closed),
                };
                Box::new(stream) as BoxedIo
            }
        };
        let sniffed = async {
            let mut sniffed = sniff::sniff(io, self.idle_timeout).await?;
            if let Some(slots) = &self.long_heads {
                let slots = || slots.of(Client::of(peer.addr.ip()));
                sniffed = sniffed.map(
                    |io| Box::new(HeadLimited::new(io, peer.clone(), slots())),
                    |io| Box::new(SplitHeadLimited::new(io, slots())),
                );
            }
            if let (Sniffed::Http1(io), Some(_)) = (&mut sniffed, &self.tls) {
                tokio::time::timeout(self.idle_timeout, io.upgrade_proxy_request()).await??;
            }
            Ok(sniffed)
        };
        tokio::select! {
            biased;
            sniffed = sniffed => sniffed,
            () = last_call(&peer.closing) => Ok(Sniffed::Closed),
        }
    }

    async fn try_serve(&self, io: BoxedIo, peer: &Arc<Peer>) -> Result<(), BoxError> {
        // Boxed, like HTTP/2 below, so that the task of a follower has no room for it.
        let sniffed = Box::pin(self.open(io, peer)).await?;
        match sniffed {
            Sniffed::Http1(io) => {
                http1::serve(io, self.routes.clone(), peer.clone(), self.idle_timeout).await?;
            }
            Sniffed::Http2(io) => {
                let client = Client::of(peer.addr.ip());
                // Held until the connection ends.
                let mut wide = self.wide.of(client).lease();
                let allowance = http2::Allowance {
                    narrow_window: (!wide.try_grow(1)).then_some(self.narrow_window),
                    in_flight: Some(self.in_flight),
                    streams: self.streams.as_ref().map(|streams| streams.of(client)),
                };
                let serving = http2::serve(
                    io,
                    self.routes.clone(),
                    peer.clone(),
                    self.idle_timeout,
                    allowance,
                );
                Box::pin(serving).await?;
            }
            Sniffed::Closed => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
