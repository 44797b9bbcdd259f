//! Live reads as server-sent events: each page is a `data` event and a `control` event, sent together.
//!
//! The protocol has no event for errors. The response ends, and the client gets a status when it reconnects.

use std::time::Duration;

use axum::http::header;
use axum::response::Response;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use millrace_api::position::SeqNum;
use millrace_server_base::rpc::output::{Broken, Output, written_by};
use millrace_server_service::access::Access;
use millrace_server_service::operations::durable::{Page, Reader};
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use super::headers::{self, set};
use super::read::{Content, has_content, next_page, note_failure, send};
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
    /// The position in the last control event, and whether that was up to date.
    told: Option<(SeqNum, bool)>,
    is_closed: bool,
}

pub(super) async fn respond(access: &Access, reader: Reader, cursor: u64) -> Result<Response, Failure> {
    let content_type = &reader.state.settings().content_type;
    let is_base64 = !content_type.is_text() && !content_type.is_json();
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
        while !self.is_closed
            && let Ok(next) = timeout_at(deadline, self.next(&access)).await
        {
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
        if is_known && !page.is_closed {
            // A comment keeps proxies from closing the connection.
            return Ok(Bytes::from_static(b":\n\n"));
        }
        (self.told, self.is_closed) = (Some((page.next, page.is_up_to_date)), page.is_closed);
        Ok(self.reader.until_sent(self.encode(&page)))
    }

    fn encode(&self, page: &Page) -> Vec<u8> {
        let mut out = Vec::new();
        if has_content(page) {
            let mut payload = Content::of(&self.reader).render(page, true);
            if self.is_base64 {
                payload = BASE64_STANDARD.encode(payload).into_bytes();
            }
            write_event(&mut out, "data", &payload);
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
