//! The form in which a starting node passes a client's request on to a node that serves.
//!
//! The request keeps its method and body. The rest of its head travels in headers with a prefix, so that it arrives as the
//! client sent it, and cannot be taken for what nodes tell each other.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::response::Response;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Uri, Version, header};
use http_body::{Frame, SizeHint};
use millrace_server_base::memory::Lease;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::PollSemaphore;

/// On the forward port.
pub const PATH: &str = "/millrace.peer.v1.Proxy/Request";
/// Tells the response of a node's API from a refusal of its forward port.
pub const MARK: (HeaderName, HeaderValue) = (
    HeaderName::from_static("millrace-proxied"),
    HeaderValue::from_static("1"),
);

/// Says that the client has used TLS, whether or not the other node does.
pub const USES_TLS: (HeaderName, HeaderValue) = (
    HeaderName::from_static("client-x-forwarded-proto"),
    HeaderValue::from_static("https"),
);

/// Frames of a response that may wait for its client.
const FRAMES_MAX: usize = 2;
const PREFIX: &str = "client-";
const ADDRESS: HeaderName = HeaderName::from_static("millrace-client");
const TARGET: HeaderName = HeaderName::from_static("millrace-target");
const VERSION: HeaderName = HeaderName::from_static("millrace-version");
const VERSIONS: [(Version, &str); 3] = [
    (Version::HTTP_10, "1.0"),
    (Version::HTTP_11, "1.1"),
    (Version::HTTP_2, "2"),
];

/// The forward port of a node that serves.
pub trait Upstream: Send + Sync {
    fn send(&self, request: Request) -> BoxFuture<'static, Result<Response, Undelivered>>;
    /// Bytes of one request body that it accepts without reading them.
    fn upload_window(&self) -> usize;
}

pub enum Undelivered {
    NotSent,
    /// The other node may have applied it.
    Lost(String),
}

pub(super) async fn send(
    upstream: &dyn Upstream,
    request: Request,
    client: SocketAddr,
) -> Result<Response, Undelivered> {
    let mut response = upstream
        .send(wrap(request, client).ok_or(Undelivered::NotSent)?)
        .await?;
    response
        .headers_mut()
        .remove(MARK.0)
        .ok_or(Undelivered::NotSent)?;
    *response.version_mut() = Version::default();
    Ok(response)
}

/// Takes a response only as fast as the client does, so that the rest stays in the other node's budget.
pub(super) fn paced(body: Body, lease: Lease) -> Body {
    Body::new(Paced {
        body,
        frames: PollSemaphore::new(Arc::new(Semaphore::new(FRAMES_MAX))),
        permit: None,
        _lease: lease,
    })
}

struct Paced {
    body: Body,
    frames: PollSemaphore,
    /// For the next frame.
    permit: Option<OwnedSemaphorePermit>,
    _lease: Lease,
}

/// A copy, because the original keeps the connection's whole buffer.
struct Unsent {
    bytes: Vec<u8>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl http_body::Body for Paced {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.permit.is_none() {
            self.permit = ready!(self.frames.poll_acquire(cx));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let _permit = self.permit.take();
        let counted = |data: Bytes| {
            Bytes::from_owner(Unsent {
                bytes: data.to_vec(),
                _permit,
            })
        };
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(counted))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

fn wrap(request: Request, client: SocketAddr) -> Option<Request> {
    let (parts, body) = request.into_parts();
    let mut headers = HeaderMap::new();
    for (name, value) in &parts.headers {
        headers
            .try_append(
                HeaderName::try_from(format!("{PREFIX}{name}")).ok()?,
                value.clone(),
            )
            .ok()?;
    }
    let (_, version) = VERSIONS.into_iter().find(|(it, _)| *it == parts.version)?;
    headers.insert(VERSION, HeaderValue::from_static(version));
    headers.insert(ADDRESS, client.to_string().try_into().ok()?);
    headers.insert(TARGET, parts.uri.to_string().try_into().ok()?);
    let wrapped = Request::builder()
        .method(parts.method)
        .uri(format!("http://millrace.node{PATH}"));
    let mut wrapped = wrapped.body(body).ok()?;
    *wrapped.headers_mut() = headers;
    Some(wrapped)
}

/// The client's request and address.
pub(super) fn unwrap(wrapped: Request) -> Option<(Request, SocketAddr)> {
    let (parts, body) = wrapped.into_parts();
    let text = |name| parts.headers.get(name)?.to_str().ok();
    let (version, _) = VERSIONS.into_iter().find(|(_, it)| Some(*it) == text(VERSION))?;
    let uri = Uri::try_from(parts.headers.get(TARGET)?.as_bytes()).ok()?;
    let mut request = Request::builder().method(&parts.method).version(version).uri(uri);
    for (name, value) in &parts.headers {
        if let Some(name) = name.as_str().strip_prefix(PREFIX) {
            request = request.header(name, value);
        }
    }
    Some((request.body(body).ok()?, text(ADDRESS)?.parse().ok()?))
}

pub(super) fn mark(mut response: Response) -> Response {
    // Handlers set it for HTTP/1.1. HTTP/2 forbids it.
    response.headers_mut().remove(header::CONNECTION);
    response.headers_mut().insert(MARK.0, MARK.1);
    response
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, stream};
    use http_body_util::BodyExt;
    use millrace_server_base::memory::{Budget, Client};

    use super::*;

    #[test]
    fn a_response_is_taken_only_as_its_client_takes_it() {
        let lease = Budget::new("test", 1, Default::default())
            .of(Client::Local)
            .lease();
        let mut body = paced(Body::from_stream(stream::repeat(Ok::<_, String>("frame"))), lease);
        let mut unsent = Vec::from_iter((0..10).map_while(|_| body.frame().now_or_never()));
        assert_eq!(unsent.len(), FRAMES_MAX);
        unsent.pop();
        assert!(body.frame().now_or_never().is_some());
    }

    #[test]
    fn a_head_arrives_as_it_was_sent_and_cannot_name_another_client() {
        let client: SocketAddr = "[2001:db8::1]:4000".parse().unwrap();
        for (version, uri) in [
            (Version::HTTP_10, "/v1/streams/a%2Fb/ü?x=1"),
            (Version::HTTP_2, "https://b.example/v1"),
        ] {
            let sent = || {
                let request = Request::put(uri)
                    .version(version)
                    .header("connection", "keep-alive");
                let request = request.header("accept", "a").header("accept", "b");
                request
                    .header(ADDRESS, "192.0.2.1:1")
                    .body(Body::empty())
                    .unwrap()
            };
            let (arrived, from) = unwrap(wrap(sent(), client).unwrap()).unwrap();
            assert_eq!(from, client);
            assert_eq!(
                format!("{:?}", arrived.into_parts().0),
                format!("{:?}", sent().into_parts().0)
            );
        }
    }
}
