//! The Durable Streams protocol, at `/v1/stream/{name…}` and `/b/{basin}/v1/stream/{name…}`.
//!
//! The basin never comes from a header, which caches would overlook.

pub(super) mod alias;
mod gzip;
mod headers;
mod ingest;
mod read;
mod sse;
mod write;

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use millrace_api::error::{ErrorCode, ErrorReason};
use millrace_api::name::{BasinName, StreamName};
use millrace_server_base::error::ServiceError;
use millrace_server_service::operations::durable::DurableError;
use percent_encoding::percent_decode_str;

pub(crate) use self::headers::EXPOSED_HEADERS;
pub(super) use self::read::classify as classify_read;
use super::{App, Call, basin, links};
use crate::web::failure::Failure;
use crate::web::reply;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DurableOptions {
    /// For requests that name no basin.
    pub default_basin: Option<BasinName>,
    pub long_poll_timeout: Duration,
    /// The most metered bytes that a fork copies.
    pub fork_bytes: u64,
}

/// An authenticated request for one stream.
struct StreamRequest {
    call: Call,
    app: App,
    parts: Parts,
    basin: BasinName,
    stream: StreamName,
}

/// The basin, if the path has one, and the escaped name of the stream.
pub(super) fn split_path(path: &str) -> Option<(Option<&str>, &str)> {
    let (basin, rest) = match path.strip_prefix("/b/") {
        Some(rest) => rest.split_once('/').map(|(basin, rest)| (Some(basin), rest))?,
        None => (None, path.strip_prefix('/')?),
    };
    Some((basin, rest.strip_prefix("v1/stream/")?))
}

fn stream_name(escaped: &str) -> Result<StreamName, Failure> {
    let name = percent_decode_str(escaped).decode_utf8();
    let name = name.map_err(|_| Failure::bad_path("a stream name must be valid UTF-8"))?;
    if name.split('/').next() == Some("__ds") {
        return Err(Failure::bad_path(
            "names under __ds/ are reserved for subscriptions, which this server does not support",
        ));
    }
    StreamName::new(name).map_err(|error| Failure::bad_path(error.to_string()))
}

/// Every method of both routes.
pub(super) async fn serve(State(app): State<App>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let has_producer = parts.headers.contains_key(headers::PRODUCER_ID);
    let producer_seq = headers::number(&parts.headers, &headers::PRODUCER_SEQ)
        .ok()
        .flatten();
    let mut response = dispatch(app, parts, body).await.unwrap_or_else(|failure| {
        // A producer takes any 403 for a stale epoch, and claims a new one.
        let failure = match failure.code() {
            Some(ErrorCode::PermissionDenied) if has_producer => {
                failure.with_status(StatusCode::UNAUTHORIZED)
            }
            Some(ErrorCode::QuotaExhausted) if has_producer => {
                failure.with_status(StatusCode::INSUFFICIENT_STORAGE)
            }
            _ => failure,
        };
        failure.into_response()
    });
    if let Some(seq) = producer_seq
        && response.status() == StatusCode::CONFLICT
        && !response.headers().contains_key(headers::EXPECTED_SEQ)
    {
        // Equal numbers make the npm client give up. It takes any other 409 for a gap.
        headers::set(&mut response, headers::EXPECTED_SEQ, seq);
        headers::set(&mut response, headers::RECEIVED_SEQ, seq);
    }
    let map = response.headers_mut();
    map.entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    // Writers choose the content and its type, and the console shares the origin.
    map.insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("sandbox"),
    );
    map.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    map.insert(
        "cross-origin-resource-policy",
        HeaderValue::from_static("cross-origin"),
    );
    response
}

async fn dispatch(app: App, parts: Parts, body: Body) -> Result<Response, Failure> {
    let mut request = admit(app, parts).await?;
    let budget = request
        .call
        .authorize(Some(&request.basin), Some(&request.stream))?;
    request.call.access.read_key(&request.parts.headers)?;
    let (access, basin, stream) = (&request.call.access, &request.basin, &request.stream);
    // All but appends are boxed, to keep their future small.
    if alias::is_ambiguous(&request.parts) {
        Box::pin(alias::require_proxy_stream(&request)).await?;
    }
    match request.parts.method {
        Method::POST => write::append(&request, &budget, body).await,
        Method::PUT => Box::pin(write::create(&request, &budget, body)).await,
        Method::GET => Box::pin(read::respond(&request)).await,
        Method::HEAD => Ok(headers::describe(
            StatusCode::OK,
            &Box::pin(access.durable_state(basin, stream)).await?,
        )),
        Method::DELETE => {
            Box::pin(access.durable_delete(basin, stream)).await?;
            Ok(reply::empty(StatusCode::NO_CONTENT))
        }
        _ => Err(Failure::unknown_method()),
    }
}

async fn admit(app: App, parts: Parts) -> Result<StreamRequest, Failure> {
    let (_, name) = split_path(parts.uri.path()).ok_or_else(|| Failure::unknown_path(parts.uri.path()))?;
    let (access, of_link) = match links::credential(&parts.uri) {
        None => (app.entrance.authenticate(&parts, app.operation).await?, None),
        Some(link) if parts.method == Method::GET => {
            let (access, basin) = app.entrance.admit_link(link, &stream_name(name)?, &parts).await?;
            (access, Some(basin))
        }
        Some(_) => return Err(app.entrance.refuse_link(&parts, app.operation).into()),
    };
    let basin = basin_of(&app, &parts, of_link.as_deref())?;
    Ok(StreamRequest {
        stream: stream_name(name)?,
        basin,
        call: Call::new(access, &app, &parts),
        app,
        parts,
    })
}

pub(super) fn basin_of(app: &App, parts: &Parts, of_link: Option<&str>) -> Result<BasinName, Failure> {
    let in_path = split_path(parts.uri.path()).and_then(|(basin, _)| basin);
    let in_host = basin::in_host(parts, app);
    let named = [of_link, in_path, in_host.as_deref()];
    Ok(match named.iter().find_map(|name| *name) {
        Some(first) if named.iter().flatten().any(|other| *other != first) => {
            return Err(Failure::bad_path(
                "the path, the host name or the read link specify different basins",
            ));
        }
        Some(name) => BasinName::new(name).map_err(|error| Failure::bad_path(error.to_string()))?,
        None => app.durable.default_basin.clone().ok_or_else(|| {
            Failure::bad_path(
                "the request names no basin: use /b/BASIN/v1/stream/NAME, or set default-basin on the server",
            )
        })?,
    })
}

impl From<DurableError> for Failure {
    fn from(error: DurableError) -> Self {
        let (status, why) = match error {
            DurableError::Service(error) => return error.into(),
            DurableError::BadRequest(why) => (StatusCode::BAD_REQUEST, why),
            DurableError::Conflict(why) => (StatusCode::CONFLICT, why),
            DurableError::Differs(what) => {
                let error =
                    ServiceError::invalid(format!("the stream already exists with a different {what}"));
                return Self::from(error.with_reason(ErrorReason::StreamDiffers))
                    .with_status(StatusCode::CONFLICT);
            }
            DurableError::Gone(why) => (StatusCode::GONE, why.into()),
            DurableError::TooLarge(why) => (StatusCode::PAYLOAD_TOO_LARGE, why),
        };
        Self::new(ErrorCode::Invalid, why).with_status(status)
    }
}
