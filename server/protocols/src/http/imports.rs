//! The routes of imports, which S2's API does not have.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use millrace_api::json;
use serde::Deserialize;

use super::Call;
use super::basin::Basin;
use super::provision::provisioned;
use super::query::{ListQuery, Parsed};
use super::stream_path::{BasinPath, StreamPath};
use crate::web::body::required_json;
use crate::web::failure::Failure;
use crate::web::reply;

pub(super) async fn support(call: Call) -> Result<Response, Failure> {
    Ok(reply::json(StatusCode::OK, &call.access.import_support().await?))
}

#[derive(Deserialize)]
pub(super) struct ExportQuery {
    #[serde(default)]
    stream_seq: bool,
}

pub(super) async fn export(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    Parsed(query): Parsed<ExportQuery>,
) -> Result<Response, Failure> {
    let export = call.access.export(&basin, &stream, query.stream_seq).await?;
    Ok(reply::json(StatusCode::OK, &export))
}

pub(super) async fn of_basin(call: Call, BasinPath(basin): BasinPath) -> Result<Response, Failure> {
    let state = call.access.basin_import(&basin).await?;
    Ok(reply::json(StatusCode::OK, &state))
}

pub(super) async fn set_basin(
    call: Call,
    BasinPath(basin): BasinPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), None)?;
    let wanted: json::BasinImport = required_json(&budget, &headers, body).await?;
    let state = call.access.set_basin_import(&basin, wanted).await?;
    Ok(reply::json(StatusCode::OK, &state))
}

pub(super) async fn list(
    call: Call,
    Basin(basin): Basin,
    Parsed(query): Parsed<ListQuery>,
) -> Result<Response, Failure> {
    let page = call.access.list_imports(&basin, query.of_streams()?).await?;
    call.list(&json::ListImportsResponse {
        streams: page.items,
        has_more: page.has_more,
    })
}

pub(super) async fn of_stream(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
) -> Result<Response, Failure> {
    let state = call.access.stream_import(&basin, stream).await?;
    Ok(reply::json(StatusCode::OK, &state))
}

pub(super) async fn begin(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), Some(&stream))?;
    let request: json::BeginImportRequest = required_json(&budget, &headers, body).await?;
    let done = call.access.begin_import(&basin, stream, request).await?;
    Ok(provisioned(done.outcome, StatusCode::OK, &done.item))
}

pub(super) async fn skip(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), Some(&stream))?;
    let request: json::SkipImportRequest = required_json(&budget, &headers, body).await?;
    let state = call.access.skip_import(&basin, stream, request.to).await?;
    Ok(reply::json(StatusCode::OK, &state))
}

pub(super) async fn verified(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), Some(&stream))?;
    let request: json::VerifiedImportRequest = required_json(&budget, &headers, body).await?;
    let noted = call.access.note_import_verified(&basin, stream, request.verified);
    Ok(reply::json(StatusCode::OK, &noted.await?))
}

pub(super) async fn end(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), Some(&stream))?;
    let request: json::EndImportRequest = required_json(&budget, &headers, body).await?;
    let state = call.access.end_import(&basin, stream, request).await?;
    Ok(reply::json(StatusCode::OK, &state))
}

pub(super) async fn abandon(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
) -> Result<Response, Failure> {
    call.access.abandon_import(&basin, &stream).await?;
    Ok(reply::empty(StatusCode::ACCEPTED))
}
