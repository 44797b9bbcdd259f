//! The HTTP client of the operator commands, for a node's URL or its local socket.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, bail};
use bytes::Bytes;
use millrace_api::json::{self, ErrorBody};
use reqwest_of_object_store::{Client, ClientBuilder, Method, header};
use url::Url;

use crate::socket;

/// The HTTP API of one node.
pub struct Api {
    client: Client,
    url: Url,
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
        let client = builder()
            .default_headers(headers)
            .tls_danger_accept_invalid_certs(insecure);
        Ok(Self {
            client: client.build()?,
            url: url.clone(),
            unreachable: format!("request to {url} failed"),
            _socket_dir: None,
        })
    }

    /// Requests through the socket in a node's data directory need no token.
    pub fn at_socket(path: &Path) -> anyhow::Result<Self> {
        let unreachable = format!(
            "failed to connect to {}: no node with --auth tokens is running on this data directory, or \
             permission was denied. Pass the node's directory with --data-dir and run this command as the \
             node's user",
            path.display()
        );
        let (address, dir) = socket::address(path).context(unreachable.clone())?;
        // Without root certificates, so that it works on a machine that has none.
        let client = builder().unix_socket(address).no_proxy().tls_certs_only([]);
        Ok(Self {
            client: client.build()?,
            url: "http://localhost".parse()?,
            unreachable,
            _socket_dir: dir,
        })
    }

    /// Sends a request for `path`, which follows `/v1/` and is percent-encoded. Returns the body of a success.
    pub async fn request(&self, method: Method, path: &str, body: Vec<u8>) -> anyhow::Result<Bytes> {
        let base = self.url[..url::Position::AfterPath].trim_end_matches('/');
        let url = format!("{}/v1/{path}", base.trim_end_matches("/v1"));
        let request = self.client.request(method, url);
        let request = request
            .header(header::CONTENT_TYPE, "application/json")
            .body(body);
        let response = request.send().await.context(self.unreachable.clone())?;
        let (status, body) = (response.status(), response.bytes().await?);
        match (status.is_success(), json::parse::<ErrorBody>(&body)) {
            (true, _) => Ok(body),
            (false, Ok(error)) => bail!("{}: {}", error.code, error.message),
            (false, Err(_)) => bail!("{} returned HTTP {status}", self.url),
        }
    }
}

fn builder() -> ClientBuilder {
    // It fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    Client::builder()
}
