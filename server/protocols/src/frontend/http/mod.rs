//! The S2 v1 API over HTTP: translates requests into calls of the service, and its answers back.
//!
//! - `/v1/…` is as in S2. Handlers take a [`Call`] first: it refuses whoever shows no valid token, where one is needed.
//! - `/health`, `/ping`, `/readyz`, `/livez` and `/metrics` are for operators.
//!
//! Every refusal carries the API's error body, also that of a malformed request.
//!
//! | records travel as | requests | replies and sessions |
//! |---|---|---|
//! | JSON, protobuf | `append`, `body` | `read`, `reply`, `compress` |
//! | S2S (frames in both directions) | `append_session` | `read_session`, `frames` |
//! | server-sent events | | `sse` |

mod access_tokens;
mod append;
mod append_session;
mod basin;
mod basins;
mod body;
mod call;
mod compress;
mod cors;
mod failure;
mod frames;
mod headers;
mod locations;
mod media;
mod metrics;
mod operate;
mod query;
mod read;
mod read_session;
mod reply;
mod sse;
mod stream_path;
mod streams;

use std::sync::Arc;

use axum::Router;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get};
use tower::util::MapResponseLayer;

use self::body::BodyBudget;
use self::call::Call;
use self::compress::CompressLayer;
use self::failure::Failure;
pub use self::media::Exposition;
use crate::auth::Auth;
use crate::config::Cors;
use crate::frontend::access::Entrance;
use crate::frontend::grpc;
use crate::frontend::service::Frontend;

/// The settings of the HTTP API.
#[derive(Clone)]
pub struct HttpOptions {
    /// With `b.example.com`, requests to the host `{basin}.b.example.com` need no `s2-basin` header.
    pub basin_domain: Option<String>,
    pub cors: Cors,
    pub auth: Auth,
    /// Whether `/metrics` needs a token, too.
    pub metrics_need_token: bool,
    /// Gives the text of `/metrics`.
    pub metrics: Arc<dyn Fn(Exposition) -> String + Send + Sync>,
}

/// The state that every handler gets.
#[derive(Clone)]
struct App {
    frontend: Arc<Frontend>,
    entrance: Entrance,
    basin_domain: Option<Arc<str>>,
    metrics: Arc<dyn Fn(Exposition) -> String + Send + Sync>,
    metrics_need_token: bool,
    bodies: BodyBudget,
}

/// The whole API as a service; cheap to clone.
pub fn router(frontend: Arc<Frontend>, options: HttpOptions) -> Router {
    let app = App {
        entrance: Entrance {
            frontend: frontend.clone(),
            auth: options.auth,
        },
        frontend,
        basin_domain: options
            .basin_domain
            .map(|domain| domain.to_ascii_lowercase().into()),
        metrics: options.metrics,
        metrics_need_token: options.metrics_need_token,
        bodies: BodyBudget::default(),
    };
    let router = Router::new()
        .nest("/v1", api_routes())
        .route("/health", get(operate::health))
        .route("/ping", get(operate::health))
        .route("/readyz", get(operate::readyz))
        .route("/livez", get(operate::livez))
        .route("/metrics", get(operate::metrics))
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
        .layer((MapResponseLayer::new(reply::uncached), CompressLayer))
        .with_state(app);
    match cors::layer(options.cors) {
        Some(cors) => router.layer(cors),
        None => router,
    }
}

fn api_routes() -> Router<App> {
    Router::new()
        .route("/basins", get(basins::list).post(basins::create))
        .route(
            "/basins/{basin}",
            get(basins::config)
                .put(basins::ensure)
                .patch(basins::reconfigure)
                .delete(basins::delete),
        )
        .route("/streams", get(streams::list).post(streams::create))
        .route(
            "/streams/{stream}",
            get(streams::config)
                .put(streams::ensure)
                .patch(streams::reconfigure)
                .delete(streams::delete),
        )
        .route(
            "/streams/{stream}/records",
            get(read::records).post(append::records),
        )
        .route("/streams/{stream}/records/tail", get(read::tail))
        .route(
            "/access-tokens",
            get(access_tokens::list).post(access_tokens::issue),
        )
        .route("/access-tokens/{id}", delete(access_tokens::revoke))
        .route("/metrics", get(metrics::account))
        .route("/metrics/{basin}", get(metrics::basin))
        .route("/metrics/{basin}/{stream}", get(metrics::stream))
        .route("/locations", get(locations::list))
        .route(
            "/locations/default",
            get(locations::default).put(locations::set_default),
        )
}

/// Answers gRPC clients in their own way: their services are paths, too.
async fn unknown_path(headers: HeaderMap) -> Response {
    if grpc::is_grpc(&headers) {
        grpc::unknown_service()
    } else {
        Failure::unknown_path().into_response()
    }
}

async fn unknown_method() -> Failure {
    Failure::unknown_method()
}
