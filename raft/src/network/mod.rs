//! What members of the group send to each other, as bytes. A [`Transport`], which the caller provides, carries the
//! bytes.
//!
//! ```text
//!  openraft, group ─► outbound ─► Transport ═══► Meta::serve, Meta::receive_snapshot ─► inbound ─► openraft, store
//! ```

mod contact;
mod followed;
mod inbound;
mod outbound;
mod transfers;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::BoxStream;
use millrace_api::id::NodeId;
use millrace_metadata::error::StoreError;
use millrace_metadata::id::DirectoryId;
use millrace_metadata::record::MemberNode;
use parking_lot::RwLock;

pub(crate) use self::contact::Contact;
pub(crate) use self::followed::Followed;
pub use self::inbound::IncomingSnapshot;
pub(crate) use self::inbound::{LeaderWatch, receive_snapshot, serve_raft};
pub(crate) use self::outbound::Network;
pub(crate) use self::transfers::{Stage, Transfers};

/// The address of a member, as the membership has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub node: NodeId,
    pub address: String,
    /// The directory that it must have; `None` if unknown.
    pub directory: Option<DirectoryId>,
}

impl Peer {
    /// As the membership has it.
    pub(crate) fn of(node: NodeId, member: &MemberNode) -> Self {
        Self {
            node,
            address: member.address.clone(),
            directory: member.directory,
        }
    }
}

/// The members by their ids, according to the newest membership that this node has seen.
pub(crate) type Book = Arc<RwLock<BTreeMap<u64, MemberNode>>>;

/// The kind of a request. The numbers are sent: a number that was used once never gets another meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Call {
    Append = 1,
    Vote = 2,
    PreVote = 3,
    TransferLeader = 4,
    /// Commands of another member, for the leader to propose.
    Propose = 5,
    /// A confirmation of leadership, and the index that a linearizable read has to wait for.
    ReadIndex = 6,
    /// A change of membership.
    Change = 7,
    /// Who the member is. Answered before it belongs to a group.
    Identify = 8,
}

impl Call {
    /// `None` for a call of a later release.
    pub fn from_number(number: u8) -> Option<Self> {
        [
            Call::Append,
            Call::Vote,
            Call::PreVote,
            Call::TransferLeader,
            Call::Propose,
            Call::ReadIndex,
            Call::Change,
            Call::Identify,
        ]
        .into_iter()
        .find(|call| *call as u8 == number)
    }
}

/// Why there is no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// Nothing was sent: wait before the next attempt.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The peer refused the request, and did nothing.
    #[error("refused: {0}")]
    Rejected(String),
    /// This attempt failed, and the peer may have acted on the request. The next one may succeed.
    #[error("{0}")]
    Failed(String),
}

/// Encoded pieces of a snapshot, in order, each of about 1 MiB at most.
pub type Pieces = BoxStream<'static, Result<Vec<u8>, StoreError>>;

/// Carries bytes to other members.
#[async_trait]
pub trait Transport: fmt::Debug + Send + Sync + 'static {
    /// Takes a request to the [`crate::group::Meta::serve`] of a peer, and brings back the answer within `timeout`.
    /// Dropping the future gives up the answer.
    async fn call(
        &self,
        peer: &Peer,
        call: Call,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, TransportError>;

    /// Resolves when the connection that [`Self::call`] uses for the peer ends. Never, without connections.
    async fn disconnected(&self, _peer: &Peer) {
        std::future::pending::<()>().await;
    }

    /// Takes a snapshot to the [`crate::group::Meta::receive_snapshot`] of a peer, on a connection where it does not
    /// delay calls, and brings back the answer. There is no limit on the whole, but an attempt fails if nothing moves
    /// for seconds. Dropping the future ends the transfer.
    async fn send_snapshot(
        &self,
        peer: &Peer,
        opening: Vec<u8>,
        pieces: Pieces,
    ) -> Result<Vec<u8>, TransportError>;
}

/// The transport of a group of one.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoNetwork;

#[async_trait]
impl Transport for NoNetwork {
    async fn call(
        &self,
        _peer: &Peer,
        _call: Call,
        _request: Vec<u8>,
        _timeout: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        Err(TransportError::Unreachable("this node has no network".into()))
    }

    async fn send_snapshot(
        &self,
        _peer: &Peer,
        _opening: Vec<u8>,
        _pieces: Pieces,
    ) -> Result<Vec<u8>, TransportError> {
        Err(TransportError::Unreachable("this node has no network".into()))
    }
}
