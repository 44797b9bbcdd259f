//! Puts the protocols together: classifies a request, and builds the router of each state of a port.
//!
//! [`serving`] adds `/health`, `/ping`, `/readyz`, `/livez`, `/metrics` and `/v1/cell` to the routes of the protocols,
//! answers unknown paths and methods, and applies the default `cache-control` header, compression and CORS.

mod cache;
mod starting;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, Method, Request, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use millrace_server_service::access::Entrance;
use millrace_server_service::auth::Auth;
use millrace_server_service::operations::Frontend;
use tower::layer::layer_fn;
use tower::util::{MapRequestLayer, MapResponseLayer, option_layer};

pub use self::cache::of_cache;
pub(crate) use self::starting::interrupted;
pub use self::starting::starting;
use crate::class::{Kind, RequestClass};
use crate::grpc;
use crate::http::{self, Gateway};
use crate::web::compress::CompressLayer;
use crate::web::cutoff::WithCutoff;
use crate::web::failure::Failure;
use crate::web::{CellOverview, Cors, Exposition, cors, media, operate, reply};

/// The settings of the HTTP API.
#[derive(Clone)]
pub struct HttpOptions {
    pub cors: Cors,
    pub auth: Auth,
    /// Whether `/metrics` needs a token, too.
    pub metrics_need_token: bool,
    /// Gives the text of `/metrics`.
    pub metrics: Arc<dyn Fn(Exposition) -> String + Send + Sync>,
    pub overview: CellOverview,
}

pub(crate) fn classify<B>(request: &Request<B>) -> RequestClass {
    let path = request.uri().path();
    let class = grpc::classify(path).unwrap_or_else(|| http::classify(request));
    if class.operation.is_some() {
        return class;
    }
    let is_preflight = request.method() == Method::OPTIONS
        && request
            .headers()
            .contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    let kind = if operate::is_health_check(path) || path == operate::METRICS {
        Kind::Probe
    } else if is_preflight || path.starts_with("/grpc.") || path.starts_with("/console/") {
        Kind::Auxiliary
    } else {
        class.kind
    };
    RequestClass { kind, ..class }
}

/// A request that an operator sends through the cluster port has not passed the listener.
fn with_class(mut request: Request<Body>) -> Request<Body> {
    if request.extensions().get::<RequestClass>().is_none() {
        let class = classify(&request);
        request.extensions_mut().insert(class);
    }
    request
}

/// Serves `routes`, which must have no fallback of their own; cheap to clone. Without a gateway, nothing is forwarded.
///
/// Routes that are merged into the result, as those of gRPC are, get none of its layers.
pub fn serving(
    routes: Router,
    frontend: Arc<Frontend>,
    options: HttpOptions,
    gateway: Option<Gateway>,
) -> Router {
    let app = operate::App {
        entrance: Entrance::new(frontend.clone(), options.auth.clone()),
        metrics: options.metrics,
        overview: options.overview,
        metrics_need_token: options.metrics_need_token,
    };
    let operate: Router = Router::new()
        .route(operate::METRICS, get(operate::metrics))
        .route("/v1/cell", get(operate::cell))
        .with_state(app);
    // One call of `layer`: each further call boxes every route again, and each box is cloned for every request.
    let layers = (
        MapRequestLayer::new(with_class),
        MapResponseLayer::new(reply::with_one_vary),
        option_layer(cors::layer(
            options.cors,
            options.auth.clone(),
            &http::EXPOSED_HEADERS,
        )),
        option_layer(gateway),
        MapResponseLayer::new(reply::uncached),
        CompressLayer(frontend.compression_budget.clone()),
        layer_fn(WithCutoff),
    );
    let router = routes
        .merge(operate)
        .merge(operate::probes(frontend.lifecycle().clone(), options.auth))
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
        .layer(layers);
    // Builds the fallback handlers and their layers once; otherwise axum does that for every request.
    router.with_state(())
}

/// Answers gRPC clients in their own way: their services are paths, too.
async fn unknown_path(method: Method, uri: Uri, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    if media::is_grpc(&headers) {
        grpc::unknown_service()
    } else if uri.path() == "/" && method.is_safe() && accept.is_some_and(|types| types.contains("text/html"))
    {
        // Relative, so that it also works behind a proxy that adds a path prefix.
        Redirect::temporary("console/").into_response()
    } else {
        Failure::unknown_path(uri.path()).into_response()
    }
}

async fn unknown_method() -> Failure {
    Failure::unknown_method()
}
