//! The HTTP client of the `millrace` program's commands. Applications use `millrace-client` instead.
//!
//! - `copy` and the data commands send a [`Request`] to an [`Endpoint`]. [`Resend`] decides whether a failed one may be
//!   sent again; each command decides when, and for how long.
//! - `bench` reads its sessions with [`Messages`], but on connections of its own, and never resends.
//! - The operator commands use [`Settings::client`] directly, and make one attempt.

mod connect;
mod error;
mod list;
mod messages;
mod queue;
mod records;
mod resend;
mod session;
mod stream;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use millrace_api::json::{self, BasinConfig};
use millrace_api::name::BasinName;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Body, Client, Method, RequestBuilder, Response, Version};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::connect::{CONNECT_TIMEOUT, Settings, authorization, http_url};
pub use self::error::{Error, Refusal, Result, Side};
pub use self::messages::{Messages, Transport};
pub use self::records::trim_point;
pub use self::resend::Resend;
pub use self::session::{Frames, Reader};
pub use self::stream::StreamApi;

/// Longest silence of an endpoint that owes an answer. Ending an import may take 30 seconds.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Largest response outside sessions. A page of the longest names, fully escaped, is less than half of it.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// Stands for the basin's name in a basin URL.
pub const BASIN_PLACEHOLDER: &str = "{basin}";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// One server.
pub struct Endpoint {
    pub side: Side,
    /// Without `/v1` and without a final slash, like `basin_url`.
    pub url: String,
    basin_url: String,
    pub version: Version,
    /// Whether [`negotiated`](Self::negotiated) met nginx.
    pub is_nginx: bool,
    /// One connection per host each, used in turn.
    clients: Vec<Client>,
    turn: AtomicUsize,
}

impl Endpoint {
    fn client(&self) -> &Client {
        &self.clients[self.turn.fetch_add(1, Ordering::Relaxed) % self.clients.len()]
    }

    fn request(&self, method: Method, url: String) -> Request<'_> {
        Request {
            endpoint: self,
            builder: self.client().request(method, url),
        }
    }

    /// A request to the account's routes. `path` follows `/v1/`.
    pub fn account(&self, method: Method, path: &str) -> Request<'_> {
        self.request(method, format!("{}/v1/{path}", self.url))
    }

    /// A request to the routes inside a basin.
    pub fn in_basin(&self, basin: &BasinName, method: Method, path: &str) -> Request<'_> {
        let base = self.basin_url.replace(BASIN_PLACEHOLDER, basin);
        let request = self.request(method, format!("{base}/v1/{path}"));
        if self.basin_url.contains(BASIN_PLACEHOLDER) {
            request
        } else {
            request.header("s2-basin", basin)
        }
    }

    pub async fn basin_config(&self, basin: &BasinName) -> Result<BasinConfig> {
        self.account(Method::GET, &format!("basins/{basin}")).call().await
    }

    async fn send(&self, request: RequestBuilder) -> Result<Response> {
        let response = self.in_time(request.send()).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status().as_u16();
        Err(Error::refused(self.side, status, self.body(response).await?))
    }

    async fn body(&self, mut response: Response) -> Result<Bytes> {
        let mut body = Vec::new();
        while let Some(chunk) = self.in_time(response.chunk()).await? {
            if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
                return Err(self.invalid("it is larger than 8 MiB"));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body.into())
    }

    async fn in_time<T>(&self, exchange: impl Future<Output = reqwest::Result<T>>) -> Result<T> {
        let Self { side, url, .. } = self;
        let error = match tokio::time::timeout(TIMEOUT, exchange).await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error)) => error,
            Err(_) => {
                return Err(Error::Temporary(format!(
                    "the {side} at {url} did not respond within {TIMEOUT:?}"
                )));
            }
        };
        let what = if error.is_connect() {
            "failed to connect to"
        } else {
            "lost the connection to"
        };
        let error = anyhow::Error::new(error.without_url());
        let message = format!("{what} the {side} at {url}: {}", error.root_cause());
        if error.chain().any(is_certificate_error) {
            return Err(Error::Certificate(message));
        }
        if *side == Side::Server && *url != self.basin_url {
            return Err(Error::Temporary(message + " (a separate basin URL needs HTTP/2)"));
        }
        Err(Error::Temporary(message))
    }

    fn invalid(&self, why: impl std::fmt::Display) -> Error {
        Error::Permanent(format!(
            "the {} at {} sent a response that is not valid in the S2 API: {why}",
            self.side, self.url
        ))
    }
}

fn is_certificate_error(error: &(dyn std::error::Error + 'static)) -> bool {
    use rustls::Error::{InvalidCertificate, NoCertificatesPresented};
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref().and_then(std::io::Error::get_ref) {
        Some(wrapped) => is_certificate_error(wrapped),
        None => matches!(
            error.downcast_ref::<rustls::Error>(),
            Some(InvalidCertificate(_) | NoCertificatesPresented)
        ),
    }
}

pub type Shared = Arc<Endpoint>;

#[must_use]
pub struct Request<'a> {
    endpoint: &'a Endpoint,
    builder: RequestBuilder,
}

impl Request<'_> {
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.builder = self.builder.header(name, value);
        self
    }

    fn body(mut self, body: impl Into<Body>) -> Self {
        self.builder = self.builder.body(body);
        self
    }

    pub fn json(self, body: &impl Serialize) -> Self {
        self.header("content-type", "application/json")
            .body(json::to_vec(body))
    }

    /// Returns once the headers of a successful response have arrived.
    pub async fn send(self) -> Result<Response> {
        self.endpoint.send(self.builder).await
    }

    /// Returns the body of a successful response.
    pub async fn fetch(self) -> Result<Bytes> {
        self.endpoint.body(self.send().await?).await
    }

    /// Parses the JSON of a successful response.
    pub async fn call<T: DeserializeOwned>(self) -> Result<T> {
        let endpoint = self.endpoint;
        json::parse(&self.fetch().await?).map_err(|error| endpoint.invalid(error))
    }

    /// Like [`call`](Self::call), with the value of a header of the response.
    pub async fn call_with_header<T: DeserializeOwned>(self, name: &str) -> Result<(T, Option<String>)> {
        let endpoint = self.endpoint;
        let response = self.send().await?;
        let header = response
            .headers()
            .get(name)
            .and_then(|it| it.to_str().ok())
            .map(str::to_owned);
        let parsed = json::parse(&endpoint.body(response).await?);
        Ok((parsed.map_err(|error| endpoint.invalid(error))?, header))
    }
}

/// `None` if the basin or stream does not exist.
pub fn if_found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

pub fn escaped(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::is_certificate_error;

    #[test]
    fn a_certificate_error_is_found_inside_io_errors() {
        let wrapped = |error: rustls::Error| io::Error::other(io::Error::other(error));
        let untrusted = wrapped(rustls::CertificateError::UnknownIssuer.into());
        assert!(is_certificate_error(&untrusted));
        assert!(!is_certificate_error(&wrapped(rustls::Error::DecryptError)));
        assert!(!is_certificate_error(&io::Error::other("certificate")));
    }
}
