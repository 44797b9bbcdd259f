//! The headers that general responses and CORS name, and the text of a request header.

use axum::http::{HeaderMap, HeaderName};

use super::failure::Failure;

pub(crate) const PROVISION_RESULT: HeaderName = HeaderName::from_static("s2-provision-result");
pub(crate) const RETRY_AFTER_MS: HeaderName = HeaderName::from_static("retry-after-ms");
pub(crate) const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// The value of a header. If it occurs several times the first counts, because proxies append theirs.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, Failure> {
    match headers.get(name).map(|value| value.to_str()) {
        None => Ok(None),
        Some(Ok(text)) => Ok(Some(text.trim())),
        Some(Err(_)) => Err(Failure::bad_header(format!(
            "the {name} header must contain only visible ASCII characters"
        ))),
    }
}
