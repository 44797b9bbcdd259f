//! Serves the calls and snapshots of other members.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{Stream, StreamExt};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};
use tower::ServiceExt;

use super::connect::Io;
use super::guard::{Guard, Said};
use super::remote::Remote;
use super::tls::Tls;
use super::{CONNECTION_WINDOW_BYTES, MESSAGE_BYTES_MAX, STREAM_WINDOW_BYTES};
use crate::error::MetaError;
use crate::group::{MemberSlot, Meta};
use crate::identity::Caller;
use crate::network::Call;
use crate::pb::node as pb;
use pb::group_server::{Group, GroupServer};

/// Open connections. More wait to be accepted.
const CONNECTIONS_MAX: usize = 1024;

/// Concurrent TLS handshakes. More wait to be accepted.
const HANDSHAKES_MAX: usize = 64;

/// A peer with a slower handshake is refused.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

const STREAMS_PER_CONNECTION_MAX: u32 = 1024;
const FRAME_BYTES_MAX: u32 = 1 << 20;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Snapshots that are received at the same time: a former leader may not have heard of the new one yet.
const SNAPSHOTS_MAX: usize = 2;

/// A snapshot ends if its sender sends nothing for so long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The group's own service. The node adds its other services for members.
pub fn service(slot: MemberSlot) -> Routes {
    let service = GroupServer::new(Service {
        slot,
        snapshots: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
    });
    Routes::new(
        service
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX),
    )
}

/// Serves accepted connections until their stream ends. Spawn it on the member's runtime.
///
/// Every call, for whichever service, must come from this cluster and be meant for this node, and has its [`Caller`] as
/// an extension. Without `tls` connections are plain. An error of one connection ends only that one.
pub async fn serve<IO: Io, E: std::fmt::Display + Send + 'static>(
    incoming: impl Stream<Item = Result<(IO, SocketAddr), E>> + Send + 'static,
    routes: Routes,
    slot: MemberSlot,
    tls: Option<Tls>,
) {
    let said = Said::default();
    let service = Guard::new(routes.prepare(), slot, said.clone());
    // Not tonic's server, which cannot be told how to spawn its tasks.
    let mut http = http2::Builder::new(millrace_relay::Executor);
    http.timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    let mut connections = pin!(secured(incoming, tls, said));
    while let Some(Accepted { io, remote, permit }) = connections.next().await {
        let service = service
            .clone()
            .map_request(move |mut request: http::Request<Incoming>| {
                request.extensions_mut().insert(remote);
                request.map(Body::new)
            });
        let served = http.serve_connection(TokioIo::new(io), TowerToHyperService::new(service));
        millrace_relay::spawn(async move {
            if let Err(error) = served.await {
                tracing::debug!(%error, "peer connection closed");
            }
            drop(permit);
        });
    }
}

/// A connection that is ready for calls.
struct Accepted {
    io: Box<dyn Io>,
    remote: Remote,
    permit: OwnedSemaphorePermit,
}

impl Accepted {
    fn new(io: impl Io, remote: Remote, permit: OwnedSemaphorePermit) -> Self {
        Self {
            io: Box::new(io),
            remote,
            permit,
        }
    }
}

/// Runs several handshakes at a time, and drops the connections of those that fail.
fn secured<IO: Io, E: std::fmt::Display + Send + 'static>(
    incoming: impl Stream<Item = Result<(IO, SocketAddr), E>> + Send + 'static,
    tls: Option<Tls>,
    said: Said,
) -> impl Stream<Item = Accepted> + Send + 'static {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let shake = move |accepted: Result<(IO, SocketAddr), E>| {
        let acceptor = tls.as_ref().map(Tls::acceptor);
        let (room, said) = (room.clone(), said.clone());
        async move {
            let permit = room.acquire_owned().await.ok()?;
            let (io, address) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a peer connection");
                    return None;
                }
            };
            let Some(acceptor) = acceptor else {
                return Some(Accepted::new(io, Remote::new(address, None), permit));
            };
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(io)).await {
                Ok(Ok(io)) => {
                    let remote = Remote::new(address, Some(io.get_ref().1));
                    Some(Accepted::new(io, remote, permit))
                }
                Ok(Err(error)) => {
                    said.turned_away(&format!("TLS: {error}"));
                    None
                }
                Err(_) => None,
            }
        }
    };
    incoming
        .map(shake)
        .buffer_unordered(HANDSHAKES_MAX)
        .filter_map(futures::future::ready)
}

struct Service {
    slot: MemberSlot,
    snapshots: Arc<Semaphore>,
}

impl Service {
    fn member(&self) -> Result<Meta, Status> {
        self.slot
            .member()
            .ok_or_else(|| Status::failed_precondition("the node is starting or stopping"))
    }
}

fn caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    let caller = request.extensions().get::<Caller>().copied();
    caller.ok_or_else(|| Status::permission_denied("the caller is not identified"))
}

#[async_trait]
impl Group for Service {
    async fn call(&self, request: Request<pb::CallRequest>) -> Result<Response<pb::CallResponse>, Status> {
        let caller = caller(&request)?;
        let request = request.into_inner();
        let call = u8::try_from(request.call).ok().and_then(Call::from_number);
        let call = call.ok_or_else(|| Status::unimplemented(format!("unknown method {}", request.call)))?;
        let answer = self.member()?.serve_caller(&caller, call, &request.body).await;
        Ok(Response::new(pb::CallResponse {
            body: answer.map_err(status)?.into(),
        }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotPart>>,
    ) -> Result<Response<pb::CallResponse>, Status> {
        use pb::snapshot_part::Part;
        let caller = caller(&request)?;
        let member = self.member()?;
        member.admit(&caller, Call::Append).map_err(status)?;
        let permit = self.snapshots.clone().try_acquire_owned();
        let _permit =
            permit.map_err(|_| Status::resource_exhausted("too many concurrent snapshot transfers"))?;
        let mut parts = request.into_inner();
        let Some(Part::Opening(opening)) = next(&mut parts).await? else {
            return Err(Status::invalid_argument(
                "a snapshot transfer must begin with an opening message",
            ));
        };
        let mut incoming = member.receive_snapshot(&opening).await.map_err(status)?;
        drop(member);
        while let Some(part) = next(&mut parts).await? {
            let Part::Piece(piece) = part else {
                return Err(Status::invalid_argument(
                    "duplicate opening message in a snapshot transfer",
                ));
            };
            incoming = incoming.accept(piece.into()).await.map_err(status)?;
        }
        let body = incoming.finish().await.map_err(status)?.into();
        Ok(Response::new(pb::CallResponse { body }))
    }
}

/// The next part; `None` at the end.
async fn next(parts: &mut Streaming<pb::SnapshotPart>) -> Result<Option<pb::snapshot_part::Part>, Status> {
    let message = tokio::time::timeout(STALL_TIMEOUT, parts.message()).await;
    let message = message.map_err(|_| Status::deadline_exceeded("timed out waiting for snapshot data"))??;
    let part = |message: pb::SnapshotPart| {
        message
            .part
            .ok_or_else(|| Status::invalid_argument("unsupported snapshot part from a newer release"))
    };
    message.map(part).transpose()
}

fn status(error: MetaError) -> Status {
    let text = error.to_string();
    match error {
        // The caller is not admitted.
        MetaError::Refused(_) => Status::permission_denied(text),
        MetaError::Invalid(_) => Status::invalid_argument(text),
        MetaError::Retry(_) | MetaError::Closed(_) => Status::unavailable(text),
        MetaError::Unknown(_) => Status::unknown(text),
        MetaError::Unusable(_) | MetaError::Store(_) => Status::internal(text),
    }
}
