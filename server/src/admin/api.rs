//! The HTTP client of the operator commands, for a node's URL or its local socket.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use millrace_api::json::{self, ErrorBody};
use millrace_api::printable;
use reqwest::{Client, ClientBuilder, Method, StatusCode, header};
use url::Url;

use crate::socket;

/// Time to connect, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for one request, from connecting to the end of the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The HTTP API of one node.
pub struct Api {
    client: Client,
    url: Url,
    /// The URL or the socket path, for error messages.
    target: String,
    timeout: Duration,
    /// What to tell the operator when a request gets no response.
    unreachable: String,
    /// Keeps the address of a socket with a long path valid.
    _socket_dir: Option<File>,
}

impl Api {
    pub fn at_url(url: &Url, token: Option<&str>, insecure: bool) -> anyhow::Result<Self> {
        let mut headers = header::HeaderMap::new();
        if let Some(token) = token {
            let mut value = header::HeaderValue::from_str(&format!("Bearer {token}")).context(
                "invalid access token: it contains characters that are not allowed in an HTTP header",
            )?;
            value.set_sensitive(true);
            headers.insert(header::AUTHORIZATION, value);
        }
        let client = || {
            builder()
                .default_headers(headers.clone())
                .tls_danger_accept_invalid_certs(insecure)
        };
        let client = match client().build() {
            // Plain HTTP works on a machine without CA certificates.
            Err(_) if url.scheme() == "http" => client().tls_certs_only([]).build()?,
            built => built.context(
                "failed to set up TLS; install the ca-certificates package, or set SSL_CERT_FILE to a PEM file",
            )?,
        };
        let target = printable::without_userinfo(url.as_str());
        Ok(Self {
            client,
            url: url.clone(),
            unreachable: format!("request to {target} failed"),
            target,
            timeout: REQUEST_TIMEOUT,
            _socket_dir: None,
        })
    }

    /// Requests through the socket in a node's data directory need no token.
    pub fn at_socket(path: &Path) -> anyhow::Result<Self> {
        let unreachable = format!(
            "failed to connect to {}: no node with --auth tokens is running on this data directory, or \
             permission was denied. Pass the node's directory with --data-dir and run this command as the \
             node's user, or connect to its API with --url",
            path.display()
        );
        let (address, dir) = socket::address(path).context(unreachable.clone())?;
        // Without root certificates, so that it works on a machine that has none.
        let client = builder().unix_socket(address).no_proxy().tls_certs_only([]);
        Ok(Self {
            client: client.build()?,
            url: "http://localhost".parse()?,
            target: path.display().to_string(),
            timeout: REQUEST_TIMEOUT,
            unreachable,
            _socket_dir: dir,
        })
    }

    /// Sends a request for `path`, which follows `/v1/` and is percent-encoded. Returns the body of a success.
    pub async fn request(&self, method: Method, path: &str, body: Vec<u8>) -> anyhow::Result<Bytes> {
        let base = self.url[..url::Position::AfterPath].trim_end_matches('/');
        let url = format!("{}/v1/{path}", base.trim_end_matches("/v1"));
        let outcome = if method == Method::GET {
            ""
        } else {
            "; the request may have been applied"
        };
        let request = self.client.request(method, url);
        let request = request
            .header(header::CONTENT_TYPE, "application/json")
            .body(body);
        let exchange = async {
            let response = request.send().await.map_err(|error| {
                let why = if error.is_connect() && error.is_timeout() {
                    format!(
                        "timed out connecting to {} after {CONNECT_TIMEOUT:?}",
                        self.target
                    )
                } else {
                    self.unreachable.clone()
                };
                anyhow::Error::new(error).context(why)
            })?;
            anyhow::Ok((response.status(), response.bytes().await?))
        };
        let Ok(exchanged) = tokio::time::timeout(self.timeout, exchange).await else {
            bail!(
                "{} did not respond within {:?}{outcome}",
                self.target,
                self.timeout
            );
        };
        let (status, body) = exchanged?;
        match (status.is_success(), json::parse::<ErrorBody>(&body)) {
            (true, _) => Ok(body),
            (false, Ok(error)) if status == StatusCode::UNAUTHORIZED => bail!(
                "{}: {} (pass a valid access token with --token or S2_ACCESS_TOKEN)",
                error.code,
                printable::line(&error.message)
            ),
            (false, Ok(error)) => bail!("{}: {}", error.code, printable::line(&error.message)),
            (false, Err(_)) => bail!("{} returned HTTP {status}", self.target),
        }
    }
}

fn builder() -> ClientBuilder {
    // It fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    Client::builder().connect_timeout(CONNECT_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn a_request_to_a_node_that_does_not_respond_times_out() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s");
        let _silent = UnixListener::bind(&path).unwrap();
        let mut api = Api::at_socket(&path).unwrap();
        api.timeout = Duration::from_millis(50);
        for (method, outcome) in [
            (Method::GET, ""),
            (Method::POST, "; the request may have been applied"),
        ] {
            let error = api
                .request(method, "access-tokens", Vec::new())
                .await
                .unwrap_err();
            let expected = format!("{} did not respond within 50ms{outcome}", path.display());
            assert_eq!(error.to_string(), expected);
        }
    }
}
