//! The router of a port. It can be replaced once, also for the connections that are open.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::HeaderMap;
use tower::Service;

use crate::http::Shortcut;

#[derive(Clone)]
pub(super) struct Routes {
    first: Router,
    second: Arc<OnceLock<(Router, Option<Shortcut>)>>,
}

impl Routes {
    pub(super) fn new(first: Router) -> Self {
        let second = Arc::default();
        Self { first, second }
    }

    pub(super) fn replace(&self, second: Router, shortcut: Option<Shortcut>) {
        let is_first = self.second.set((second, shortcut)).is_ok();
        assert!(is_first, "the router is replaced once");
    }

    /// Whether the request has the valid credential of another cluster of the account.
    pub(super) fn is_from_cluster(&self, headers: &HeaderMap) -> bool {
        matches!(self.second.get(), Some((_, Some(shortcut))) if shortcut.is_from_cluster(headers))
    }

    /// Boxed, so that the task of a long session keeps no room for its handler.
    pub(super) fn call(&self, mut request: Request) -> BoxFuture<'static, Response> {
        let (router, shortcut) = match self.second.get() {
            Some((router, shortcut)) => (router, shortcut.as_ref()),
            None => (&self.first, None),
        };
        shortcut.and_then(|it| it.take(&mut request)).unwrap_or_else(|| {
            // A router is always ready.
            let routed = router.clone().call(request);
            Box::pin(routed.map(|Ok(response): Result<_, Infallible>| response))
        })
    }
}
