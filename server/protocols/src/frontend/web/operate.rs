//! Endpoints for operators and load balancers, outside the API.

use axum::extract::State;
use axum::http::{Extensions, HeaderMap, StatusCode};
use axum::response::Response;
use millrace_api::access::Operation;

use super::failure::Failure;
use super::{App, media, reply};

const TEXT: &str = "text/plain; charset=utf-8";

/// 200 while the node can serve, else 503.
pub(super) async fn health(State(app): State<App>) -> Response {
    if app.frontend.ready() {
        reply::bytes(StatusCode::OK, TEXT, "OK".into())
    } else {
        reply::bytes(StatusCode::SERVICE_UNAVAILABLE, TEXT, "not ready".into())
    }
}

/// 503 if another node would do better. Every condition that holds has a line, whatever the status.
pub(super) async fn readyz(State(app): State<App>) -> Response {
    let mut conditions = app.frontend.lifecycle().conditions();
    conditions.retain(|condition| condition.holds);
    let (status, first) = if conditions.iter().any(|condition| condition.unready) {
        (StatusCode::SERVICE_UNAVAILABLE, "not ready")
    } else {
        (StatusCode::OK, "ready")
    };
    let lines = conditions.iter().map(|condition| {
        // Stores may have said anything.
        let why = condition.why.replace(['\r', '\n'], " ");
        format!("{}: {why}\n", condition.rule.name)
    });
    let text = format!("{first}\n{}", lines.collect::<String>());
    reply::bytes(status, TEXT, text.into())
}

/// 503 if only a restart helps.
pub(super) async fn livez(State(app): State<App>) -> Response {
    if app.frontend.lifecycle().is_stuck() {
        reply::bytes(StatusCode::SERVICE_UNAVAILABLE, TEXT, "stuck\n".into())
    } else {
        reply::bytes(StatusCode::OK, TEXT, "alive\n".into())
    }
}

pub(super) async fn metrics(
    State(app): State<App>,
    headers: HeaderMap,
    extensions: Extensions,
) -> Result<Response, Failure> {
    if app.metrics_need_token {
        let admitted = app
            .entrance
            .admit(&headers, &extensions, Some(Operation::AccountMetrics));
        admitted.await?.see_metrics()?;
    }
    let exposition = media::exposition(&headers);
    let text = (app.metrics)(exposition);
    Ok(reply::bytes(
        StatusCode::OK,
        exposition.content_type(),
        text.into(),
    ))
}
