//! Endpoints for operators and load balancers, outside the API.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use axum::routing::get;
use futures::future::BoxFuture;
use millrace_api::access::Operation;
use millrace_server_base::error::ServiceError;
use millrace_server_base::lifecycle::Lifecycle;
use millrace_server_base::lifecycle::condition::Unready;
use millrace_server_service::access::{Entrance, Work};
use millrace_server_service::auth::Auth;
use millrace_server_service::context::RequestContext;

use super::failure::Failure;
use super::{Exposition, media, reply};

const TEXT: &str = "text/plain; charset=utf-8";

const HEALTH: &str = "/health";
const PING: &str = "/ping";
const READYZ: &str = "/readyz";
const LIVEZ: &str = "/livez";
pub(crate) const METRICS: &str = "/metrics";

/// Gives the JSON of `/v1/cell`.
pub type CellOverview = Arc<dyn Fn() -> BoxFuture<'static, Result<Vec<u8>, ServiceError>> + Send + Sync>;

/// The state of the handlers for operators.
#[derive(Clone)]
pub(crate) struct App {
    pub entrance: Entrance,
    pub metrics: Arc<dyn Fn(Exposition) -> String + Send + Sync>,
    pub metrics_need_token: bool,
    pub overview: CellOverview,
}

pub(crate) fn is_health_check(path: &str) -> bool {
    [HEALTH, PING, READYZ, LIVEZ].contains(&path) || path.starts_with("/grpc.health.")
}

/// The health checks. They need nothing but the node's state, so they are served during startup, too.
pub(crate) fn probes(lifecycle: Lifecycle, auth: Auth) -> Router {
    Router::new()
        .route(HEALTH, get(health))
        .route(PING, get(health))
        .route(
            READYZ,
            get(move |lifecycle| readyz(lifecycle, auth.requires_tokens())),
        )
        .route(LIVEZ, get(livez))
        .with_state(lifecycle)
}

/// 200 while the node can serve, else 503.
async fn health(State(lifecycle): State<Lifecycle>) -> Response {
    if lifecycle.is_ready() {
        reply::bytes(StatusCode::OK, TEXT, "OK".into())
    } else {
        reply::bytes(StatusCode::SERVICE_UNAVAILABLE, TEXT, "not ready".into())
    }
}

/// 503 if another node would do better. Every condition that holds has a line, whatever the status.
///
/// It takes no token. So where tokens are required, it leaves out what may quote files, paths, tenants or a store.
async fn readyz(State(lifecycle): State<Lifecycle>, is_guarded: bool) -> Response {
    let mut conditions = lifecycle.conditions();
    conditions.retain(|condition| condition.holds);
    let (status, first) = if conditions.iter().any(|condition| condition.unready) {
        (StatusCode::SERVICE_UNAVAILABLE, "not ready")
    } else {
        (StatusCode::OK, "ready")
    };
    let lines = conditions.iter().map(|condition| {
        let why = if is_guarded && condition.rule.unready != Unready::Always {
            "see the node's log or `millrace cluster status`".to_owned()
        } else {
            // Stores may have said anything.
            condition.why.replace(['\r', '\n'], " ")
        };
        format!("{}: {why}\n", condition.rule.name)
    });
    let text = format!("{first}\n{}", lines.collect::<String>());
    reply::bytes(status, TEXT, text.into())
}

/// 503 if only a restart helps.
async fn livez(State(lifecycle): State<Lifecycle>) -> Response {
    if lifecycle.is_stuck() {
        reply::bytes(StatusCode::SERVICE_UNAVAILABLE, TEXT, "stuck\n".into())
    } else {
        reply::bytes(StatusCode::OK, TEXT, "alive\n".into())
    }
}

/// `GET /v1/cell`
pub(crate) async fn cell(State(app): State<App>, request: Parts) -> Result<Response, Failure> {
    let access = app
        .entrance
        .authenticate(&request, Some(Operation::AccountMetrics))
        .await?;
    access.see_cell()?;
    let report = tokio::select! {
        report = (app.overview)() => report?,
        why = access.interrupted(Work::Request) => return Err(why.into()),
    };
    Ok(reply::counted(&access.responses(), media::JSON, report)?)
}

pub(crate) async fn metrics(State(app): State<App>, request: Parts) -> Result<Response, Failure> {
    if app.metrics_need_token || app.entrance.auth.guards_metrics() {
        let admitted = app
            .entrance
            .authenticate(&request, Some(Operation::AccountMetrics));
        admitted.await?.see_metrics()?;
    }
    let exposition = media::exposition(&request.headers);
    let text = (app.metrics)(exposition);
    let client = RequestContext::of(&request.extensions).client();
    let account = app.entrance.memory().responses.of(client);
    Ok(reply::counted(
        &account,
        exposition.content_type(),
        text.into_bytes(),
    )?)
}
