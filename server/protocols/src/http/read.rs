//! Reading a stream: its tail, a batch of its records, or a session.

use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use millrace_api::json;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::read::{InvalidRead, ReadQuery, ReadRequest};
use millrace_api::s2s::Compression;
use millrace_api::scan::ScanError;
use millrace_server_base::error::ServiceError;
use millrace_server_base::rpc::output::written_by;
use millrace_server_service::access::Work;
use millrace_server_service::cipher::RequestKey;
use millrace_server_service::operations::Rendering;
use millrace_server_service::operations::types::RecordBatch;

use super::basin::Basin;
use super::query::Parsed;
use super::stream_path::StreamPath;
use super::{App, Call, frames, headers, links, read_session, sse};
use crate::revocable::revocable;
use crate::web::encoding::AcceptEncoding;
use crate::web::failure::Failure;
use crate::web::media::{self, Encoding, Protocol};
use crate::web::reply;

/// `GET /streams/{stream}/records/tail`
pub(super) async fn tail(
    call: Call,
    Basin(basin): Basin,
    StreamPath(stream): StreamPath,
) -> Result<Response, Failure> {
    let tail = call.access.check_tail(&basin, &stream).await?;
    Ok(reply::json(StatusCode::OK, &json::TailResponse { tail }))
}

/// `GET /streams/{stream}/records`, with a token or a read link.
pub(super) async fn records(State(app): State<App>, request: Request) -> Result<Response, Failure> {
    let (mut parts, _) = request.into_parts();
    if links::credential(&parts.uri).is_some() {
        return links::read(&app, &mut parts).await;
    }
    let call = Call::from_request_parts(&mut parts, &app).await?;
    let Basin(basin) = Basin::from_request_parts(&mut parts, &app).await?;
    let StreamPath(stream) = StreamPath::from_request_parts(&mut parts, &app).await?;
    let Parsed(query) = Parsed::from_request_parts(&mut parts, &app).await?;
    respond(call, &basin, &stream, &query, &parts).await
}

/// Reads in the protocol that the headers ask for.
pub(super) async fn respond(
    mut call: Call,
    basin: &BasinName,
    stream: &StreamName,
    query: &ReadQuery,
    parts: &Parts,
) -> Result<Response, Failure> {
    let headers = &parts.headers;
    call.authorize(Some(basin), Some(stream))?;
    call.access.read_key(headers)?;
    call.read_stream_config(headers)?;
    match media::read_protocol(headers) {
        Protocol::S2s => session(&call, basin, stream, query, headers).await,
        Protocol::EventStream => match events(&call, basin, stream, query, parts).await {
            Err(failure) if failure.is_temporary() && sse::is_event_source(parts) => Ok(failure.into_event()),
            result => result,
        },
        Protocol::Unary(encoding) => unary(&call, basin, stream, query, headers, encoding).await,
    }
}

async fn session(
    call: &Call,
    basin: &BasinName,
    stream: &StreamName,
    query: &ReadQuery,
    headers: &HeaderMap,
) -> Result<Response, Failure> {
    let request = ReadRequest::session(query)?;
    let compression = accepted_compression(headers);
    let session = call.access.read_session(basin, stream, request).await?;
    let body =
        written_by(|output| read_session::run(call.access.for_session(), session, compression, output));
    Ok(revocable(&call.access, reply::stream(media::S2S, body)))
}

async fn events(
    call: &Call,
    basin: &BasinName,
    stream: &StreamName,
    query: &ReadQuery,
    parts: &Parts,
) -> Result<Response, Failure> {
    let headers = &parts.headers;
    let format = headers::format(headers)?;
    let seen = sse::last_event_id(parts)?;
    let request = ReadRequest::session(query)?;
    let left = seen.map(|seen| request.resume(seen).limits);
    if left.is_some_and(|left| left.count == Some(0) || left.bytes == Some(0)) {
        // Where the stream ends by now does not matter to it.
        return Ok(nothing_left());
    }
    let opened = sse::open(&call.access, basin, stream, request, seen).await;
    let (mut session, is_reset) = match opened.map_err(Failure::from) {
        Ok(opened) => opened,
        Err(failure) if failure.is_importing() => return Ok(failure.into_event()),
        Err(failure) => return Err(failure),
    };
    // An EventSource cannot send a token, and S2's SDKs always do.
    if session.is_at_closed_end() && !headers.contains_key(header::AUTHORIZATION) {
        return Ok(nothing_left());
    }
    session.reserve_in(call.access.read_memory(Rendering::Json));
    let mut first = None;
    if seen.is_some() && !request.limits.is_unlimited() {
        // What is left of the limits may be less than the next record. There is an event soon if it is not.
        first = Some(tokio::select! {
            event = session.next() => match event {
                Some(event) => event.map_err(|error| call.access.redact_error(error))?,
                None => return Ok(nothing_left()),
            },
            why = call.access.interrupted(Work::Request) => return Err(why.into()),
        });
    }
    let mut events = sse::Events::new(format, seen.filter(|_| !is_reset));
    events.is_reset = is_reset;
    events.start = (!session.is_resumable()).then(|| session.position());
    events.stream_tag = sse::is_event_source(parts).then(|| session.tags().own);
    // Boxed, because a future has room for its arguments twice.
    let (access, first) = (Box::new(call.access.for_session()), first.map(Box::new));
    let body = written_by(|output| sse::run(access, session, first, events, output));
    Ok(revocable(&call.access, reply::stream(media::EVENT_STREAM, body)))
}

/// For a client that returns and has everything that it asked for. It tells browsers not to return again; they do so
/// after any other end of events.
fn nothing_left() -> Response {
    reply::empty(StatusCode::NO_CONTENT)
}

async fn unary(
    call: &Call,
    basin: &BasinName,
    stream: &StreamName,
    query: &ReadQuery,
    headers: &HeaderMap,
    encoding: Encoding,
) -> Result<Response, Failure> {
    let request = ReadRequest::unary(query)?;
    // Protobuf carries bytes as they are, so that the format does not matter; a wrong one is an error even then.
    let format = headers::format(headers)?;
    let mut memory = call.access.read_memory(match encoding {
        Encoding::Protobuf => Rendering::Protobuf,
        Encoding::Json => Rendering::Json,
    });
    let batch = call.access.read(basin, stream, request, &mut memory).await?;
    let (content_type, mut chunks) = match encoding {
        Encoding::Protobuf => (media::PROTOBUF, frames::read_batch(batch)),
        Encoding::Json => {
            let mut body = Vec::with_capacity(json_capacity(&batch));
            json::write_read_batch(&mut body, parts(&batch), batch.tail, format)?;
            body.shrink_to_fit();
            (media::JSON, vec![body.into()])
        }
    };
    let held = memory.until_sent(&mut chunks);
    Ok(reply::holding(held, reply::parts(content_type, chunks)))
}

/// The encoded records of a batch, for the functions of the API crate.
pub(super) fn parts(batch: &RecordBatch) -> impl Iterator<Item = &[u8]> {
    batch.parts.iter().map(|part| &part[..])
}

/// Approximate length of the batch as JSON: text in base64, and some 64 bytes around each record.
pub(super) fn json_capacity(batch: &RecordBatch) -> usize {
    128 + batch.metered_bytes * 4 / 3 + batch.count * 64
}

fn accepted_compression(headers: &HeaderMap) -> Compression {
    if RequestKey::is_in(headers) {
        return Compression::None;
    }
    AcceptEncoding::of(headers).preferred()
}

impl From<ScanError> for Failure {
    fn from(error: ScanError) -> Self {
        ServiceError::from(error).into()
    }
}

impl From<InvalidRead> for Failure {
    fn from(error: InvalidRead) -> Self {
        ServiceError::invalid(error.to_string()).into()
    }
}
