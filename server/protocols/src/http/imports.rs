//! The routes of imports, which S2's API does not have.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use millrace_api::access::Operation;
use millrace_api::json;

use super::Call;
use super::basin::Basin;
use super::provision::provisioned;
use super::query::{ListQuery, Parsed};
use super::stream_path::{BasinPath, StreamPath};
use crate::web::body::required_json;
use crate::web::failure::Failure;
use crate::web::reply;

pub(super) async fn support(app: Call) -> Result<Response, Failure> {
    let imports_enabled = app.frontend.imports_enabled().await?;
    Ok(reply::json(
        StatusCode::OK,
        &json::ImportSupport { imports_enabled },
    ))
}

pub(super) async fn of_basin(app: Call, BasinPath(basin): BasinPath) -> Result<Response, Failure> {
    let state = app.frontend.basin_import(&basin).await?;
    Ok(reply::json(StatusCode::OK, &state))
}

pub(super) async fn set_basin(
    app: Call,
    BasinPath(basin): BasinPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    app.frontend
        .authorize(Operation::ReconfigureBasin, Some(&basin), None)?;
    let wanted: json::BasinImport = required_json(&app.bodies, &headers, body).await?;
    let state = app.frontend.set_basin_import(&basin, wanted).await?;
    Ok(reply::json(StatusCode::OK, &state))
}

pub(super) async fn list(
    app: Call,
    Basin(basin): Basin,
    Parsed(query): Parsed<ListQuery>,
) -> Result<Response, Failure> {
    let page = app.frontend.list_imports(&basin, query.of_streams()?).await?;
    app.list(&json::ListImportsResponse {
        streams: page.items,
        has_more: page.has_more,
    })
}

pub(super) async fn of_stream(
    app: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
) -> Result<Response, Failure> {
    let state = app.frontend.stream_import(&basin, stream).await?;
    Ok(reply::json(StatusCode::OK, &state))
}

pub(super) async fn begin(
    app: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    app.frontend
        .authorize(Operation::CreateStream, Some(&basin), Some(&stream))?;
    let request: json::BeginImportRequest = required_json(&app.bodies, &headers, body).await?;
    let done = app.frontend.begin_import(&basin, stream, request).await?;
    Ok(provisioned(done.outcome, StatusCode::OK, &done.item))
}

pub(super) async fn skip(
    app: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    app.frontend
        .authorize(Operation::CreateStream, Some(&basin), Some(&stream))?;
    let request: json::SkipImportRequest = required_json(&app.bodies, &headers, body).await?;
    let state = app.frontend.skip_import(&basin, stream, request.to).await?;
    Ok(reply::json(StatusCode::OK, &state))
}

pub(super) async fn verified(
    app: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    app.frontend
        .authorize(Operation::CreateStream, Some(&basin), Some(&stream))?;
    let request: json::VerifiedImportRequest = required_json(&app.bodies, &headers, body).await?;
    let noted = app
        .frontend
        .note_import_verified(&basin, stream, request.verified);
    Ok(reply::json(StatusCode::OK, &noted.await?))
}

pub(super) async fn end(
    app: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    app.frontend
        .authorize(Operation::CreateStream, Some(&basin), Some(&stream))?;
    let request: json::EndImportRequest = required_json(&app.bodies, &headers, body).await?;
    let state = app.frontend.end_import(&basin, stream, request).await?;
    Ok(reply::json(StatusCode::OK, &state))
}

pub(super) async fn abandon(
    app: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
) -> Result<Response, Failure> {
    app.frontend.abandon_import(&basin, &stream).await?;
    Ok(reply::empty(StatusCode::ACCEPTED))
}
