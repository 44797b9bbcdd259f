//! The S2 v1 API over HTTP: translates requests into calls of the service, and its answers back.
//!
//! `/v1/…` is as in S2. Handlers take a [`Call`] first: it refuses whoever shows no valid token, where one is needed.
//! Those that take a body authorize what the head names before they read it.
//!
//! Every refusal carries the API's error body, also that of a malformed request.
//!
//! | records travel as | requests | replies and sessions |
//! |---|---|---|
//! | JSON, protobuf | `append`, `web::body` | `read`, `web::reply`, `web::compress` |
//! | S2S (frames in both directions) | `append_session` | `read_session`, `frames` |
//! | server-sent events | | `sse` |

mod access_tokens;
mod append;
mod append_session;
mod basin;
mod basins;
mod call;
mod frames;
mod headers;
mod imports;
mod links;
pub(crate) mod locations;
mod metrics;
mod operation;
mod provision;
mod query;
mod read;
mod read_session;
mod sse;
mod stream_path;
mod streams;

use std::sync::Arc;

use axum::Router;
use axum::routing::{delete, get, post};
use millrace_server_service::access::Entrance;

use self::call::Call;

/// The state that every handler gets.
#[derive(Clone)]
struct App {
    entrance: Entrance,
    basin_domain: Option<Arc<str>>,
    has_tls: bool,
}

/// The routes under `/v1`, to be passed to [`web::router`](super::web::router).
///
/// With the `basin_domain` `b.example.com`, requests to the host `{basin}.b.example.com` need no `s2-basin` header.
/// `has_tls` decides the scheme of read links.
pub fn router(entrance: Entrance, basin_domain: Option<&str>, has_tls: bool) -> Router {
    let app = App {
        entrance,
        basin_domain: basin_domain.map(|domain| domain.to_ascii_lowercase().into()),
        has_tls,
    };
    api_routes().with_state(app)
}

/// Every path is written in full: `Router::nest` would build and parse a new URI for each request.
fn api_routes() -> Router<App> {
    Router::new()
        .route("/v1/basins", get(basins::list).post(basins::create))
        .route(
            "/v1/basins/{basin}",
            get(basins::config)
                .put(basins::ensure)
                .patch(basins::reconfigure)
                .delete(basins::delete),
        )
        .route("/v1/streams", get(streams::list).post(streams::create))
        .route(
            "/v1/streams/{stream}",
            get(streams::config)
                .put(streams::ensure)
                .patch(streams::reconfigure)
                .delete(streams::delete),
        )
        .route(
            "/v1/streams/{stream}/records",
            get(read::records).post(append::records),
        )
        .route("/v1/streams/{stream}/records/tail", get(read::tail))
        .route("/v1/streams/{stream}/read-links", post(links::create))
        .route("/v1/import", get(imports::support))
        .route("/v1/imports", get(imports::list))
        .route(
            "/v1/basins/{basin}/import",
            get(imports::of_basin).put(imports::set_basin),
        )
        .route(
            "/v1/streams/{stream}/import",
            get(imports::of_stream)
                .put(imports::begin)
                .delete(imports::abandon),
        )
        .route("/v1/streams/{stream}/import/skip", post(imports::skip))
        .route("/v1/streams/{stream}/import/verified", post(imports::verified))
        .route("/v1/streams/{stream}/import/end", post(imports::end))
        .route(
            "/v1/access-tokens",
            get(access_tokens::list).post(access_tokens::issue),
        )
        .route("/v1/access-tokens/{id}", delete(access_tokens::revoke))
        .route("/v1/metrics", get(metrics::account))
        .route("/v1/metrics/{basin}", get(metrics::basin))
        .route("/v1/metrics/{basin}/{stream}", get(metrics::stream))
        .route("/v1/locations", get(locations::list))
        .route(
            "/v1/locations/default",
            get(locations::default).put(locations::set_default),
        )
}
