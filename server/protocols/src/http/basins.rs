//! `/v1/basins`: list, create, configure, delete.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use millrace_api::access::Operation;
use millrace_api::error::ErrorCode;
use millrace_api::json::{self, ConfigLayout, Rfc3339};
use millrace_server_service::operations::types::{BasinInfo, CreateBasin};
use serde::Deserialize;

use super::provision::provisioned;
use super::query::{ListQuery, Parsed};
use super::stream_path::BasinPath;
use super::{Call, headers};
use crate::web::body::{optional_config, required_config};
use crate::web::failure::Failure;
use crate::web::reply;

pub(super) async fn list(call: Call, Parsed(query): Parsed<ListQuery>) -> Result<Response, Failure> {
    let page = call.access.list_basins(query.of_basins()?).await?;
    let basins = page.items.into_iter().map(info).collect();
    call.list(&json::ListBasinsResponse {
        basins,
        has_more: page.has_more,
    })
}

pub(super) async fn create(call: Call, headers: HeaderMap, body: Body) -> Result<Response, Failure> {
    let budget = call.authorize(None, None)?;
    let request_token = headers::request_token(&headers)?;
    let request: json::CreateBasinRequest =
        required_config(&budget, &headers, body, ConfigLayout::WrappedBasin).await?;
    let create = CreateBasin {
        config: request.config.map(Into::into).unwrap_or_default(),
        location: request.location,
        request_token,
        in_this_cluster: false,
    };
    let (has_location, created) = (
        create.location.is_some(),
        call.access.create_basin(request.basin.clone(), create),
    );
    let done = match created.await {
        // The caller may need no basin if this one is where it should be, and may not be allowed to list it.
        Err(error) if has_location && error.code() == Some(ErrorCode::ResourceAlreadyExists) => {
            let location = call.access.location_of(&request.basin);
            let failure = Failure::from(error);
            return Ok(match location {
                Some(location) => failure.with_field("location", location),
                None => failure.into_response(),
            });
        }
        done => done?,
    };
    Ok(provisioned(done.outcome, StatusCode::OK, &info(done.item)))
}

pub(super) async fn ensure(
    call: Call,
    BasinPath(basin): BasinPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), None)?;
    call.access
        .authorize(Operation::ReconfigureBasin, Some(&basin), None)?;
    let request: Option<json::EnsureBasinRequest> =
        optional_config(&budget, &headers, body, ConfigLayout::WrappedBasin).await?;
    let request = request.unwrap_or_default();
    let config = request.config.map(Into::into);
    let done = call.access.ensure_basin(basin, config, request.location).await?;
    Ok(provisioned(done.outcome, StatusCode::OK, &info(done.item)))
}

pub(super) async fn config(call: Call, BasinPath(basin): BasinPath) -> Result<Response, Failure> {
    let config = call.access.basin_config(&basin).await?;
    Ok(reply::json(StatusCode::OK, &json::BasinConfig::from(config)))
}

pub(super) async fn reconfigure(
    call: Call,
    BasinPath(basin): BasinPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), None)?;
    let change: json::BasinReconfiguration =
        required_config(&budget, &headers, body, ConfigLayout::Basin).await?;
    let config = call.access.reconfigure_basin(&basin, change.into()).await?;
    Ok(reply::json(StatusCode::OK, &json::BasinConfig::from(config)))
}

#[derive(Deserialize)]
pub(super) struct DeleteQuery {
    #[serde(default)]
    if_empty: bool,
}

pub(super) async fn delete(
    call: Call,
    BasinPath(basin): BasinPath,
    Parsed(query): Parsed<DeleteQuery>,
) -> Result<Response, Failure> {
    if query.if_empty {
        call.access.delete_empty_basin(&basin).await?;
    } else {
        call.access.delete_basin(&basin).await?;
    }
    Ok(reply::empty(StatusCode::ACCEPTED))
}

fn info(basin: BasinInfo) -> json::BasinInfo {
    let created_at = Rfc3339(basin.created_at_ms);
    json::BasinInfo::new(
        basin.name,
        Some(basin.location),
        created_at,
        basin.deleted_at_ms.map(Rfc3339),
    )
}
