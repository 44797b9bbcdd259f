//! Protection against DNS rebinding. A web page can point its own name at 127.0.0.1, and is then of the node's own origin.
//! So a node without tokens answers loopback clients and browsers only under names that are known to be its own.

use std::net::{Ipv4Addr, Ipv6Addr};

use axum::http::header::{HOST, ORIGIN, USER_AGENT};
use axum::http::{HeaderValue, Request};
use millrace_server_service::context::RequestContext;

#[derive(Debug, Clone)]
pub struct LocalHosts {
    /// Names below them count too.
    pub domains: Vec<String>,
    /// Otherwise programs on other machines are not checked, since they know the node by any name.
    pub listens_on_loopback: bool,
}

impl LocalHosts {
    pub(super) fn admit<B>(&self, request: &Request<B>) -> bool {
        // Not all of 127.0.0.0/8, which service meshes use for requests from other machines.
        let is_from_here = || {
            let client = RequestContext::of(request.extensions()).address();
            let ip = client.map(|it| it.ip().to_canonical());
            ip.is_some_and(|ip| ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST)
        };
        !(self.listens_on_loopback || is_from_here() || may_be_rebound(request))
            || of(request).is_none_or(|it| is_local(it, &self.domains))
    }
}

/// Whether a browser has sent it to a plain HTTP URL. It can arrive from any address, such as that of a container's gateway.
fn may_be_rebound<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let is_browser = |agent: &HeaderValue| agent.as_bytes().starts_with(b"Mozilla/");
    (headers.contains_key(ORIGIN) || headers.get(USER_AGENT).is_some_and(is_browser))
        // Browsers send this only to HTTPS and loopback URLs, which cannot be rebound.
        && !headers.contains_key("sec-fetch-site")
}

/// The host and port that the request was sent to. Empty if they are not ASCII.
pub(super) fn of<B>(request: &Request<B>) -> Option<&str> {
    match request.uri().authority() {
        Some(authority) => Some(authority.as_str()),
        None => Some(request.headers().get(HOST)?.to_str().unwrap_or_default()),
    }
}

pub(crate) fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    }
}

/// Whether the host is the domain, or a name below it.
pub(super) fn is_within(host: &str, domain: &str) -> bool {
    let start = host.len().checked_sub(domain.len());
    let parts = start.and_then(|start| host.split_at_checked(start));
    parts.is_some_and(|(rest, end)| {
        end.eq_ignore_ascii_case(domain) && (rest.is_empty() || rest.ends_with('.'))
    })
}

/// Whether it is an IP address, a name without a dot, which no web site has, or within one of the domains.
fn is_local(authority: &str, domains: &[String]) -> bool {
    let host = without_port(authority).trim_end_matches('.');
    host.parse::<Ipv4Addr>().is_ok()
        || host.starts_with('[')
        || (!host.is_empty() && !host.contains('.'))
        || domains.iter().any(|domain| is_within(host, domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_other_machines_only_browsers_without_tls_need_a_known_host() {
        let hosts = LocalHosts {
            domains: Vec::new(),
            listens_on_loopback: false,
        };
        let (browser, origin) = (("user-agent", "Mozilla/5.0"), ("origin", "http://site.example"));
        for (host, headers, is_admitted) in [
            ("site.example", &[("user-agent", "curl/8")][..], true),
            ("site.example", &[browser], false),
            ("site.example", &[origin], false),
            ("site.example", &[browser, ("sec-fetch-site", "none")], true),
            ("10.0.0.1", &[browser], true),
        ] {
            let mut request = Request::get("/").header(HOST, host);
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            assert_eq!(
                hosts.admit(&request.body(()).unwrap()),
                is_admitted,
                "{host} {headers:?}"
            );
        }
    }

    #[test]
    fn only_addresses_and_known_domains_are_local() {
        let is_local = |host: &str| is_local(host, &["localhost".into()]);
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
