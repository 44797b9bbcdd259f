//! Bodies of unary requests: read whole, then decompressed. Both lengths are limited, and so is the memory of all
//! bodies together.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, header};
use bytes::Bytes;
use http_body::Body as _;
use http_body_util::BodyExt;
use millrace_api::batch::AppendBatch;
use millrace_api::error::ErrorCode;
use millrace_api::json::{self, BadJson, Format};
use millrace_api::limits::{HTTP_BODY_MAX, HTTP_JSON_APPEND_MAX};
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::failure::Failure;
use super::headers;
use super::media::{self, ContentType};

/// Time for a body to arrive.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request waits for memory before it is refused.
const BUDGET_WAIT: Duration = Duration::from_secs(1);
/// The largest window that a zstd frame may ask for, as a power of two. Every decoder is expected to support it.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;
/// Memory of all bodies together, received and decompressed.
const BUDGET_BYTES: usize = 256 * 1024 * 1024;
/// The unit in which the memory is counted.
const BUDGET_UNIT: usize = 1024;
/// First size of the buffer for a decompressed body. It doubles when it is full.
const DECODED_STEP: usize = 64 * 1024;

/// The memory for all bodies.
#[derive(Clone)]
pub struct BodyBudget(Arc<Semaphore>);

impl Default for BodyBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_BYTES / BUDGET_UNIT)))
    }
}

/// The memory of one body, until this is dropped.
struct Share<'a> {
    budget: &'a BodyBudget,
    taken: Option<OwnedSemaphorePermit>,
}

impl<'a> Share<'a> {
    fn of(budget: &'a BodyBudget) -> Self {
        Self { budget, taken: None }
    }

    /// Waits until the share has so many bytes. Two bodies that wait for each other do not wait for long: after
    /// [`BUDGET_WAIT`] they are refused.
    async fn grow_to(&mut self, bytes: usize) -> Result<(), Failure> {
        let has = self.taken.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = bytes.div_ceil(BUDGET_UNIT).saturating_sub(has);
        if missing == 0 {
            return Ok(());
        }
        let missing = u32::try_from(missing).expect("bounded by a body's size");
        let room = Arc::clone(&self.budget.0).acquire_many_owned(missing);
        match tokio::time::timeout(BUDGET_WAIT, room).await {
            Ok(permit) => {
                let permit = permit.expect("the semaphore is never closed");
                match &mut self.taken {
                    Some(taken) => taken.merge(permit),
                    none => *none = Some(permit),
                }
                Ok(())
            }
            Err(_) => Err(Failure::new(
                ErrorCode::HotServer,
                "too many requests are being received at once; retry later",
            )),
        }
    }
}

/// The content of a body. It decides how long the body may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Protobuf,
    Json,
    /// Records in JSON.
    JsonAppend,
}

impl Kind {
    fn bytes_max(self) -> usize {
        match self {
            Self::Protobuf | Self::Json => HTTP_BODY_MAX,
            Self::JsonAppend => HTTP_JSON_APPEND_MAX,
        }
    }

    /// The error for a body that is too long, incomplete, or wrongly encoded.
    fn malformed(self, message: impl Into<String>) -> Failure {
        let code = match self {
            Self::Protobuf => ErrorCode::BadProto,
            Self::Json | Self::JsonAppend => ErrorCode::BadJson,
        };
        Failure::new(code, message)
    }

    fn too_large(self) -> Failure {
        self.malformed(format!(
            "the request body exceeds the limit of {} bytes",
            self.bytes_max()
        ))
    }
}

/// A complete body. Its memory counts until this is dropped.
pub(crate) struct Received {
    pub bytes: Bytes,
    _share: Option<OwnedSemaphorePermit>,
}

/// Reads and decompresses a body, within the limits of its kind.
pub(crate) async fn receive(
    budget: &BodyBudget,
    headers: &HeaderMap,
    body: Body,
    kind: Kind,
) -> Result<Received, Failure> {
    let coding = Coding::of(headers)?;
    let mut share = Share::of(budget);
    let collected = tokio::time::timeout(ARRIVAL_TIMEOUT, collect(body, kind, &mut share));
    let received = collected.await.map_err(|_| {
        Failure::new(
            ErrorCode::RequestTimeout,
            "timed out waiting for the request body",
        )
    })??;
    let bytes = coding.decode(received, kind, &mut share).await?;
    Ok(Received {
        bytes,
        _share: share.taken,
    })
}

/// Does not copy a body that comes in one piece. The buffer of any other has the announced length.
async fn collect(mut body: Body, kind: Kind, share: &mut Share<'_>) -> Result<Bytes, Failure> {
    let hint = body.size_hint();
    let max = kind.bytes_max();
    if hint.lower() > max as u64 {
        return Err(kind.too_large());
    }
    let announced = hint.upper().and_then(|bytes| usize::try_from(bytes).ok());
    share.grow_to(announced.unwrap_or_default().min(max)).await?;
    let mut first = Bytes::new();
    let mut joined = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| kind.malformed("the request body is incomplete"))?;
        let Ok(chunk) = frame.into_data() else {
            continue;
        };
        let len = first.len() + joined.len() + chunk.len();
        if len > max {
            return Err(kind.too_large());
        }
        if len == chunk.len() {
            share.grow_to(len).await?;
            first = chunk;
            continue;
        }
        if len > joined.capacity() {
            let capacity = announced.unwrap_or(2 * len).clamp(len, max);
            share.grow_to(capacity).await?;
            joined.reserve_exact(capacity - joined.len());
        }
        joined.extend_from_slice(&std::mem::take(&mut first));
        joined.extend_from_slice(&chunk);
    }
    if joined.is_empty() {
        Ok(first)
    } else {
        Ok(joined.into())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Coding {
    Identity,
    Gzip,
    Zstd,
}

impl Coding {
    fn of(headers: &HeaderMap) -> Result<Self, Failure> {
        let name = headers::text(headers, &header::CONTENT_ENCODING)?.unwrap_or_default();
        match name.to_ascii_lowercase().as_str() {
            "" | "identity" => Ok(Self::Identity),
            "gzip" | "x-gzip" => Ok(Self::Gzip),
            "zstd" => Ok(Self::Zstd),
            _ => Err(Failure::bad_header(
                "content-encoding must be gzip, zstd or identity",
            )),
        }
    }

    async fn decode(self, received: Bytes, kind: Kind, share: &mut Share<'_>) -> Result<Bytes, Failure> {
        let unreadable = |_| {
            kind.malformed("failed to decompress the request body: it does not match its content-encoding")
        };
        let mut decoder: Box<dyn Read + Send + '_> = match self {
            Self::Identity => return Ok(received),
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(&received[..])),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(&received[..]).map_err(unreadable)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX).map_err(unreadable)?;
                Box::new(decoder)
            }
        };
        let mut bytes = Vec::new();
        loop {
            // One byte more than allowed is enough to recognise a body that is too long.
            let room = (2 * bytes.len()).clamp(DECODED_STEP, kind.bytes_max() + 1);
            share.grow_to(received.len() + room).await?;
            bytes.reserve_exact(room - bytes.len());
            let wanted = room - bytes.len();
            let read = decoder.by_ref().take(wanted as u64).read_to_end(&mut bytes);
            match read.map_err(unreadable)? {
                _ if bytes.len() > kind.bytes_max() => return Err(kind.too_large()),
                read if read < wanted => return Ok(bytes.into()),
                _ => {}
            }
        }
    }
}

/// A JSON body that must be present and have the content type of JSON.
pub(crate) async fn required_json<T: DeserializeOwned>(
    budget: &BodyBudget,
    headers: &HeaderMap,
    body: Body,
) -> Result<T, Failure> {
    expect_json(headers)?;
    let received = receive(budget, headers, body, Kind::Json).await?;
    Ok(json::parse(&received.bytes)?)
}

/// A batch of records in JSON.
pub(crate) async fn json_append(
    budget: &BodyBudget,
    headers: &HeaderMap,
    body: Body,
    format: Format,
) -> Result<AppendBatch, Failure> {
    expect_json(headers)?;
    let received = receive(budget, headers, body, Kind::JsonAppend).await?;
    Ok(json::parse_append(&received.bytes, format)?)
}

fn expect_json(headers: &HeaderMap) -> Result<(), Failure> {
    match media::content_type(headers) {
        ContentType::Json => Ok(()),
        ContentType::Absent => Err(Failure::bad_json(
            "the content-type header is missing; set it to application/json",
        )),
        _ => Err(Failure::bad_json("content-type must be application/json")),
    }
}

/// A JSON body that may be missing, empty or `null`, and needs no content type.
pub(crate) async fn optional_json<T: DeserializeOwned>(
    budget: &BodyBudget,
    headers: &HeaderMap,
    body: Body,
) -> Result<Option<T>, Failure> {
    let received = receive(budget, headers, body, Kind::Json).await?;
    match media::content_type(headers) {
        ContentType::Json | ContentType::Absent => Ok(json::parse_optional(&received.bytes)?),
        _ if received.bytes.is_empty() => Ok(None),
        _ => Err(Failure::bad_json("content-type must be application/json")),
    }
}

impl From<BadJson> for Failure {
    fn from(error: BadJson) -> Self {
        Self::bad_json(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::io::Write;

    use axum::http::{HeaderValue, StatusCode};
    use axum::response::IntoResponse;

    use super::*;

    const MIB: usize = 1024 * 1024;

    async fn receive_as(coding: &'static str, body: Body) -> Result<Bytes, StatusCode> {
        let headers = HeaderMap::from_iter([(header::CONTENT_ENCODING, HeaderValue::from_static(coding))]);
        receive(&BodyBudget::default(), &headers, body, Kind::Protobuf)
            .await
            .map(|received| received.bytes)
            .map_err(|failure| failure.into_response().status())
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn in_chunks(bytes: &[u8], len: usize) -> Body {
        let chunks: Vec<_> = bytes
            .chunks(len)
            .map(|chunk| Ok::<_, Infallible>(chunk.to_vec()))
            .collect();
        Body::from_stream(futures::stream::iter(chunks))
    }

    #[tokio::test]
    async fn a_body_in_one_piece_is_not_copied() {
        let bytes = Bytes::from(vec![1; MIB]);
        let received = receive_as("identity", Body::from(bytes.clone())).await.unwrap();
        assert_eq!(received.as_ptr(), bytes.as_ptr());
    }

    #[tokio::test]
    async fn pieces_are_joined_in_order() {
        let bytes: Vec<u8> = (0..MIB).map(|n| (n % 251) as u8).collect();
        for len in [1000, 65_536, MIB] {
            assert_eq!(
                receive_as("identity", in_chunks(&bytes, len)).await.unwrap(),
                bytes
            );
        }
        assert_eq!(receive_as("identity", Body::empty()).await.unwrap(), "");
    }

    #[tokio::test]
    async fn api_011_the_bound_holds_for_what_is_sent_and_for_what_it_becomes() {
        let most = vec![0; HTTP_BODY_MAX];
        let more = vec![0; HTTP_BODY_MAX + 1];
        let zstd = |bytes: &[u8]| zstd::encode_all(bytes, 1).unwrap();
        for coding in ["identity", "gzip", "zstd"] {
            let encode = |bytes: &[u8]| match coding {
                "gzip" => gzip(bytes),
                "zstd" => zstd(bytes),
                _ => bytes.to_vec(),
            };
            assert_eq!(
                receive_as(coding, in_chunks(&encode(&most), MIB))
                    .await
                    .unwrap()
                    .len(),
                most.len()
            );
            assert_eq!(
                receive_as(coding, Body::from(encode(&most))).await.unwrap().len(),
                most.len()
            );
            for body in [in_chunks(&encode(&more), MIB), Body::from(encode(&more))] {
                assert_eq!(
                    receive_as(coding, body).await,
                    Err(StatusCode::BAD_REQUEST),
                    "{coding}"
                );
            }
        }
    }

    #[tokio::test]
    async fn a_window_beyond_what_decoders_support_is_refused() {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        encoder.window_log(27).unwrap();
        encoder.include_contentsize(false).unwrap();
        encoder.write_all(&[7; 1000]).unwrap();
        let bytes = encoder.finish().unwrap();
        assert_eq!(
            receive_as("zstd", Body::from(bytes)).await,
            Err(StatusCode::BAD_REQUEST)
        );
    }

    #[tokio::test]
    async fn truncated_and_foreign_bytes_are_refused() {
        let bytes = gzip(b"hello");
        assert_eq!(
            receive_as("gzip", Body::from(bytes[..10].to_vec())).await,
            Err(StatusCode::BAD_REQUEST)
        );
        assert_eq!(
            receive_as("zstd", Body::from(bytes)).await,
            Err(StatusCode::BAD_REQUEST)
        );
        assert_eq!(
            receive_as("br", Body::from("x")).await,
            Err(StatusCode::BAD_REQUEST)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_does_not_arrive_is_given_up() {
        let never = Body::from_stream(futures::stream::pending::<Result<Bytes, Infallible>>());
        assert_eq!(
            receive_as("identity", never).await,
            Err(StatusCode::REQUEST_TIMEOUT)
        );
    }

    /// Neither needs to say how long it is.
    #[tokio::test]
    async fn small_bodies_take_little_of_the_budget() {
        let budget = BodyBudget::default();
        let mut gzipped = HeaderMap::new();
        gzipped.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        let mut held = Vec::new();
        for _ in 0..1000 {
            for (headers, bytes) in [(&HeaderMap::new(), b"{}".to_vec()), (&gzipped, gzip(b"{}"))] {
                let received = receive(&budget, headers, in_chunks(&bytes, 1), Kind::JsonAppend).await;
                held.push(received.unwrap());
            }
        }
        assert!(held.iter().all(|received| received.bytes == "{}"));
    }

    #[tokio::test]
    async fn records_in_json_may_take_six_times_what_they_say() {
        let receive = async |len: usize, kind| {
            let (budget, headers) = (BodyBudget::default(), HeaderMap::new());
            receive(&budget, &headers, in_chunks(&vec![0; len], MIB), kind)
                .await
                .is_ok()
        };
        assert!(receive(HTTP_JSON_APPEND_MAX, Kind::JsonAppend).await);
        assert!(!receive(HTTP_JSON_APPEND_MAX + 1, Kind::JsonAppend).await);
        assert!(!receive(HTTP_BODY_MAX + 1, Kind::Json).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_beyond_the_budget_is_shed_and_the_budget_comes_back() {
        let budget = BodyBudget::default();
        let headers = HeaderMap::new();
        let get = || {
            receive(
                &budget,
                &headers,
                Body::from(vec![0; HTTP_BODY_MAX]),
                Kind::Protobuf,
            )
        };
        let mut held = Vec::new();
        while let Ok(received) = get().await {
            held.push(received);
        }
        assert_eq!(held.len() * HTTP_BODY_MAX, BUDGET_BYTES);
        let shed = get().await.err().unwrap().into_response().status();
        assert_eq!(shed, StatusCode::BAD_GATEWAY);
        held.pop();
        assert!(get().await.is_ok());
    }
}
