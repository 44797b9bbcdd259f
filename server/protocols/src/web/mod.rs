//! General HTTP, shared by the protocols that are served over it.
//!
//! - [`router`] adds `/health`, `/ping`, `/readyz`, `/livez`, `/metrics` and `/v1/cell` to their routes, answers unknown
//!   paths and methods, and applies the default `cache-control` header, compression and CORS.
//! - [`Guard`] refuses the web pages that a node without tokens must not serve.
//! - Handlers read requests with `body`, `headers` and `media`, and respond with `reply` and `failure`.

pub(crate) mod body;
mod cache;
pub(crate) mod client_close;
mod compress;
mod cors;
pub(crate) mod failure;
mod guard;
pub(crate) mod headers;
pub(crate) mod hosts;
pub(crate) mod media;
mod operate;
pub(crate) mod reply;
mod starting;

use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderMap, Method, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use futures::future::BoxFuture;
use tower::layer::layer_fn;
use tower::util::{MapResponseLayer, option_layer};

pub use self::cache::of_cache;
use self::compress::CompressLayer;
pub use self::compress::yaml_file;
pub use self::cors::{Cors, Origins};
use self::failure::Failure;
pub use self::guard::Guard;
pub use self::hosts::LocalHosts;
pub use self::media::Exposition;
pub(crate) use self::operate::PROBES;
pub use self::starting::starting;
use millrace_server_base::error::ServiceError;
use millrace_server_service::access::Entrance;
use millrace_server_service::auth::Auth;
use millrace_server_service::operations::Frontend;

use crate::cutoff::WithCutoff;
use crate::grpc;
use crate::http::Gateway;

/// Gives the JSON of `/v1/cell`.
pub type CellOverview = Arc<dyn Fn() -> BoxFuture<'static, Result<Vec<u8>, ServiceError>> + Send + Sync>;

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

/// The state of the handlers for operators.
#[derive(Clone)]
struct App {
    entrance: Entrance,
    metrics: Arc<dyn Fn(Exposition) -> String + Send + Sync>,
    metrics_need_token: bool,
    overview: CellOverview,
}

/// Serves `routes`, which must have no fallback of their own; cheap to clone. Without a gateway, nothing is forwarded.
///
/// Routes that are merged into the result, as those of gRPC are, get none of its layers.
pub fn router(
    routes: Router,
    frontend: Arc<Frontend>,
    options: HttpOptions,
    gateway: Option<Gateway>,
) -> Router {
    let app = App {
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
        MapResponseLayer::new(reply::with_one_vary),
        option_layer(cors::layer(options.cors, options.auth.clone())),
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
    if grpc::is_grpc(&headers) {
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
