//! The HTTP client of the operator commands, for a node's URL, its local socket or its cluster port.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use millrace_api::json::{self, ErrorBody};
use millrace_api::printable;
use millrace_http_client::{CONNECT_TIMEOUT, Settings};
use millrace_server_base::socket;
use reqwest::header::HeaderMap;
use reqwest::{Client, Method, StatusCode, header};
use url::Url;

use super::client::{self, Failure};
use super::pb;

/// The HTTP API of one node.
pub struct Api {
    transport: Transport,
    /// The URL, the socket path or the cluster address.
    target: String,
    /// Time for one request, from connecting to the end of the response.
    timeout: Duration,
}

enum Transport {
    Http {
        client: Client,
        /// The URL before `/v1/`.
        base: String,
        /// What to tell the operator when a request gets no response.
        unreachable: String,
        /// Keeps the address of a socket with a long path valid.
        _socket_dir: Option<socket::Shortcut>,
    },
    Cluster(Box<client::Client>),
}

/// The node answered, but could not reach what the request needs.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unavailable(String);

impl Api {
    pub fn at_url(settings: &Settings<'_>, timeout: Duration) -> anyhow::Result<Self> {
        let (url, client) = (Url::parse(settings.url)?, settings.client(|builder| builder)?);
        let target = printable::without_userinfo(url.as_str());
        let base = url[..url::Position::AfterPath].trim_end_matches('/');
        Ok(Self {
            transport: Transport::Http {
                client,
                base: base.trim_end_matches("/v1").to_owned(),
                unreachable: format!("request to {target} failed"),
                _socket_dir: None,
            },
            target,
            timeout,
        })
    }

    /// Requests through the socket in a node's data directory need no token.
    pub fn at_socket(path: &Path, timeout: Duration) -> anyhow::Result<Self> {
        let unreachable = format!(
            "failed to connect to {}: no node is running on this data directory, or permission was denied. \
             Pass the node's --config or --data-dir and run this command as the node's user, or connect to \
             a cluster with --node or to the API with --url",
            path.display()
        );
        let (address, dir) = socket::address(path).context(unreachable.clone())?;
        let settings = Settings::server("http://localhost");
        Ok(Self {
            transport: Transport::Http {
                client: settings.client(|builder| builder.unix_socket(address.clone()).no_proxy())?,
                base: settings.url.into(),
                unreachable,
                _socket_dir: dir,
            },
            target: path.display().to_string(),
            timeout,
        })
    }

    /// Requests through a cluster port need no token, but a certificate.
    pub async fn in_cluster(client: client::Client, timeout: Duration) -> anyhow::Result<Self> {
        Ok(Self {
            target: client.first().await?,
            transport: Transport::Cluster(Box::new(client)),
            timeout,
        })
    }

    /// Sends a request for `path`, which follows `/v1/` and is percent-encoded. Returns the body of a success.
    pub async fn request(&self, method: Method, path: &str, body: Vec<u8>) -> anyhow::Result<Bytes> {
        Ok(self.request_with_headers(method, path, body).await?.1)
    }

    /// The same with the response's headers, which a cluster port does not pass on.
    pub async fn request_with_headers(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> anyhow::Result<(Option<HeaderMap>, Bytes)> {
        let outcome = if method == Method::GET {
            ""
        } else {
            "; the request may have been applied"
        };
        let exchange = self.exchange(method, format!("/v1/{path}"), body, outcome);
        let Ok(exchanged) = tokio::time::timeout(self.timeout, exchange).await else {
            bail!(
                "{} did not respond within {:?}{outcome}",
                self.target,
                self.timeout
            );
        };
        let (status, headers, body) = exchanged?;
        match (status.is_success(), json::parse::<ErrorBody>(&body)) {
            (true, _) => Ok((headers, body)),
            (false, Ok(error)) if status == StatusCode::UNAUTHORIZED => bail!(
                "{}: {} (pass a valid access token with --token or S2_ACCESS_TOKEN)",
                error.code,
                printable::line(&error.message)
            ),
            (false, Ok(error)) if matches!(&*error.code, "unavailable" | "hot_server") => {
                Err(Unavailable(format!("{}: {}", error.code, printable::line(&error.message))).into())
            }
            (false, Ok(error)) => bail!("{}: {}", error.code, printable::line(&error.message)),
            (false, Err(_)) if status.is_server_error() => {
                bail!("{} returned HTTP {status}{outcome}", self.target)
            }
            (false, Err(_)) => bail!("{} returned HTTP {status}", self.target),
        }
    }

    /// `outcome` ends the error for a request that may have arrived.
    async fn exchange(
        &self,
        method: Method,
        path: String,
        body: Vec<u8>,
        outcome: &str,
    ) -> anyhow::Result<(StatusCode, Option<HeaderMap>, Bytes)> {
        let target = &self.target;
        match &self.transport {
            Transport::Http {
                client,
                base,
                unreachable,
                ..
            } => {
                let request = client.request(method, format!("{base}{path}"));
                let request = request.header(header::CONTENT_TYPE, "application/json");
                let broken = || format!("request to {target} failed{outcome}");
                let response = request.body(body).send().await.map_err(|error| {
                    let why = if error.is_connect() && error.is_timeout() {
                        format!("timed out connecting to {target} after {CONNECT_TIMEOUT:?}")
                    } else if error.is_connect() && base.starts_with("https:") {
                        format!("{unreachable} (if the node has no TLS, use http://; for a private CA, pass --tls-ca)")
                    } else if error.is_connect() {
                        unreachable.clone()
                    } else {
                        broken()
                    };
                    anyhow::Error::new(error).context(why)
                })?;
                Ok((
                    response.status(),
                    Some(response.headers().clone()),
                    response.bytes().await.with_context(broken)?,
                ))
            }
            Transport::Cluster(client) => {
                let request = pb::CallApiRequest {
                    method: method.to_string(),
                    path,
                    body: body.into(),
                };
                match client.call(target, request).await {
                    Ok(pb::CallApiResponse { status, body }) => {
                        Ok((StatusCode::from_u16(status.try_into()?)?, None, body))
                    }
                    Err(error) if matches!(error.kind, Failure::Refused | Failure::Unsupported) => {
                        bail!("{target}: {error}")
                    }
                    Err(error) => bail!("{target}: {error}{outcome}"),
                }
            }
        }
    }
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
        let api = Api::at_socket(&path, Duration::from_millis(50)).unwrap();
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
