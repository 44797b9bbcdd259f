//! Paths that clients of the protocol put after a bare origin. Both mean `/v1/stream/NAME`:
//!
//! - `/streams/NAME`, from TanStack AI, which shows its user no error message of ours.
//! - `/v1/streams/NAME` without a basin, from `@durable-streams/proxy`, on a node with a default basin. That is an invalid
//!   request in S2's API, and stays one for S2's SDKs: a wrongly configured one must not delete another basin's stream.

use axum::extract::Request;
use axum::http::{self, Method, Uri, header};
use millrace_server_service::clusters::CREDENTIAL;

use crate::http::{App, basin, headers};

const PREFIX: &str = "/streams/";

/// The escaped stream name, if the path has the form of an alias.
pub(super) fn name_in(path: &str) -> Option<&str> {
    // S2's API has routes below a stream.
    let in_s2s_path = || path.strip_prefix("/v1/streams/").filter(|it| !it.contains('/'));
    let name = path.strip_prefix(PREFIX).or_else(in_s2s_path)?;
    (!name.is_empty()).then_some(name)
}

/// Whether the path and the headers allow for an alias. The host name can still make it a request of S2's API.
pub(crate) fn is_possible<B>(request: &http::Request<B>) -> bool {
    let agent = || request.headers().get(header::USER_AGENT);
    name_in(request.uri().path()).is_some()
        && !agent().is_some_and(|it| it.as_bytes().starts_with(b"s2-"))
        && !request.headers().contains_key(headers::BASIN)
        && request.method() != Method::PATCH
}

/// Changes the path of such a request. One that another cluster forwards has been changed there.
pub(in crate::http) fn resolve(request: &mut Request, app: &App) {
    if !is_possible(request) || request.headers().contains_key(CREDENTIAL) {
        return;
    }
    let (mut parts, body) = std::mem::take(request).into_parts();
    if parts.uri.path().starts_with(PREFIX)
        || (app.durable.default_basin.is_some() && basin::in_host(&parts, app).is_none())
    {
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
