//! The S2 v1 API over HTTP: translates requests into calls of the service, and its answers back.
//!
//! `durable` serves the Durable Streams protocol.
//! The rest of `/v1/…` is as in S2. Handlers take a `Call` first: it refuses requests without a valid token, where one is needed.
//! It gives them the memory for a body only after `Call::authorize`.
//!
//! Every refusal carries the API's error body, also that of a malformed request.
//!
//! | records travel as | requests | replies and sessions |
//! |---|---|---|
//! | JSON, protobuf | `append`, `web::body` | `read`, `web::reply`, `web::compress` |
//! | S2S (frames in both directions) | `append_session` | `read_session`, `frames` |
//! | server-sent events | | `sse` |

mod access_tokens;
mod account;
mod append;
mod append_session;
mod basin;
mod basins;
mod call;
mod durable;
mod frames;
mod gateway;
mod headers;
mod imports;
mod links;
pub(crate) mod locations;
mod metrics;
mod provision;
mod query;
mod queues;
mod read;
mod read_session;
mod routes;
mod shortcut;
mod sse;
mod stream_path;
mod streams;

use std::sync::Arc;

use axum::Router;
use millrace_api::access::Operation;
use millrace_server_service::access::Entrance;
use millrace_server_service::auth::Auth;

pub use self::access_tokens::OTHER_LOCATIONS;
use self::call::Call;
pub use self::durable::DurableOptions;
pub(crate) use self::durable::EXPOSED_HEADERS;
pub use self::gateway::Gateway;
pub(crate) use self::routes::classify;
pub use self::shortcut::Shortcut;
use crate::web::Guard;

/// The state that every handler gets.
#[derive(Clone)]
struct App {
    entrance: Entrance,
    /// That of the client port, also in the router for operators.
    client_auth: Auth,
    basin_domain: Option<Arc<str>>,
    has_tls: bool,
    durable: Arc<DurableOptions>,
    /// That of the handler's route.
    operation: Option<Operation>,
}

/// The routes under `/v1`, to be passed to [`router::serving`](super::router::serving), and the shortcut that appends
/// take past both.
///
/// With the `basin_domain` `b.example.com`, requests to the host `{basin}.b.example.com` need no `s2-basin` header.
/// `has_tls` decides the scheme of read links.
pub fn router(
    entrance: Entrance,
    client_auth: Auth,
    basin_domain: Option<&str>,
    has_tls: bool,
    durable: DurableOptions,
    guard: Guard,
) -> (Router, Shortcut) {
    let app = Arc::new(App {
        entrance,
        client_auth,
        basin_domain: basin_domain.map(|domain| domain.to_ascii_lowercase().into()),
        has_tls,
        durable: Arc::new(durable),
        operation: Some(Operation::Append),
    });
    (
        routes::router(&app),
        Shortcut {
            gateway: Gateway { app },
            guard,
        },
    )
}
