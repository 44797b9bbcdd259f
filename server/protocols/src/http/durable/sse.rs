//! Live reads as server-sent events: each page is a `data` event and a `control` event, sent together. The pages of
//! one large binary append share these events.
//!
//! The protocol has no event for errors. The response ends, and the client gets a status when it reconnects.

use std::time::Duration;

use axum::http::header;
use axum::response::Response;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use millrace_api::durable::BODY_BYTES_MAX;
use millrace_api::position::SeqNum;
use millrace_server_base::rpc::output::{Broken, Output, written_by};
use millrace_server_service::access::Access;
use millrace_server_service::operations::durable::{Page, Reader};
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use super::headers::{self, set};
use super::read::{Content, has_content, is_binary, may_end_within_append, next_page, note_failure, send};
use crate::revocable::revocable;
use crate::web::failure::Failure;
use crate::web::{media, reply};

/// The protocol asks for this, so that a CDN can join the readers of a stream again.
const RESPONSE_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Control {
    stream_next_offset: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream_cursor: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    up_to_date: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stream_closed: bool,
}

struct Events {
    reader: Reader,
    cursor: u64,
    is_base64: bool,
    /// The position after the last page, and whether that was up to date.
    told: Option<(SeqNum, bool)>,
    is_closed: bool,
    unfinished: Option<BinaryEvent>,
}

/// A `data` event with a line of base64 for each page. Clients discard it if the response ends after such a line.
#[derive(Default)]
struct BinaryEvent {
    len: usize,
    /// Up to two bytes that wait for the next line, since only the last one may be padded.
    rest: Vec<u8>,
}

impl BinaryEvent {
    /// Returns the event if the next page continues it.
    fn write(mut self, out: &mut Vec<u8>, page: &Page) -> Option<Self> {
        if self.len == 0 {
            out.extend_from_slice(b"event: data\n");
        }
        let mut bytes = std::mem::take(&mut self.rest);
        for body in page.bodies() {
            bytes.extend_from_slice(body);
            self.len += body.len();
        }
        let is_waiting = !has_content(page) && !page.is_up_to_date && !page.is_closed;
        let continues = is_waiting || (may_end_within_append(page) && self.len < BODY_BYTES_MAX);
        if continues {
            self.rest = bytes.split_off(bytes.len() / 3 * 3);
        }
        out.extend_from_slice(b"data:");
        out.extend_from_slice(BASE64_STANDARD.encode(bytes).as_bytes());
        out.extend_from_slice(if continues { b"\n" } else { b"\n\n" });
        continues.then_some(self)
    }
}

pub(super) async fn respond(access: &Access, reader: Reader, cursor: u64) -> Result<Response, Failure> {
    let is_base64 = is_binary(&reader);
    let caching = if reader.state.is_encrypted() {
        "no-cache, no-store"
    } else {
        "no-cache"
    };
    let mut events = Events {
        reader,
        cursor,
        is_base64,
        told: None,
        is_closed: false,
        unfinished: None,
    };
    let first = events.next(access).await?;
    let body = written_by(|output| events.run(access.for_session(), first, output));
    let mut response = reply::stream(media::EVENT_STREAM, body);
    set(&mut response, header::CACHE_CONTROL, caching);
    if is_base64 {
        set(&mut response, headers::SSE_ENCODING, "base64");
    }
    Ok(revocable(access, response))
}

impl Events {
    async fn run(mut self, access: Access, first: Bytes, output: Output) -> Result<(), Broken> {
        let deadline = Instant::now() + RESPONSE_LIFETIME;
        send(&output, first).await?;
        while !self.is_closed {
            let next = if self.unfinished.is_some() {
                self.next(&access).await
            } else if let Ok(next) = timeout_at(deadline, self.next(&access)).await {
                next
            } else {
                break;
            };
            match next {
                Ok(chunk) => send(&output, chunk).await?,
                Err(failure) => {
                    note_failure(&access, &failure);
                    break;
                }
            }
        }
        Ok(())
    }

    async fn next(&mut self, access: &Access) -> Result<Bytes, Failure> {
        let page = next_page(access, &mut self.reader).await?;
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
        if self.unfinished.is_some() || (self.is_base64 && has_content(page)) {
            self.unfinished = self.unfinished.take().unwrap_or_default().write(&mut out, page);
            if self.unfinished.is_some() {
                return out;
            }
        } else if has_content(page) {
            write_event(&mut out, "data", &Content::of(&self.reader).render(page, true));
        }
        let control = Control {
            stream_next_offset: self.reader.state.offset(page.next).to_string(),
            stream_cursor: (!page.is_closed).then(|| self.cursor.to_string()),
            up_to_date: page.is_up_to_date,
            stream_closed: page.is_closed,
        };
        write_event(&mut out, "control", &millrace_api::json::to_vec(&control));
        out
    }
}

/// Every line of the payload gets a field of its own, so that content cannot pose as an event.
fn write_event(out: &mut Vec<u8>, name: &str, mut payload: &[u8]) {
    out.extend_from_slice(format!("event: {name}\n").as_bytes());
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
            [] => return out.push(b'\n'),
            [b'\r', b'\n', rest @ ..] | [_, rest @ ..] => payload = rest,
        }
    }
}
