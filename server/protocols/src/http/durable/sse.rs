//! Live reads as server-sent events: each page is a `data` event and a `control` event, sent together. The pages of
//! one large binary append share these events.
//!
//! The protocol has no event for errors. The response ends, and the client gets a status when it reconnects. Inside an
//! event the response is aborted instead, because clients deliver half an event at a normal end.

use std::io::Write;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::http::header;
use axum::http::request::Parts;
use axum::response::Response;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures::FutureExt;
use millrace_api::durable::Offset;
use millrace_api::position::{SeqNum, Timestamp};
use millrace_server_base::rpc::output::{Broken, Output, Source, written_by};
use millrace_server_service::access::{Access, Work};
use millrace_server_service::auth::Ending;
use millrace_server_service::operations::Form;
use millrace_server_service::operations::durable::{Page, Reader};
use tokio::time::{Sleep, sleep, timeout_at};

use super::headers::{self, set};
use super::read::{
    Content, has_content, is_binary, may_end_within_append, next_page, next_page_unless, note_failure, send,
};
use crate::class::Framing;
use crate::http::sse::last_event_id_in_query;
use crate::revocable::revocable;
use crate::web::failure::Failure;
use crate::web::{media, reply};

/// The protocol asks for this, so that a CDN can join the readers of a stream again.
const RESPONSE_LIFETIME: Duration = Duration::from_secs(60);

/// What an `EventSource` sends back when it reconnects to its first URL. It is also a valid offset.
#[derive(Clone, Copy)]
pub(super) struct EventId {
    pub offset: Offset,
    /// The event reports that the stream is closed.
    pub is_last: bool,
}

impl EventId {
    /// Replaces the digits that an offset ignores.
    const LAST: &str = "999";

    pub fn last_seen(request: &Parts) -> Result<Option<Self>, Failure> {
        let in_query = last_event_id_in_query(request)?;
        let in_header = headers::text(&request.headers, &headers::LAST_EVENT_ID)?.filter(|id| !id.is_empty());
        let Some(id) = in_header.or(in_query.as_ref().map(|(_, id)| id.as_str())) else {
            return Ok(None);
        };
        let invalid = || Failure::bad_header("Last-Event-ID must be the ID of an event of this stream");
        Ok(Some(Self {
            offset: Offset::parse(id).ok_or_else(invalid)?,
            is_last: id.ends_with(Self::LAST),
        }))
    }

    /// Writes the end of an event. A `data` event has an ID too, since a cut can part it from its `control` event.
    fn end_event(self, out: &mut Vec<u8>) {
        write!(out, "id: {}", self.offset).expect("a vector grows");
        if self.is_last {
            out.truncate(out.len() - Self::LAST.len());
            out.extend_from_slice(Self::LAST.as_bytes());
        }
        out.extend_from_slice(b"\n\n");
    }
}

struct Events {
    reader: Reader,
    cursor: u64,
    form: Form,
    /// The position after the last page, and whether that was up to date.
    told: Option<(SeqNum, bool)>,
    is_closed: bool,
    unfinished: Option<BinaryEvent>,
    /// The first bytes of a character that a later append completes. Clients decode each event on its own.
    partial_char: Vec<u8>,
}

/// A `data` event with a line of base64 for each page.
#[derive(Default)]
struct BinaryEvent {
    /// The position after its last record, and that record's timestamp.
    next: SeqNum,
    timestamp: Timestamp,
    /// Up to two bytes that wait for the next line, since only the last one may be padded.
    rest: Vec<u8>,
}

impl BinaryEvent {
    /// All records of an append have the same timestamp.
    fn ends_before(&self, page: &Page) -> bool {
        page.first_timestamp()
            .is_some_and(|first| first != self.timestamp)
    }

    /// Returns the event if the next page may continue it.
    fn write(mut self, out: &mut Vec<u8>, page: &Page) -> Option<Self> {
        let mut bytes = std::mem::take(&mut self.rest);
        page.bodies().for_each(|body| bytes.extend_from_slice(body));
        let is_waiting = page.first_timestamp().is_none() && !page.is_up_to_date && !page.is_closed;
        let continues = is_waiting || may_end_within_append(page);
        if continues {
            self.rest = bytes.split_off(bytes.len() / 3 * 3);
            (self.next, self.timestamp) = (page.next, self.timestamp.max(page.timestamp));
        }
        write_base64(out, &bytes);
        continues.then_some(self)
    }
}

fn write_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(b"data:");
    out.extend_from_slice(BASE64_STANDARD.encode(bytes).as_bytes());
    out.push(b'\n');
}

pub(super) async fn respond(access: &Access, reader: Reader, cursor: u64) -> Result<Response, Failure> {
    let is_base64 = is_binary(&reader);
    // Without `no-transform`, a compressing proxy collects the events until the response ends.
    let caching = if reader.state.is_encrypted() {
        "no-cache, no-store, no-transform"
    } else {
        "no-cache, no-transform"
    };
    let form = if is_base64 {
        Form::DurableBase64
    } else if reader.state.settings().content_type.is_json() {
        Form::DurableJson
    } else {
        Form::DurableText
    };
    let mut events = Events {
        reader,
        cursor,
        form,
        told: None,
        is_closed: false,
        unfinished: None,
        partial_char: Vec::new(),
    };
    let first = events.next(access).await?;
    let follower = Box::new(Follower {
        events,
        access: access.for_session(),
        ending: access.follower_ending(),
        lifetime: Box::pin(sleep(RESPONSE_LIFETIME)),
        suffix: None,
    });
    let body = written_by(|output| follower.run(first, output));
    let mut response = reply::stream(media::EVENT_STREAM, body);
    set(&mut response, header::CACHE_CONTROL, caching);
    set(&mut response, header::VARY, headers::LAST_EVENT_ID);
    if is_base64 {
        set(&mut response, headers::SSE_ENCODING, "base64");
    }
    Ok(revocable(access, response))
}

/// A response after its first page.
struct Follower {
    events: Events,
    access: Access,
    ending: Ending,
    lifetime: Pin<Box<Sleep>>,
    /// The ID and the `control` event that follow the shared part of a `data` event.
    suffix: Option<Bytes>,
}

impl Follower {
    async fn run(mut self: Box<Self>, first: Bytes, output: Output) -> Result<(), Broken> {
        send(&output, first).await?;
        while !self.events.is_closed {
            if self.events.is_at_boundary() {
                self = output.write_from(self).await?;
            }
            // Boxed, so that the many followers at the tail have no room for it.
            let Some(chunk) = Box::pin(self.next()).await else {
                break;
            };
            send(&output, chunk).await?;
        }
        if !self.events.is_closed && self.access.stopping(Work::Session).now_or_never().is_some() {
            let began = self.lifetime.deadline() - RESPONSE_LIFETIME;
            let _ = Box::pin(timeout_at(
                began + Framing::DurableEvents.lifetime_min(),
                self.access.interrupted(Work::Request),
            ))
            .await;
        }
        self.events.unfinished.map_or(Ok(()), |_| Err(Broken))
    }

    /// `None` ends the response.
    async fn next(&mut self) -> Option<Bytes> {
        let next = if !self.events.is_at_boundary() {
            self.events.next(&self.access).await
        } else {
            timeout_at(self.lifetime.deadline(), self.events.next(&self.access))
                .await
                .ok()?
        };
        next.inspect_err(|failure| note_failure(&self.access, failure))
            .ok()
    }
}

impl Source for Box<Follower> {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if self.suffix.is_some()
            || self.ending.poll_unpin(cx).is_ready()
            || self.lifetime.poll_unpin(cx).is_ready()
        {
            return Poll::Ready(self.suffix.take());
        }
        let (form, events) = (self.events.form, &mut self.events);
        let encode = |page: &Page| {
            let content = has_content(page).then(|| content(form, page))?;
            if form == Form::DurableText && complete_len(&content) < content.len() {
                return None;
            }
            let mut out = Vec::new();
            write_data(&mut out, form, &content);
            out.shrink_to_fit();
            Some(out.into())
        };
        let Some((shared, next)) = ready!(events.reader.poll_shared_page(cx, form, encode)) else {
            return Poll::Ready(None);
        };
        events.told = Some((next, true));
        let (mut suffix, id) = (Vec::with_capacity(224), events.id(next, false));
        id.end_event(&mut suffix);
        events.write_control(&mut suffix, id, true);
        self.suffix = Some(suffix.into());
        Poll::Ready(Some(shared))
    }
}

impl Events {
    /// Whether a client that reconnects now loses nothing.
    fn is_at_boundary(&self) -> bool {
        self.unfinished.is_none() && self.partial_char.is_empty()
    }

    /// The page's content. Text ends with a complete character, unless the stream ends there.
    fn take_content(&mut self, page: &Page) -> Vec<u8> {
        let mut content = content(self.form, page);
        if self.form == Form::DurableText {
            content.splice(..0, std::mem::take(&mut self.partial_char));
            if !page.is_closed {
                self.partial_char = content.split_off(complete_len(&content));
            }
        }
        content
    }

    async fn next(&mut self, access: &Access) -> Result<Bytes, Failure> {
        let page = if self.unfinished.is_some() || self.told.is_none() {
            // A stopping node completes an event and begins the response, because the npm client reconnects only after a
            // normal end.
            next_page(access, &mut self.reader).await?
        } else {
            next_page_unless(access.interrupted(Work::Session), access, &mut self.reader).await?
        };
        let is_known = self
            .told
            .is_some_and(|told| told >= (page.next, page.is_up_to_date));
        if is_known && !page.is_closed && self.unfinished.is_none() {
            // A comment keeps proxies from closing the connection.
            return Ok(Bytes::from_static(b":\n\n"));
        }
        (self.told, self.is_closed) = (Some((page.next, page.is_up_to_date)), page.is_closed);
        let encoded = self.encode(&page);
        Ok(self.reader.until_sent(encoded))
    }

    fn encode(&mut self, page: &Page) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(event) = self.unfinished.take_if(|event| event.ends_before(page)) {
            write_base64(&mut out, &event.rest);
            self.id(event.next, false).end_event(&mut out);
            self.write_control(&mut out, self.id(event.next, false), false);
        }
        if self.unfinished.is_some() || (self.form == Form::DurableBase64 && has_content(page)) {
            if self.unfinished.is_none() {
                out.extend_from_slice(b"event: data\n");
            }
            self.unfinished = self.unfinished.take().unwrap_or_default().write(&mut out, page);
            if self.unfinished.is_some() {
                return out;
            }
            self.id(page.next, false).end_event(&mut out);
        } else if has_content(page) || (page.is_closed && !self.partial_char.is_empty()) {
            write_data(&mut out, self.form, &self.take_content(page));
            self.id(page.next, false).end_event(&mut out);
        }
        self.write_control(&mut out, self.id(page.next, page.is_closed), page.is_up_to_date);
        out
    }

    fn id(&self, next: SeqNum, is_last: bool) -> EventId {
        let offset = self.reader.state.offset(next);
        EventId { offset, is_last }
    }

    fn write_control(&self, out: &mut Vec<u8>, id: EventId, up_to_date: bool) {
        out.extend_from_slice(b"event: control\n");
        write!(out, r#"data:{{"streamNextOffset":"{}""#, id.offset).expect("a vector grows");
        if !id.is_last {
            write!(out, r#","streamCursor":"{}""#, self.cursor).expect("a vector grows");
        }
        if up_to_date {
            out.extend_from_slice(br#","upToDate":true"#);
        }
        if id.is_last {
            out.extend_from_slice(br#","streamClosed":true"#);
        }
        out.extend_from_slice(b"}\n");
        id.end_event(out);
    }
}

fn content(form: Form, page: &Page) -> Vec<u8> {
    Content::new(form == Form::DurableJson).render(page, true)
}

/// The length of UTF-8 text without an incomplete character at its end.
fn complete_len(text: &[u8]) -> usize {
    let is_incomplete = |at: &usize| {
        str::from_utf8(&text[*at..])
            .is_err_and(|error| error.valid_up_to() == 0 && error.error_len().is_none())
    };
    (text.len().saturating_sub(3)..text.len())
        .find(is_incomplete)
        .unwrap_or(text.len())
}

/// Writes a `data` event, up to its ID. Every line gets a field of its own, so that content cannot pose as an event.
fn write_data(out: &mut Vec<u8>, form: Form, content: &[u8]) {
    out.extend_from_slice(b"event: data\n");
    if form == Form::DurableBase64 {
        return write_base64(out, content);
    }
    let mut payload = content;
    loop {
        let len = payload.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
        let (line, rest) = payload.split_at(len.unwrap_or(payload.len()));
        // Parsers drop one space after the colon.
        out.extend_from_slice(if line.starts_with(b" ") {
            b"data: "
        } else {
            b"data:"
        });
        out.extend_from_slice(line);
        out.push(b'\n');
        match rest {
            [] => return,
            [b'\r', b'\n', rest @ ..] | [_, rest @ ..] => payload = rest,
        }
    }
}
