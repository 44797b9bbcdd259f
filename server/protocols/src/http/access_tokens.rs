//! `/v1/access-tokens`: issue, list, revoke.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use millrace_api::access::Operation;
use millrace_api::json;
use serde::Deserialize;

use super::Call;
use super::query::{ListQuery, Parsed};
use super::stream_path::AccessTokenPath;
use crate::web::body::required_json;
use crate::web::failure::Failure;
use crate::web::reply;

pub(super) async fn list(app: Call, Parsed(query): Parsed<ListQuery>) -> Result<Response, Failure> {
    let page = app.frontend.list_tokens(query.of_access_tokens()?).await?;
    app.list(&json::ListAccessTokensResponse {
        access_tokens: page.items,
        has_more: page.has_more,
    })
}

pub(super) async fn issue(app: Call, headers: HeaderMap, body: Body) -> Result<Response, Failure> {
    app.frontend.authorize(Operation::IssueAccessToken, None, None)?;
    let request: json::IssueAccessTokenRequest = required_json(&app.bodies, &headers, body).await?;
    let secret = app.frontend.issue_token(request).await?;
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
    app: Call,
    AccessTokenPath(id): AccessTokenPath,
    Parsed(query): Parsed<RevokeQuery>,
) -> Result<Response, Failure> {
    if query.cascade {
        let revoked = app.frontend.revoke_token_tree(id).await?;
        return Ok(reply::json(
            StatusCode::OK,
            &json::RevokeAccessTokensResponse { revoked },
        ));
    }
    app.frontend.revoke_token(id).await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}
