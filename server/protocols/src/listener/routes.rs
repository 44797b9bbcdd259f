//! The router of a port. It can be replaced once, also for the connections that are open.

use std::sync::{Arc, OnceLock};

use axum::Router;

#[derive(Clone)]
pub(super) struct Routes {
    first: Router,
    second: Arc<OnceLock<Router>>,
}

impl Routes {
    pub(super) fn new(first: Router) -> Self {
        let second = Arc::default();
        Self { first, second }
    }

    pub(super) fn replace(&self, second: Router) {
        assert!(self.second.set(second).is_ok(), "the router is replaced once");
    }

    pub(super) fn current(&self) -> &Router {
        self.second.get().unwrap_or(&self.first)
    }
}
