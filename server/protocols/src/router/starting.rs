//! What the port answers until the node serves: health checks as always, and a retryable error to the requests that the
//! listener cannot hold.

use axum::Router;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use millrace_api::error::ErrorCode;
use millrace_server_base::error::ServiceError;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::rpc::error::{not_applied, status};
use millrace_server_base::rpc::reply::Refusal;
use millrace_server_service::auth::Auth;
use tower::util::MapResponseLayer;

use crate::web::failure::Failure;
use crate::web::media::{self, Protocol};
use crate::web::{Cors, cors, operate, reply};
use crate::{grpc, http};

const STARTING: &str = "this node is starting and did not apply the request; retry or use another node";

/// The router of a node that is starting.
pub fn starting(lifecycle: Lifecycle, cors: Cors) -> Router {
    let router = operate::probes(lifecycle.clone(), Auth::Open)
        .route(
            operate::METRICS,
            get(|| async { StatusCode::SERVICE_UNAVAILABLE }),
        )
        .fallback(|method: Method, headers: HeaderMap| async move { refuse(&method, &headers, STARTING) })
        .layer(MapResponseLayer::new(reply::uncached));
    let router = match cors::layer(cors, Auth::Open, &http::EXPOSED_HEADERS) {
        Some(cors) => router.layer(cors),
        None => router,
    };
    router.merge(grpc::health_router(lifecycle))
}

/// For a request that was passed on to another node, which may have applied it.
pub(crate) fn interrupted(headers: &HeaderMap, why: &str) -> Response {
    let why = format!(
        "this node is starting, and lost the node that it passed the request to ({why}); the request may have been applied"
    );
    let error = ServiceError::new(ErrorCode::Other, why);
    if media::is_grpc(headers) {
        Refusal::from(status(&error)).into_response()
    } else {
        Failure::from(error).into_response()
    }
}

/// Tells a client of any protocol that nothing was applied, so that it may try elsewhere.
pub(super) fn refuse(method: &Method, headers: &HeaderMap, message: &'static str) -> Response {
    if media::is_grpc(headers) {
        // `millrace-client` turns to another node after this code, and reads in the detail that nothing was applied.
        let error = ServiceError::new(ErrorCode::Unavailable, message);
        return Refusal::from(not_applied(&error)).into_response();
    }
    // All of S2's SDKs know that a request with this code had no effect, so they also retry appends.
    let error = ServiceError::new(ErrorCode::HotServer, message);
    if *method == Method::GET && media::read_protocol(headers) == Protocol::EventStream {
        Failure::from(error).into_event()
    } else {
        Failure::from(error).into_response()
    }
}
