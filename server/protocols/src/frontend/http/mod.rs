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
mod locations;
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

use self::call::Call;
use crate::frontend::access::Entrance;

/// The state that every handler gets.
#[derive(Clone)]
struct App {
    entrance: Entrance,
    basin_domain: Option<Arc<str>>,
}

/// The routes under `/v1`, to be passed to [`web::router`](super::web::router).
///
/// With the `basin_domain` `b.example.com`, requests to the host `{basin}.b.example.com` need no `s2-basin` header.
pub fn router(entrance: Entrance, basin_domain: Option<&str>) -> Router {
    let app = App {
        entrance,
        basin_domain: basin_domain.map(|domain| domain.to_ascii_lowercase().into()),
    };
    Router::new().nest("/v1", api_routes()).with_state(app)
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
        .route("/import", get(imports::support))
        .route("/imports", get(imports::list))
        .route(
            "/basins/{basin}/import",
            get(imports::of_basin).put(imports::set_basin),
        )
        .route(
            "/streams/{stream}/import",
            get(imports::of_stream)
                .put(imports::begin)
                .delete(imports::abandon),
        )
        .route("/streams/{stream}/import/skip", post(imports::skip))
        .route("/streams/{stream}/import/verified", post(imports::verified))
        .route("/streams/{stream}/import/end", post(imports::end))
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
