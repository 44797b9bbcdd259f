//! Responses that are sent whole, and the headers of those that are not.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response as HttpResponse, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use millrace_server_base::error::ServiceError;
use millrace_server_base::memory::{Account, Held};
use serde::Serialize;

use super::{headers, media};

/// Room for the headers that the layers and the listener add to a response, so that its map does not have to grow.
const USUAL_HEADERS: usize = 12;

pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = HttpResponse::new(Body::empty());
    *response.status_mut() = status;
    response
}

pub(crate) fn bytes(status: StatusCode, content_type: &'static str, body: Bytes) -> Response {
    with_type(status, content_type, Body::from(body))
}

pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    bytes(status, media::JSON, millrace_api::json::to_vec(value).into())
}

/// A body that may be long, and counts for `account` until it is sent. It may be refused, so its request must have
/// changed nothing.
pub(crate) fn counted(
    account: &Account,
    content_type: &'static str,
    mut body: Vec<u8>,
) -> Result<Response, ServiceError> {
    body.shrink_to_fit();
    let mut body = Bytes::from(body);
    let held = Held::now(account, &mut body)?;
    Ok(holding(held, bytes(StatusCode::OK, content_type, body)))
}

/// Notes the memory that is attached to the body, so that a compressed body can take it over.
pub(crate) fn holding(held: Held, mut response: Response) -> Response {
    response.extensions_mut().insert(held);
    response
}

/// A body in several pieces that are not copied, with its length.
pub(crate) fn parts(content_type: &'static str, parts: Vec<Bytes>) -> Response {
    let left = parts.iter().map(|part| part.len() as u64).sum();
    with_type(
        StatusCode::OK,
        content_type,
        Body::new(Parts {
            parts: parts.into(),
            left,
        }),
    )
}

/// The response of a session. Its headers keep proxies from storing or collecting it.
pub(crate) fn stream(content_type: &'static str, body: Body) -> Response {
    let mut response = with_type(StatusCode::OK, content_type, body);
    let map = response.headers_mut();
    map.insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("private, no-store, no-cache, no-transform"),
    );
    map.insert(headers::ACCEL_BUFFERING, HeaderValue::from_static("no"));
    response
}

/// Forbids caching. All basins and tenants share each URL, and only request headers tell them apart.
pub(crate) fn uncached(mut response: Response) -> Response {
    response
        .headers_mut()
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("private, no-store"));
    response
}

fn with_type(status: StatusCode, content_type: &'static str, body: Body) -> Response {
    let mut response = HttpResponse::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = HeaderMap::with_capacity(USUAL_HEADERS);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

struct Parts {
    parts: VecDeque<Bytes>,
    left: u64,
}

impl http_body::Body for Parts {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let part = self.parts.pop_front();
        self.left -= part.as_ref().map_or(0, |part| part.len() as u64);
        Poll::Ready(part.map(|part| Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.parts.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

/// Joins the `Vary` lines of a handler and of CORS. The cache of nginx before 1.23 heeds only the last line.
pub(crate) fn with_one_vary(mut response: Response) -> Response {
    let lines = response.headers().get_all(header::VARY);
    if lines.iter().nth(1).is_some() {
        let mut names = Vec::new();
        for name in lines
            .iter()
            .flat_map(|it| it.as_bytes().split(|byte| *byte == b','))
        {
            // A forwarded response has those of CORS twice.
            if !names.contains(&name.trim_ascii()) {
                names.push(name.trim_ascii());
            }
        }
        let joined = HeaderValue::try_from(names.join(&b", "[..])).expect("it has only parts of headers");
        response.headers_mut().insert(header::VARY, joined);
    }
    response
}
