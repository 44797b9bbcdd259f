//! Answers a request whose token has become invalid, wherever its handler waits. The handler is cancelled, as it is when
//! its client leaves. Once a response has begun, [`revocable`](crate::revocable) takes over.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::BoxFuture;
use millrace_server_base::error::ServiceError;
use millrace_server_service::auth::Revocation;
use millrace_server_service::context::RequestContext;
use tower::Service;

use super::failure::Failure;
use super::reply;

/// A handler that ends with `answer` when its request is cut off.
pub(crate) struct Cutoff<F: Future> {
    handler: F,
    answer: fn(ServiceError) -> F::Output,
    revocation: Revocation,
    cutoff: Option<BoxFuture<'static, ServiceError>>,
}

impl<F: Future> Cutoff<F> {
    pub fn new(revocation: Revocation, handler: F, answer: fn(ServiceError) -> F::Output) -> Self {
        Self {
            handler,
            answer,
            revocation,
            cutoff: None,
        }
    }
}

impl<F: Future + Unpin> Future for Cutoff<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        if let Poll::Ready(output) = self.handler.poll_unpin(cx) {
            return Poll::Ready(output);
        }
        if self.cutoff.is_none() {
            self.cutoff = self.revocation.cutoff();
        }
        let why = self.cutoff.as_mut().map_or(Poll::Pending, |it| it.poll_unpin(cx));
        why.map(self.answer)
    }
}

pub(crate) fn revocation(request: &Request) -> Revocation {
    RequestContext::of(request.extensions()).revocation.clone()
}

pub(crate) fn http_answer(why: ServiceError) -> Response {
    reply::uncached(Failure::from(why).into_response())
}

/// Applies [`Cutoff`] to a route.
#[derive(Clone)]
pub(crate) struct WithCutoff<S>(pub S);

impl<S> Service<Request> for WithCutoff<S>
where
    S: Service<Request, Response = Response, Error = Infallible, Future: Unpin>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = Cutoff<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        Cutoff::new(revocation(&request), self.0.call(request), |why| {
            Ok(http_answer(why))
        })
    }
}
