//! Keeps the lease of a forwarded claim from being stranded, which would stall its stream and count as an attempt.
//!
//! The owner names the lease in a header. The forwarder takes the whole job before it answers, and gives the lease back if
//! it cannot.

use std::convert::Infallible;

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::Response;
use futures::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use millrace_api::json::Lease;
use millrace_server_base::memory::Held;
use millrace_server_service::access::Access;

pub(super) const LEASE: HeaderName = HeaderName::from_static("millrace-lease");

pub(crate) fn name_lease(response: &mut Response, lease: Lease) {
    let text = HeaderValue::try_from(lease.to_string()).expect("a lease is ASCII");
    response.headers_mut().insert(LEASE, text);
}

/// Reads a job into the client's share of memory. Returns its lease if it does not fit, or does not arrive whole.
pub(super) async fn receive(access: &Access, response: Response) -> Result<Response, Lease> {
    let (mut parts, mut body) = response.into_parts();
    let named = parts.headers.remove(LEASE);
    let Some(lease) = named.and_then(|it| it.to_str().ok()?.parse::<Lease>().ok()) else {
        return Ok(Response::from_parts(parts, body));
    };
    let length = parts.headers.get(header::CONTENT_LENGTH);
    let length = length.and_then(|it| it.to_str().ok()?.parse().ok()).unwrap_or(0);
    // These bytes are on their way, so they cannot wait for a turn.
    let Ok(mut memory) = access.responses().lease_now(length) else {
        return Err(lease);
    };
    let (mut chunks, mut trailers) = (Vec::new(), None);
    loop {
        if !memory.try_grow_now(Held::size_of(&chunks)) {
            return Err(lease);
        }
        match body.frame().await.map(|it| it.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => chunks.push(data),
            Some(Ok(Err(last))) => trailers = last.into_trailers().ok(),
            Some(Err(_)) => return Err(lease),
            None => break,
        }
    }
    // In gRPC, a relay reports a failure in the trailers.
    if trailers
        .as_ref()
        .and_then(|it| it.get("grpc-status"))
        .is_some_and(|it| it != "0")
    {
        return Err(lease);
    }
    Held::until_sent(memory, &mut chunks);
    let frames = chunks
        .into_iter()
        .map(Frame::data)
        .chain(trailers.map(Frame::trailers));
    let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)));
    Ok(Response::from_parts(parts, Body::new(body)))
}
