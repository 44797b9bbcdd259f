//! The origins whose scripts browsers allow to call the API.

use axum::http::request::Parts;
use axum::http::{HeaderName, header};
use millrace_server_base::config::Cors;
use tower_http::cors::{AllowHeaders, AllowMethods, AllowOrigin, Any, CorsLayer};

use super::headers;
use crate::http::durable;

/// Response headers that such scripts may read.
const EXPOSED_HEADERS: [HeaderName; 3] = [
    headers::PROVISION_RESULT,
    headers::RETRY_AFTER_MS,
    header::RETRY_AFTER,
];

/// `None` if the setting is off: then browsers allow no other origin.
pub(super) fn layer(cors: Cors) -> Option<CorsLayer> {
    let layer = CorsLayer::new()
        .allow_methods(AllowMethods::mirror_request())
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers([&EXPOSED_HEADERS[..], &durable::EXPOSED_HEADERS].concat());
    match cors {
        Cors::Off => None,
        Cors::AnyOrigin => Some(layer.allow_origin(Any)),
        Cors::Mirror => Some(
            layer
                .allow_origin(AllowOrigin::mirror_request())
                .allow_credentials(true),
        ),
        Cors::Origins(origins) => Some(layer.allow_origin(origins).allow_credentials(true)),
    }
}

/// Whether the request comes from a page whose origin is neither allowed nor the node's own. Browsers send a `POST` of
/// plain text without asking first.
pub(crate) fn is_from_foreign_page(cors: &Cors, request: &Parts) -> bool {
    let Some(origin) = request.headers.get(header::ORIGIN) else {
        return false;
    };
    let host = request
        .headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    let host = request.uri.authority().map(|it| it.as_str()).or(host);
    let named = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    // A proxy may have changed the host.
    let is_own = named.is_some_and(|(_, named)| Some(named) == host)
        || request
            .headers
            .get("sec-fetch-site")
            .is_some_and(|site| site == "same-origin");
    match cors {
        Cors::AnyOrigin | Cors::Mirror => false,
        Cors::Origins(allowed) if allowed.contains(origin) => false,
        Cors::Origins(_) | Cors::Off => !is_own,
    }
}
