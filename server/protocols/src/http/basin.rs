//! The basin of a request about streams.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri, header};
use millrace_api::name::BasinName;

use super::{App, headers};
use crate::forward::Envelope;
use crate::web::failure::Failure;
use crate::web::hosts::without_port;

/// From the header `s2-basin`, or from the first label of the host if a domain is configured. If both name a basin,
/// they must agree.
pub(super) struct Basin(pub BasinName);

impl FromRequestParts<App> for Basin {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Failure> {
        Self::of(parts, app)
    }
}

impl Basin {
    pub fn of(parts: &Parts, app: &App) -> Result<Self, Failure> {
        let from_header = headers::text(&parts.headers, &headers::BASIN)?;
        let label = in_host(parts, app);
        let name = match (from_header, label.as_deref()) {
            (Some(header), Some(label)) if header != label => {
                return Err(Failure::bad_header(
                    "the s2-basin header and the host name specify different basins",
                ));
            }
            (Some(name), _) | (None, Some(name)) => name,
            (None, None) => return Err(missing()),
        };
        BasinName::new(name)
            .map(Self)
            .map_err(|error| Failure::bad_header(format!("invalid s2-basin header: {error}")))
    }
}

pub(super) fn missing() -> Failure {
    Failure::bad_header(
        "the s2-basin header is missing. A Durable Streams client needs the path /b/BASIN/v1/stream/NAME, or \
         /v1/stream/NAME with default-basin on the server",
    )
}

/// The basin that the host name specifies, or for which the request was forwarded.
pub(super) fn in_host(parts: &Parts, app: &App) -> Option<String> {
    if let Some(envelope) = parts.extensions.get::<Envelope>() {
        return envelope.basin.as_ref().map(ToString::to_string);
    }
    let domain = app.basin_domain.as_deref()?;
    label(&host(&parts.uri, &parts.headers)?, domain)
}

/// The `default-basin` of the node that the client reached, unless the host name specifies a basin.
pub(super) fn default_basin(parts: &Parts, app: &App) -> Option<BasinName> {
    match parts.extensions.get::<Envelope>() {
        Some(envelope) => envelope.default_basin.clone(),
        None => app
            .durable
            .default_basin
            .clone()
            .filter(|_| in_host(parts, app).is_none()),
    }
}

/// The host that the request was sent to, without port, in lower case.
fn host(uri: &Uri, headers: &HeaderMap) -> Option<String> {
    let host = match uri.host() {
        Some(host) => host,
        None => headers.get(header::HOST)?.to_str().ok()?,
    };
    Some(without_port(host).trim_end_matches('.').to_ascii_lowercase())
}

/// The part before `.domain`. Several labels name no basin.
fn label(host: &str, domain: &str) -> Option<String> {
    let label = host.strip_suffix(domain)?.strip_suffix('.')?;
    (!label.is_empty() && !label.contains('.')).then(|| label.to_owned())
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn host_of(uri: &'static str, header: Option<&'static str>) -> Option<String> {
        let mut headers = HeaderMap::new();
        if let Some(value) = header {
            headers.insert(header::HOST, HeaderValue::from_static(value));
        }
        host(&Uri::from_static(uri), &headers)
    }

    #[test]
    fn host_is_found_in_either_version_of_http() {
        assert_eq!(
            host_of("/v1/streams", Some("A.b.example:8080")).as_deref(),
            Some("a.b.example")
        );
        assert_eq!(
            host_of("http://a.b.example:80/v1", None).as_deref(),
            Some("a.b.example")
        );
        assert_eq!(
            host_of("http://a.b.example./v1", Some("other")).as_deref(),
            Some("a.b.example")
        );
        assert_eq!(host_of("/v1/streams", None), None);
    }

    #[test]
    fn the_basin_is_exactly_one_label_below_the_domain() {
        let domain = "b.example.com";
        assert_eq!(
            label("my-basin-1.b.example.com", domain).as_deref(),
            Some("my-basin-1")
        );
        for host in [
            "b.example.com",
            ".b.example.com",
            "x.y.b.example.com",
            "xb.example.com",
            "localhost",
            "",
        ] {
            assert_eq!(label(host, domain), None, "{host}");
        }
    }
}
