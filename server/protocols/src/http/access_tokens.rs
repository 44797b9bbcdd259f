//! `/v1/access-tokens`: issue, list, revoke. `/v1/permissions`: the caller's own operations.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use millrace_api::json;
use millrace_api::name::{BasinName, StreamName};
use serde::Deserialize;

use super::Call;
use super::query::{ListQuery, Parsed};
use super::stream_path::AccessTokenPath;
use crate::web::body::required_json;
use crate::web::failure::Failure;
use crate::web::reply;

/// In the response to a revocation, which has yet to reach them.
pub const OTHER_LOCATIONS: HeaderName = HeaderName::from_static("millrace-other-locations");

pub(super) async fn list(call: Call, Parsed(query): Parsed<ListQuery>) -> Result<Response, Failure> {
    let page = call.access.list_tokens(query.of_access_tokens()?).await?;
    call.list(&json::ListAccessTokensResponse {
        access_tokens: page.items,
        has_more: page.has_more,
    })
}

pub(super) async fn issue(call: Call, headers: HeaderMap, body: Body) -> Result<Response, Failure> {
    let budget = call.authorize(None, None)?;
    let request: json::IssueAccessTokenRequest = required_json(&budget, &headers, body).await?;
    let secret = call.access.issue_token(request).await?;
    let access_token = secret.reveal().to_owned();
    Ok(reply::json(
        StatusCode::CREATED,
        &json::IssueAccessTokenResponse { access_token },
    ))
}

#[derive(Deserialize)]
pub(super) struct RevokeQuery {
    #[serde(default)]
    cascade: bool,
}

pub(super) async fn revoke(
    call: Call,
    AccessTokenPath(id): AccessTokenPath,
    Parsed(query): Parsed<RevokeQuery>,
) -> Result<Response, Failure> {
    let revoked = if query.cascade {
        call.access.revoke_token_tree(id).await?
    } else {
        call.access.revoke_token(id).await.map(|()| 1)?
    };
    let mut response = if call.access.is_revocation_pending().await? {
        reply::json(
            StatusCode::ACCEPTED,
            &serde_json::json!({ "revoked": revoked, "pending": true }),
        )
    } else if query.cascade {
        reply::json(StatusCode::OK, &json::RevokeAccessTokensResponse { revoked })
    } else {
        reply::empty(StatusCode::NO_CONTENT)
    };
    if call.access.has_other_locations() {
        response
            .headers_mut()
            .insert(OTHER_LOCATIONS, HeaderValue::from_static("true"));
    }
    Ok(response)
}

#[derive(Deserialize)]
pub(super) struct PermissionsQuery {
    basin: Option<BasinName>,
    stream: Option<StreamName>,
}

pub(super) async fn permissions(
    call: Call,
    Parsed(query): Parsed<PermissionsQuery>,
) -> Result<Response, Failure> {
    let operations = call
        .access
        .permissions(query.basin.as_ref(), query.stream.as_ref())?;
    Ok(reply::json(
        StatusCode::OK,
        &serde_json::json!({"operations": operations}),
    ))
}
