//! What the HTTP port of a dedicated cache answers: health checks and metrics, and an error to everything else.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::Response;
use axum::routing::get;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_service::auth::Auth;
use tower::util::MapResponseLayer;

use super::starting::refuse as refuse_with;
use crate::web::{Exposition, media, operate, reply};

const NO_API: &str = "this process is a cache (role = cache) and serves no API; send the request to a node, \
                      worker or frontend";

/// Gives the text of `/metrics`.
type Metrics = Arc<dyn Fn(Exposition) -> String + Send + Sync>;

/// The router of a dedicated cache.
pub fn of_cache(lifecycle: Lifecycle, metrics: Metrics) -> Router {
    let scraped: Router = Router::new()
        .route(operate::METRICS, get(scrape))
        .with_state(metrics);
    operate::probes(lifecycle, Auth::Open)
        .merge(scraped)
        .fallback(refuse)
        .layer(MapResponseLayer::new(reply::uncached))
}

async fn scrape(State(metrics): State<Metrics>, headers: HeaderMap) -> Response {
    let exposition = media::exposition(&headers);
    reply::bytes(
        StatusCode::OK,
        exposition.content_type(),
        metrics(exposition).into(),
    )
}

async fn refuse(method: Method, headers: HeaderMap) -> Response {
    refuse_with(&method, &headers, NO_API)
}
