//! `/v1/locations`: list, default.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use millrace_api::config::{ResolvedStreamConfig, StorageClass};
use millrace_api::json::LocationInfo;
use millrace_api::name::LocationName;

use super::Call;
use crate::web::body::required_json;
use crate::web::failure::Failure;
use crate::web::reply;

pub(super) async fn list(call: Call) -> Result<Response, Failure> {
    let all: Vec<_> = call.access.list_locations().await?.iter().map(info).collect();
    Ok(reply::json(StatusCode::OK, &all))
}

pub(super) async fn default(call: Call) -> Result<Response, Failure> {
    Ok(reply::json(
        StatusCode::OK,
        &info(&call.access.default_location().await?),
    ))
}

pub(super) async fn set_default(call: Call, headers: HeaderMap, body: Body) -> Result<Response, Failure> {
    let budget = call.authorize(None, None)?;
    let name: LocationName = required_json(&budget, &headers, body).await?;
    call.access.set_default_location(&name).await?;
    Ok(reply::json(StatusCode::OK, &info(&name)))
}

/// Both classes are always offered: a cell that has stores for only one serves the other from them too.
pub(crate) fn info(name: &LocationName) -> LocationInfo {
    let classes = [StorageClass::Standard, StorageClass::Express];
    let default = ResolvedStreamConfig::default().storage_class;
    LocationInfo {
        name: name.clone(),
        is_private: false,
        storage_classes: Some(classes.map(|class| class.name().to_owned()).into()),
        default_storage_class: Some(default.name().to_owned()),
    }
}
