//! Commands of the Durable Streams protocol. Those for one stream answer with its row.

use millrace_api::config::{Cipher, StreamConfig};
use millrace_api::durable::InheritedTag;
use millrace_api::id::{ChannelId, Epoch, StreamId};
use millrace_api::position::SeqNum;

use super::CreateStream;
use crate::record::{DurableSettings, Uptimes};

/// Most streams that a fork can descend from. One deletion may have to release them all.
pub const FORK_DEPTH_MAX: usize = 1000;

/// Creates a stream, or changes nothing and answers with the stream that has the name. A deleted stream gives up its name
/// if it has no forks and no node can still answer for it.
///
/// A fork is created as an import, which [`FinishFork`] ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateDurableStream {
    /// Its mode is ignored.
    pub create: CreateStream,
    pub settings: DurableSettings,
    /// The basin's limit on streams, as in [`CreateStreamWithin`](super::CreateStreamWithin).
    pub most: Option<u64>,
    /// Activates the stream there, if that channel takes streams.
    pub channel: Option<ChannelId>,
    /// A stream that is deleted first, if it is [unfinished](crate::record::StreamRecord::is_unfinished).
    pub replaces: Option<StreamId>,
    /// The first record of a fork.
    pub start: SeqNum,
    pub cipher: Option<Cipher>,
}

/// Opens a fork and counts it on a source of this protocol.
///
/// Refused unless the fork is dormant with this tail and the source is not deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinishFork {
    pub stream: StreamId,
    pub source: StreamId,
    pub tail: SeqNum,
    pub inherited: Vec<InheritedTag>,
    /// Every `None` takes the server's default, not the basin's.
    pub config: StreamConfig,
    pub now_ms: u64,
    /// Where the request's own records begin, if it has any. Queues deliver them.
    pub body_from: Option<SeqNum>,
}

/// Moves a stream's deadline for a use at `now_ms`, unless the stream is deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewStream {
    pub stream: StreamId,
    pub now_ms: u64,
}

/// At most [`BULK_STREAMS_MAX`](super::BULK_STREAMS_MAX) renewals. Streams that are gone are skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewStreams {
    pub streams: Vec<RenewStream>,
}

/// Replaces the recorded uptime. A late copy loses some, which only postpones expiry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetUptime {
    pub uptime: Uptimes,
}

/// Marks a stream as deleting if it has [expired](crate::record::StreamRecord::expires_at_ms) at `now_ms`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpireStream {
    pub stream: StreamId,
    pub now_ms: u64,
}

/// Forgets the producers of a stream that has lost its records from `through` on, and from version 5 invalidates
/// the offsets of those records. No node may be serving the stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForgetProducers {
    pub stream: StreamId,
    pub through: SeqNum,
    /// `None` for the repair of a stopped node.
    pub takeover: Option<Takeover>,
}

/// The takeover that has found a loss. Its command is refused once the epoch is over, because to a former owner the
/// chunks that its successor has flushed look lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Takeover {
    pub channel: ChannelId,
    pub epoch: Epoch,
}
