//! The router of a port. It can be replaced once, also for the connections that are open, and requests can wait for that.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::HeaderMap;
use millrace_server_base::memory::{Budget, Lease, extra_head_bytes};
use millrace_server_service::clusters::PEER_PATH;
use millrace_server_service::context::RequestContext;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tower::Service;

use crate::http::Shortcut;
use crate::web::PROBES;

/// The state of a request that waits. Its body stays in its connection, which pauses.
const HELD_REQUEST_BYTES: usize = 8 << 10;

/// Lets requests wait for the second router. The first one answers health checks, and what cannot wait any longer.
pub struct Hold {
    until: Instant,
    /// Each address has a share.
    memory: Budget,
    ended: CancellationToken,
}

impl Hold {
    /// The time counts from now, for all requests.
    pub fn new(time: Duration, bytes: usize) -> Self {
        Self {
            until: Instant::now() + time,
            memory: Budget::new("held requests", bytes, Duration::ZERO),
            ended: CancellationToken::new(),
        }
    }

    fn admit(&self, request: &Request) -> Option<Lease> {
        let path = request.uri().path();
        // Two clusters that start together would wait for each other's calls.
        if PROBES.contains(&path) || path.starts_with("/grpc.health.") || path == PEER_PATH {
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
    }

    pub(super) fn end_hold(&self) {
        self.0.hold.as_ref().inspect(|it| it.ended.cancel());
    }

    /// Whether the request has the valid credential of another cluster of the account.
    pub(super) fn is_from_cluster(&self, headers: &HeaderMap) -> bool {
        matches!(self.0.second.get(), Some((_, Some(shortcut))) if shortcut.is_from_cluster(headers))
    }

    /// Boxed, so that the task of a long session keeps no room for its handler.
    pub(super) fn call(&self, request: Request) -> BoxFuture<'static, Response> {
        let hold = self.0.hold.as_ref().filter(|_| self.0.second.get().is_none());
        let Some((hold, lease)) = hold.and_then(|it| Some((it, it.admit(&request)?))) else {
            return self.call_now(request);
        };
        let (routes, ended) = (
            self.clone(),
            timeout_at(hold.until, hold.ended.clone().cancelled_owned()),
        );
        Box::pin(async move {
            let _ = ended.await;
            drop(lease);
            routes.call_now(request).await
        })
    }

    fn call_now(&self, mut request: Request) -> BoxFuture<'static, Response> {
        let (router, shortcut) = match self.0.second.get() {
            Some((router, shortcut)) => (router, shortcut.as_ref()),
            None => (&self.0.first, None),
        };
        shortcut.and_then(|it| it.take(&mut request)).unwrap_or_else(|| {
            // A router is always ready.
            let routed = router.clone().call(request);
            Box::pin(routed.map(|Ok(response): Result<_, Infallible>| response))
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use futures::poll;
    use http::StatusCode;

    use super::*;

    const TIME: Duration = Duration::from_secs(15);

    fn answering(status: StatusCode) -> Router {
        Router::new().fallback(async move || status)
    }

    fn holding(requests: usize) -> Routes {
        let hold = Hold::new(TIME, 2 * requests * HELD_REQUEST_BYTES);
        Routes::new(answering(StatusCode::BAD_GATEWAY), Some(hold))
    }

    fn send(routes: &Routes, path: &str) -> impl Future<Output = u16> + Unpin + use<> {
        let request = http::Request::get(path).body(Body::empty()).unwrap();
        routes.call(request).map(|it| it.status().as_u16())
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
