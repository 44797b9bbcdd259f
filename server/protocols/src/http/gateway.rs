//! Sends HTTP requests to the cluster that they belong to. It finds the basin by the handlers' own rules.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, Version, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::future::{BoxFuture, Either};
use millrace_api::access::Operation;
use millrace_api::error::ErrorCode;
use millrace_api::name::{BasinName, StreamName};
use millrace_server_service::access::Permission;
use millrace_server_service::access::link_basin;
use millrace_server_service::clusters::{CREDENTIAL, PEER_PATH};
use millrace_server_service::traffic::Code;
use percent_encoding::percent_decode_str;
use tower::{Layer, Service, ServiceExt};

use super::basin::{Basin, default_basin};
use super::{App, durable, links, routes};
use crate::class::{Framing, Kind, RequestClass, Scope};
use crate::forward::place::{self, Local, Place};
use crate::forward::{self, Envelope, Route, Target};
use crate::intake::BodyBudget;
use crate::web::failure::Failure;
use crate::web::media::{self, Protocol};
use crate::web::{body, reply};

/// Tells the forwarding node the error code for its metrics.
const CODE: HeaderName = HeaderName::from_static("millrace-code");

/// A layer for the routes of the client port.
#[derive(Clone)]
pub struct Gateway {
    pub(super) app: Arc<App>,
}

impl Gateway {
    /// `Some` if the request can go straight to its handler.
    pub(super) fn passes(&self, request: &mut Request, class: RequestClass) -> Option<Local> {
        if request.headers().contains_key(CREDENTIAL) {
            return (request.uri().path() == PEER_PATH).then_some(Local::Certain);
        }
        let target = || {
            let (parts, body) = std::mem::take(request).into_parts();
            let target = self.target(&parts, class);
            *request = Request::from_parts(parts, body);
            target
        };
        place::local(&self.app.entrance, target).ok()?
    }

    /// `None` for routes that are about this cluster itself.
    fn target(&self, parts: &Parts, class: RequestClass) -> Option<Target> {
        let link = links::credential(&parts.uri);
        let of_link = || link_basin(link?, &linked_stream(parts)?);
        let is_local_revocation = || {
            let mut pairs = parts.uri.query().unwrap_or_default().split('&');
            class.operation == Some(Operation::RevokeAccessToken) && pairs.any(|pair| pair == "local=true")
        };
        let basin = match class.scope {
            Scope::ThisCluster => return None,
            // A call of an unknown gRPC service.
            _ if class.framing == Some(Framing::Grpc) => return None,
            Scope::Durable if link.is_some() && of_link().is_none() => None,
            Scope::Durable => durable::basin_of(&self.app, parts, of_link().as_deref()).ok(),
            _ if link.is_some() => of_link(),
            Scope::BasinInHeader => Basin::of(parts, &self.app).ok().map(|it| it.0),
            Scope::BasinInPath => {
                let name = parts.uri.path().split('/').nth(3)?;
                BasinName::new(percent_decode_str(name).decode_utf8_lossy()).ok()
            }
            Scope::Home if !is_local_revocation() => return Some(Target::Home),
            Scope::Home | Scope::Anywhere | Scope::BasinInMessage | Scope::Alias => None,
        };
        Some(basin.map_or(Target::Anywhere, Target::Basin))
    }

    /// Returns the request if this cluster answers it, or else the other cluster's response.
    async fn route(
        &self,
        request: Request,
        class: RequestClass,
    ) -> Result<Either<(Request, Local), Response>, Failure> {
        let entrance = &self.app.entrance;
        let (mut parts, body) = request.into_parts();
        forward::open_envelope(entrance, &mut parts).await?;
        if let Some(local) = place::local(entrance, || self.target(&parts, class))? {
            return Ok(Either::Left((Request::from_parts(parts, body), local)));
        }
        let access = match links::credential(&parts.uri).zip(linked_stream(&parts)) {
            Some((link, stream)) => entrance.admit_link(link, &stream, &parts).await?.0,
            None => {
                let operation = class.operation;
                match entrance.authenticate(&parts, operation).await {
                    // An unknown route is refused as such without a token. With one it is forwarded, since a later release
                    // may know it.
                    Err(_) if operation.is_none() => {
                        return Ok(Either::Left((Request::from_parts(parts, body), Local::Certain)));
                    }
                    access => access?,
                }
            }
        };
        let target = self.target(&parts, class).unwrap_or(Target::Anywhere);
        let peer = match place::find(entrance, &access, &target, &parts).await? {
            Place::Local(local) => return Ok(Either::Left((Request::from_parts(parts, body), local))),
            Place::Remote(peer) => peer,
        };
        // A cache in front of the other cluster does not see the client's host name.
        if let Target::Basin(basin) = &target
            && parts.method.is_safe()
            && matches!(durable::split_path(parts.uri.path()), Some((None, _)))
        {
            let mut uri = parts.uri.into_parts();
            let path = uri
                .path_and_query
                .map(|rest| ["/b/", basin, rest.as_str()].concat().parse());
            uri.path_and_query = path
                .transpose()
                .map_err(|_| Failure::bad_path("the path is too long"))?;
            parts.uri = uri.try_into().expect("only its path has changed");
        }
        let (version, origin) = (parts.version, links::origin(&parts, self.app.has_tls));
        let default_basin = (parts.method == Method::PUT)
            .then(|| default_basin(&parts, &self.app))
            .flatten();
        let route = Route {
            peer,
            target,
            class,
            origin,
            default_basin,
        };
        let mut response = match class.kind {
            Kind::Claim => {
                access.authorize(Operation::Read, None, None)?;
                let budget = BodyBudget::new(access.memory(), access.payer(), &parts.extensions);
                let received = tokio::select! {
                    biased;
                    received = body::receive(&budget, &parts.headers, body, body::Kind::Json) => received?,
                    why = access.ending(Permission::Any) => return Err(why.into()),
                };
                parts.headers.remove(header::CONTENT_ENCODING);
                Box::pin(forward::read(
                    entrance,
                    access,
                    route,
                    parts,
                    received.bytes.clone(),
                ))
                .await?
            }
            kind if kind.is_repeatable() => {
                Box::pin(forward::read(entrance, access, route, parts, Bytes::new())).await?
            }
            _ => forward::send(entrance, access, route, Request::from_parts(parts, body)).await?,
        };
        localize(&mut response, class, version);
        Ok(Either::Right(response))
    }
}

/// The stream of a request that may have a read link.
fn linked_stream(parts: &Parts) -> Option<StreamName> {
    let path = parts.uri.path();
    let escaped = routes::stream_of_records(path).or_else(|| Some(durable::split_path(path)?.1))?;
    StreamName::new(percent_decode_str(escaped).decode_utf8().ok()?)
        .ok()
        .filter(|_| parts.method.is_safe())
}

/// Adapts another cluster's response to the client's connection, and to this node's CORS policy.
fn localize(response: &mut Response, class: RequestClass, version: Version) {
    *response.version_mut() = Version::default();
    let headers = response.headers_mut();
    for name in [
        header::ACCESS_CONTROL_ALLOW_ORIGIN,
        header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
        header::ACCESS_CONTROL_EXPOSE_HEADERS,
        header::SERVER,
    ] {
        headers.remove(name);
    }
    if class.kind == Kind::AppendSession && version < Version::HTTP_2 {
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    // An nginx in front of the other cluster consumes this header.
    if !headers.contains_key(header::CONTENT_LENGTH)
        && (class.framing == Some(Framing::S2s)
            || headers
                .get(header::CONTENT_TYPE)
                .is_some_and(|it| it == media::EVENT_STREAM))
    {
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
    if let Some(code) = headers
        .remove(CODE)
        .and_then(|text| ErrorCode::ALL.iter().find(|it| text == it.as_str()))
    {
        response.extensions_mut().insert(Code::Api(*code));
    }
}

impl<S> Layer<S> for Gateway {
    type Service = Routed<S>;

    fn layer(&self, local: S) -> Routed<S> {
        Routed(self.clone(), local)
    }
}

#[derive(Clone)]
pub struct Routed<S>(Gateway, S);

impl<S> Service<Request> for Routed<S>
where
    S: Service<Request, Response = Response, Error = Infallible, Future: Send> + Clone + Send + 'static,
{
    type Response = Response;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response, Infallible>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.1.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request) -> Self::Future {
        let class: RequestClass = *request
            .extensions()
            .get()
            .expect("the router's first layer adds it");
        let passed = self.0.passes(&mut request, class);
        if let Some(Local::Certain) = passed {
            return Either::Left(self.1.call(request));
        }
        let Self(gateway, handler) = self.clone();
        // A browser's EventSource gives up for good after an error status.
        let framing = class.framing;
        let event_source = framing
            .filter(|it| it.has_events() && media::read_protocol(request.headers()) == Protocol::EventStream);
        let is_from_cluster = request.headers().contains_key(CREDENTIAL);
        let refuse = move |failure: Failure| {
            let is_misdirected = is_from_cluster && failure.code() == Some(ErrorCode::HotServer);
            let refusal = match event_source.filter(|_| failure.is_temporary()) {
                // It has no event for errors.
                Some(Framing::DurableEvents) => failure.into_event().map(|_| Body::from(":\n\n")),
                Some(_) => failure.into_event(),
                None => reply::uncached(failure.into_response()),
            };
            if is_misdirected {
                forward::outcome::misdirected(refusal)
            } else {
                refusal
            }
        };
        Either::Right(Box::pin(async move {
            let (request, local) = match passed {
                Some(local) => (request, local),
                None => match Box::pin(gateway.route(request, class)).await {
                    Ok(Either::Left(routed)) => routed,
                    Ok(Either::Right(response)) => return Ok(response),
                    Err(failure) => return Ok(refuse(failure)),
                },
            };
            let envelope = request.extensions().get::<Envelope>();
            let (was_forwarded, wants_end_mark) =
                (envelope.is_some(), envelope.is_some_and(|it| it.wants_end_mark));
            let response = handler.oneshot(request).await?;
            let mut response = match local.confirm(&gateway.app.entrance, response).await {
                Ok(response) => response,
                Err(error) => return Ok(refuse(error.into())),
            };
            if let Some(&Code::Api(code)) = response.extensions().get().filter(|_| was_forwarded) {
                response
                    .headers_mut()
                    .insert(CODE, HeaderValue::from_static(code.as_str()));
            }
            if was_forwarded && framing == Some(Framing::Content) {
                forward::hide_encoding(&mut response);
            }
            Ok(
                match framing.and_then(Framing::end_mark).filter(|_| wants_end_mark) {
                    Some(mark) => forward::with_end_mark(response, mark),
                    None => response,
                },
            )
        }))
    }
}
