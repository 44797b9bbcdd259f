//! The router of a port. It can be replaced once, also for the connections that are open, and requests can wait for that.
//! They go to another node instead as soon as there is an upstream.
//!
//! A change whose client leaves while it waits is not applied, because that client may have sent it again. In HTTP/2, the
//! reset of its stream drops it.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::response::Response;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use http::{HeaderMap, Method};
use http_body_util::BodyExt;
use millrace_server_base::memory::{Budget, Lease, extra_head_bytes};
use millrace_server_service::context::RequestContext;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tower::Service;

use super::proxy::{self, Undelivered, Upstream};
use crate::class::{Kind, RequestClass};
use crate::http::Shortcut;
use crate::router;
use crate::web::client_close::ClientClose;

/// The state of a request that waits, without its body.
const HELD_REQUEST_BYTES: usize = 8 << 10;
/// How long a request waits for the next upstream after one is lost, or for the memory to send its body there.
const UPSTREAM_PATIENCE: Duration = Duration::from_secs(5);

/// Lets requests wait for the second router. The first one answers health checks, and what cannot wait any longer.
pub struct Hold {
    until: Mutex<Instant>,
    /// Each address has a share.
    memory: Budget,
    ended: CancellationToken,
    upstream: watch::Sender<Option<Arc<dyn Upstream>>>,
}

impl Hold {
    /// The time counts from now, for all requests.
    pub fn new(time: Duration, bytes: usize) -> Self {
        Self {
            until: Mutex::new(Instant::now() + time),
            memory: Budget::new("held requests", bytes, UPSTREAM_PATIENCE),
            ended: CancellationToken::new(),
            upstream: watch::Sender::new(None),
        }
    }

    /// Resolves when a request is to wait no longer.
    fn end(&self) -> impl Future + Send + use<> {
        let (ended, mut upstream) = (self.ended.clone(), self.upstream.subscribe());
        timeout_at(*self.until.lock(), async move {
            let has_upstream =
                async { while upstream.borrow_and_update().is_none() && upstream.changed().await.is_ok() {} };
            ended.run_until_cancelled(has_upstream).await;
        })
    }

    fn upstream_for(&self, request: &Request, class: RequestClass) -> Option<Arc<dyn Upstream>> {
        let is_passed_on = class.kind != Kind::Probe && request.method() != Method::CONNECT;
        self.upstream.borrow().clone().filter(|_| is_passed_on)
    }

    fn admit(&self, request: &Request, class: RequestClass) -> Option<Lease> {
        // Two clusters that start together would wait for each other's calls.
        if class.kind == Kind::Probe || self.upstream.borrow().is_some() {
            return None;
        }
        let bytes = HELD_REQUEST_BYTES + extra_head_bytes(request.uri(), request.headers());
        let client = RequestContext::of(request.extensions()).client();
        self.memory.of(client).lease_now(bytes).ok()
    }
}

#[derive(Clone)]
pub(super) struct Routes(Arc<Routers>);

struct Routers {
    first: Router,
    hold: Option<Hold>,
    second: OnceLock<(Router, Option<Shortcut>)>,
}

impl Routes {
    pub(super) fn new(first: Router, hold: Option<Hold>) -> Self {
        let second = OnceLock::new();
        Self(Arc::new(Routers { first, hold, second }))
    }

    pub(super) fn replace(&self, second: Router, shortcut: Option<Shortcut>) {
        let is_first = self.0.second.set((second, shortcut)).is_ok();
        assert!(is_first, "the router is replaced once");
        self.end_hold();
        self.set_upstream(None);
    }

    pub(super) fn end_hold(&self) {
        self.0.hold.as_ref().inspect(|it| it.ended.cancel());
    }

    pub(super) fn set_upstream(&self, upstream: Option<Arc<dyn Upstream>>) {
        let Some(hold) = &self.0.hold else { return };
        if hold.upstream.send_replace(upstream).is_some() {
            let mut until = hold.until.lock();
            *until = (*until).max(Instant::now() + UPSTREAM_PATIENCE);
        }
    }

    pub(super) fn is_holding(&self) -> bool {
        self.0.hold.is_some() && self.0.second.get().is_none()
    }

    /// Whether the request has the valid credential of another cluster of the account.
    pub(super) fn is_from_cluster(&self, headers: &HeaderMap) -> bool {
        matches!(self.0.second.get(), Some((_, Some(shortcut))) if shortcut.is_from_cluster(headers))
    }

    /// Boxed, so that the task of a long session keeps no room for its handler.
    pub(super) fn call(&self, request: Request, class: RequestClass) -> BoxFuture<'static, Response> {
        let hold = self.0.hold.as_ref().filter(|_| self.0.second.get().is_none());
        let Some((hold, lease)) = hold.and_then(|it| Some((it, it.admit(&request, class)?))) else {
            return self.call_now(request, class);
        };
        let (routes, ended) = (self.clone(), hold.end());
        let close = request.extensions().get::<ClientClose>().cloned();
        Box::pin(async move {
            let Some(close) = close.filter(|_| !request.method().is_safe()) else {
                let _ = ended.await;
                drop(lease);
                return routes.call_now(request, class).await;
            };
            let (parts, body) = request.into_parts();
            match hold_change(body, lease, &close, ended).await {
                Some(body) => routes.call_now(Request::from_parts(parts, body), class).await,
                // A client that has only closed its side learns that nothing was applied.
                None => route(&routes.0.first, Request::from_parts(parts, Body::empty())).await,
            }
        })
    }

    fn call_now(&self, mut request: Request, mut class: RequestClass) -> BoxFuture<'static, Response> {
        let (router, shortcut) = match self.0.second.get() {
            Some((router, shortcut)) => (router, shortcut.as_ref()),
            None => match self
                .0
                .hold
                .as_ref()
                .and_then(|it| it.upstream_for(&request, class))
            {
                Some(upstream) => return Box::pin(self.clone().pass_on(upstream, request, class)),
                None => (&self.0.first, None),
            },
        };
        let taken = shortcut.and_then(|it| it.take(&mut request, &mut class));
        taken.unwrap_or_else(|| {
            // Only now, because it allocates.
            request.extensions_mut().insert(class);
            route(router, request)
        })
    }

    async fn pass_on(self, upstream: Arc<dyn Upstream>, request: Request, class: RequestClass) -> Response {
        let (parts, body) = request.into_parts();
        let sent = async {
            let (ctx, hold) = (RequestContext::of(&parts.extensions), self.0.hold.as_ref());
            let (client, hold) = ctx.address().zip(hold).ok_or(Undelivered::NotSent)?;
            // No budget of the other node counts a body that waits in its connection.
            let length = body.size_hint().upper().and_then(|it| usize::try_from(it).ok());
            let unread = length.unwrap_or(usize::MAX).min(upstream.upload_window());
            let mut lease = hold.memory.of(ctx.client()).lease();
            if !body.is_end_stream() {
                lease
                    .grow_in_time(unread)
                    .await
                    .map_err(|_| Undelivered::NotSent)?;
            }
            let response = proxy::send(&*upstream, Request::from_parts(parts.clone(), body), client).await?;
            Ok(response.map(|body| proxy::paced(body, lease)))
        }
        .await;
        match sent {
            Ok(response) => response,
            // A claim may carry an acknowledgement.
            Err(Undelivered::Lost(why)) if !class.kind.is_repeatable() || class.kind == Kind::Claim => {
                router::interrupted(&parts.headers, &why)
            }
            Err(_) => route(&self.0.first, Request::from_parts(parts, Body::empty())).await,
        }
    }
}

fn route(router: &Router, request: Request) -> BoxFuture<'static, Response> {
    // A router is always ready.
    let routed = router.clone().call(request);
    Box::pin(routed.map(|Ok(response): Result<_, Infallible>| response))
}

/// Waits for `ended` and returns the whole body, unless the HTTP/1 client closes its side or the lease cannot grow.
///
/// It reads the body meanwhile, because the end of a connection shows only after all that was sent before it.
async fn hold_change(
    mut body: Body,
    mut lease: Lease,
    close: &ClientClose,
    ended: impl Future,
) -> Option<Body> {
    let (head_bytes, mut read, mut is_whole) = (lease.bytes(), Vec::new(), body.is_end_stream());
    let mut ended = std::pin::pin!(ended);
    loop {
        let frame = tokio::select! {
            biased;
            () = close.wait() => return None,
            _ = &mut ended => break,
            frame = body.frame(), if !is_whole => frame.transpose().ok()?,
        };
        is_whole = frame.is_none() || body.is_end_stream();
        if let Some(data) = frame.as_ref().and_then(|it| it.data_ref()) {
            read.extend_from_slice(data);
            if !lease.try_grow(head_bytes + read.capacity()) {
                return None;
            }
        }
    }
    if read.is_empty() && !is_whole {
        return Some(body);
    }
    let read = Bytes::from_owner(Counted {
        bytes: read,
        _lease: lease,
    });
    Some(if is_whole {
        read.into()
    } else {
        Body::from_stream(stream::iter([Ok(read)]).chain(body.into_data_stream()))
    })
}

/// Bytes that keep their lease until the handler has dropped them.
struct Counted {
    bytes: Vec<u8>,
    _lease: Lease,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use http::StatusCode;
    use millrace_server_service::clusters::PEER_PATH;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::sleep;

    use super::*;
    use crate::listener::http1;
    use crate::listener::peer::Peer;

    const TIME: Duration = Duration::from_secs(15);

    fn answering(status: StatusCode) -> Router {
        Router::new().fallback(async move || status)
    }

    fn holding(requests: usize) -> Routes {
        let hold = Hold::new(TIME, 2 * requests * HELD_REQUEST_BYTES);
        Routes::new(answering(StatusCode::BAD_GATEWAY), Some(hold))
    }

    fn send(routes: &Routes, path: &str) -> impl Future<Output = u16> + Unpin + use<> {
        let request = http::Request::post(path).body(Body::empty()).unwrap();
        let class = crate::router::classify(&request);
        routes.call(request, class).map(|it| it.status().as_u16())
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_the_second_router_except_health_checks_and_those_past_the_budget() {
        let (routes, began) = (holding(2), Instant::now());
        for path in ["/readyz", "/livez", "/grpc.health.v1.Health/Check", PEER_PATH] {
            assert_eq!(send(&routes, path).await, 502);
        }
        let (mut first, second) = (send(&routes, "/v1/basins"), send(&routes, "/v1/basins"));
        assert_eq!(send(&routes, "/v1/basins").await, 502);
        assert!(poll!(&mut first).is_pending());
        routes.replace(answering(StatusCode::OK), None);
        assert_eq!(
            (first.await, second.await, began.elapsed()),
            (200, 200, Duration::ZERO)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_held_http_1_change_is_applied_only_if_its_client_stays() {
        const SECOND: Duration = Duration::from_secs(1);
        // Bytes of the body that are sent during the hold and after it.
        for (method, early, late, leaves, status) in [
            ("POST", 10, 0, true, 502),
            ("POST", 300_000, 0, true, 502),
            ("POST", 10, 10, true, 502),
            ("DELETE", 0, 0, true, 502),
            ("GET", 0, 0, true, 200),
            ("POST", 300_000, 0, false, 200),
            ("POST", 10, 10, false, 200),
            ("POST", 0, 10, false, 200),
            ("DELETE", 0, 0, false, 200),
            // More than the budget.
            ("POST", 1_500_000, 0, false, 502),
        ] {
            let (routes, (mut client, server)) = (holding(128), duplex(2 << 20));
            tokio::spawn(http1::serve(server, routes.clone(), Peer::alone(), 2 * TIME));
            let length = early + late;
            let head =
                format!("{method} / HTTP/1.1\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n");
            client
                .write_all((head + &"x".repeat(early)).as_bytes())
                .await
                .unwrap();
            sleep(SECOND).await;
            if leaves {
                client.shutdown().await.unwrap();
            }
            sleep(SECOND).await;
            routes.replace(
                Router::new().fallback(async |body: Bytes| body.len().to_string()),
                None,
            );
            sleep(SECOND).await;
            if !leaves && late > 0 {
                client.write_all("x".repeat(late).as_bytes()).await.unwrap();
            }
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            assert!(
                response.starts_with(&format!("HTTP/1.1 {status}"))
                    && (status != 200 || response.ends_with(&format!("\n{length}"))),
                "{method} {early} {late} {leaves}: {response}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_router_answers_after_the_time_or_a_stop() {
        let (routes, began) = (holding(2), Instant::now());
        for _ in 0..2 {
            assert_eq!((send(&routes, "/v1/basins").await, began.elapsed()), (502, TIME));
        }
        let routes = holding(2);
        let held = send(&routes, "/v1/basins");
        routes.end_hold();
        assert_eq!((held.await, began.elapsed()), (502, TIME));
    }
}
