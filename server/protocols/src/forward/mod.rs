//! Forwards requests to the other clusters of an account. Only a read, or a request that the other cluster
//! has provably not taken, is sent twice.
//!
//! Both clusters authenticate the client. The protocols say where a request belongs, and `relay` moves its bytes.

mod boundary;
pub(crate) mod claim;
pub(crate) mod outcome;
pub(crate) mod place;
mod relay;
mod upload;

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Version, header};
use axum::response::Response;
use bytes::Bytes;
use futures::future::{Either, select};
use futures::{FutureExt, StreamExt, stream};
use http_body::Body as _;
use millrace_api::error::ErrorCode;
use millrace_api::json::Lease;
use millrace_api::limits::CLAIM_STOP_GRACE;
use millrace_api::name::BasinName;
use millrace_server_base::error::ServiceError;
use millrace_server_service::access::{Access, Entrance, Work};
use millrace_server_service::clusters::{CREDENTIAL, Lane, Peer, Unsent};
use millrace_server_service::context::RequestContext;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

pub(crate) use self::place::Target;
use self::relay::Relay;
use self::upload::Upload;
use crate::class::{Framing, Kind, RequestClass};
use crate::intake::{BodyBudget, Intake};
use crate::web::encoding::AcceptEncoding;

const ENVELOPE: HeaderName = HeaderName::from_static("millrace-forwarded");
/// Announces that the response ends with a [mark](Framing::end_mark). It has the value for the client's `cache-control`.
const HAS_END_MARK: HeaderName = HeaderName::from_static("millrace-end-mark");
/// Replaces `content-encoding: gzip`, which a proxy could undo. It has the value for the client's `cache-control`.
const IS_GZIP: HeaderName = HeaderName::from_static("millrace-gzip");
const UNRESPONSIVE: &str = "it does not respond";
/// A read that is lost after this time was waiting for records.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// These concern only the client's connection, or the CORS policy of the node that it reached.
const DROPPED_HEADERS: [&str; 10] = [
    "connection",
    "expect",
    "host",
    "http2-settings",
    "keep-alive",
    "origin",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// What only the first node knows of a request. It is in the extensions of a forwarded one.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub basin: Option<BasinName>,
    /// The scheme and host that the client used.
    pub origin: Option<String>,
    /// For a fork: the basin that a path without one means to the client, unless its host names one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_basin: Option<BasinName>,
    client: Option<SocketAddr>,
    is_http_10: bool,
    /// See [`with_end_mark`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wants_end_mark: bool,
    /// See [`hide_encoding`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    accepts_gzip: bool,
    /// See [`is_direct`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_direct: bool,
    /// See [`RequestContext::must_not_wait`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    must_not_wait: bool,
    /// A claim only gives back this lease, whose job the forwarder could not pass on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returned_lease: Option<Lease>,
}

/// How the other cluster is to treat a request.
#[derive(Clone, Copy, Default)]
struct Terms {
    must_not_wait: bool,
    returned_lease: Option<Lease>,
}

/// Whether the client accepts gzip. The header of a forwarded request can only be that of a proxy between the locations.
pub(crate) fn accepts_gzip(request: &Parts) -> bool {
    match request.extensions.get::<Envelope>() {
        Some(envelope) => envelope.accepts_gzip,
        None => AcceptEncoding::of(&request.headers).allows_gzip(),
    }
}

/// Whether the request is known not to come from HAProxy, which by default adds no header of its own. But it never sends
/// `Connection: keep-alive` in HTTP/1.1, as browsers and the npm and Python clients do.
pub(crate) fn is_direct(request: &Parts) -> bool {
    if let Some(envelope) = request.extensions.get::<Envelope>() {
        return envelope.is_direct;
    }
    let connection = request.headers.get(header::CONNECTION);
    connection.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"keep-alive"))
        && !request.headers.contains_key("x-forwarded-for")
}

/// Authenticates the cluster that has forwarded the request, if one has.
pub(crate) async fn open_envelope(entrance: &Entrance, parts: &mut Parts) -> Result<(), ServiceError> {
    if !parts.headers.contains_key(CREDENTIAL) {
        return Ok(());
    }
    let refused = |why: String| not_applied(format!("another location refused the forwarded request: {why}"));
    let sender = Box::pin(entrance.admit_cluster(parts))
        .await
        .map_err(|error| refused(error.to_string()))?;
    let envelope = parts
        .headers
        .get(ENVELOPE)
        .and_then(|it| serde_json::from_slice::<Envelope>(it.as_bytes()).ok());
    let envelope = envelope
        .filter(|_| !sender.is_invited)
        .ok_or_else(|| refused(format!("invalid {ENVELOPE} header")))?;
    if let Some(ctx) = parts.extensions.get_mut::<RequestContext>() {
        ctx.must_not_wait = envelope.must_not_wait;
        if let Some(client) = envelope.client {
            ctx.set_address(client);
        }
    }
    if envelope.is_http_10 {
        parts.version = Version::HTTP_10;
    }
    parts.extensions.insert(envelope);
    Ok(())
}

/// A request that belongs to another cluster, apart from its head and body.
#[derive(Clone)]
pub(crate) struct Route {
    pub peer: Peer,
    pub target: Target,
    pub class: RequestClass,
    /// These two are for the [`Envelope`].
    pub origin: Option<String>,
    pub default_basin: Option<BasinName>,
}

/// Like [`send`], for a [repeatable](Kind::is_repeatable) request. It sends the request once more if the first is lost before its response, or
/// if this node stops. If it stops, or the first has waited, the other cluster answers a long poll at once: a proxy that has
/// timed out one would time out the next. A claim that carries an acknowledgement is sent only once.
pub(crate) async fn read(
    entrance: &Entrance,
    access: Access,
    mut route: Route,
    mut parts: Parts,
    body: Bytes,
) -> Result<Response, ServiceError> {
    if route.class.kind == Kind::Claim && claim::carries_ack(&parts.headers, &body) {
        route.class.kind = Kind::QueueChange;
    }
    parts.headers.remove(header::CONTENT_LENGTH);
    let attempt = |terms| {
        let request = Request::from_parts(parts.clone(), Body::from(body.clone()));
        send_once(entrance, access.clone(), route.clone(), request, terms)
    };
    let is_lost =
        |error: &ServiceError| matches!(error.code(), Some(ErrorCode::Unavailable | ErrorCode::HotServer));
    let stopping = async {
        access.stopping(Work::Session).await;
        if route.class.kind.holds_lease() {
            sleep(CLAIM_STOP_GRACE).await;
        }
    };
    let began = Instant::now();
    let kind = route.class.kind;
    let first = match select(pin!(stopping), pin!(attempt(Terms::default()))).await {
        Either::Left(((), attempt)) if !kind.is_repeatable() => Some(attempt.await?),
        Either::Right((sent, _)) => Some(sent?),
        Either::Left(_) => None,
    };
    // If so, no failure of the second attempt may say that nothing was applied.
    let may_have_leased = kind.holds_lease()
        && first
            .as_ref()
            .is_none_or(|it| it.as_ref().is_err_and(ServiceError::may_have_happened));
    let mut response = match first.filter(|it| !(kind.is_repeatable() && it.as_ref().is_err_and(is_lost))) {
        Some(response) => response?,
        None => {
            let must_not_wait =
                began.elapsed() >= LONG_WAIT || access.stopping(Work::Session).now_or_never().is_some();
            let terms = Terms {
                must_not_wait,
                returned_lease: None,
            };
            let second = Box::pin(attempt(terms)).await.flatten();
            if may_have_leased && !second.as_ref().is_ok_and(claim::is_success) {
                return Err(claim::in_doubt());
            }
            second?
        }
    };
    let Some(lease) = claim::take_lease(&mut response) else {
        return Ok(response);
    };
    let (entrance, share) = (entrance.clone(), access.responses());
    let give_back = Box::pin(async move {
        let terms = Terms {
            must_not_wait: true,
            returned_lease: Some(lease),
        };
        let request = Request::from_parts(parts, Body::from(body));
        send_once(&entrance, access, route, request, terms)
            .await
            .flatten()
            .ok()
    });
    match claim::pass_on(share, response, give_back).await {
        Err(_) if may_have_leased => Err(claim::in_doubt()),
        passed_on => passed_on,
    }
}

/// Returns the other cluster's response, whatever its status.
pub(crate) async fn send(
    entrance: &Entrance,
    access: Access,
    route: Route,
    request: Request<Body>,
) -> Result<Response, ServiceError> {
    send_once(entrance, access, route, request, Terms::default()).await?
}

/// The outer error means that nothing was sent.
async fn send_once(
    entrance: &Entrance,
    access: Access,
    Route {
        peer,
        target,
        class,
        origin,
        default_basin,
    }: Route,
    request: Request<Body>,
    Terms {
        must_not_wait,
        returned_lease,
    }: Terms,
) -> Result<Result<Response, ServiceError>, ServiceError> {
    let (mut parts, body) = request.into_parts();
    let basin = match &target {
        Target::Basin(basin) => Some(basin.clone()),
        Target::Home | Target::Anywhere => None,
    };
    let (access, pool) = (access.forwarded(basin.as_ref())?, entrance.clusters().pool(&peer));
    let (payer, is_complete) = (access.payer(), body.is_end_stream());
    let intake = Intake::new(&BodyBudget::new(access.memory(), payer, &parts.extensions), body);
    let client = RequestContext::of(&parts.extensions).address();
    let envelope = Envelope {
        basin,
        origin,
        default_basin,
        client,
        is_http_10: parts.version == Version::HTTP_10,
        wants_end_mark: class.framing.and_then(Framing::end_mark).is_some(),
        accepts_gzip: class.framing == Some(Framing::Content) && accepts_gzip(&parts),
        is_direct: class.framing == Some(Framing::Content) && is_direct(&parts),
        must_not_wait,
        returned_lease,
    };
    parts.extensions.clear();
    for name in DROPPED_HEADERS {
        parts.headers.remove(name);
    }
    if class
        .framing
        .is_some_and(|it| it.has_events() || it == Framing::Content)
    {
        // A proxy could otherwise compress the response, and hide where its events or content end.
        parts.headers.remove(header::ACCEPT_ENCODING);
    }
    if class.framing == Some(Framing::Grpc) {
        parts
            .headers
            .insert(header::TE, HeaderValue::from_static("trailers"));
        // Its messages have been decompressed.
        parts.headers.remove(header::CONTENT_LENGTH);
    }
    parts.headers.insert(CREDENTIAL, peer.credential.header());
    parts.headers.insert(
        ENVELOPE,
        HeaderValue::try_from(millrace_api::json::to_vec(&envelope)).expect("names and hosts are ASCII"),
    );

    let lane = if is_complete || (class.kind.is_repeatable() && class.framing == Some(Framing::Grpc)) {
        Lane::Download(payer.family())
    } else {
        Lane::upload(payer, client.filter(|_| class.kind == Kind::AppendSession))
    };
    let head = Request::from_parts(parts, ());
    let mut upload = Upload::new((!is_complete).then_some(intake));
    if !class.kind.is_repeatable() && class.kind != Kind::AppendSession {
        upload.keep_for_retry(lane, head.clone());
    }

    pool.forwarded.inc();
    let opened = async {
        let opened = if pool.is_unresponsive() {
            Err(Unsent::Unreachable(UNRESPONSIVE.into()))
        } else {
            pool.open(lane, head, is_complete).await
        };
        let failed = |why| match why {
            Unsent::NoConnection => not_applied(why.to_string()),
            Unsent::Unreachable(why) => ServiceError::new(
                outcome::unsent_code(&target),
                format!(
                    "cannot reach location {}: {why}; nothing was applied",
                    peer.location
                ),
            ),
        };
        opened.map_err(failed)
    };
    let request = opened.await.inspect_err(|_| {
        pool.failures.inc();
    })?;
    let relay = Relay {
        entrance: entrance.clone(),
        access,
        pool,
        location: peer.location,
        class,
        target,
    };
    Ok(relay.start(request, upload).await)
}

/// Ends a response of unknown length with a mark that the forwarder removes. HAProxy ends a response normally when its node
/// is killed, and the client would take that for all there is.
pub(crate) fn with_end_mark(mut response: Response, mark: &'static [u8]) -> Response {
    let has_length = response.body().size_hint().exact().is_some()
        || response.headers().contains_key(header::CONTENT_LENGTH);
    if response.status() != StatusCode::OK || has_length {
        return response;
    }
    announce(HAS_END_MARK, response.headers_mut());
    response.map(|body| {
        Body::from_stream(
            body.into_data_stream()
                .chain(stream::iter([Ok(Bytes::from_static(mark))])),
        )
    })
}

/// Makes a compressed Durable Streams response opaque to the proxies between the locations.
pub(crate) fn hide_encoding(response: &mut Response) {
    if response.headers_mut().remove(header::CONTENT_ENCODING).is_some() {
        announce(IS_GZIP, response.headers_mut());
    }
}

/// Says that only the forwarder can use the body as it is, so no cache may hand it to a client.
fn announce(name: HeaderName, headers: &mut HeaderMap) {
    let no_store = HeaderValue::from_static("no-store, no-transform");
    let caching = headers.insert(header::CACHE_CONTROL, no_store.clone());
    headers.insert(name, caching.unwrap_or(no_store));
}

/// Undoes [`announce`], and returns whether the response had that header.
fn take_announcement(name: HeaderName, headers: &mut HeaderMap) -> bool {
    let caching = headers.remove(name);
    caching
        .map(|it| headers.insert(header::CACHE_CONTROL, it))
        .is_some()
}

fn not_applied(why: String) -> ServiceError {
    ServiceError::new(ErrorCode::HotServer, format!("{why}; nothing was applied, retry"))
}
