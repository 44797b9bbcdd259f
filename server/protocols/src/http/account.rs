//! `/v1/account`: the clusters of an account, and their calls to each other.

use axum::body::Body;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use millrace_api::error::ErrorCode;
use millrace_server_service::clusters::CREDENTIAL;
use millrace_server_service::context::RequestContext;

use super::{App, Call};
use crate::intake::BodyBudget;
use crate::web::body::{Kind, receive, required_json};
use crate::web::failure::Failure;
use crate::web::{media, reply};

pub(super) async fn status(call: Call, State(app): State<App>) -> Result<Response, Failure> {
    let mut status = call.access.account_status().await?;
    status.basin_domain = app.basin_domain.as_deref().map(str::to_owned);
    call.list(&status)
}

pub(super) async fn change(
    call: Call,
    State(app): State<App>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    call.access.may_change_locations()?;
    // Without tokens, any web page could otherwise make this node call an address of its choice.
    if headers.contains_key(header::ORIGIN) {
        return Err(Failure::new(
            ErrorCode::PermissionDenied,
            "web pages cannot change locations",
        ));
    }
    let request = required_json(&call.authorize(None, None)?, &headers, body).await?;
    Ok(reply::json(
        StatusCode::OK,
        &call
            .access
            .change_locations(request, app.client_auth.requires_tokens())
            .await?,
    ))
}

pub(super) async fn peer(State(app): State<App>, parts: Parts, body: Body) -> Result<Response, Failure> {
    if !parts.headers.contains_key(CREDENTIAL) {
        return Err(Failure::new(
            ErrorCode::Authn,
            "only the clusters of this account can use this route",
        ));
    }
    let sender = match app.entrance.admit_cluster(&parts).await {
        Ok(sender) => sender,
        Err(error) => return Ok(reply::json(StatusCode::OK, &Err::<(), _>(error))),
    };
    let budget = BodyBudget::new(
        app.entrance.memory(),
        RequestContext::of(&parts.extensions).client(),
        &parts.extensions,
    );
    // The largest limit, because a joining cluster lists its basins.
    let call = serde_json::from_slice(
        &receive(&budget, &parts.headers, body, Kind::JsonAppend)
            .await?
            .bytes,
    );
    let call = call.map_err(|error| {
        Failure::bad_json(format!(
            "{error}; all locations must run d33562c or a later release"
        ))
    })?;
    Ok(reply::bytes(
        StatusCode::OK,
        media::JSON,
        app.entrance.answer_peer(&sender, call, &parts).await.into(),
    ))
}
