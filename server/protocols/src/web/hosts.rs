//! Protection against DNS rebinding. A web page can point its own name at 127.0.0.1, and CORS then lets it in. So a
//! loopback node that relies on CORS instead of tokens answers only under names that are known to be its own.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::HOST;
use axum::http::uri::Authority;
use millrace_api::error::ErrorCode;
use millrace_server_base::error::ServiceError;
use millrace_server_service::auth::Auth;
use millrace_server_service::clusters::PEER_PATH;

use super::failure::Failure;
use crate::forward::Envelope;

pub(crate) async fn refuse_foreign(
    State((domains, auth)): State<(Arc<[String]>, Auth)>,
    request: Request,
) -> Result<Request, Failure> {
    // Another cluster proves who it is, and has checked its client's host name.
    let is_from_cluster =
        || request.extensions().get::<Envelope>().is_some() || request.uri().path() == PEER_PATH;
    if is_for_local_host(&request, &domains) || is_from_cluster() || auth.requires_tokens() {
        return Ok(request);
    }
    let why = "this node has no authentication and does not answer under this host name; use localhost or an IP \
               address (a proxy can send that as Host), list https://NAME in cors-origins, or set auth = tokens";
    Err(ServiceError::new(ErrorCode::PermissionDenied, why).into())
}

pub(crate) fn is_for_local_host(request: &Request, domains: &[String]) -> bool {
    let header = request.headers().get(HOST).map(|host| host.as_bytes());
    let named = request.uri().authority().map(|it| it.as_str().as_bytes());
    named.or(header).is_none_or(|host| is_local(host, domains))
}

/// Whether it is an IP address, a name without a dot, which no web site has, one of the domains, or a name below one.
fn is_local(authority: &[u8], domains: &[String]) -> bool {
    let Ok(authority) = Authority::try_from(authority) else {
        return false;
    };
    let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
    let is_within = |domain: &String| {
        let rest = host.strip_suffix(domain.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    // An IPv6 address has no dot either.
    !host.contains('.')
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || domains.iter().any(is_within)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_known_domains_are_local() {
        let is_local = |host: &str| is_local(host.as_bytes(), &["localhost".into()]);
        for host in [
            "localhost:8080",
            "LOCALHOST.",
            "upstream",
            "my-basin.localhost",
            "127.0.0.1:1",
            "[::1]:1",
        ] {
            assert!(is_local(host), "{host}");
        }
        for host in [
            "site.example",
            "site.notlocalhost",
            "localhost.site.example",
            "127.0.0.1.site.example",
            "",
        ] {
            assert!(!is_local(host), "{host}");
        }
    }
}
