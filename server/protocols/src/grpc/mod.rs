//! The gRPC API: translates messages into calls of the service, and its answers back.
//!
//! - `millrace.v1`: accounts, basins, streams and queues, as in `api/proto`. Where tokens are needed, they and the operation are
//!   looked at before a message is read.
//! - `grpc.health.v1` and server reflection, for load balancers and people. They need no token.
//!
//! Every failure carries a `millrace.v1.ErrorDetail`, also that of a malformed request.
//!
//! - Calls with records are served by hand (`stream`). Generated code copies each byte once in either direction, which
//!   was a tenth to a fifth of the server's CPU per byte.
//! - gRPC shares the port with HTTP: paths tell the two apart. HTTP/1.1 is answered 505, because it would lose the
//!   status.
//! - An input that a client writes in two pieces, which protobuf would merge, is not merged: the last piece counts. No
//!   known encoder writes that.
//! - The headers of an append session's reply come after its first message, so a client sends that without waiting.

mod account;
mod append_session;
mod auto_create;
mod basin;
pub(crate) mod codec;
mod compression;
mod gate;
mod gateway;
mod health;
mod methods;
mod names;
mod queue;
mod read_session;
mod stream;
mod usage;

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::http::{Request, StatusCode, Version};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use millrace_api::error::ErrorCode;
use millrace_api::grpc::FILE_DESCRIPTOR_SET;
use millrace_server_base::error::ServiceError;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::memory::Memory;
use millrace_server_base::rpc::error;
use millrace_server_service::access::Entrance;
use millrace_server_service::auth::Auth;
use millrace_server_service::operations::Frontend;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic_health::pb::health_server::HealthServer;
use tonic_reflection::server::Builder as Reflection;
use tower::Service;

use self::generated::account_service_server::AccountServiceServer;
use self::generated::basin_service_server::BasinServiceServer;
pub(crate) use self::methods::classify;

/// Longest message without records: names, a configuration, a token, or a request of health or reflection.
const SMALL_LEN_MAX: usize = 16 * 1024;
/// Room for the most streams of a seek, with the longest names.
const SEEK_LEN_MAX: usize = 160 * 1024;

mod generated {
    #![allow(clippy::all)]
    include!(concat!(env!("OUT_DIR"), "/millrace.v1.rs"));
}

/// The routes of all services. Their paths differ from those of HTTP, with which they share a router. Unless it
/// `forwards`, every call stays in this cluster.
pub fn router(frontend: Arc<Frontend>, auth: Auth, forwards: bool) -> Router {
    let health = HealthServer::new(health::Health(frontend.lifecycle().clone()));
    let memory = frontend.memory().clone();
    let entrance = Entrance::new(frontend, auth);
    let account = AccountServiceServer::new(account::Account);
    let basin = BasinServiceServer::new(basin::Basin);
    let ours = stream::router().merge(queue::router());
    let ours = route(ours, account.max_decoding_message_size(SMALL_LEN_MAX));
    let ours = route(ours, basin.max_decoding_message_size(SMALL_LEN_MAX));
    let ours = ours.layer(from_fn_with_state((entrance, forwards), gate::authorized));

    let others = route(Router::new(), health.max_decoding_message_size(SMALL_LEN_MAX));
    let reflection = reflection().build_v1().expect(DESCRIPTORS);
    let others = route(others, reflection.max_decoding_message_size(SMALL_LEN_MAX));
    let reflection = self::reflection().build_v1alpha().expect(DESCRIPTORS);
    let others = route(others, reflection.max_decoding_message_size(SMALL_LEN_MAX));
    ours.layer(from_fn(with_detail))
        .merge(others.layer(from_fn_with_state(memory, gate::open)))
        .layer(from_fn(over_http_2))
}

/// The health service alone, for a node that is starting. It has budgets of its own until the service exists.
pub(crate) fn health_router(lifecycle: Lifecycle) -> Router {
    let health = HealthServer::new(health::Health(lifecycle));
    route(Router::new(), health.max_decoding_message_size(SMALL_LEN_MAX))
        .route_layer(from_fn_with_state(Memory::default(), gate::open))
        .route_layer(from_fn(over_http_2))
}

const DESCRIPTORS: &str = "the descriptors come from a compiler";

fn reflection() -> Reflection<'static> {
    Reflection::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

fn route<S>(router: Router, service: S) -> Router
where
    S: Service<Request<axum::body::Body>, Response = axum::http::Response<Body>, Error = Infallible>
        + NamedService
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send,
{
    router.route_service(&format!("/{}/{{*rpc}}", S::NAME), service)
}

/// Adds the error detail to failures that were found before the service was called.
async fn with_detail(request: axum::extract::Request, next: Next) -> Response {
    error::completed(next.run(request).await)
}

/// The answer to a gRPC client that calls an unknown path.
pub fn unknown_service() -> Response {
    let unknown = ServiceError::new(ErrorCode::NotImplemented, "unknown gRPC service");
    error::status(&unknown).into_http::<Body>().into_response()
}

/// Refuses HTTP/1.1: its clients ask for no trailers, and would take a status in missing trailers for success.
async fn over_http_2(request: axum::extract::Request, next: Next) -> Response {
    match request.version() {
        Version::HTTP_2 => next.run(request).await,
        _ => (StatusCode::HTTP_VERSION_NOT_SUPPORTED, "gRPC requires HTTP/2").into_response(),
    }
}
