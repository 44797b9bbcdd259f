//! The web pages that may call the API, and the CORS headers that tell browsers so.
//!
//! Headers only keep a page from reading a response. `guard` keeps its request from taking effect.

use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, header};
use millrace_server_service::auth::Auth;
use tower_http::cors::{AllowHeaders, AllowMethods, AllowOrigin, CorsLayer};

use super::{headers, hosts, media};

/// Response headers that scripts of other origins may read, besides those of a protocol.
const EXPOSED_HEADERS: [HeaderName; 3] = [
    headers::PROVISION_RESULT,
    headers::RETRY_AFTER_MS,
    header::RETRY_AFTER,
];

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cors {
    pub origins: Origins,
    /// Whether they may send cookies and the like, which a proxy may ask for.
    pub with_credentials: bool,
}

/// The origins that may call the API, besides the node's own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origins {
    None,
    /// Those on the browser's own machine, and any while tokens are required.
    Loopback,
    Listed(Vec<HeaderValue>),
    Any,
}

impl Origins {
    fn allow_without_tokens(&self, origin: &str) -> bool {
        match self {
            Self::None => false,
            Self::Loopback => is_loopback(origin),
            Self::Listed(listed) => listed.iter().any(|it| it == origin),
            Self::Any => true,
        }
    }

    /// Whether a node without tokens may serve the request. It may if no web page has sent it.
    pub(super) fn admit<B>(&self, request: &Request<B>) -> bool {
        match other_page(request) {
            Some(origin) => self.allow_without_tokens(origin),
            None => true,
        }
    }
}

/// `None` if no origin is allowed. A refused preflight gets every header but `access-control-allow-origin`.
pub(crate) fn layer(cors: Cors, auth: Auth, exposed: &[HeaderName]) -> Option<CorsLayer> {
    let origins = match cors.origins {
        Origins::None => return None,
        Origins::Loopback => AllowOrigin::predicate(move |origin, _| {
            auth.requires_tokens() || origin.to_str().is_ok_and(is_loopback)
        }),
        Origins::Listed(listed) => AllowOrigin::list(listed),
        // Browsers do not accept `*` with credentials.
        Origins::Any if cors.with_credentials => AllowOrigin::mirror_request(),
        Origins::Any => AllowOrigin::any(),
    };
    let layer = CorsLayer::new()
        .allow_origin(origins)
        .allow_credentials(cors.with_credentials)
        .allow_methods(AllowMethods::mirror_request())
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers([&EXPOSED_HEADERS[..], exposed].concat());
    Some(layer)
}

fn is_loopback(origin: &str) -> bool {
    let Some((_, authority)) = origin.split_once("://") else {
        return false;
    };
    let host = hosts::without_port(authority);
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    hosts::is_within(host, "localhost") || address.is_ok_and(|it| it.to_canonical().is_loopback())
}

/// The origin of the page that has sent the request, unless that is the node's own. It is `null` if the page hides it.
///
/// Browsers send `Sec-Fetch-Site` only to HTTPS and loopback URLs, and `Origin` with all but some `GET`s and `HEAD`s.
fn other_page<B>(request: &Request<B>) -> Option<&str> {
    let map = request.headers();
    match (text(map, &header::ORIGIN), text(map, &FETCH_SITE)) {
        (None, None | Some("none")) | (_, Some("same-origin")) => None,
        // A link that the user has followed. The page cannot see the result.
        (None, Some(_)) if text(map, &FETCH_DEST) == Some("document") => None,
        // An image, a frame or the like.
        (None, Some(_)) => Some(text(map, &header::REFERER).map_or("null", origin_of)),
        (Some(origin), Some(_)) => Some(origin),
        (Some(origin), None) => {
            let is_own = origin.split_once("://").map(|(_, it)| it) == hosts::of(request);
            // A proxy without TLS may have changed `Host`. Another page cannot send this, because its preflight fails.
            let is_own_behind_proxy = origin.starts_with("http://") && needs_preflight(request);
            if is_own || is_own_behind_proxy {
                return None;
            }
            Some(origin)
        }
    }
}

/// May be false for some requests that do.
fn needs_preflight<B>(request: &Request<B>) -> bool {
    !matches!(*request.method(), Method::GET | Method::HEAD | Method::POST)
        || text(request.headers(), &header::CONTENT_TYPE) == Some(media::JSON)
}

fn text<'a>(map: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    Some(map.get(name)?.to_str().unwrap_or("null"))
}

fn origin_of(url: &str) -> &str {
    url.match_indices('/').nth(2).map_or(url, |(end, _)| &url[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `headers` are `name=value`, with spaces between them.
    fn admits(method: &str, headers: &str) -> bool {
        let request = Request::builder().method(method).header("host", "10.0.0.5:8080");
        let pairs = headers.split_whitespace().map(|it| it.split_once('=').unwrap());
        let request = pairs.fold(request, |request, (name, value)| request.header(name, value));
        Origins::Loopback.admit(&request.body(()).unwrap())
    }

    #[test]
    fn only_origins_on_the_same_machine_are_loopback() {
        for origin in
            "http://localhost:3000 https://app.localhost http://127.0.0.2 http://[::1]:5173".split(' ')
        {
            assert!(is_loopback(origin), "{origin}");
        }
        for origin in
            "null localhost http://localhost.example http://notlocalhost http://127.0.0.1.example http://10.0.0.5"
                .split(' ')
        {
            assert!(!is_loopback(origin), "{origin}");
        }
    }

    #[test]
    fn programs_links_and_the_nodes_own_pages_are_admitted() {
        for (method, headers) in [
            ("POST", ""),
            ("GET", "sec-fetch-site=none"),
            ("GET", "sec-fetch-site=cross-site sec-fetch-dest=document"),
            (
                "GET",
                "sec-fetch-site=cross-site referer=http://localhost:3000/a/b",
            ),
            ("POST", "origin=http://10.0.0.5:8080"),
            ("POST", "origin=https://proxy.example sec-fetch-site=same-origin"),
            (
                "POST",
                "origin=http://proxy.example content-type=application/json",
            ),
            ("DELETE", "origin=http://proxy.example"),
        ] {
            assert!(admits(method, headers), "{method} {headers}");
        }
    }

    #[test]
    fn other_pages_are_refused_also_where_they_need_no_preflight() {
        for (method, headers) in [
            ("POST", "origin=http://site.example content-type=text/plain"),
            ("POST", "origin=http://10.0.0.5:9000"),
            ("POST", "origin=null"),
            (
                "POST",
                "origin=null sec-fetch-site=cross-site sec-fetch-dest=document",
            ),
            ("GET", "origin=http://site.example"),
            ("GET", "sec-fetch-site=cross-site sec-fetch-dest=image"),
            (
                "GET",
                "sec-fetch-site=same-site referer=http://site.example/localhost",
            ),
            ("DELETE", "origin=https://site.example"),
            ("DELETE", "origin=http://site.example sec-fetch-site=cross-site"),
        ] {
            assert!(!admits(method, headers), "{method} {headers}");
        }
    }
}
