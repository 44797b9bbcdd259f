//! Paths that clients of the protocol put after a bare origin. Both mean `/v1/stream/NAME`:
//!
//! - `/streams/NAME`, from TanStack AI, which shows its user no error message of ours.
//! - `/v1/streams/NAME` without a basin, from `@durable-streams/proxy`, on a node with a default basin.
//!
//! The second is also a request of S2's API whose `s2-basin` header is missing, which must not act on another basin's stream.
//! The proxy creates every stream as `application/octet-stream` with a `Stream-TTL`, and that tells the two apart:
//!
//! | Request | Is the proxy's |
//! |---|---|
//! | `PUT` | if it has a `Stream-TTL` |
//! | `DELETE`, `GET` without a query | if the stream is such a one |
//! | `PATCH`, or any from S2's SDKs | never |
//! | Others | always |

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{self, HeaderName, HeaderValue, Method, Uri, header};
use millrace_api::durable::Expiry;
use millrace_api::error::ErrorCode;
use millrace_server_service::clusters::CREDENTIAL;

use super::StreamRequest;
use super::headers::TTL;
use crate::http::{App, basin, headers};
use crate::web::failure::Failure;

const PREFIX: &str = "/streams/";
/// Marks a request that only its stream tells from one of S2's API. As a header, it also reaches another location.
const AMBIGUOUS: HeaderName = HeaderName::from_static("millrace-ambiguous");

/// The escaped stream name, if the path has the form of an alias.
pub(super) fn name_in(path: &str) -> Option<&str> {
    // S2's API has routes below a stream.
    let in_s2s_path = || path.strip_prefix("/v1/streams/").filter(|it| !it.contains('/'));
    let name = path.strip_prefix(PREFIX).or_else(in_s2s_path)?;
    (!name.is_empty()).then_some(name)
}

/// Whether the path and the headers allow for an alias. The host name can still make it a request of S2's API.
pub(in crate::http) fn is_possible<B>(request: &http::Request<B>) -> bool {
    let agent = || request.headers().get(header::USER_AGENT);
    name_in(request.uri().path()).is_some()
        && !agent().is_some_and(|it| it.as_bytes().starts_with(b"s2-"))
        && !request.headers().contains_key(headers::BASIN)
        && request.method() != Method::PATCH
}

/// Changes the path of a request that [may be](is_possible) an alias. One that another cluster forwards has been changed there.
pub(in crate::http) fn resolve(request: &mut Request, app: &App) {
    if request.headers().contains_key(CREDENTIAL) {
        return;
    }
    let (mut parts, body) = std::mem::take(request).into_parts();
    let is_s2s_path = !parts.uri.path().starts_with(PREFIX);
    let may_be_from_proxy = || {
        app.durable.default_basin.is_some()
            && basin::in_host(&parts, app).is_none()
            && (parts.method != Method::PUT || parts.headers.contains_key(TTL))
    };
    if !is_s2s_path || may_be_from_proxy() {
        let is_plain_get = parts.method == Method::GET && parts.uri.query().is_none();
        if is_s2s_path && (parts.method == Method::DELETE || is_plain_get) {
            parts.headers.insert(AMBIGUOUS, HeaderValue::from_static("1"));
        }
        let mut uri = parts.uri.clone().into_parts();
        let rest = uri
            .path_and_query
            .as_ref()
            .and_then(|it| it.as_str().split_once(PREFIX));
        uri.path_and_query = rest.and_then(|(_, rest)| ["/v1/stream/", rest].concat().parse().ok());
        // A path at the limit of its length stays as it is.
        if uri.path_and_query.is_some() {
            parts.uri = Uri::from_parts(uri).expect("only its path has changed");
        }
    }
    *request = Request::from_parts(parts, body);
}

pub(super) fn is_ambiguous(request: &Parts) -> bool {
    request.headers.contains_key(AMBIGUOUS)
}

/// A missing stream is refused too, because a client of S2's API would take 404 to mean that its own stream is gone.
pub(super) async fn require_proxy_stream(request: &StreamRequest) -> Result<(), Failure> {
    let state = request.call.access.durable_state(&request.basin, &request.stream);
    let is_of_proxy = match state.await {
        Ok(state) => {
            let settings = state.settings();
            matches!(settings.expiry, Some(Expiry::TtlSecs(_)))
                && settings.content_type.to_string() == "application/octet-stream"
        }
        Err(error) => match error.code() {
            Some(ErrorCode::StreamNotFound | ErrorCode::BasinNotFound) => false,
            _ => return Err(error.into()),
        },
    };
    if is_of_proxy {
        Ok(())
    } else {
        Err(basin::missing())
    }
}
