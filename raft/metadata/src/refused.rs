//! Why a command was refused. A refusal is an answer of the log: the same on every replica, and a promise that nothing
//! was changed.

use millrace_api::error::ErrorCode;
use millrace_api::id::{ChannelId, ChunkSeq, Epoch, FlushSeq, Incarnation, NodeId, StreamletId, ZoneGen};
use millrace_api::name::{AccessTokenId, BasinName, StreamName};
use millrace_api::position::SeqNum;
use millrace_api::segment::SegmentObjectId;

use crate::record::Slot;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("basin {0:?} does not exist")]
    BasinNotFound(BasinName),
    #[error("basin {0:?} is being deleted")]
    BasinDeletionPending(BasinName),
    #[error("basin {0:?} already exists")]
    BasinExists(BasinName),
    #[error("stream {0:?} does not exist")]
    StreamNotFound(StreamName),
    #[error("stream {0:?} is being deleted")]
    StreamDeletionPending(StreamName),
    #[error("stream {0:?} already exists")]
    StreamExists(StreamName),
    #[error("access token {0:?} already exists")]
    AccessTokenExists(AccessTokenId),
    #[error("the issuing access token was revoked or has expired")]
    IssuerGone,
    /// A limit on tokens, basins or streams. The text is for the client.
    #[error("{0}")]
    LimitReached(String),
    #[error("the basin's streams are still being counted for its stream limit; retry")]
    StreamsUncounted,
    /// Only an importer may use the name.
    #[error("the stream or its basin is being imported")]
    Importing,
    #[error("the import's tail is at sequence number {next}")]
    TailMismatch { next: SeqNum },
    /// The id leads to nothing: the stream was purged, or never existed.
    #[error("the stream no longer exists")]
    StreamGone,
    #[error("{0}")]
    Invalid(String),
    /// A random id is in use already. Ask again with another.
    #[error("the ID is already in use; retry")]
    IdTaken,

    #[error("cell ID mismatch: the registered ID is {cell_id:032x}")]
    CellInitialized { cell_id: u128 },
    #[error("zone {zone} is registered with generation {registered}")]
    ZoneRegistered { zone: u32, registered: ZoneGen },
    /// Only the leader of a term knows which leases it granted in that term.
    #[error("the leader term in which this was decided has ended")]
    TermOver,
    #[error("node {0} is not registered")]
    NodeUnknown(NodeId),
    #[error("incarnation {incarnation} of node {node} has ended")]
    IncarnationEnded { node: NodeId, incarnation: Incarnation },
    /// The sender knew of an earlier registration of the node, or of none.
    #[error("incarnation {incarnation} of node {node} is registered")]
    NodeRegistered { node: NodeId, incarnation: Incarnation },
    #[error("channel {0} does not exist")]
    ChannelUnknown(ChannelId),
    #[error("channel {0} already exists with a different storage class")]
    ChannelClass(ChannelId),
    #[error("channel {channel} belongs to incarnation {incarnation} of node {node} in epoch {epoch}")]
    ChannelOwned {
        channel: ChannelId,
        node: NodeId,
        incarnation: Incarnation,
        epoch: Epoch,
    },
    #[error("channel {channel} is in epoch {epoch}")]
    EpochMoved { channel: ChannelId, epoch: Epoch },
    #[error(
        "channel {0} is not accepting streams: it is closing, has no owner, or its epoch is not activated"
    )]
    ChannelInactive(ChannelId),
    #[error("the oldest unsealed epoch of channel {channel} is {oldest}")]
    SealOutOfOrder { channel: ChannelId, oldest: Epoch },
    #[error("epoch {epoch} of channel {channel} was sealed at {end} by {by}")]
    AlreadySealed {
        channel: ChannelId,
        epoch: Epoch,
        end: ChunkSeq,
        by: Epoch,
        adopted: u64,
    },
    #[error("epoch {oldest} of channel {channel} is not sealed")]
    EarlierEpochUnsealed { channel: ChannelId, oldest: Epoch },

    #[error("streamlet {0} is not open on that channel")]
    StreamletNotOpen(StreamletId),
    #[error("the offer of streamlet {0} was withdrawn or replaced")]
    OfferVoid(StreamletId),
    #[error("the cluster was upgraded during the move; retry")]
    MoveOutdated,
    #[error("the stream has unflushed records")]
    NotFlushed,
    /// Somebody may still answer for the stream.
    #[error("streamlet {streamlet} is open on channel {channel}, whose epoch {epoch} is not sealed")]
    StreamletOpen {
        channel: ChannelId,
        streamlet: StreamletId,
        epoch: Epoch,
    },
    #[error("basin {0:?} still has streams")]
    BasinNotEmpty(BasinName),
    #[error("the basin or stream is not being deleted")]
    NotDeleting,

    /// The flush does not begin where the last one ended.
    #[error("the last flush of channel {channel} is {last}, up to slot {} of epoch {}", checkpoint.slot, checkpoint.epoch)]
    FlushOutOfOrder {
        channel: ChannelId,
        last: FlushSeq,
        checkpoint: Slot,
    },
    #[error("the last merge of channel {channel} is {last}")]
    MergeOutOfOrder { channel: ChannelId, last: FlushSeq },
    #[error("the last chain index of channel {channel} is {last}")]
    PackOutOfOrder { channel: ChannelId, last: FlushSeq },
    #[error("the stream still has segments")]
    SegmentsLeft,
    #[error("the records are still within the stream's retention period")]
    Retained,
    /// The stream has records, has been empty for too short a time, or is not configured for delete-on-empty.
    #[error("the stream is not eligible for delete-on-empty")]
    NotEmpty,
    #[error("object {0} holds live segments")]
    ObjectLive(SegmentObjectId),
}

impl Refused {
    /// The basin has all the streams that it may have.
    pub fn stream_limit(most: u64) -> Self {
        Refused::LimitReached(format!(
            "stream limit reached: the basin is limited to {most} streams; delete streams or raise the limit"
        ))
    }

    /// The code for clients. Refusals that only nodes can run into become `hot_server`, which promises that nothing was
    /// applied and that a retry is safe.
    pub fn code(&self) -> ErrorCode {
        match self {
            Refused::BasinNotFound(_) => ErrorCode::BasinNotFound,
            Refused::BasinDeletionPending(_) => ErrorCode::BasinDeletionPending,
            Refused::BasinExists(_) | Refused::StreamExists(_) | Refused::AccessTokenExists(_) => {
                ErrorCode::ResourceAlreadyExists
            }
            Refused::StreamNotFound(_) | Refused::StreamGone => ErrorCode::StreamNotFound,
            Refused::StreamDeletionPending(_) => ErrorCode::StreamDeletionPending,
            Refused::Invalid(_) | Refused::TailMismatch { .. } => ErrorCode::Invalid,
            Refused::IdTaken => ErrorCode::TransactionConflict,
            Refused::IssuerGone => ErrorCode::Authn,
            Refused::LimitReached(_) => ErrorCode::QuotaExhausted,
            Refused::CellInitialized { .. }
            | Refused::ZoneRegistered { .. }
            | Refused::NodeUnknown(_)
            | Refused::IncarnationEnded { .. }
            | Refused::NodeRegistered { .. }
            | Refused::ChannelUnknown(_)
            | Refused::ChannelClass(_)
            | Refused::ChannelOwned { .. }
            | Refused::EpochMoved { .. }
            | Refused::ChannelInactive(_)
            | Refused::SealOutOfOrder { .. }
            | Refused::AlreadySealed { .. }
            | Refused::EarlierEpochUnsealed { .. }
            | Refused::StreamletNotOpen(_)
            | Refused::OfferVoid(_)
            | Refused::MoveOutdated
            | Refused::NotFlushed
            | Refused::StreamletOpen { .. }
            | Refused::BasinNotEmpty(_)
            | Refused::NotDeleting
            | Refused::StreamsUncounted
            | Refused::Importing
            | Refused::FlushOutOfOrder { .. }
            | Refused::MergeOutOfOrder { .. }
            | Refused::PackOutOfOrder { .. }
            | Refused::SegmentsLeft
            | Refused::Retained
            | Refused::NotEmpty
            | Refused::ObjectLive(_)
            | Refused::TermOver => ErrorCode::HotServer,
        }
    }
}
