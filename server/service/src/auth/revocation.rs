//! Decides when a request whose token was revoked or has expired is cut short, and with which error.
//!
//! The error is `authn` only if the request has submitted nothing to a channel or to the metadata. Otherwise it gets a
//! moment to finish, and then its outcome is reported as unknown. If its token has only expired, it may finish.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use millrace_api::error::ErrorCode;
use millrace_server_base::error::ServiceError;
use tokio::time::sleep;

use super::Caller;

/// Shorter requests are not watched, because that takes locks which all requests share.
const WATCH_AFTER: Duration = Duration::from_millis(200);
/// Time for a submitted change to finish. Noticing the revocation takes most of the rest of a second.
const GRACE: Duration = Duration::from_millis(500);

/// The state of one request. Clones share it. The default, for the node's own requests, never ends one.
#[derive(Clone, Default)]
pub struct Revocation(Option<Arc<State>>);

#[derive(Default)]
struct State {
    caller: OnceLock<Caller>,
    has_submitted: AtomicBool,
    must_finish: AtomicBool,
}

impl Revocation {
    pub(crate) fn of_new_request() -> Self {
        Self(Some(Arc::default()))
    }

    pub(crate) fn watch(&self, caller: &Caller) {
        if let Some(state) = self.0.as_ref().filter(|_| caller.token_id().is_some()) {
            state.caller.get_or_init(|| caller.clone());
        }
    }

    /// Must be called on the request's own task, before it submits a change.
    pub(crate) fn submitting(&self) {
        if let Some(state) = &self.0 {
            state.has_submitted.store(true, Relaxed);
        }
    }

    /// Exempts the request from now on.
    pub(crate) fn must_finish(&self) {
        if let Some(state) = &self.0 {
            state.must_finish.store(true, Relaxed);
        }
    }

    /// Resolves with the request's answer, after which it must not be polled again. `None` until it has shown a token.
    pub fn cutoff(&self) -> Option<BoxFuture<'static, ServiceError>> {
        let state = self.0.as_ref()?;
        let (caller, state) = (state.caller.get()?.clone(), state.clone());
        Some(Box::pin(async move {
            let why = invalid(&caller).await;
            if !state.has_submitted.load(Relaxed) {
                return why;
            }
            sleep(GRACE).await;
            if state.must_finish.load(Relaxed) || caller.has_expired() {
                return pending().await;
            }
            let why =
                "the access token was revoked during the request, which may or may not have been applied";
            ServiceError::new(ErrorCode::Other, why)
        }))
    }
}

/// Keeps waiting while the node cannot validate tokens, since that shows nothing about this one.
async fn invalid(caller: &Caller) -> ServiceError {
    loop {
        sleep(WATCH_AFTER).await;
        let why = match caller.check() {
            Ok(()) => caller.ending().await,
            Err(why) => why,
        };
        if why.code() == Some(ErrorCode::Authn) {
            return why;
        }
    }
}
