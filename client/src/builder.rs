//! The settings of a client.

use std::fmt::Display;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, TryFutureExt};
use millrace_api::s2s::Compression;
use millrace_api::text;
use tonic::transport::{Certificate, ClientTlsConfig, Identity, Uri};

use crate::call::Shared;
use crate::client::Client;
use crate::credentials::Credentials;
use crate::edge;
use crate::endpoints::{Endpoints, parse_endpoint};
use crate::error::Error;
use crate::retry::RetryPolicy;
use crate::transport::{Connector, Io, TransportConfig, Windows};

/// TLS settings for `https://` endpoints.
#[derive(Debug, Clone)]
pub struct Tls {
    config: ClientTlsConfig,
    /// The authorities are given, and there is none.
    trusts_nobody: bool,
}

impl Tls {
    /// Trusts the certificate authorities of the operating system.
    pub fn system() -> Self {
        Self {
            config: ClientTlsConfig::new().with_native_roots(),
            trusts_nobody: false,
        }
    }

    /// Trusts only the given PEM-encoded certificate authorities.
    pub fn ca_pem(pem: impl AsRef<[u8]>) -> Self {
        let pem = text::decode_pem(pem.as_ref());
        Self {
            trusts_nobody: !pem.contains("-----BEGIN CERTIFICATE-----"),
            config: ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)),
        }
    }

    /// Sets a PEM-encoded client certificate and private key, for mutual TLS.
    pub fn with_identity_pem(self, certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        let [certificate, key] = [certificate.as_ref(), key.as_ref()].map(text::decode_pem);
        self.with(|config| config.identity(Identity::from_pem(certificate, key)))
    }

    /// Verifies the server's certificate against this name instead of the endpoint's host.
    pub fn with_server_name(self, name: impl Into<String>) -> Self {
        self.with(|config| config.domain_name(name))
    }

    fn with(self, change: impl FnOnce(ClientTlsConfig) -> ClientTlsConfig) -> Self {
        Self {
            config: change(self.config),
            ..self
        }
    }
}

/// Configures a [`Client`]. Created by [`Client::builder`] or [`ClientBuilder::from_env`].
#[must_use]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    tls: Option<Tls>,
    /// An invalid token is reported by `build`.
    credentials: Result<Credentials, Error>,
    compression: Compression,
    connect_timeout: Duration,
    request_timeout: Duration,
    retry: RetryPolicy,
    windows: Windows,
    connector: Option<Connector>,
    seed: Option<u64>,
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            tls: None,
            credentials: Credentials::fixed(None),
            compression: Compression::None,
            connect_timeout: Duration::from_secs(3),
            request_timeout: Duration::from_secs(10),
            retry: RetryPolicy::default(),
            windows: Windows::default(),
            connector: None,
            seed: None,
        }
    }
}

impl ClientBuilder {
    /// Adds nodes of one cluster, as `http://host:port` or `https://host:port`. At least one is required. With several,
    /// the client fails over between them.
    pub fn endpoints<T: Into<String>>(mut self, endpoints: impl IntoIterator<Item = T>) -> Self {
        self.endpoints.extend(endpoints.into_iter().map(Into::into));
        self
    }

    /// Sets the TLS configuration. Default: [`Tls::system`].
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Sets the access token to send with each request. Surrounding whitespace and a byte order mark are ignored.
    pub fn access_token(mut self, token: impl Into<String>) -> Self {
        self.credentials = Credentials::fixed(Some(&token.into()));
        self
    }

    /// Gets the access token from `provide`, before the first request and whenever a node rejects the current token.
    ///
    /// To rotate a token, make the new one available, then revoke the old one or let it expire. Requests are retried
    /// with the new token, and sessions and producers resume without losing or repeating a record.
    ///
    /// A provider that fails, exceeds the request timeout or returns an invalid token is retried according to the
    /// [`RetryPolicy`]. It must not use this client.
    ///
    /// ```
    /// let builder = millrace_client::Client::builder()
    ///     .token_provider(|| tokio::fs::read_to_string("/run/secrets/millrace-token"));
    /// ```
    pub fn token_provider<F, E>(mut self, provide: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Display,
    {
        // The alternate format includes the causes of errors such as anyhow's.
        let provider = move || provide().map_err(|error| format!("{error:#}")).boxed();
        self.credentials = Ok(Credentials::Provided(Box::new(provider), Default::default()));
        self
    }

    /// Compresses appended and read records on the network. Default: none.
    ///
    /// A server that is too old to support compression refuses these requests with `not_implemented`.
    pub fn compression(mut self, compression: Compression) -> Self {
        self.compression = compression;
        self
    }

    /// Sets the timeout for establishing a connection. Default: 3 seconds.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the timeout for each attempt of a request, including connecting, and for each acknowledgement in an append
    /// session. A read's [`wait`](crate::ReadOptions::wait) is added to it. Default: 10 seconds.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        // `Duration::MAX` would overflow in a deadline.
        self.request_timeout = timeout.min(Duration::from_secs(u32::MAX.into()));
        self
    }

    /// Sets the retry policy.
    pub fn retry(mut self, policy: RetryPolicy) -> Self {
        self.retry = policy;
        self
    }

    /// Sets the HTTP/2 flow-control windows.
    pub fn windows(mut self, windows: Windows) -> Self {
        self.windows = windows;
        self
    }

    /// Opens connections with `connect` instead of TCP, for example to tunnel through a proxy or to simulate a network.
    /// The client still adds TLS for `https://` endpoints.
    pub fn connector<F, T>(mut self, connect: impl Fn(Uri) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<T>> + Send + 'static,
        T: Io,
    {
        self.connector = Some(Arc::new(move |uri| {
            let connecting = connect(uri);
            async move { connecting.await.map(|io| Box::pin(io) as Pin<Box<dyn Io>>) }.boxed()
        }));
        self
    }

    /// Seeds the retry jitter, the idempotency tokens and the choice of the first endpoint, for reproducible tests.
    /// Clients that share a cluster need different seeds, or they generate the same tokens. Default: random.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Validates the settings and creates the client, which connects on its first request.
    ///
    /// # Errors
    /// [`Error::Invalid`] if there is no endpoint, or if an endpoint, a certificate or the access token is malformed.
    pub fn build(self) -> Result<Client, Error> {
        let seed = self.seed.unwrap_or_else(edge::seed);
        let uris = self.endpoints.iter().map(|text| parse_endpoint(text));
        let uris = uris.collect::<Result<Vec<_>, _>>()?;
        let secure = uris.iter().any(|uri| uri.scheme_str() == Some("https"));
        let tls = match self.tls {
            Some(tls) if secure && tls.trusts_nobody => {
                return Err(Error::invalid(
                    "the input to `Tls::ca_pem` contains no certificate authority in PEM format",
                ));
            }
            Some(tls) => Some(tls.config),
            None => secure.then(|| Tls::system().config),
        };
        let config = TransportConfig {
            tls,
            connect_timeout: self.connect_timeout,
            windows: self.windows,
            connector: self.connector,
        };
        let endpoints = Endpoints::new(uris, config, seed as usize)?;
        let shared = Shared::new(
            endpoints,
            self.retry,
            self.request_timeout,
            self.credentials?,
            self.compression,
            seed,
        );
        Ok(Client::new(Arc::new(shared)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::bearer;

    #[test]
    fn nonsense_is_refused_before_anything_is_sent() {
        for endpoints in [
            vec![],
            vec![""],
            vec!["localhost"],
            vec!["http://a/b"],
            vec!["ftp://a"],
        ] {
            let built = Client::builder().endpoints(endpoints.clone()).build();
            assert!(matches!(built, Err(Error::Invalid(_))), "{endpoints:?}");
        }
        let token = Client::builder()
            .endpoints(["http://a"])
            .access_token("a\nb")
            .build();
        assert!(matches!(token, Err(Error::Invalid(_))));
        for ca in [
            "-----BEGIN CERTIFICATE-----\n%\n-----END CERTIFICATE-----",
            "",
            "0\u{82}",
        ] {
            let built = Client::builder()
                .endpoints(["https://a"])
                .tls(Tls::ca_pem(ca))
                .build();
            assert!(matches!(built, Err(Error::Invalid(_))), "{ca}");
        }
    }

    #[test]
    fn a_token_has_nothing_of_its_file_around_it() {
        assert_eq!(bearer("\u{feff}secret\r\n").unwrap(), "Bearer secret");
    }
}
