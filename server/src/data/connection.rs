//! How the data commands reach a server and a stream.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;
use millrace_api::json::{self, ReadBatch, StreamConfig, StreamReconfiguration, TailResponse};
use millrace_api::position::SeqNum;
use millrace_http_client::{Endpoint, Error, Settings, Shared, StreamApi};
use millrace_server::shell::quoted;
use millrace_server_node::config::HTTP_ADDR_DEFAULT;
use reqwest::Method;
use reqwest::header::HeaderValue;

use super::args::{Position, StreamPath};
use super::failure::{Exit, Result};
use super::retry::{self, RETRY_FOR, at_most_once};

// No doc comment: it could replace a command's description.
#[derive(Args, Clone)]
#[command(next_help_heading = "Connection")]
pub struct Connection {
    /// URL of the server [default: S2_ACCOUNT_ENDPOINT, or http://127.0.0.1:8080]
    #[arg(long, value_name = "URL")]
    url: Option<String>,

    /// URL for requests within a basin; `{basin}` is replaced with its name [default: --url, or S2_BASIN_ENDPOINT]
    #[arg(long, value_name = "URL")]
    basin_url: Option<String>,

    /// Access token
    #[arg(long, env = "S2_ACCESS_TOKEN", hide_env_values = true)]
    token: Option<String>,

    /// Key of an encrypted stream, in base64
    #[arg(long, value_name = "KEY", env = "S2_ENCRYPTION_KEY", hide_env_values = true)]
    encryption_key: Option<String>,

    /// CA certificates (PEM) to trust instead of the system's
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,

    /// Skip TLS certificate verification
    #[arg(long, env = "S2_SSL_NO_VERIFY", value_parser = BoolishValueParser::new())]
    insecure: bool,
}

impl Connection {
    /// A command for a message, which reaches the same server from the same shell. It never contains the token.
    pub fn command(&self, arguments: &[&str]) -> String {
        let mut words: Vec<_> = arguments.iter().map(|word| quoted(word)).collect();
        let ca = self.tls_ca.as_ref().map(|path| path.display().to_string());
        for (option, value) in [
            ("--url", &self.url),
            ("--basin-url", &self.basin_url),
            ("--tls-ca", &ca),
        ] {
            words.extend(value.as_ref().map(|value| format!("{option} {}", quoted(value))));
        }
        words.extend(self.insecure.then(|| "--insecure".to_owned()));
        let has_token_flag = self.token != std::env::var("S2_ACCESS_TOKEN").ok();
        let token = if has_token_flag { " and your --token" } else { "" };
        format!("`millrace {}`{token}", words.join(" "))
    }

    pub async fn endpoint(&self) -> Result<Shared> {
        // As in S2's CLI, these default to HTTPS.
        let variable = |name| {
            std::env::var(name).ok().map(|url| {
                if url.contains("://") {
                    url
                } else {
                    format!("https://{url}")
                }
            })
        };
        // --url overrides both variables, or records would still go to the other server.
        let (url, basin_url) = match (
            &self.url,
            variable("S2_ACCOUNT_ENDPOINT"),
            variable("S2_BASIN_ENDPOINT"),
        ) {
            (Some(url), ..) => (url.clone(), None),
            (None, Some(url), basin_url) => (url, basin_url),
            (None, None, None) => (format!("http://{HTTP_ADDR_DEFAULT}"), None),
            (None, None, Some(_)) => {
                return Err(Exit::Invalid.because("S2_BASIN_ENDPOINT is set, so set S2_ACCOUNT_ENDPOINT too"));
            }
        };
        let settings = Settings {
            basin_url: self.basin_url.as_deref().or(basin_url.as_deref()),
            token: self.token.as_deref(),
            ca: self.tls_ca.as_deref(),
            insecure: self.insecure,
            ..Settings::server(&url)
        };
        let endpoint = Endpoint::new(&settings, 1).map_err(|error| Exit::Invalid.because(error))?;
        Ok(Arc::new(endpoint.negotiated(&settings).await?))
    }

    pub async fn stream(&self, path: &StreamPath) -> Result<Stream> {
        self.stream_at(self.endpoint().await?, path)
    }

    pub fn stream_at(&self, endpoint: Shared, path: &StreamPath) -> Result<Stream> {
        let mut api = StreamApi::new(&endpoint, &path.basin, &path.stream);
        if let Some(key) = &self.encryption_key {
            let key = HeaderValue::from_str(key.trim())
                .map_err(|_| Exit::Invalid.because("the encryption key must be base64"))?;
            api.key.insert(key).set_sensitive(true);
        }
        Ok(Stream {
            endpoint,
            api,
            path: path.clone(),
            retry_for: RETRY_FOR,
            uses_sessions: true,
        })
    }
}

pub struct Stream {
    pub endpoint: Shared,
    pub api: StreamApi,
    pub path: StreamPath,
    /// How long queries and bounded reads are retried.
    pub retry_for: Duration,
    /// Whether bounded reads do.
    pub uses_sessions: bool,
}

impl Stream {
    /// Sends an idempotent request, with retries.
    pub async fn query<T>(&self, request: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
        retry::query(self.retry_for, request).await
    }

    /// Returns the new configuration. Never creates the stream.
    pub async fn reconfigure(&self, change: &StreamReconfiguration) -> Result<StreamConfig, Error> {
        at_most_once(async || self.api.request(Method::PATCH, "").json(change).call().await).await
    }

    /// The sequence number at a position. For a time after the last record, that is the tail.
    pub async fn locate(&self, position: Position) -> Result<SeqNum> {
        match position {
            Position::SeqNum(seq_num) => Ok(seq_num),
            Position::Time(ms) => self.start_of_read(&format!("timestamp={ms}")).await,
        }
    }

    /// Unlike the route for the tail, this needs only the `read` permission.
    pub async fn tail_by_reading(&self) -> Result<SeqNum> {
        self.start_of_read("tail_offset=0").await
    }

    async fn start_of_read(&self, start: &str) -> Result<SeqNum> {
        let query = format!("?{start}&count=1");
        let read = self.query(async || {
            let request = self.api.records_request(Method::GET, &query).await?;
            request.call::<ReadBatch>().await
        });
        match read.await {
            Err(Error::Refused(refusal)) if refusal.status == TailResponse::UNREADABLE_STATUS => {
                let TailResponse { tail } =
                    json::parse(&refusal.body).map_err(|error| Exit::Other.because(error))?;
                Ok(tail.seq_num)
            }
            // Without a record, all of them are trimmed, and a read from 0 finds the next one.
            batch => Ok(batch?.records.first().map_or(0, |record| record.seq_num)),
        }
    }
}
