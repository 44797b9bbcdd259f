//! The origins whose scripts browsers allow to call the API.
//!
//! It answers as `tower_http::cors` does, which a test checks. That layer builds its headers anew for every request.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use futures::future::{self, Either, Ready};
use pin_project_lite::pin_project;
use tower::{Layer, Service};

use super::reply;
use crate::config::Cors;

/// Response headers that such scripts may read.
const EXPOSED: HeaderValue = HeaderValue::from_static("s2-provision-result,retry-after-ms,retry-after");
const VARY: HeaderValue =
    HeaderValue::from_static("origin, access-control-request-method, access-control-request-headers");
const ANY: HeaderValue = HeaderValue::from_static("*");
const TRUE: HeaderValue = HeaderValue::from_static("true");

/// `None` if the setting is off: then browsers allow no other origin.
pub(super) fn layer(cors: Cors) -> Option<Allowed> {
    match cors {
        Cors::Off => None,
        Cors::AnyOrigin => Some(Allowed::Any),
        Cors::Mirror => Some(Allowed::Mirror),
        Cors::Origins(origins) => Some(Allowed::Only(origins.into())),
    }
}

/// The allowed origins. As a layer, it wraps a service in [`WithCors`].
#[derive(Clone)]
pub(super) enum Allowed {
    Any,
    Mirror,
    Only(Arc<[HeaderValue]>),
}

impl Allowed {
    fn grant(&self, request: &HeaderMap) -> Grant {
        let origin = || request.get(header::ORIGIN);
        let (origin, credentials) = match self {
            Self::Any => (Some(ANY), false),
            Self::Mirror => (origin().cloned(), true),
            Self::Only(origins) => (origin().filter(|origin| origins.contains(origin)).cloned(), true),
        };
        Grant { origin, credentials }
    }
}

impl<S> Layer<S> for Allowed {
    type Service = WithCors<S>;

    fn layer(&self, service: S) -> WithCors<S> {
        WithCors {
            allowed: self.clone(),
            service,
        }
    }
}

/// What the sender of one request is allowed.
#[derive(Default)]
struct Grant {
    origin: Option<HeaderValue>,
    credentials: bool,
}

impl Grant {
    fn write(self, response: &mut HeaderMap) {
        response.append(header::VARY, VARY);
        if let Some(origin) = self.origin {
            response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        }
        if self.credentials {
            response.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, TRUE);
        }
    }
}

/// Answers every `OPTIONS` request as a preflight, and adds the CORS headers to the responses of a service.
#[derive(Clone)]
pub(super) struct WithCors<S> {
    allowed: Allowed,
    service: S,
}

impl<S> Service<Request> for WithCors<S>
where
    S: Service<Request, Response = Response, Error = Infallible>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = Either<Ready<Result<Response, Infallible>>, Granting<S::Future>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let grant = self.allowed.grant(request.headers());
        if request.method() == Method::OPTIONS {
            return Either::Left(future::ok(preflight(request.headers(), grant)));
        }
        let response = self.service.call(request);
        Either::Right(Granting { response, grant })
    }
}

/// Allows whatever method and headers the request asks for.
fn preflight(request: &HeaderMap, grant: Grant) -> Response {
    let mut response = reply::empty(StatusCode::OK);
    let headers = response.headers_mut();
    grant.write(headers);
    if let Some(method) = request.get(header::ACCESS_CONTROL_REQUEST_METHOD) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, method.clone());
    }
    if let Some(names) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    response
}

pin_project! {
    /// A response that gets its CORS headers when it is ready.
    pub(super) struct Granting<F> {
        #[pin]
        response: F,
        grant: Grant,
    }
}

impl<F: Future<Output = Result<Response, Infallible>>> Future for Granting<F> {
    type Output = Result<Response, Infallible>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let Ok(mut response) = ready!(this.response.poll(cx));
        let headers = response.headers_mut();
        std::mem::take(this.grant).write(headers);
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
        Poll::Ready(Ok(response))
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::body::Body;
    use axum::routing::post;
    use tower::ServiceExt;
    use tower_http::cors::{AllowHeaders, AllowMethods, AllowOrigin, Any, CorsLayer};

    use super::*;
    use crate::frontend::web::headers;

    /// Every combination of a method, a path, origins and the headers of a preflight.
    fn requests() -> Vec<http::Request<()>> {
        let (listed, other) = ("https://a.example", "https://a.example.org");
        let origins = [
            vec![],
            vec![listed],
            vec![other],
            vec!["null"],
            vec![other, listed],
        ];
        let mut requests = Vec::new();
        for method in ["POST", "GET", "OPTIONS"] {
            for path in ["/", "/unknown"] {
                for origins in &origins {
                    for asked in 0..4 {
                        let mut request = http::Request::builder().method(method).uri(path);
                        for origin in origins {
                            request = request.header(header::ORIGIN, *origin);
                        }
                        if asked & 1 != 0 {
                            request = request.header(header::ACCESS_CONTROL_REQUEST_METHOD, "PATCH");
                        }
                        if asked & 2 != 0 {
                            request = request.header(header::ACCESS_CONTROL_REQUEST_HEADERS, "s2-basin, x");
                        }
                        requests.push(request.body(()).unwrap());
                    }
                }
            }
        }
        requests
    }

    async fn head(router: &Router, request: &http::Request<()>) -> (StatusCode, HeaderMap) {
        let request = request.clone().map(|()| Body::empty());
        let response = router.clone().oneshot(request).await.unwrap();
        (response.status(), response.headers().clone())
    }

    #[tokio::test]
    async fn every_setting_answers_as_tower_http_does() {
        let base = CorsLayer::new()
            .allow_methods(AllowMethods::mirror_request())
            .allow_headers(AllowHeaders::mirror_request())
            .expose_headers([
                headers::PROVISION_RESULT,
                headers::RETRY_AFTER_MS,
                header::RETRY_AFTER,
            ]);
        let trusting = base.clone().allow_credentials(true);
        let origins = vec![
            HeaderValue::from_static("http://b.example"),
            HeaderValue::from_static("https://a.example"),
        ];
        let settings = [
            (Cors::AnyOrigin, base.allow_origin(Any)),
            (
                Cors::Mirror,
                trusting.clone().allow_origin(AllowOrigin::mirror_request()),
            ),
            (Cors::Origins(origins.clone()), trusting.allow_origin(origins)),
        ];
        let varying = || async { ([(header::VARY, "accept-encoding")], "answer") };
        let routes: Router = Router::new().route("/", post(varying));
        for (cors, reference) in settings {
            let ours = routes.clone().layer(layer(cors.clone()).unwrap());
            let theirs = routes.clone().layer(reference);
            for request in requests() {
                let expected = head(&theirs, &request).await;
                assert_eq!(head(&ours, &request).await, expected, "{cors:?}, {request:?}");
            }
        }
    }
}
