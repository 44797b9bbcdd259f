//! The requests below a queue's path.

use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use millrace_api::json::{self, ClaimRequest, Format};
use millrace_server_service::operations::Rendering;
use millrace_server_service::queues::{ClaimOptions, Job};

use super::basin::Basin;
use super::stream_path::StreamPath;
use super::{Call, headers};
use crate::forward::Envelope;
use crate::forward::claim::{name_lease, returned};
use crate::web::body::{optional_json, required_json};
use crate::web::failure::Failure;
use crate::web::{media, reply};

pub(super) async fn claim(
    mut call: Call,
    Basin(basin): Basin,
    StreamPath(queue): StreamPath,
    envelope: Option<Extension<Envelope>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), Some(&queue))?;
    call.access.read_key(&headers)?;
    let format = headers::format(&headers)?;
    let request: ClaimRequest = optional_json(&budget, &headers, body).await?.unwrap_or_default();
    if let Some(lease) = envelope.as_ref().and_then(|it| it.returned_lease) {
        call.access.release(&basin, &queue, lease).await?;
        return Ok(returned(
            reply::empty(StatusCode::NO_CONTENT),
            request.ack.is_some(),
        ));
    }
    let options = ClaimOptions {
        wait: request.wait.map(|secs| Duration::from_secs(secs.into())),
        lease_secs: request.lease_secs,
        count: request.count,
        worker: request.worker,
        max_bytes: request.max_bytes,
        rendering: Rendering::Json,
        requires_text: format == Format::Raw,
        ack: request.ack,
    };
    let Some(Job {
        claimed,
        parts,
        mut memory,
    }) = call.access.claim(&basin, &queue, options).await?
    else {
        return Ok(reply::empty(StatusCode::NO_CONTENT));
    };
    let mut body = Vec::new();
    json::write_claimed(&mut body, &claimed, parts.iter().map(|part| &part[..]), format)?;
    body.shrink_to_fit();
    let mut chunks = vec![body.into()];
    let held = memory.until_sent(&mut chunks);
    let mut response = reply::holding(held, reply::parts(media::JSON, chunks));
    if envelope.is_some() {
        name_lease(&mut response, claimed.lease);
    }
    Ok(response)
}

macro_rules! with_lease {
    ($($name:ident),*) => {$(
        pub(super) async fn $name(
            call: Call,
            Basin(basin): Basin,
            StreamPath(queue): StreamPath,
            headers: HeaderMap,
            body: Body,
        ) -> Result<Response, Failure> {
            let budget = call.authorize(Some(&basin), Some(&queue))?;
            let request = required_json(&budget, &headers, body).await?;
            call.access.$name(&basin, &queue, request).await?;
            Ok(reply::empty(StatusCode::NO_CONTENT))
        }
    )*};
}

with_lease!(ack, extend, fail);

pub(super) async fn seek(
    call: Call,
    Basin(basin): Basin,
    StreamPath(queue): StreamPath,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), Some(&queue))?;
    let request = required_json(&budget, &headers, body).await?;
    let response = call.access.seek(&basin, &queue, request).await?;
    Ok(reply::json(StatusCode::OK, &response))
}
