//! Serves the calls and snapshots of other members.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::{Stream, StreamExt, stream};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};
use tower::ServiceExt;

use super::connect::Io;
use super::guard::{Guard, Said};
use super::remote::Remote;
use super::room::{Place, Room};
use super::tls::Tls;
use super::{CONNECTION_WINDOW_BYTES, MESSAGE_BYTES_MAX, STREAM_WINDOW_BYTES};
use crate::error::MetaError;
use crate::group::{MemberSlot, Meta};
use crate::identity::Caller;
use crate::network::Call;
use crate::pb::node as pb;
use pb::group_server::{Group, GroupServer};

/// Open connections of one port, if the limit of open files allows for them.
pub const CONNECTIONS_MAX: usize = 1024;

const STREAMS_PER_CONNECTION_MAX: u32 = 1024;
const FRAME_BYTES_MAX: u32 = 1 << 20;
/// A starting node passes the headers of its clients on.
const HEADER_LIST_BYTES_MAX: u32 = 128 << 10;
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
/// Connections beyond `connections_max` wait to be accepted.
pub async fn serve<IO: Io, E: std::fmt::Display + Send + 'static>(
    incoming: impl Stream<Item = Result<(IO, SocketAddr), E>> + Send + 'static,
    routes: Routes,
    slot: MemberSlot,
    tls: Option<Tls>,
    connections_max: usize,
) {
    let said = Said::default();
    let service = Guard::new(routes.prepare(), slot, said.clone());
    // Not tonic's server, which cannot be told how to spawn its tasks.
    let mut http = http2::Builder::new(millrace_relay::Executor);
    http.timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        // After a pause, a peer has given up many requests. The default of 20 would close its connection.
        .max_pending_accept_reset_streams(STREAMS_PER_CONNECTION_MAX as usize)
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    let mut connections = pin!(secured(incoming, tls, said, connections_max));
    while let Some(Accepted {
        io,
        remote,
        mut place,
    }) = connections.next().await
    {
        let has_called = Arc::new(AtomicBool::new(false));
        let calls = has_called.clone();
        let service = service
            .clone()
            .map_request(move |mut request: http::Request<Incoming>| {
                calls.store(true, Ordering::Relaxed);
                request.extensions_mut().insert(remote);
                request.map(Body::new)
            });
        let served = http.serve_connection(TokioIo::new(io), TowerToHyperService::new(service));
        millrace_relay::spawn(async move {
            let silent = pin!(async {
                place.overdue().await;
                if has_called.load(Ordering::Relaxed) {
                    std::future::pending::<()>().await;
                }
            });
            tokio::select! {
                biased;
                served = served => {
                    if let Err(error) = served {
                        tracing::debug!(%error, "peer connection closed");
                    }
                }
                () = millrace_relay::rare(silent) => tracing::debug!("closed a peer connection that made no call"),
            }
        });
    }
}

/// A connection that is ready for calls.
struct Accepted {
    io: Box<dyn Io>,
    remote: Remote,
    place: Place,
}

impl Accepted {
    fn new(io: impl Io, remote: Remote, place: Place) -> Self {
        Self {
            io: Box::new(io),
            remote,
            place,
        }
    }
}

/// Accepts connections while there is room, and drops those whose TLS handshake fails. All handshakes run in one task, so
/// that a flood of them occupies only one of the threads that consensus needs.
fn secured<IO: Io, E: std::fmt::Display + Send + 'static>(
    incoming: impl Stream<Item = Result<(IO, SocketAddr), E>> + Send + 'static,
    tls: Option<Tls>,
    said: Said,
    connections_max: usize,
) -> impl Stream<Item = Accepted> + Send + 'static {
    let state = (Box::pin(incoming), Room::new(connections_max));
    let placed = stream::unfold(state, |(mut incoming, room)| async move {
        let permit = room.permit().await;
        let accepted = incoming.next().await?;
        Some(((accepted, room.place(permit)), (incoming, room)))
    });
    let shake = move |(accepted, mut place): (Result<(IO, SocketAddr), E>, Place)| {
        let acceptor = tls.as_ref().map(Tls::acceptor);
        let said = said.clone();
        async move {
            let (io, address) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a peer connection");
                    return None;
                }
            };
            let Some(acceptor) = acceptor else {
                return Some(Accepted::new(io, Remote::new(address, None), place));
            };
            let secured = tokio::select! {
                biased;
                secured = acceptor.accept(io) => secured,
                () = place.overdue() => return None,
            };
            match secured {
                Ok(io) => {
                    let remote = Remote::new(address, Some(io.get_ref().1));
                    Some(Accepted::new(io, remote, place))
                }
                Err(error) => {
                    said.turned_away(&format!("TLS: {error}"));
                    None
                }
            }
        }
    };
    placed
        .map(shake)
        // The room is the limit. One more, so that it notices when it is full.
        .buffer_unordered(connections_max + 1)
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
