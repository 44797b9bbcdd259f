//! `/v1/streams`: list, create, configure, delete.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use futures::future::join_all;
use millrace_api::access::Operation;
use millrace_api::json::{self, ConfigLayout, Rfc3339};
use millrace_server_service::operations::types::{CreateStream, StreamInfo};
use serde::Deserialize;

use super::basin::Basin;
use super::provision::provisioned;
use super::query::{ListQuery, Parsed};
use super::stream_path::StreamPath;
use super::{Call, headers};
use crate::web::body::{optional_config, required_config};
use crate::web::failure::Failure;
use crate::web::reply;

/// Each summary is a request to its stream's owner.
const SUMMARIES_MAX: usize = 100;
/// An upper estimate of the memory for one such request.
const SUMMARY_BYTES: usize = 4 << 10;

#[derive(Deserialize)]
pub(super) struct SummaryQuery {
    #[serde(default)]
    summary: bool,
}

pub(super) async fn list(
    call: Call,
    Basin(basin): Basin,
    Parsed(query): Parsed<ListQuery>,
    Parsed(SummaryQuery { summary }): Parsed<SummaryQuery>,
) -> Result<Response, Failure> {
    let mut request = query.of_streams()?;
    if summary && !(1..=SUMMARIES_MAX).contains(&request.limit) {
        request.limit = SUMMARIES_MAX;
    }
    let page = call.access.list_streams(&basin, request).await?;
    let listed = |stream: StreamInfo| json::StreamInfo {
        tag: Some(stream.tag.clone()),
        ..info(stream)
    };
    let mut streams: Vec<_> = page.items.into_iter().map(listed).collect();
    if summary {
        let _memory = call.access.responses().lease_now(streams.len() * SUMMARY_BYTES)?;
        let summaries = join_all(
            streams
                .iter()
                .map(|stream| call.access.stream_summary(&basin, &stream.name)),
        )
        .await;
        for (stream, summary) in streams.iter_mut().zip(summaries) {
            stream.summary = summary;
        }
    }
    call.list(&json::ListStreamsResponse {
        streams,
        has_more: page.has_more,
    })
}

#[derive(Deserialize)]
pub(super) struct StateQuery {
    state: Option<String>,
}

pub(super) async fn watched(
    call: Call,
    Basin(basin): Basin,
    StreamPath(watch): StreamPath,
    Parsed(query): Parsed<ListQuery>,
    Parsed(StateQuery { state }): Parsed<StateQuery>,
) -> Result<Response, Failure> {
    let request = query.of_streams()?;
    if !call.access.is_queue(&basin, &watch).await? {
        return call.list(&call.access.list_watched(&basin, &watch, request).await?);
    }
    let status = state.map(|it| it.parse()).transpose();
    let status = status.map_err(|why| Failure::bad_query(format!("state: {why}")))?;
    call.list(&call.access.list_queued(&basin, &watch, request, status).await?)
}

pub(super) async fn create(
    call: Call,
    Basin(basin): Basin,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), None)?;
    let request_token = headers::request_token(&headers)?;
    let request: json::CreateStreamRequest =
        required_config(&budget, &headers, body, ConfigLayout::WrappedStream).await?;
    let create = CreateStream {
        config: request.config.map(Into::into).unwrap_or_default(),
        request_token,
    };
    let done = call
        .access
        .create_stream(&basin, request.stream, create, request.watch, request.queue)
        .await?;
    Ok(provisioned(done.outcome, StatusCode::CREATED, &info(done.item)))
}

pub(super) async fn ensure(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    call.access
        .authorize(Operation::ReconfigureStream, Some(&basin), Some(&stream))?;
    let budget = call.authorize(Some(&basin), Some(&stream))?;
    let config: Option<json::StreamConfig> =
        optional_config(&budget, &headers, body, ConfigLayout::Stream).await?;
    let config = config.map(Into::into).unwrap_or_default();
    let done = call.access.ensure_stream(&basin, stream, config).await?;
    Ok(provisioned(done.outcome, StatusCode::OK, &info(done.item)))
}

pub(super) async fn config(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
) -> Result<Response, Failure> {
    let config = call.access.stream_config(&basin, &stream).await?;
    Ok(reply::json(StatusCode::OK, &json::StreamConfig::from(config)))
}

pub(super) async fn reconfigure(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), Some(&stream))?;
    let change: json::StreamReconfiguration =
        required_config(&budget, &headers, body, ConfigLayout::StreamChange).await?;
    let max_attempts = change.queue.map(|it| it.max_attempts);
    let config = call
        .access
        .reconfigure_stream(&basin, &stream, change.into(), max_attempts)
        .await?;
    Ok(reply::json(StatusCode::OK, &json::StreamConfig::from(config)))
}

pub(super) async fn delete(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
) -> Result<Response, Failure> {
    call.access.delete_stream(&basin, &stream).await?;
    Ok(reply::empty(StatusCode::ACCEPTED))
}

fn info(stream: StreamInfo) -> json::StreamInfo {
    json::StreamInfo {
        name: stream.name,
        created_at: Rfc3339(stream.created_at_ms),
        deleted_at: stream.deleted_at_ms.map(Rfc3339),
        cipher: stream.cipher,
        durable: stream.durable,
        tag: None,
        watch: stream.watch,
        queue: stream.queue,
        summary: None,
    }
}
