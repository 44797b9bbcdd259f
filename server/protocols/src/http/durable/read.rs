//! `GET`: catch-up reads and long polls.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Query;
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri, Version, header};
use axum::response::Response;
use bytes::Bytes;
use millrace_api::durable::Offset;
use millrace_api::error::ErrorCode;
use millrace_api::limits::BATCH_METERED_BYTES_MAX;
use millrace_api::record::metered_bytes;
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::{Held, Lease};
use millrace_server_base::rpc::output::{Broken, Output, written_by};
use millrace_server_service::access::{Access, Work};
use millrace_server_service::operations::Rendering;
use millrace_server_service::operations::durable::{DurableError, Page, Reader, Start};
use millrace_server_service::traffic::Code;
use serde::Deserialize;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::gzip::{COMPRESS_ABOVE, Gzip};
use super::headers::{self, set};
use super::{StreamRequest, sse};
use crate::class::{Framing, Kind};
use crate::forward;
use crate::revocable::revocable;
use crate::web::client_close::ClientClose;
use crate::web::failure::Failure;
use crate::web::reply;

/// A response up to this length is kept while it is measured, if memory is to spare.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// How long a long poll goes on after its client has closed its side. It counts as a session meanwhile.
const HALF_CLOSED_WAIT: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
struct ReadQuery {
    offset: Option<String>,
    live: Option<Live>,
    cursor: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Live {
    LongPoll,
    Sse,
}

/// The kind and the framing of a `GET`. Its handler refuses a malformed query.
pub(in crate::http) fn classify(uri: &Uri) -> (Kind, Framing) {
    match Query::<ReadQuery>::try_from_uri(uri).ok().and_then(|it| it.live) {
        None => (Kind::Read, Framing::Content),
        Some(Live::LongPoll) => (Kind::Follow, Framing::Content),
        Some(Live::Sse) => (Kind::Follow, Framing::DurableEvents),
    }
}

pub(super) async fn respond(request: &StreamRequest) -> Result<Response, Failure> {
    let StreamRequest {
        call,
        parts,
        basin,
        stream,
        ..
    } = request;
    // The sandbox of a response does not apply where another page loads it as a script.
    let destination = parts
        .headers
        .get("sec-fetch-dest")
        .map_or(&[][..], |value| value.as_bytes());
    if destination == b"script"
        || destination.ends_with(b"worker")
        || parts.headers.contains_key("service-worker")
    {
        return Err(Failure::bad_header("a stream cannot be loaded as a script"));
    }
    let Query(query) = Query::<ReadQuery>::try_from_uri(&parts.uri)
        .map_err(|error| Failure::bad_query(error.body_text()))?;
    let start = match query.offset.as_deref() {
        None if query.live.is_some() => {
            return Err(Failure::bad_query(
                "a live read needs an offset; use -1 for the start or now for the end",
            ));
        }
        None | Some("-1") => Start::First,
        Some("now") => Start::Now,
        Some(text) => Start::At(Offset::parse(text).ok_or_else(|| {
            Failure::bad_query("offset must be -1, now, or an offset that the stream returned")
        })?),
    };
    let resumed = match query.live {
        Some(Live::Sse) => sse::EventId::last_seen(parts)?,
        _ => None,
    };
    let start = resumed.map_or(start, |id| Start::At(id.offset));
    let mut reader = call
        .access
        .durable_read(basin, stream, start, query.live.is_some())
        .await?;
    if resumed.is_some_and(|id| id.is_last) && reader.state.is_closed && reader.start == reader.state.end {
        // An `EventSource` reconnects after any other success.
        return Ok(reply::empty(StatusCode::NO_CONTENT));
    }
    // In an event, a line break takes six bytes.
    let rendering = if query.live == Some(Live::Sse) {
        Rendering::Json
    } else {
        Rendering::Protobuf
    };
    reader.reserve_in(call.access.read_memory(rendering));
    let cursor = || {
        call.access
            .cursor_after(query.cursor.as_ref().and_then(|sent| sent.parse().ok()))
    };
    match query.live {
        None => catch_up(request, reader, start).await,
        Some(Live::Sse) => sse::respond(&call.access, reader, cursor()).await,
        Some(Live::LongPoll) => {
            let mut response = long_poll(request, reader, start).await?;
            set(&mut response, headers::CURSOR, cursor());
            Ok(response)
        }
    }
}

/// Goes to the end in one response: the npm client would take a first page for the whole stream.
async fn catch_up(request: &StreamRequest, mut reader: Reader, start: Start) -> Result<Response, Failure> {
    let access = &request.call.access;
    let mut response = head(request, &reader, start, &reader.whole(), "no-cache");
    if response.status() == StatusCode::NOT_MODIFIED {
        return Ok(response);
    }
    // Before the headers, so that a wrong key or a failing store gets a status.
    let mut content = Content::of(&reader);
    let (mut first, is_last) = next_chunk(access, &mut reader, &mut content).await?;
    if is_last {
        let body = encode_whole(request, &reader, &mut response, first);
        *response.body_mut() = Body::from(reader.until_sent(body));
        return Ok(response);
    }
    let mut gzip = None;
    if may_hide_a_cut(&request.parts, content.is_json) {
        // However long this takes: a timeout is visible to the client, and a cut may not be.
        match measure(access, &mut reader, &mut content, std::mem::take(&mut first)).await? {
            Measured::Whole(whole, lease) => {
                let mut body = [encode_whole(request, &reader, &mut response, whole).into()];
                Held::until_sent(lease, &mut body);
                let [body] = body;
                *response.body_mut() = Body::from(body);
                return Ok(response);
            }
            // Its compressed length would depend on where the pages of the second reading end.
            Measured::Length(len) => set(&mut response, header::CONTENT_LENGTH, len),
        }
        reader.rewind();
        content = Content::of(&reader);
    } else if may_compress(request, &reader) {
        declare_gzip(&mut response);
        gzip = Some(Gzip::within(request.app.entrance.compression_budget()));
    }
    let mut encode = move |reader: &mut Reader, chunk: Vec<u8>, is_last| {
        reader.until_sent(match &mut gzip {
            Some(gzip) => gzip.encode(&chunk, is_last),
            None => chunk,
        })
    };
    let (session, first) = (access.for_session(), encode(&mut reader, first, false));
    *response.body_mut() = written_by(|output| async move {
        send(&output, first).await?;
        loop {
            let next = next_chunk(&session, &mut reader, &mut content).await;
            let (chunk, is_last) = next
                .inspect_err(|failure| note_failure(&session, failure))
                .map_err(|_| Broken)?;
            let chunk = encode(&mut reader, chunk, is_last);
            send(&output, chunk).await?;
            if is_last {
                return Ok::<(), Broken>(());
            }
            // Compressed pages may never fill the socket.
            yield_now().await;
        }
    });
    Ok(revocable(access, response))
}

/// Whether a cut response without a length could look complete to the client.
///
/// In HTTP/1.0 only a TCP reset shows a cut, and relays such as Docker's port proxy do not pass that on. HAProxy 2.6 ends
/// an HTTP/2 client's response normally, which only the parser of a JSON array notices.
fn may_hide_a_cut(request: &Parts, is_json: bool) -> bool {
    request.version == Version::HTTP_10 || !(is_json || forward::is_direct(request))
}

enum Measured {
    Whole(Vec<u8>, Lease),
    Length(usize),
}

/// Reads what follows the `first` chunk.
async fn measure(
    access: &Access,
    reader: &mut Reader,
    content: &mut Content,
    first: Vec<u8>,
) -> Result<Measured, Failure> {
    let mut kept = Some((Vec::new(), access.responses().lease()));
    let (mut len, mut chunk, mut is_last) = (0, first, false);
    loop {
        len += chunk.len();
        // Twice its length covers the vector's spare room, and a compressed copy.
        kept.take_if(|(_, lease)| len > KEPT_BYTES_MAX || !lease.try_grow_spare(2 * len + COMPRESS_ABOVE));
        if let Some((whole, _)) = &mut kept {
            whole.extend(&chunk);
        }
        // This also frees the page's reservation.
        drop(reader.until_sent(chunk));
        if is_last {
            return Ok(kept.map_or(Measured::Length(len), |(whole, lease)| {
                Measured::Whole(whole, lease)
            }));
        }
        yield_now().await;
        (chunk, is_last) = next_chunk(access, reader, content).await?;
    }
}

/// Not an encrypted stream, where the compressed length would tell an observer about the content.
fn may_compress(request: &StreamRequest, reader: &Reader) -> bool {
    !is_binary(reader) && !reader.state.is_encrypted() && forward::accepts_gzip(&request.parts)
}

/// Compresses a complete body if that is allowed and makes it shorter.
fn encode_whole(
    request: &StreamRequest,
    reader: &Reader,
    response: &mut Response,
    mut body: Vec<u8>,
) -> Vec<u8> {
    if body.len() > COMPRESS_ABOVE && may_compress(request, reader) {
        let compressed = Gzip::within(request.app.entrance.compression_budget()).encode(&body, true);
        if compressed.len() < body.len() {
            declare_gzip(response);
            body = compressed;
        }
    }
    body.shrink_to_fit();
    body
}

fn declare_gzip(response: &mut Response) {
    set(response, header::CONTENT_ENCODING, "gzip");
    // The bytes depend on where pages end.
    let etag = response.headers().get(header::ETAG);
    if let Some(weak) = etag.and_then(|it| Some(format!("W/{}", it.to_str().ok()?))) {
        set(response, header::ETAG, weak);
    }
}

/// Also returns whether it is the last one. The reader still has its reservation.
async fn next_chunk(
    access: &Access,
    reader: &mut Reader,
    content: &mut Content,
) -> Result<(Vec<u8>, bool), Failure> {
    loop {
        let page = next_page(access, reader).await?;
        if page.is_up_to_date || has_content(&page) {
            return Ok((content.render(&page, page.is_up_to_date), page.is_up_to_date));
        }
    }
}

async fn long_poll(request: &StreamRequest, mut reader: Reader, start: Start) -> Result<Response, Failure> {
    let access = &request.call.access;
    let mut over = pin!(timeout(
        request.app.durable.long_poll_timeout,
        client_left(request)
    ));
    let (mut next, mut is_up_to_date, mut is_closed) =
        (reader.start, reader.start == reader.state.end, false);
    while !is_closed {
        let page = tokio::select! {
            biased;
            page = next_page(access, &mut reader) => page?,
            _ = &mut over => break,
            () = access.stopping(Work::LongPoll), if is_up_to_date => break,
        };
        if is_binary(&reader) && may_end_within_append(&page) {
            // The headers need an end, and only the tail is known to lie between two appends.
            drop(page);
            reader.rewind();
            return catch_up(request, reader, start).await;
        }
        if has_content(&page) {
            let caching = page_caching(request, &reader, start, &page);
            let mut response = head(request, &reader, start, &page, caching);
            if response.status() == StatusCode::OK {
                let body = Content::of(&reader).render(&page, true);
                let body = encode_whole(request, &reader, &mut response, body);
                *response.body_mut() = Body::from(reader.until_sent(body));
            }
            return Ok(response);
        }
        // The reader was up to date during the request, unless it has moved since.
        is_up_to_date = page.is_up_to_date || (is_up_to_date && page.next == next);
        (next, is_closed) = (page.next, page.is_closed);
    }
    let mut response = reply::empty(StatusCode::NO_CONTENT);
    headers::set_position(&mut response, reader.state.offset(next), is_closed);
    if is_up_to_date {
        set(&mut response, headers::UP_TO_DATE, true);
    }
    Ok(response)
}

/// Never resolves in HTTP/2, where the handler of a client that leaves is dropped.
async fn client_left(request: &StreamRequest) {
    match request.parts.extensions.get::<ClientClose>() {
        Some(close) => close.wait().await,
        None => pending().await,
    }
    sleep(HALF_CLOSED_WAIT).await;
}

fn page_caching(request: &StreamRequest, reader: &Reader, start: Start, page: &Page) -> &'static str {
    // With any other tag, the URL may also fit a later stream of this name, such as another fork of the same source.
    // No request follows a closing page, so its reader would never learn of a restore.
    if page.is_closed || !matches!(start, Start::At(offset) if offset.tag == reader.state.settings().tags.own)
    {
        "no-cache"
    } else if request.call.access.has_token() || request.parts.headers.contains_key(header::AUTHORIZATION) {
        // A gateway may have checked the header.
        "private, max-age=60"
    } else {
        "public, max-age=60"
    }
}

/// The status and headers of a response that ends with `page`.
fn head(request: &StreamRequest, reader: &Reader, start: Start, page: &Page, caching: &str) -> Response {
    let mut response = reply::empty(StatusCode::OK);
    set(
        &mut response,
        header::CONTENT_TYPE,
        &reader.state.settings().content_type,
    );
    headers::set_position(&mut response, reader.state.offset(page.next), page.is_closed);
    if page.is_up_to_date {
        set(&mut response, headers::UP_TO_DATE, true);
    }
    if start == Start::Now {
        return response;
    }
    let etag = reader.etag(page);
    let lists = request.parts.headers.get_all(header::IF_NONE_MATCH).iter();
    let mut known = lists
        .filter_map(|list| list.to_str().ok())
        .flat_map(|list| list.split(',').map(str::trim));
    let matched = known.find(|tag| tag.trim_start_matches("W/") == etag);
    if matched.is_some() {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    }
    // The weak tag confirms a cache's compressed copy, so only a client that accepts one may get it.
    let is_weak = matched.is_some_and(|tag| tag != etag) && may_compress(request, reader);
    set(
        &mut response,
        header::ETAG,
        if is_weak { format!("W/{etag}") } else { etag },
    );
    if !reader.state.is_encrypted() {
        set(&mut response, header::CACHE_CONTROL, caching);
        // A gateway may have removed `Authorization` after checking it.
        set(&mut response, header::VARY, "authorization, accept-encoding");
    }
    response
}

/// Fails when a stopping node has no time left, or the caller's token ends. Cancel safe.
pub(super) async fn next_page(access: &Access, reader: &mut Reader) -> Result<Page, Failure> {
    next_page_unless(access.interrupted(Work::Request), access, reader).await
}

pub(super) async fn next_page_unless(
    ended: impl Future<Output = ServiceError>,
    access: &Access,
    reader: &mut Reader,
) -> Result<Page, Failure> {
    let page = tokio::select! {
        biased;
        why = ended => return Err(why.into()),
        page = reader.next_page() => page,
    };
    page.map_err(|error| match error {
        _ if error.code() == Some(ErrorCode::StreamDeletionPending) => {
            ServiceError::new(ErrorCode::StreamNotFound, "the stream was deleted or has expired").into()
        }
        DurableError::Service(error) => access.redact_error(error).into(),
        error => error.into(),
    })
}

/// Returns when the connection has taken the chunk, so that a slow client holds one page at a time.
pub(super) async fn send(output: &Output, chunk: Bytes) -> Result<(), Broken> {
    output.send(chunk).await?;
    output.taken().await;
    Ok(())
}

/// Counts an error that comes after the status was sent.
pub(super) fn note_failure(access: &Access, failure: &Failure) {
    access.session_failed(Code::Api(failure.code().unwrap_or(ErrorCode::Other)));
}

pub(super) fn is_binary(reader: &Reader) -> bool {
    let content_type = &reader.state.settings().content_type;
    !content_type.is_text() && !content_type.is_json()
}

/// A large binary body is stored as records of the largest size and a rest. Yjs cannot decode them separately.
pub(super) fn may_end_within_append(page: &Page) -> bool {
    let is_full = |body: &Bytes| metered_bytes(0, 0, body.len()) == BATCH_METERED_BYTES_MAX;
    !page.is_up_to_date && page.bodies().last().is_some_and(is_full)
}

pub(super) fn has_content(page: &Page) -> bool {
    page.bodies().any(|body| !body.is_empty())
}

/// Joins the bodies of records, into one array if they are JSON.
pub(super) struct Content {
    is_json: bool,
    has_begun: bool,
}

impl Content {
    pub fn of(reader: &Reader) -> Self {
        Self::new(reader.state.settings().content_type.is_json())
    }

    pub fn new(is_json: bool) -> Self {
        Self {
            is_json,
            has_begun: false,
        }
    }

    pub fn render(&mut self, page: &Page, is_last: bool) -> Vec<u8> {
        let mut out = Vec::with_capacity(page.bodies().map(|body| body.len() + 1).sum::<usize>() + 2);
        for body in page.bodies() {
            if self.is_json {
                out.push(if self.has_begun { b',' } else { b'[' });
            }
            out.extend_from_slice(body);
            self.has_begun = true;
        }
        if self.is_json && is_last {
            out.extend_from_slice(if self.has_begun { b"]" } else { b"[]" });
        }
        out
    }
}
