//! Takes plain appends to their handlers without the router and its layers, which cost as much as the handler does.
//!
//! It takes a request only if the layers have nothing to decide: it has no `Origin`, so CORS does not apply, and its
//! basin is in this cluster. Since it sees every request to the client port first, it also applies the [`Guard`].
//!
//! Responses are not compressed: only an error that quotes the request is long enough to gain.

use axum::extract::{FromRequestParts, Request, State};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;
use millrace_api::name::StreamName;
use percent_encoding::percent_decode_str;

use super::basin::Basin;
use super::stream_path::StreamPath;
use super::{App, Call, Gateway, append, durable, routes};
use crate::class::{Kind, RequestClass, Scope};
use crate::forward::place::Local;
use crate::web::cutoff::{self, Cutoff};
use crate::web::failure::Failure;
use crate::web::{Guard, reply};

pub struct Shortcut {
    /// It has the operation `Append`.
    pub(super) gateway: Gateway,
    pub(super) guard: Guard,
}

impl Shortcut {
    pub fn gateway(&self) -> Gateway {
        self.gateway.clone()
    }

    pub(crate) fn is_from_cluster(&self, headers: &HeaderMap) -> bool {
        self.gateway.app.entrance.clusters().is_from_cluster(headers)
    }

    /// Refuses the request, takes it and starts its handler, or leaves it for the router. It settles the
    /// class of a path that may be an alias.
    pub(crate) fn take(
        &self,
        request: &mut Request,
        class: &mut RequestClass,
    ) -> Option<BoxFuture<'static, Response>> {
        if let Some(refusal) = self.guard.refusal(request) {
            return Some(Box::pin(std::future::ready(refusal)));
        }
        if class.scope == Scope::Alias {
            durable::alias::resolve(request, &self.gateway.app);
            *class = routes::classify_at(request.uri().path(), request);
        }
        if !request.headers().contains_key(header::AUTHORIZATION) {
            return self.handler(request, *class);
        }
        let (revocation, handler) = (cutoff::revocation(request), self.handler(request, *class)?);
        Some(Box::pin(Cutoff::new(revocation, handler, cutoff::http_answer)))
    }

    fn handler(&self, request: &mut Request, class: RequestClass) -> Option<BoxFuture<'static, Response>> {
        if (class.kind, class.framing) != (Kind::Append, None)
            || request.headers().contains_key(header::ORIGIN)
        {
            return None;
        }
        let local = self.gateway.passes(request, class)?;
        let handler = self.append(request, class)?;
        if let Local::Certain = local {
            return Some(handler);
        }
        let app = self.gateway.app.clone();
        Some(Box::pin(async move {
            let confirmed = local.confirm(&app.entrance, handler.await).await;
            confirmed.unwrap_or_else(|error| reply::uncached(Failure::from(error).into_response()))
        }))
    }

    fn append(&self, request: &mut Request, class: RequestClass) -> Option<BoxFuture<'static, Response>> {
        if class.scope == Scope::Durable {
            let app = State(App::clone(&self.gateway.app));
            return Some(Box::pin(durable::serve(app, std::mem::take(request))));
        }
        let name = percent_decode_str(routes::stream_of_records(request.uri().path())?);
        let stream = StreamName::new(name.decode_utf8().ok()?).ok()?;
        let (app, (mut parts, body)) = (self.gateway.app.clone(), std::mem::take(request).into_parts());
        Some(Box::pin(async move {
            let appended = async {
                let call = Call::from_request_parts(&mut parts, &app).await?;
                let basin = Basin::from_request_parts(&mut parts, &app).await?;
                append::records(call, basin, StreamPath(stream), Request::from_parts(parts, body)).await
            };
            reply::uncached(appended.await.unwrap_or_else(IntoResponse::into_response))
        }))
    }
}
