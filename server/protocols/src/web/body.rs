//! Bodies of unary requests: read whole, then decompressed. Both lengths are limited; `intake` limits memory and time.

use std::io::Read;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use bytes::Bytes;
use futures::poll;
use http_body::Body as _;
use millrace_api::batch::AppendBatch;
use millrace_api::durable::{BODY_BYTES_MAX, MESSAGES_MAX};
use millrace_api::error::ErrorCode;
use millrace_api::json::{self, BadJson, Format};
use millrace_api::limits::{HTTP_BODY_MAX, HTTP_JSON_APPEND_MAX};
use millrace_server_base::error::ServiceError;
use millrace_server_base::limits::StorageRoom;
use millrace_server_base::memory::Lease;
use millrace_server_service::access::AppendGate;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::failure::Failure;
use super::headers;
use super::media::{self, ContentType};
use crate::intake::{BodyBudget, Intake, Unreceived};

/// The largest window that a zstd frame may ask for, as a power of two. Every decoder is expected to support it.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;
/// A longer body is not just the trim or close that a full basin or stream still accepts.
const COMMANDS_BYTES_MAX: usize = 8 * 1024;

/// The content of a body. It decides how long the body may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Protobuf,
    Json,
    /// Records in JSON.
    JsonAppend,
    /// Content for the Durable Streams protocol.
    Durable,
}

impl Kind {
    fn bytes_max(self) -> usize {
        match self {
            Self::Protobuf | Self::Json => HTTP_BODY_MAX,
            Self::JsonAppend => HTTP_JSON_APPEND_MAX,
            Self::Durable => BODY_BYTES_MAX,
        }
    }

    /// The error for a body that is too long, incomplete, or wrongly encoded.
    fn malformed(self, message: impl Into<String>) -> Failure {
        let code = match self {
            Self::Protobuf => ErrorCode::BadProto,
            Self::Json | Self::JsonAppend => ErrorCode::BadJson,
            Self::Durable => {
                return Failure::new(ErrorCode::Invalid, message).with_status(StatusCode::BAD_REQUEST);
            }
        };
        Failure::new(code, message)
    }

    fn too_large(self) -> Failure {
        let failure = self.malformed(format!(
            "the request body exceeds the limit of {} bytes",
            self.bytes_max()
        ));
        match self {
            Self::Durable => failure.with_status(StatusCode::PAYLOAD_TOO_LARGE),
            _ => failure,
        }
    }

    /// The most memory that so many JSON messages take as records, beside their bytes.
    fn overhead(self, messages: impl FnOnce() -> usize) -> usize {
        const MESSAGE_OVERHEAD_BYTES: usize = 40;
        match self {
            Self::Durable => messages().min(MESSAGES_MAX) * MESSAGE_OVERHEAD_BYTES,
            _ => 0,
        }
    }

    /// The memory that a decompressed body needs.
    fn memory(self, body: &[u8]) -> usize {
        // JSON lines are separated by line breaks.
        body.len() + self.overhead(|| 1 + body.iter().filter(|byte| matches!(byte, b',' | b'\n')).count())
    }

    fn unreceived(self, why: Unreceived) -> Failure {
        match why {
            Unreceived::Broken(_) => self.malformed("the request body is incomplete"),
            Unreceived::Refused(error) => error.into(),
        }
    }
}

/// A complete body.
pub(crate) struct Received {
    pub bytes: Bytes,
    /// The body counts until this is dropped.
    pub lease: Lease,
    /// For its rate.
    pub waited: Duration,
}

/// Reads and decompresses a body, within the limits of its kind.
pub(crate) async fn receive(
    budget: &BodyBudget,
    headers: &HeaderMap,
    body: Body,
    kind: Kind,
) -> Result<Received, Failure> {
    let coding = Coding::of(headers)?;
    let (hint, max) = (body.size_hint(), kind.bytes_max());
    if hint.lower() > max as u64 {
        return Err(kind.too_large());
    }
    let len_max = hint.upper().map_or(max, |len| len.min(max as u64) as usize);
    let expansion = if coding == Coding::Identity {
        kind.overhead(|| len_max / 2)
    } else {
        max.max(kind.overhead(|| max / 2))
    };
    let mut intake = Intake::new(budget, body);
    let received = collect(&mut intake, kind, len_max, expansion).await?;
    let mut lease = intake.take_lease();
    let (full, waited) = match budget.gate.as_ref().filter(|_| !received.is_empty()) {
        Some(gate) => {
            let began = Instant::now();
            // Boxed, since few requests have limits.
            let full = Box::pin(pass(gate, &mut lease, &received, coding, kind)).await?;
            (full, began.elapsed())
        }
        None => (None, Duration::ZERO),
    };
    let (len, decoded_max) = (received.len(), full.as_ref().map_or(max, |_| COMMANDS_BYTES_MAX));
    let decoded = coding.decode(received, kind, decoded_max);
    let bytes = match (decoded.inspect_err(|_| budget.charge_malformed(len))?, full) {
        (Some(bytes), _) => bytes,
        (None, Some(full)) => return Err(full.refuse_append().into()),
        (None, None) => {
            budget.charge_malformed(max);
            return Err(kind.too_large());
        }
    };
    lease.shrink(kind.memory(&bytes));
    Ok(Received { bytes, lease, waited })
}

/// [`AppendGate::pass`], without holding the memory for decompression during a wait.
async fn pass(
    gate: &AppendGate,
    lease: &mut Lease,
    received: &[u8],
    coding: Coding,
    kind: Kind,
) -> Result<Option<StorageRoom>, ServiceError> {
    let mut passing = pin!(gate.pass(received.len()));
    if let Poll::Ready(passed) = poll!(&mut passing) {
        return passed;
    }
    if coding == Coding::Identity {
        lease.shrink(kind.memory(received));
        return passing.await;
    }
    let reserved = lease.bytes();
    lease.shrink(received.len());
    let full = passing.await?;
    lease.grow_in_time(reserved).await?;
    Ok(full)
}

/// A body of at most `len_max` bytes, with `expansion` more reserved. Does not copy one that comes in one piece and has
/// announced its length.
async fn collect(
    intake: &mut Intake,
    kind: Kind,
    len_max: usize,
    expansion: usize,
) -> Result<Bytes, Failure> {
    let unreceived = |why| kind.unreceived(why);
    let (mut whole, mut joined) = (Bytes::new(), Vec::new());
    while let Some(chunk) = intake.chunk(true).await.map_err(unreceived)? {
        if whole.len() + joined.len() + chunk.len() > len_max {
            return Err(kind.too_large());
        }
        if chunk.len() == len_max {
            intake
                .reserve(len_max, len_max + expansion)
                .await
                .map_err(unreceived)?;
            whole = chunk;
        } else {
            let extended = intake.extend(&mut joined, &chunk, len_max, expansion).await;
            extended.map_err(unreceived)?;
        }
    }
    if !joined.is_empty() {
        joined.shrink_to_fit();
        whole = joined.into();
    }
    let bytes = whole.len() + expansion;
    intake.reserve(bytes, bytes).await.map_err(unreceived)?;
    Ok(whole)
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

    /// Never waits, so that only as many decoders exist as threads. `None` if the result is longer than `max`.
    fn decode(self, received: Bytes, kind: Kind, max: usize) -> Result<Option<Bytes>, Failure> {
        let unreadable = |_| {
            kind.malformed("failed to decompress the request body: it does not match its content-encoding")
        };
        let decoder: Box<dyn Read + '_> = match self {
            Self::Identity => return Ok((received.len() <= max).then_some(received)),
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(&received[..])),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(&received[..]).map_err(unreadable)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX).map_err(unreadable)?;
                Box::new(decoder)
            }
        };
        let mut bytes = Vec::new();
        // One byte more than allowed is enough to recognise a body that is too long.
        let read = decoder.take(max as u64 + 1).read_to_end(&mut bytes);
        if read.map_err(unreadable)? > max {
            return Ok(None);
        }
        bytes.shrink_to_fit();
        Ok(Some(bytes.into()))
    }
}

/// A JSON body that must be present and have the content type of JSON.
pub(crate) async fn required_json<T: DeserializeOwned>(
    budget: &BodyBudget,
    headers: &HeaderMap,
    body: Body,
) -> Result<T, Failure> {
    required_config(budget, headers, body, None).await
}

/// A batch of records in JSON. It counts until the lease is dropped.
pub(crate) async fn json_append(
    budget: &BodyBudget,
    headers: &HeaderMap,
    body: Body,
    format: Format,
) -> Result<(AppendBatch, Lease), Failure> {
    expect_json(headers)?;
    let Received { bytes, mut lease, .. } = receive(budget, headers, body, Kind::JsonAppend).await?;
    let batch = json::parse_append(&bytes, format).inspect_err(|_| budget.charge_malformed(bytes.len()))?;
    lease.shrink(batch.input().len());
    Ok((batch, lease))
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
    optional_config(budget, headers, body, None).await
}

/// [`required_json`] that refuses configuration that is misplaced in `layout`.
pub(crate) async fn required_config<T: DeserializeOwned>(
    budget: &BodyBudget,
    headers: &HeaderMap,
    body: Body,
    layout: impl Into<Option<json::ConfigLayout>>,
) -> Result<T, Failure> {
    expect_json(headers)?;
    let received = receive(budget, headers, body, Kind::Json).await?;
    let parsed = json::parse(&received.bytes)?;
    layout.into().map_or(Ok(()), |it| it.check(&received.bytes))?;
    Ok(parsed)
}

/// [`optional_json`] that refuses configuration that is misplaced in `layout`.
pub(crate) async fn optional_config<T: DeserializeOwned>(
    budget: &BodyBudget,
    headers: &HeaderMap,
    body: Body,
    layout: impl Into<Option<json::ConfigLayout>>,
) -> Result<Option<T>, Failure> {
    let received = receive(budget, headers, body, Kind::Json).await?;
    let parsed = parse_optional(headers, &received.bytes)?;
    layout.into().map_or(Ok(()), |it| it.check(&received.bytes))?;
    Ok(parsed)
}

fn parse_optional<T: DeserializeOwned>(headers: &HeaderMap, body: &[u8]) -> Result<Option<T>, Failure> {
    match media::content_type(headers) {
        ContentType::Json | ContentType::Absent => Ok(json::parse_optional(body)?),
        _ if body.is_empty() => Ok(None),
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

    use axum::http::{Extensions, HeaderValue, StatusCode};
    use axum::response::IntoResponse;
    use futures::{FutureExt, StreamExt};
    use millrace_server_base::memory::{Client, Memory, Sizes};

    use super::*;

    const MIB: usize = 1024 * 1024;

    fn budget_of(memory: &Memory, client: u64) -> BodyBudget {
        BodyBudget::new(memory, Client::Token(client), &Extensions::new())
    }

    async fn receive_as(coding: &'static str, body: Body) -> Result<Bytes, StatusCode> {
        let headers = HeaderMap::from_iter([(header::CONTENT_ENCODING, HeaderValue::from_static(coding))]);
        receive(&budget_of(&Memory::default(), 1), &headers, body, Kind::Protobuf)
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
        let budget = budget_of(&Memory::default(), 1);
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
            let (budget, headers) = (budget_of(&Memory::default(), 1), HeaderMap::new());
            receive(&budget, &headers, in_chunks(&vec![0; len], MIB), kind)
                .await
                .is_ok()
        };
        assert!(receive(HTTP_JSON_APPEND_MAX, Kind::JsonAppend).await);
        assert!(!receive(HTTP_JSON_APPEND_MAX + 1, Kind::JsonAppend).await);
        assert!(!receive(HTTP_BODY_MAX + 1, Kind::Json).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_beyond_its_share_is_refused_and_others_are_not() {
        let memory = Memory::new(Sizes {
            requests: 64 * MIB,
            ..Sizes::default()
        });
        let get = async |client| {
            let (budget, headers) = (budget_of(&memory, client), HeaderMap::new());
            receive(
                &budget,
                &headers,
                Body::from(vec![0; HTTP_BODY_MAX]),
                Kind::Protobuf,
            )
            .await
        };
        let mut held = Vec::new();
        while let Ok(received) = get(1).await {
            held.push(received);
        }
        assert_eq!(held.len() * HTTP_BODY_MAX, 32 * MIB);
        let shed = get(1).await.err().unwrap().into_response().status();
        assert_eq!(shed, StatusCode::BAD_GATEWAY);
        assert!(get(2).await.is_ok());
        held.pop();
        assert!(get(1).await.is_ok());
    }

    #[tokio::test]
    async fn a_body_that_has_only_begun_takes_little_of_the_budget() {
        let (memory, headers) = (Memory::default(), HeaderMap::new());
        let budget = budget_of(&memory, 1);
        let begun = futures::stream::iter([Ok::<_, Infallible>(vec![0; 1000])]);
        let body = Body::from_stream(begun.chain(futures::stream::pending()));
        let mut receiving = Box::pin(receive(&budget, &headers, body, Kind::JsonAppend));
        assert!(receiving.as_mut().now_or_never().is_none());
        assert!((1000..10_000).contains(&memory.requests.used()));
    }
}
