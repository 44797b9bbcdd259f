//! The group's transport over gRPC.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use http::Uri;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use super::MESSAGE_BYTES_MAX;
use super::channel::{Channel, Lost, Shared};
use super::connect::Connect;
use super::signer::Signer;
use super::tls::Tls;
use crate::group::{GroupRuntime, MemberSlot};
use crate::network::{Call, Peer, Pieces, Transport, TransportError};
use crate::pb::node as pb;

type Client = pb::group_client::GroupClient<Channel>;

/// Peers whose connections are kept, far more than a group has members. At this limit all are dropped and made anew.
const PEERS_MAX: usize = 256;

/// A snapshot is given up if nothing of it moves for so long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for a peer that has received everything to install it.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A peer: node, address, directory.
type Key = (u64, String, Option<u128>);

/// Carries calls and snapshots to members of the group. The node's other services get their channels here, too. Clones
/// share connections.
#[derive(Clone)]
pub struct GrpcTransport {
    shared: Arc<Shared>,
    /// The identity that every call names as its sender.
    slot: MemberSlot,
    channels: Arc<Mutex<BTreeMap<Key, Channel>>>,
}

impl std::fmt::Debug for GrpcTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GrpcTransport")
            .field("tls", &self.shared.tls.is_some())
            .finish_non_exhaustive()
    }
}

impl GrpcTransport {
    /// `slot` and `runtime` belong to the member: one names the sender, the other runs the connections. Plain without
    /// `tls`.
    pub fn new(connect: impl Connect, tls: Option<Tls>, slot: MemberSlot, runtime: GroupRuntime) -> Self {
        Self::with_window(connect, tls, slot, runtime, super::STREAM_WINDOW_BYTES)
    }

    /// The same, and so many bytes of each response may arrive before they are read.
    pub fn with_window(
        connect: impl Connect,
        tls: Option<Tls>,
        slot: MemberSlot,
        runtime: GroupRuntime,
        stream_window: u32,
    ) -> Self {
        let shared = Shared {
            connect: Box::new(connect),
            tls,
            runtime,
            logged_failures: Default::default(),
            created: tokio::time::Instant::now(),
            stream_window,
        };
        Self {
            shared: Arc::new(shared),
            slot,
            channels: Arc::default(),
        }
    }

    /// The connection to a peer that all small calls share.
    pub fn channel(&self, peer: &Peer) -> Channel {
        let key = (
            peer.node.0,
            peer.address.clone(),
            peer.directory.map(|directory| directory.0),
        );
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(&key) {
            return channel.clone();
        }
        if channels.len() >= PEERS_MAX {
            channels.clear();
        }
        let channel = self.new_channel(peer);
        channels.insert(key, channel.clone());
        channel
    }

    /// A connection to a peer for one caller, whose large messages then delay nobody else.
    pub fn new_channel(&self, peer: &Peer) -> Channel {
        let signer = Signer::Member {
            slot: self.slot.clone(),
            to: peer.clone(),
        };
        Channel::new(self.shared.clone(), signer)
    }

    fn client(channel: Channel) -> Client {
        let origin = Uri::from_static("http://millrace.node");
        Client::with_origin(channel, origin)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}

#[async_trait]
impl Transport for GrpcTransport {
    async fn call(
        &self,
        peer: &Peer,
        call: Call,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        let deadline = Instant::now() + timeout;
        let channel = self.channel(peer);
        match tokio::time::timeout_at(deadline, channel.ready()).await {
            Ok(Ok(())) => {}
            Ok(Err(lost)) => return Err(TransportError::Unreachable(lost.to_string())),
            Err(_) => {
                let why = "connection timed out";
                channel.log_failure(why);
                return Err(TransportError::Unreachable(why.into()));
            }
        }
        let request = pb::CallRequest {
            call: u32::from(call as u8),
            body: request.into(),
        };
        match tokio::time::timeout_at(deadline, Self::client(channel).call(request)).await {
            Ok(Ok(response)) => Ok(response.into_inner().body.into()),
            Ok(Err(status)) => Err(not_answered(&status)),
            Err(_) => Err(TransportError::Failed("request timed out".into())),
        }
    }

    async fn disconnected(&self, peer: &Peer) {
        self.channel(peer).disconnected().await;
    }

    async fn send_snapshot(
        &self,
        peer: &Peer,
        opening: Vec<u8>,
        pieces: Pieces,
    ) -> Result<Vec<u8>, TransportError> {
        let channel = self.new_channel(peer);
        let connected = channel.ready().await;
        connected.map_err(|lost| TransportError::Unreachable(lost.to_string()))?;
        let (moved, moves) = watch::channel(Progress::Moving(0));
        let unread = Unread::default();
        let parts = parts(opening, pieces, moved, unread.clone());
        let installed = install(Self::client(channel), parts);
        let answer = tokio::select! {
            answer = installed => answer,
            () = stalled(moves) => {
                return Err(TransportError::Failed("snapshot transfer stalled".into()));
            }
        };
        if let Some(error) = unread.lock().take() {
            return Err(TransportError::Failed(error));
        }
        match answer {
            Ok(response) => Ok(response.into_inner().body.into()),
            Err(status) => Err(not_answered(&status)),
        }
    }
}

/// Why a snapshot could not be read on this side.
type Unread = Arc<Mutex<Option<String>>>;

/// The messages of a transfer. If the snapshot cannot be read they end early, and the receiver finds it incomplete.
fn parts(opening: Vec<u8>, pieces: Pieces, moved: watch::Sender<Progress>, unread: Unread) -> Parts {
    use pb::snapshot_part::Part;
    let opening = pb::SnapshotPart {
        part: Some(Part::Opening(opening.into())),
    };
    let pieces = pieces
        .map(Some)
        .chain(stream::iter([None]))
        .scan(0, move |sent, piece| {
            *sent += 1;
            moved.send_replace(match piece {
                Some(_) => Progress::Moving(*sent),
                None => Progress::Sent,
            });
            let part = piece.and_then(|piece| match piece {
                Ok(piece) => Some(pb::SnapshotPart {
                    part: Some(Part::Piece(piece.into())),
                }),
                Err(error) => {
                    *unread.lock() = Some(error.to_string());
                    None
                }
            });
            futures::future::ready(part)
        });
    Parts(stream::iter([opening]).chain(pieces).boxed())
}

/// A stream with a named type: without it the compiler cannot see that the call may move between threads.
struct Parts(BoxStream<'static, pb::SnapshotPart>);

impl Stream for Parts {
    type Item = pb::SnapshotPart;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<pb::SnapshotPart>> {
        self.0.poll_next_unpin(context)
    }
}

fn install(
    mut client: Client,
    parts: Parts,
) -> BoxFuture<'static, Result<Response<pb::CallResponse>, Status>> {
    Box::pin(async move { client.install_snapshot(parts).await })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// Number of pieces that were read so far.
    Moving(u64),
    Sent,
}

/// Returns when a transfer has not moved for too long.
async fn stalled(mut moves: watch::Receiver<Progress>) {
    loop {
        let timeout = match *moves.borrow_and_update() {
            Progress::Moving(_) => STALL_TIMEOUT,
            Progress::Sent => INSTALL_TIMEOUT,
        };
        match tokio::time::timeout(timeout, moves.changed()).await {
            Ok(Ok(())) => {}
            // Everything was sent, or the call has ended: the pieces are dropped.
            Ok(Err(_)) => return tokio::time::sleep(INSTALL_TIMEOUT).await,
            Err(_) => return,
        }
    }
}

fn not_answered(status: &Status) -> TransportError {
    let source = std::error::Error::source(status);
    if let Some(lost) = source.and_then(|source| source.downcast_ref::<Lost>()) {
        return match lost {
            Lost::NotSent(_) | Lost::TlsHandshake(_) | Lost::ClosedEarly(_) => {
                TransportError::Unreachable(lost.to_string())
            }
            Lost::Sent(why) => TransportError::Failed(why.to_string()),
        };
    }
    match status.code() {
        // Only a peer that did not act answers with these codes.
        Code::PermissionDenied | Code::FailedPrecondition | Code::Unimplemented => {
            TransportError::Rejected(status.message().to_owned())
        }
        _ => TransportError::Failed(format!("{:?}: {}", status.code(), status.message())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_in_doubt_unless_it_was_never_sent_or_the_peer_refused_it() {
        let is_in_doubt = |status: Status| matches!(not_answered(&status), TransportError::Failed(_));
        for (lost, expected) in [
            (Lost::NotSent("why".into()), false),
            (Lost::TlsHandshake("why".into()), false),
            (Lost::ClosedEarly("why".into()), false),
            (Lost::Sent("why".into()), true),
        ] {
            let status = Status::from_error(Box::new(lost.clone()));
            assert_eq!(is_in_doubt(status), expected, "{lost:?}");
        }
        let refusals = [
            Code::PermissionDenied,
            Code::FailedPrecondition,
            Code::Unimplemented,
        ];
        for code in (0..=16).map(Code::from_i32) {
            assert_eq!(
                is_in_doubt(Status::new(code, "why")),
                !refusals.contains(&code),
                "{code:?}"
            );
        }
    }
}
