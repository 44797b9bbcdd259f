//! Drives the S2 API over HTTP/2: sessions as S2S frames, everything else as JSON. Over TLS, or plain with prior
//! knowledge.

mod connection;
mod session;
mod tls;

use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, Request};
use hyper::body::Incoming;
use millrace_api::config::StorageClass;
use millrace_http_client::{BASIN_PLACEHOLDER, authorization};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use url::Url;

use self::connection::Connection;
use self::session::S2sInputs;
use super::driver::{Acks, Batches, DriveError, Driver, Endpoint, Inputs, SessionKind, StreamRef};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// All but the characters that a URL never needs escaped.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');
/// [`KEY`](crate::driver::KEY) in Base64.
const KEY_TEXT: HeaderValue = HeaderValue::from_static("AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=");
/// Longest answer that is kept of a call that is no session.
const REPLY_BYTES_MAX: usize = 64 * 1024;
/// How long such a call may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Sessions per connection; S2 clients count on no endpoint allowing fewer.
pub const SESSIONS_PER_CONNECTION_MAX: usize = 100;

/// One endpoint, connected.
pub struct S2sDriver {
    endpoint: Endpoint,
    account: Connection,
    /// Of streams' own calls that are no sessions.
    control: Connection,
    writers: Vec<Connection>,
    readers: Vec<Connection>,
    authorization: HeaderMap,
    stream_base: Url,
}

impl S2sDriver {
    /// Opens `connections` for writers and as many for readers. `basin` decides the host where the endpoint has one
    /// for each.
    pub async fn connect(endpoint: Endpoint, basin: &str, connections: usize) -> Result<Self, DriveError> {
        let invalid = |what: &str| DriveError::Connect {
            endpoint: endpoint.url.to_string(),
            reason: what.to_owned(),
        };
        let authorization = authorization(endpoint.token.as_deref())
            .map_err(|_| invalid("the token contains characters that are not valid in an HTTP header"))?;
        let stream_base = match &endpoint.basin_url {
            None => endpoint.url.clone(),
            Some(url) => url
                .replace(BASIN_PLACEHOLDER, basin)
                .parse()
                .map_err(|_| invalid("invalid basin URL"))?,
        };
        let account = Connection::open(&endpoint.url, endpoint.insecure).await?;
        let control = Connection::open(&stream_base, endpoint.insecure).await?;
        let mut lanes = Vec::with_capacity(2 * connections);
        for _ in 0..2 * connections {
            lanes.push(Connection::open(&stream_base, endpoint.insecure).await?);
        }
        let readers = lanes.split_off(connections);
        Ok(Self {
            endpoint,
            account,
            control,
            writers: lanes,
            readers,
            authorization,
            stream_base,
        })
    }

    fn lane(&self, lane: SessionKind) -> &Connection {
        match lane {
            SessionKind::Writer(n) => &self.writers[n % self.writers.len()],
            SessionKind::Reader(n) => &self.readers[n % self.readers.len()],
        }
    }

    fn request(&self, base: &Url, method: Method, path: &str) -> Request<Body> {
        let base = base.as_str().trim_end_matches('/').trim_end_matches("/v1");
        let mut request = Request::new(Body::empty());
        *request.method_mut() = method;
        *request.uri_mut() = format!("{base}/v1{path}")
            .parse()
            .expect("a URL with an escaped path is one");
        *request.headers_mut() = self.authorization.clone();
        request
    }

    fn of_account(&self, method: Method, path: &str) -> Request<Body> {
        self.request(&self.endpoint.url, method, path)
    }

    fn of_stream(&self, stream: &StreamRef, method: Method, path: &str) -> Request<Body> {
        let mut request = self.request(&self.stream_base, method, path);
        let in_host = matches!(&self.endpoint.basin_url, Some(url) if url.contains(BASIN_PLACEHOLDER));
        if !in_host {
            let basin = HeaderValue::from_str(&stream.basin).expect("a basin's name is ASCII");
            request.headers_mut().insert("s2-basin", basin);
        }
        if self.endpoint.cipher.is_some() {
            request.headers_mut().insert("s2-encryption-key", KEY_TEXT);
        }
        request
    }
}

fn with_json(mut request: Request<Body>, body: Value) -> Request<Body> {
    request.headers_mut().insert(CONTENT_TYPE, JSON);
    *request.body_mut() = body.to_string().into();
    request
}

fn basin_path(basin: &str) -> String {
    format!("/basins/{}", utf8_percent_encode(basin, SEGMENT))
}

fn stream_path(stream: &StreamRef) -> String {
    format!("/streams/{}", utf8_percent_encode(&stream.stream, SEGMENT))
}

/// The whole body of a successful answer.
async fn whole(connection: &Connection, request: Request<Body>) -> Result<Bytes, DriveError> {
    let answer = async {
        let response = connection.send(request).await?;
        let status = response.status();
        let body = read_whole(response.into_body()).await?;
        if status.is_success() {
            Ok(body)
        } else {
            Err(refused(status.as_u16(), &body))
        }
    };
    let late = |_| DriveError::Broken(format!("timed out after {REPLY_TIMEOUT:?}"));
    tokio::time::timeout(REPLY_TIMEOUT, answer).await.map_err(late)?
}

async fn read_whole(body: Incoming) -> Result<Bytes, DriveError> {
    use http_body_util::{BodyExt, Limited};
    let collected = Limited::new(body, REPLY_BYTES_MAX).collect().await;
    let collected = collected.map_err(|error| DriveError::Broken(error.to_string()))?;
    Ok(collected.to_bytes())
}

fn refused(status: u16, body: &[u8]) -> DriveError {
    DriveError::Refused {
        status,
        body: String::from_utf8_lossy(body).into_owned(),
    }
}

#[async_trait]
impl Driver for S2sDriver {
    async fn has_basin(&self, basin: &str) -> Result<bool, DriveError> {
        let request = self.of_account(Method::GET, &basin_path(basin));
        match whole(&self.account, request).await {
            Ok(_) => Ok(true),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn create_basin(&self, basin: &str) -> Result<(), DriveError> {
        let body = json!({ "basin": basin, "config": { "stream_cipher": self.endpoint.cipher } });
        let request = with_json(self.of_account(Method::POST, "/basins"), body);
        whole(&self.account, request).await.map(drop)
    }

    async fn delete_basin(&self, basin: &str) -> Result<(), DriveError> {
        let request = self.of_account(Method::DELETE, &basin_path(basin));
        whole(&self.account, request).await.map(drop)
    }

    async fn create_stream(&self, stream: &StreamRef, class: StorageClass) -> Result<(), DriveError> {
        let body = json!({ "stream": stream.stream, "config": { "storage_class": class } });
        let request = self.of_stream(stream, Method::POST, "/streams");
        whole(&self.control, with_json(request, body)).await.map(drop)
    }

    async fn delete_stream(&self, stream: &StreamRef) -> Result<(), DriveError> {
        let request = self.of_stream(stream, Method::DELETE, &stream_path(stream));
        whole(&self.control, request).await.map(drop)
    }

    async fn tail(&self, stream: &StreamRef) -> Result<u64, DriveError> {
        let path = format!("{}/records/tail", stream_path(stream));
        let request = self.of_stream(stream, Method::GET, &path);
        let body = whole(&self.control, request).await?;
        let reply: Value = serde_json::from_slice(&body)
            .map_err(|error| DriveError::Protocol(format!("the tail response is not valid JSON: {error}")))?;
        reply["tail"]["seq_num"]
            .as_u64()
            .ok_or_else(|| DriveError::Protocol(format!("no tail in the response {reply}")))
    }

    async fn append_session(
        &self,
        stream: &StreamRef,
        lane: SessionKind,
    ) -> Result<(Box<dyn Inputs>, Box<dyn Acks>), DriveError> {
        let (inputs, body) = S2sInputs::channel();
        let path = format!("{}/records", stream_path(stream));
        let request = self.of_stream(stream, Method::POST, &path).map(|_| body);
        let acks = session::open(self.lane(lane), request);
        Ok((Box::new(inputs), Box::new(acks)))
    }

    async fn read_session(
        &self,
        stream: &StreamRef,
        until: Option<u64>,
        lane: SessionKind,
    ) -> Result<Box<dyn Batches>, DriveError> {
        let count = until.map_or_else(String::new, |count| format!("&count={count}"));
        let path = format!("{}/records?seq_num=0{count}", stream_path(stream));
        let request = self.of_stream(stream, Method::GET, &path);
        Ok(Box::new(session::open(self.lane(lane), request)))
    }
}
