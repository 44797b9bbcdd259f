//! From the command line to an endpoint: URLs, tokens and certificates.

use std::path::Path;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use millrace_api::{printable, text};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue, InvalidHeaderValue};
use reqwest::{Certificate, Client, ClientBuilder, Version, redirect};
use url::Url;

use super::{BASIN_PLACEHOLDER, Endpoint};
use crate::error::{self, Side};

const S2_ACCOUNT_URL: &str = "https://a.s2.dev";
const S2_BASIN_URL: &str = "https://{basin}.b.s2.dev";

/// Time to connect, including the TLS handshake.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection that does not answer a ping within this time is replaced.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// Bytes that the responses of all jobs may receive before they are read. This is what limits memory, and the rate at a
/// distance.
const WINDOWS: usize = 16 << 20;
const STREAM_WINDOW_MIN: usize = 2 << 20;
/// Larger than the windows of all sessions on a connection, so that a waiting session blocks no other.
const CONNECTION_WINDOW: u32 = 1 << 30;
const FRAME_BYTES_MAX: u32 = 256 << 10;
/// Keeps a connection well below the 100 concurrent requests that every endpoint allows.
const JOBS_PER_CONNECTION: usize = 4;

/// What the command line says about one endpoint.
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    pub side: Side,
    pub url: &'a str,
    pub basin_url: Option<&'a str>,
    pub token: Option<&'a str>,
    pub token_file: Option<&'a Path>,
    pub ca: Option<&'a Path>,
    /// Ignored if `ca` is set.
    pub insecure: bool,
}

impl<'a> Settings<'a> {
    /// A command's only server, without a token, and verified with the system's certificates.
    pub fn server(url: &'a str) -> Self {
        Self {
            side: Side::Server,
            url,
            basin_url: None,
            token: None,
            token_file: None,
            ca: None,
            insecure: false,
        }
    }

    /// A client that presents the token and trusts the certificates of these settings, with the further `options`.
    pub fn client(&self, options: impl Fn(ClientBuilder) -> ClientBuilder) -> Result<Client> {
        // It fails only if a provider is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let (side, ca_flag, headers) = (self.side, self.side.ca_flag(), headers(self)?);
        let builder = || {
            options(Client::builder())
                .connect_timeout(CONNECT_TIMEOUT)
                .retry(crate::resend::transport_policy())
                .default_headers(headers.clone())
                .tls_danger_accept_invalid_certs(self.insecure && self.ca.is_none())
        };
        if let Some(path) = self.ca {
            let trusting = || anyhow::Ok(builder().tls_certs_only(certificates(path)?).build()?);
            return trusting().with_context(|| format!("failed to read {ca_flag} {}", path.display()));
        }
        let is_plain = |url: &str| url.starts_with("http:");
        match builder().build() {
            // Plain HTTP works on a machine without CA certificates.
            Err(_) if is_plain(self.url) && self.basin_url.is_none_or(is_plain) => builder().tls_certs_only([]).build(),
            built => built,
        }
        .with_context(|| {
            format!("failed to set up TLS for the {side}; install ca-certificates, or set SSL_CERT_FILE to a PEM file")
        })
    }
}

impl Endpoint {
    /// Reads the files and checks the settings. Sends nothing.
    pub fn new(settings: &Settings<'_>, jobs: usize) -> Result<Self> {
        Self::speaking(Version::HTTP_2, settings, jobs)
    }

    /// Changes to HTTP/1.1 if the server answers only that, as many proxies do. A request of its own finds out,
    /// because one that failed could not always be repeated.
    pub async fn negotiated(self, settings: &Settings<'_>) -> error::Result<Self> {
        // One host says nothing about the others.
        if self.url != self.basin_url {
            return Ok(self);
        }
        let probe = |endpoint: &Self| endpoint.client().head(format!("{}/livez", self.url)).send();
        let mut is_nginx = false;
        let answered = self.in_time(async {
            match probe(&self).await {
                Ok(response) => {
                    is_nginx = response
                        .headers()
                        .get("server")
                        .is_some_and(|it| it.as_bytes().starts_with(b"nginx"));
                    Ok(None)
                }
                Err(error) if error.is_timeout() => Err(error),
                Err(error) => match Self::speaking(Version::HTTP_11, settings, 1) {
                    Ok(older) => probe(&older).await.map(|_| Some(older)),
                    Err(_) => Err(error),
                },
            }
        });
        let older = answered.await?;
        Ok(older.unwrap_or(Self { is_nginx, ..self }))
    }

    fn speaking(version: Version, settings: &Settings<'_>, jobs: usize) -> Result<Self> {
        let (side, flag) = (settings.side, settings.side.flag());
        let url = base_url(settings.url).with_context(|| format!("invalid URL of the {side}"))?;
        ensure!(
            !url.contains(BASIN_PLACEHOLDER),
            "the URL of the {side} must be its account endpoint; pass {url} as {flag}-basin-url"
        );
        let basin_url = match settings.basin_url {
            Some(given) => base_url(given).with_context(|| format!("invalid {flag}-basin-url"))?,
            None if url == S2_ACCOUNT_URL => S2_BASIN_URL.to_owned(),
            None => url.clone(),
        };
        let settings = Settings {
            url: &url,
            basin_url: Some(&basin_url),
            ..*settings
        };
        let clients = (0..jobs.div_ceil(JOBS_PER_CONNECTION))
            .map(|_| settings.client(|builder| for_sessions(builder, version, jobs)))
            .collect::<Result<_>>()?;
        Ok(Self {
            side,
            url,
            basin_url,
            version,
            is_nginx: false,
            clients,
            turn: AtomicUsize::new(0),
        })
    }
}

fn for_sessions(builder: ClientBuilder, version: Version, jobs: usize) -> ClientBuilder {
    let builder = builder
        // A redirect would take encryption keys to another host.
        .redirect(redirect::Policy::none())
        .http2_initial_stream_window_size((WINDOWS / jobs).max(STREAM_WINDOW_MIN) as u32)
        .http2_initial_connection_window_size(CONNECTION_WINDOW)
        .http2_max_frame_size(FRAME_BYTES_MAX)
        .http2_keep_alive_interval(PING_INTERVAL)
        .http2_keep_alive_timeout(PING_INTERVAL);
    match version {
        Version::HTTP_2 => builder.http2_prior_knowledge(),
        _ => builder.http1_only(),
    }
}

fn headers(settings: &Settings<'_>) -> Result<HeaderMap> {
    let token = match settings.token_file {
        None => settings.token.map(str::to_owned),
        Some(path) => Some(token_in(path).with_context(|| {
            format!(
                "failed to read {}-token-file {}",
                settings.side.flag(),
                path.display()
            )
        })?),
    };
    authorization(token.as_deref().map(text::trim))
        .with_context(|| format!("the token for the {} must be one line of text", settings.side))
}

/// The headers that present an access token. They are empty without one.
pub fn authorization(token: Option<&str>) -> Result<HeaderMap, InvalidHeaderValue> {
    let mut headers = HeaderMap::new();
    if let Some(token) = token {
        let mut value = HeaderValue::from_str(&format!("Bearer {token}"))?;
        value.set_sensitive(true);
        headers.insert(AUTHORIZATION, value);
    }
    Ok(headers)
}

fn token_in(path: &Path) -> Result<String> {
    let token = text::decode(&std::fs::read(path)?)?;
    ensure!(!text::trim(&token).is_empty(), "the file is empty");
    Ok(token)
}

fn certificates(path: &Path) -> Result<Vec<Certificate>> {
    let found = Certificate::from_pem_bundle(text::decode_pem(&std::fs::read(path)?).as_bytes())?;
    ensure!(!found.is_empty(), "the file contains no PEM certificate");
    Ok(found)
}

/// Parses the URL of a server. The error does not repeat it, because it may contain a password.
pub fn http_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https"))
        .ok_or("expected http://HOST:PORT or https://HOST:PORT")
}

/// The URL in its normal form, without `/v1` and without a final slash.
fn base_url(given: &str) -> Result<String> {
    // Braces are not part of a host name.
    const STAND_IN: &str = "basin-placeholder";
    let shown = printable::without_userinfo(given);
    let url = http_url(&given.replace(BASIN_PLACEHOLDER, STAND_IN))
        .map_err(|why| anyhow!("{why} (got {shown:?})"))?;
    ensure!(
        url.username().is_empty() && url.password().is_none(),
        "it must not contain a user or password; use an access token"
    );
    ensure!(
        url.query().is_none() && url.fragment().is_none(),
        "it must not have a query or fragment (got {shown:?})"
    );
    let base = url.as_str().trim_end_matches('/').trim_end_matches("/v1");
    Ok(base.replace(STAND_IN, BASIN_PLACEHOLDER))
}

#[cfg(test)]
mod tests {
    use reqwest::Method;

    use super::*;

    #[test]
    fn urls_are_normalized_or_refused_without_their_password() {
        for same in [
            "http://Host",
            "http://host:80/",
            "http://host/v1",
            "http://host/v1/",
        ] {
            assert_eq!(base_url(same).unwrap(), "http://host");
        }
        for bad in [
            "localhost:8080",
            "s2://basin",
            "",
            "http://me:secret@host",
            "http://host?x",
        ] {
            let error = format!("{:#}", base_url(bad).unwrap_err());
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn the_basin_is_in_the_host_or_in_a_header() {
        let request = |url, basin_url| {
            let settings = Settings {
                basin_url,
                insecure: true,
                ..Settings::server(url)
            };
            let endpoint = Endpoint::new(&settings, 1).unwrap();
            let request = endpoint.in_basin(&"my-basin".parse().unwrap(), Method::GET, "streams");
            let request = request.builder.build().unwrap();
            (
                request.url().to_string(),
                request.headers().contains_key("s2-basin"),
            )
        };
        let expected = |base: &str, header| (format!("{base}/v1/streams"), header);
        assert_eq!(request("http://host:1", None), expected("http://host:1", true));
        assert_eq!(
            request("http://a", Some("http://{basin}.b:2/")),
            expected("http://my-basin.b:2", false)
        );
        assert_eq!(
            request("https://a.s2.dev/", None),
            expected("https://my-basin.b.s2.dev", false)
        );
    }
}
