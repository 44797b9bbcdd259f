//! Read links: the route that makes one, and reads that carry one.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{StatusCode, Uri, header};
use axum::response::Response;
use millrace_api::access::Operation;
use millrace_api::json::Rfc3339;
use millrace_server_base::error::ServiceError;
use millrace_server_service::access::LinkExpiry;
use serde::{Deserialize, Serialize};

use super::basin::Basin;
use super::query::Parsed;
use super::stream_path::StreamPath;
use super::{App, Call, headers, read};
use crate::forward::Envelope;
use crate::web::body::optional_json;
use crate::web::failure::Failure;
use crate::web::media::{self, Protocol};
use crate::web::reply;

/// Unknown fields are rejected, because a misspelled lifetime would otherwise give a link that lasts too long.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct LinkRequest {
    expires_in_secs: Option<u64>,
    expires_at: Option<Rfc3339>,
}

#[derive(Serialize)]
struct LinkResponse {
    /// `None` if the request named no host.
    url: Option<String>,
    path: String,
    durable_url: Option<String>,
    durable_path: String,
    expires_at: Rfc3339,
}

/// `POST /streams/{stream}/read-links`
pub(super) async fn create(
    call: Call,
    State(app): State<App>,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
    parts: Parts,
    body: Body,
) -> Result<Response, Failure> {
    let budget = call.authorize(Some(&basin), Some(&stream))?;
    let request: LinkRequest = optional_json(&budget, &parts.headers, body)
        .await?
        .unwrap_or_default();
    let expiry = match (request.expires_in_secs, request.expires_at) {
        (None, None) => LinkExpiry::Default,
        (Some(seconds), None) => LinkExpiry::After(Duration::from_secs(seconds)),
        (None, Some(Rfc3339(at_ms))) => LinkExpiry::AtMs(at_ms),
        (Some(_), Some(_)) => {
            return Err(ServiceError::invalid("set either expires_in_secs or expires_at, not both").into());
        }
    };
    let link = call.access.read_link(&basin, &stream, expiry)?;
    let origin = origin(&parts, app.has_tls);
    let response = LinkResponse {
        url: origin.clone().map(|origin| origin + &link.path),
        path: link.path,
        durable_url: origin.map(|origin| origin + &link.durable_path),
        durable_path: link.durable_path,
        expires_at: Rfc3339(link.expires_at_ms),
    };
    Ok(reply::json(StatusCode::CREATED, &response))
}

/// The scheme and host by which the client reached this node. Only that client sees the result.
pub(super) fn origin(parts: &Parts, has_tls: bool) -> Option<String> {
    if let Some(envelope) = parts.extensions.get::<Envelope>() {
        return envelope.origin.clone();
    }
    let host = match parts.uri.authority() {
        Some(host) => host.clone(),
        None => Authority::try_from(parts.headers.get(header::HOST)?.as_bytes()).ok()?,
    };
    let forwarded = parts.headers.get("x-forwarded-proto");
    let is_https = has_tls || forwarded.is_some_and(|scheme| scheme.as_bytes().starts_with(b"https"));
    Some(format!("{}://{host}", if is_https { "https" } else { "http" }))
}

/// The value of the `link` parameter. A valid one has no characters that need escaping.
pub(super) fn credential(uri: &Uri) -> Option<&str> {
    uri.query()?
        .split('&')
        .find_map(|pair| pair.strip_prefix("link="))
}

/// `GET /streams/{stream}/records?link=…`
pub(super) async fn read(app: &App, parts: &mut Parts) -> Result<Response, Failure> {
    match admit_and_read(app, parts).await {
        Err(failure)
            if failure.is_temporary() && media::read_protocol(&parts.headers) == Protocol::EventStream =>
        {
            Ok(failure.into_event())
        }
        result => result,
    }
}

/// The link alone decides the basin and the token, whatever the headers say.
async fn admit_and_read(app: &App, parts: &mut Parts) -> Result<Response, Failure> {
    let StreamPath(stream) = StreamPath::from_request_parts(parts, app).await?;
    let credential = credential(&parts.uri).unwrap_or_default();
    let (access, basin) = app.entrance.admit_link(credential, &stream, parts).await?;
    if headers::stream_config(&parts.headers)?.is_some() || headers::import(&parts.headers)?.is_some() {
        return Err(app
            .entrance
            .refuse_link(parts, Some(Operation::CreateStream))
            .into());
    }
    let Parsed(query) = Parsed::from_request_parts(parts, app).await?;
    read::respond(Call::new(access, app, parts), &basin, &stream, &query, parts).await
}
