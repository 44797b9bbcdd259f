//! The origins whose scripts browsers allow to call the API.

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
