//! Tells open sessions that they must end, and with which error.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use millrace_api::error::ErrorCode;
use millrace_server_base::error::ServiceError;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// Shared by the sessions that end together. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct EndSignal(Arc<Signal>);

#[derive(Default)]
struct Signal {
    over: CancellationToken,
    /// Set before `over` is cancelled.
    why: OnceLock<ServiceError>,
}

impl EndSignal {
    pub fn check(&self) -> Result<(), ServiceError> {
        self.0.why.get().cloned().map_or(Ok(()), Err)
    }

    /// The first reason counts.
    pub fn end(&self, why: ServiceError) {
        let _ = self.0.why.set(why);
        self.0.over.cancel();
    }

    /// Whether a session or a clone has it.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    pub fn ending(&self) -> Ending {
        Ending::never().or(self)
    }
}

/// Resolves with the error that ends a session: its token or link is no longer valid, or this node cannot tell. May be
/// polled again afterwards.
pub struct Ending {
    signals: Option<Box<Waiting>>,
    link_expiry: Option<Pin<Box<Sleep>>>,
}

struct Waiting {
    signal: EndSignal,
    over: Pin<Box<WaitForCancellationFutureOwned>>,
    /// The waker that `over` has. Polling it again would take a lock that all sessions share.
    waker: Option<Waker>,
    next: Option<Box<Self>>,
}

impl Ending {
    pub fn never() -> Self {
        Self {
            signals: None,
            link_expiry: None,
        }
    }

    /// Also resolves when the caller's read link expires, if there is one.
    pub(crate) fn or_at(self, link_deadline: Option<Instant>) -> Self {
        Self {
            link_expiry: link_deadline.map(|at| Box::pin(sleep_until(at))),
            ..self
        }
    }

    pub(crate) fn or(self, signal: &EndSignal) -> Self {
        let waiting = Waiting {
            signal: signal.clone(),
            over: Box::pin(signal.0.over.clone().cancelled_owned()),
            waker: None,
            next: self.signals,
        };
        Self {
            signals: Some(Box::new(waiting)),
            ..self
        }
    }

    pub fn is_never(&self) -> bool {
        self.signals.is_none() && self.link_expiry.is_none()
    }
}

impl Future for Ending {
    type Output = ServiceError;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<ServiceError> {
        if let Some(expiry) = &mut self.link_expiry
            && (expiry.is_elapsed() || expiry.as_mut().poll(cx).is_ready())
        {
            return Poll::Ready(link_expired());
        }
        let mut next = self.signals.as_mut();
        while let Some(waiting) = next {
            if !waiting.waker.as_ref().is_some_and(|it| it.will_wake(cx.waker()))
                && waiting.signal.check().is_ok()
            {
                waiting.waker = Some(cx.waker().clone());
                let _ = waiting.over.as_mut().poll(cx);
            }
            if let Err(why) = waiting.signal.check() {
                return Poll::Ready(why);
            }
            next = waiting.next.as_mut();
        }
        Poll::Pending
    }
}

/// Retryable: the client may have sent a valid token, which nobody looked at.
pub(crate) fn turned_on() -> ServiceError {
    ServiceError::new(
        ErrorCode::Unavailable,
        "authentication was turned on after this request began; retry with an access token",
    )
}

pub(crate) fn link_expired() -> ServiceError {
    ServiceError::new(ErrorCode::Authn, "the read link has expired; request a new one")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn either_signal_wakes_the_task_that_polled_last() {
        for ended in 0..2 {
            let signals = [EndSignal::default(), EndSignal::default()];
            let mut ending = signals[0].ending().or(&signals[1]);
            assert!((&mut ending).now_or_never().is_none());
            let session = tokio::spawn(ending);
            tokio::task::yield_now().await;
            signals[ended].end(turned_on());
            assert_eq!(session.await.unwrap(), turned_on());
            assert!(!signals[0].is_shared());
        }
    }
}
