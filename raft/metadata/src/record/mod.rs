//! The records of the state, in the types of the rest of the program.

pub mod account;
mod durable;
mod ensure;
pub mod erasure;
mod import;
pub mod index;
mod phase;
pub mod prefix_tree;
mod producers;
pub mod queue;
mod quota;
mod security;
pub mod segment;
mod settings;
pub mod tenant;
mod token;
mod uptime;
pub mod usage;
pub mod watch;

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use millrace_api::command::StoredCommand;
use millrace_api::config::{BasinConfig, Cipher, ResolvedStreamConfig, StorageClass};
use millrace_api::durable::Tags;
use millrace_api::id::{
    BasinId, ChannelId, ChunkSeq, Epoch, FlushSeq, Incarnation, NodeId, StreamId, StreamletId, ZoneGen,
};
use millrace_api::name::{BasinName, ClassName, FencingToken, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};

use crate::id::DirectoryId;

pub use self::durable::{DurableSettings, ForkRequest, ttl_slack_ms};
pub use self::import::Import;
pub use self::phase::{ChannelPhase, heir};
pub use self::producers::{PRODUCERS_MAX, ProducerEntry, Producers};
pub use self::quota::{Holdings, StreamCount};
pub use self::security::{AuditRun, Security};
pub use self::settings::DeclaredSetting;
pub use self::token::{AccessTokenRecord, Issuer, SecretKey, secret_key};
pub use self::uptime::{Period, Uptime, Uptimes};

/// An entry's place in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogPosition {
    pub term: u64,
    /// The leader that proposed it.
    pub node: u64,
    pub index: u64,
}

/// Voters and learners of the group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members {
    /// One set of voters, or two while a change is under way.
    pub configs: Vec<BTreeSet<u64>>,
    /// Voters and learners.
    pub nodes: BTreeMap<u64, MemberNode>,
}

/// The address of a member, and the id of its data directory, which proves that it is the same member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberNode {
    pub address: String,
    /// `None` for a member that joined before directories had ids.
    pub directory: Option<DirectoryId>,
}

/// How far the state follows the log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Applied {
    pub last: Option<LogPosition>,
    pub membership_at: Option<LogPosition>,
    pub membership: Members,
}

/// A registered store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZoneRecord {
    pub zone: u32,
    pub gen_id: ZoneGen,
}

/// The row of a registered store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZoneRow {
    pub gen_id: ZoneGen,
    /// The URL of the store with this generation, without credentials. `None`: each node's settings locate it.
    pub location: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRecord {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Availability zone.
    pub zone: String,
    pub address: String,
    pub registered_at_ms: u64,
    /// The incarnation has ended, and no other has registered since.
    pub expired: bool,
    /// Incarnations that ended or were replaced, newest last. Their number is limited.
    pub former: Vec<Incarnation>,
    /// See [`RegisterFrontend`](crate::command::RegisterFrontend).
    pub frontend: bool,
    /// See [`RegisterWorker`](crate::command::RegisterWorker).
    pub worker: bool,
    /// `None` until this incarnation has declared them, and always below version 3.
    pub duties: Option<Duties>,
}

impl NodeRecord {
    /// Whether it is a frontend or a worker. These come and go without an operator, and keep no data.
    pub fn is_transient(&self) -> bool {
        self.frontend || self.worker
    }
}

/// The work that a node's settings offer to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Duties {
    /// Channels of each class. With 0, the node owns channels only if no other node can.
    pub channels: u32,
    /// A bit for each background task that the node does not run. The server assigns the bits.
    pub skipped_tasks: u32,
}

/// Frontends and workers draw their numbers from here on.
pub const FRONTENDS_FROM: u64 = 1 << 48;

/// Whether a node is a frontend or a worker: as it has registered, or by its number before that.
pub fn is_transient(node: NodeId, record: Option<&NodeRecord>) -> bool {
    record.map_or(node.0 >= FRONTENDS_FROM, NodeRecord::is_transient)
}

/// The owner of a channel: one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

/// A slot of a channel's WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot {
    pub epoch: Epoch,
    pub slot: ChunkSeq,
}

/// The row of a channel.
///
/// - Every epoch up to `sealed_through` is sealed, every later one is not.
/// - `sealed_through < epoch`, unless the owner sealed its own epoch as it gave the channel back, or the
///   channel has retired. Then both are equal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelRow {
    pub class: StorageClass,
    pub phase: ChannelPhase,
    pub owner: Option<Owner>,
    /// 0 before the first assignment.
    pub epoch: Epoch,
    pub sealed_through: Epoch,
    /// Where a replay starts.
    pub checkpoint: Slot,
    /// The last flush that was committed; 0 before the first.
    pub flush_seq: FlushSeq,
    /// The last compaction that was committed; 0 before the first.
    pub merge_seq: FlushSeq,
    /// The last manifest that was committed; 0 before the first.
    pub pack_seq: FlushSeq,
}

/// How an epoch ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seal {
    /// Exclusive.
    pub end: ChunkSeq,
    /// The epoch that sealed it; the epoch itself if its owner did so before it gave the channel back.
    pub by: Epoch,
    /// Number of first slots of `by` that continue the sealed epoch.
    pub adopted: u64,
    /// Index of the log entry that sealed it.
    pub log_index: u64,
}

/// One ownership of a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EpochState {
    pub owner: Owner,
    /// Generations of the stores that it is written to.
    pub gens: Vec<ZoneGen>,
    /// It may hold chunks of its own beyond what it adopted.
    pub activated: bool,
    /// Number of its first slots that continue an earlier epoch, according to a committed seal.
    pub adopted: u64,
    pub seal: Option<Seal>,
}

/// A channel with all of its epochs from the checkpoint on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelRecord {
    pub channel: ChannelId,
    pub class: StorageClass,
    pub phase: ChannelPhase,
    pub owner: Option<Owner>,
    /// 0 before the first assignment.
    pub epoch: Epoch,
    /// The current epoch is activated and not sealed.
    pub activated: bool,
    pub sealed_through: Epoch,
    pub checkpoint: Slot,
    /// The last flush that was committed; 0 before the first.
    pub flush_seq: FlushSeq,
    /// The last compaction that was committed; 0 before the first.
    pub merge_seq: FlushSeq,
    /// The last manifest that was committed; 0 before the first.
    pub pack_seq: FlushSeq,
    /// Generations of the stores of the current epoch; empty before the first assignment.
    pub gens: Vec<ZoneGen>,
    /// Every epoch since the checkpoint's, the current one last.
    pub epochs: Vec<(Epoch, EpochState)>,
}

impl ChannelRecord {
    /// Whether it should serve streams, but has no owner that has recovered it.
    pub fn is_unserved(&self) -> bool {
        !(self.phase.is_retired() || (self.owner.is_some() && self.activated))
    }

    /// Epochs since the checkpoint with a recorded end, oldest first: a replay reads these.
    pub fn sealed(&self) -> impl Iterator<Item = (Epoch, &EpochState, &Seal)> {
        self.epochs
            .iter()
            .filter_map(|(epoch, state)| Some((*epoch, state, state.seal.as_ref()?)))
    }

    /// Epochs before the current one without a recorded end, oldest first: a recovery decides these.
    pub fn unsealed_earlier(&self) -> impl Iterator<Item = (Epoch, &EpochState)> {
        self.epochs
            .iter()
            .filter(|(epoch, state)| *epoch < self.epoch && state.seal.is_none())
            .map(|(epoch, state)| (*epoch, state))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BasinRecord {
    pub name: BasinName,
    pub id: BasinId,
    pub config: BasinConfig,
    /// See [`millrace_api::config::Named`].
    pub class_name: Option<ClassName>,
    pub location: Option<String>,
    pub created_at_ms: u64,
    /// When it was marked as deleting.
    pub deleted_at_ms: Option<u64>,
    pub request_key: Option<[u8; 32]>,
    /// How often the basin has begun or ended importing, so it is odd while it imports.
    pub import_revision: u64,
}

/// Progress of marking the streams of a deleting basin.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeletingBasin {
    /// The last name that was looked at.
    pub cursor: Option<StreamName>,
    /// Every stream is marked.
    pub marked: bool,
}

/// What a listing shows of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamEntry {
    pub name: StreamName,
    pub id: StreamId,
    pub created_at_ms: u64,
    pub deleted_at_ms: Option<u64>,
    pub cipher: Option<Cipher>,
}

/// What commands have decided about who may append.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Fencing {
    pub token: FencingToken,
    /// The record that set the token; `None` if none was ever set.
    pub seq_num: Option<SeqNum>,
    /// The `close` command, even if it has been trimmed. Only trims can follow it.
    pub closed_at: Option<SeqNum>,
}

impl Fencing {
    /// The token that was set later in the stream. A closed stream stays closed.
    pub fn merge(self, other: Fencing) -> Fencing {
        let closed_at = self.closed_at.or(other.closed_at);
        let later = if other.seq_num > self.seq_num { other } else { self };
        Fencing { closed_at, ..later }
    }

    /// Applies the command at `seq_num` to this and to the trim point. Order and repeats do not matter.
    pub fn apply(&mut self, trim: &mut SeqNum, seq_num: SeqNum, command: &StoredCommand) {
        match command {
            StoredCommand::Fence(token) if Some(seq_num) > self.seq_num => {
                (self.token, self.seq_num) = (token.clone(), Some(seq_num));
            }
            StoredCommand::Fence(_) => {}
            StoredCommand::Trim(point) => *trim = (*point).min(seq_num + 1).max(*trim),
            StoredCommand::Close => self.closed_at = Some(seq_num),
        }
    }

    /// Whether its commands are all before `tail`.
    pub fn is_before(&self, tail: SeqNum) -> bool {
        self.seq_num.max(self.closed_at) < Some(tail)
    }
}

/// The part of a stream that a channel writes now. [`ChannelStreamlet`] has all that the channel's owner must know of
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenStreamlet {
    pub channel: ChannelId,
    pub streamlet: StreamletId,
    pub start: StreamPosition,
    /// The newest offer, unless it was withdrawn. It may be void all the same: see
    /// [`View::standing_offer`](crate::query::View::standing_offer).
    pub offer: Option<Offer>,
}

/// The streamlet that follows the open one if a speculative move completes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    pub streamlet: StreamletId,
    /// The epoch of the open streamlet's channel.
    pub from_epoch: Epoch,
    pub to: ChannelId,
    pub to_epoch: Epoch,
}

/// The row of an open streamlet in the list of its channel.
///
/// It has frames from a move to the next flush that takes records of the stream. So there are none any more once the
/// stream's flushed tail is behind the start of the streamlet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamletRow {
    pub streamlet: StreamletId,
    /// See [`ChannelStreamlet::frames`].
    pub frames: Vec<u8>,
}

/// The mark of a deleting stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    pub at_ms: u64,
    /// Index of the log entry that set the mark.
    pub log_index: u64,
    /// The epoch that the channel of the open streamlet had; 0 if none was open.
    pub channel_epoch: Epoch,
}

/// A stream, from one creation of its name to its purge.
///
/// - `tail`, `fencing`, `trim` and `forgotten` are as of the last flush or deactivation, `trim` also as of the last
///   expiry. The owner of an active stream knows newer values.
/// - `trim <= tail.seq_num` and `forgotten <= tail.seq_num`; none of them moves back.
/// - Segments tile `[first, tail.seq_num)`, with `first <= trim`. A stream without segments that is not deleting holds
///   no record below `tail`: then `trim == tail.seq_num`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamRecord {
    pub id: StreamId,
    pub basin: BasinId,
    pub name: StreamName,
    pub config: ResolvedStreamConfig,
    /// See [`millrace_api::config::Named`].
    pub class_name: Option<ClassName>,
    pub cipher: Option<Cipher>,
    /// Whether appends must use the key of its first records. Older encrypted streams may have records under several keys.
    pub checks_key: bool,
    pub created_at_ms: u64,
    pub request_key: Option<[u8; 32]>,
    /// Every earlier record is in segments. The timestamp is that of the last of them.
    pub tail: StreamPosition,
    pub fencing: Fencing,
    /// Earliest sequence number to keep.
    pub trim: SeqNum,
    pub forgotten: SeqNum,
    /// `None` for a dormant stream.
    pub open: Option<OpenStreamlet>,
    /// The streamlet that was closed last; 0 before the first.
    pub last_closed: StreamletId,
    pub deletion: Option<Deletion>,
    /// Since when the stream is known to hold no record, by the clock of the node that proposed it. `None` while it may
    /// hold some. The owner of an active stream may have numbered one since. Not earlier than the last change of
    /// delete-on-empty.
    pub empty_since_ms: Option<u64>,
    /// Number of rows of its segments, without those in manifests. `None` in records of an earlier release, until their
    /// number changes.
    pub segments: Option<u64>,
    /// Segments below this were unpacked from a manifest, and are about to be dropped.
    pub unpacked_through: SeqNum,
    /// Set if an import created the stream, also after that has ended.
    pub import: Option<Box<Import>>,
    /// Set if the Durable Streams protocol created the stream, and for watches.
    pub durable: Option<Box<DurableSettings>>,
    /// When it expires, by the cell's clock.
    pub deadline_ms: Option<u64>,
    /// The stream that counts this one among its `forks`.
    pub fork_of: Option<StreamId>,
    /// While it has any, a deleted stream keeps its row and its name.
    pub forks: u64,
    /// The offset tags of a stream without `durable`, once they no longer follow from its ID.
    pub tags: Option<Box<Tags>>,
    /// It is deleted, but counts toward its basin's limit until its forks are deleted too.
    pub counts_while_deleted: bool,
    /// Set if the stream is a watch or a queue.
    pub watch: Option<Box<watch::Watch>>,
}

/// An open streamlet of a channel, with all that the owner of the channel must know about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelStreamlet {
    pub stream: StreamId,
    pub basin: BasinId,
    pub streamlet: StreamletId,
    /// Every earlier record is in segments. A replay begins with the frames behind it.
    pub flushed: StreamPosition,
    /// As of `flushed`, like `trim` and `forgotten`. Later frames may change it.
    pub fencing: Fencing,
    pub trim: SeqNum,
    /// Nothing is known of writers that were opened below; `frames` know better.
    pub forgotten: SeqNum,
    /// What came with the stream from another channel, see [`MoveStream::frames`](crate::command::MoveStream::frames).
    /// They begin at `flushed`, and come before all that the channel's chunks have of the stream.
    /// After a speculative move, only the table of writers.
    ///
    /// Empty if the stream did not move here, or if a flush has taken records of it since: then segments have the
    /// records, and the channel's own chunks the rest.
    pub frames: Vec<u8>,
    pub config: ResolvedStreamConfig,
    pub cipher: Option<Cipher>,
    pub deleting: bool,
    /// It changes only while the stream is dormant.
    pub importing: bool,
    /// See [`DurableSettings::has_first_append`].
    pub has_first_append: bool,
    /// See [`StreamRecord::own_tag`].
    pub tag: u64,
    /// As of the last flush that was completed for the stream. The channel's chunks have all later changes.
    pub producers: Option<Box<Producers>>,
}
