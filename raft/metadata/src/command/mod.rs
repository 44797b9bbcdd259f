//! The commands that change the metadata, and their answers.
//!
//! A command is complete: whoever proposes it chooses ids, times and random numbers. Proposing the same command twice
//! is safe unless its documentation says otherwise, so an unknown outcome is resolved by proposing it again.
//!
//! To add a command:
//!
//! 1. Give its message an unused number in `command.proto`.
//! 2. Define a struct with the same name and fields here, and add it to `commands!` with its `Feature` from
//!    `version.rs`. Only a new field type, reply or refusal needs a declaration in `codec`.
//! 3. In `apply`, make it idempotent, and change nothing when it is refused.
//! 4. Generate it in `testing/random.rs`. `raft/src/tests/every_field.rs` tests its codec, and takes constraints on
//!    field values.

mod account;
mod chain;
mod churn;
mod durable;
mod erasure;
mod fields;
mod import;
mod index;
mod legacy;
mod offers;
#[cfg(any(test, feature = "probe"))]
mod probe;
mod queue;
mod quotas;
mod retire;
mod security;
mod segments;
mod tokens;
mod usage;
mod watch;
mod workers;

use millrace_api::config::{
    BasinConfig, BasinReconfiguration, Cipher, ResolvedStreamConfig, StorageClass, StreamConfig,
    StreamReconfiguration,
};
use millrace_api::id::{
    BasinId, ChannelId, ChunkSeq, Epoch, Incarnation, NodeId, StreamId, StreamletId, ZoneGen,
};
use millrace_api::name::{BasinName, ClassName, StreamName};
use millrace_api::position::{SeqNum, StreamPosition};

use crate::record::{BasinRecord, Fencing, StreamRecord};
use crate::version::{Feature, Version};

pub use self::account::*;
pub use self::chain::*;
pub use self::churn::*;
pub use self::durable::*;
pub use self::erasure::*;
pub use self::import::*;
pub use self::index::*;
pub use self::legacy::*;
pub use self::offers::*;
#[cfg(any(test, feature = "probe"))]
pub use self::probe::*;
pub use self::queue::*;
pub use self::quotas::*;
pub use self::retire::*;
pub use self::security::*;
pub use self::segments::*;
pub use self::tokens::*;
pub use self::usage::*;
pub use self::watch::*;
pub use self::workers::*;

/// Most encoded bytes of one command. A larger one is refused before it gets into the log.
pub const COMMAND_BYTES_MAX: usize = 8 << 20;

/// Most streams that one [`MarkBasinStreams`] marks. Zero and larger limits mean this.
pub const MARK_LIMIT_MAX: u32 = 1000;

macro_rules! commands {
    ($(
        $(#[$attribute:meta])*
        $name:ident in $feature:ident $(and $fields_need:path)? => $reply:ty, $take:pat => $out:expr;
    )*) => {
        /// One change of the metadata.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Command { $($(#[$attribute])* $name($name)),* }

        impl Command {
            /// The command's name, for logs and metrics.
            pub fn name(&self) -> &'static str {
                match self { $($(#[$attribute])* Command::$name(_) => stringify!($name)),* }
            }

            /// The least version of the cluster at which it may get into the log: members of an earlier one may not know
            /// the command, or a field of it.
            pub fn needs(&self) -> Version {
                match self {
                    $($(#[$attribute])* Command::$name(_command) => {
                        Feature::$feature.since()$(.max($fields_need(_command)))?
                    })*
                }
            }

            /// Whether it may change the set of channels, their owners, whether they serve, or the stores that they are
            /// written to.
            pub fn concerns_channels(&self) -> bool {
                matches!(
                    self,
                    Command::RegisterZone(_)
                        | Command::RelocateZone(_)
                        | Command::RegisterNode(_)
                        | Command::RegisterWorker(_)
                        | Command::ExpireNode(_)
                        | Command::CreateChannel(_)
                        | Command::AssignChannel(_)
                        | Command::ReleaseChannels(_)
                        | Command::ActivateChannel(_)
                        | Command::CloseChannel(_)
                        | Command::RetireChannel(_)
                        | Command::ReopenChannel(_)
                )
            }
        }

        $(
            $(#[$attribute])*
            impl From<$name> for Command {
                fn from(command: $name) -> Self {
                    Command::$name(command)
                }
            }

            $(#[$attribute])*
            impl Proposal for $name {
                type Reply = $reply;
                fn reply(response: Response) -> Option<$reply> {
                    match response {
                        $take => Some($out),
                        _ => None,
                    }
                }
            }
        )*
    };
}

/// A command together with the type of its answer.
pub trait Proposal: Into<Command> {
    type Reply;

    /// The answer in its own type; `None` if the response belongs to another command.
    fn reply(response: Response) -> Option<Self::Reply>;
}

impl Proposal for Command {
    type Reply = Response;

    fn reply(response: Response) -> Option<Response> {
        Some(response)
    }
}

// `in` names the feature that the command belongs to. Where a command got a field later,
// `and` names the function that says which version the fields of one need.
commands! {
    InitCell in Base => (), Response::Done => ();
    RegisterZone in Base => (), Response::Done => ();
    RegisterNode in Base => NodeRegistered, Response::NodeRegistered(reply) => reply;
    ExpireNode in Base => NodeExpired, Response::NodeExpired(reply) => reply;
    CreateChannel in Base => (), Response::Done => ();
    AssignChannel in Base => Epoch, Response::Assigned(epoch) => epoch;
    ReleaseChannels in Base => ChannelsReleased, Response::ChannelsReleased(reply) => reply;
    SealEpoch in Base => EpochSealed, Response::EpochSealed(reply) => reply;
    ActivateChannel in Base => (), Response::Done => ();
    CloseChannel in Base => (), Response::Done => ();
    RetireChannel in Base => (), Response::Done => ();
    ReopenChannel in Base => (), Response::Done => ();
    CreateBasin in Base => BasinProvisioned, Response::Basin(reply) => reply;
    ReconfigureBasin in Base => BasinProvisioned, Response::Basin(reply) => reply;
    DeleteBasin in Base => BasinProvisioned, Response::Basin(reply) => reply;
    MarkBasinStreams in Base => StreamsMarked, Response::StreamsMarked(reply) => reply;
    PurgeBasin in Base => (), Response::Done => ();
    CreateStream in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    ReconfigureStream in Base and ReconfigureStream::fields_need => StreamProvisioned, Response::Stream(reply) => *reply;
    DeleteStream in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    CloseStreamlet in Base => (), Response::Done => ();
    PurgeStream in Base => (), Response::Done => ();
    ActivateStream in Base => Activation, Response::Activation(reply) => *reply;
    DeactivateStream in Base => (), Response::Done => ();
    CompareState in Base => StateChecksum, Response::StateChecksum(reply) => reply;
    SumState in Base => (), Response::Done => ();
    CheckState in Base => (), Response::Done => ();
    CommitFlush in Base and CommitFlush::fields_need => Flushed, Response::Flushed(reply) => reply;
    DropSegments in Base => SegmentsDropped, Response::SegmentsDropped(reply) => reply;
    ExpireSegments in Base => SegmentsDropped, Response::SegmentsDropped(reply) => reply;
    ForgetObjects in Base => (), Response::Done => ();
    DeleteEmptyStream in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    CommitMerge in Base and CommitMerge::fields_need => Merged, Response::Merged(reply) => reply;
    PackChain in Base => ChainPacked, Response::ChainPacked(reply) => reply;
    UnpackChain in Base and UnpackChain::fields_need => ChainUnpacked, Response::ChainUnpacked(reply) => reply;
    DropIndex in Base => (), Response::Done => ();
    SetVersion in Base => (), Response::Done => ();
    IssueToken in Base => (), Response::Done => ();
    RevokeToken in Base and RevokeToken::fields_need => (), Response::Done => ();
    InstallRootToken in Base => (), Response::Done => ();
    RecordUsage in Base and RecordUsage::fields_need => (), Response::Done => ();
    FoldUsage in Base => (), Response::Done => ();
    RegisterFrontend in Base => NodeRegistered, Response::NodeRegistered(reply) => reply;
    ForgetFrontend in Base => (), Response::Done => ();
    RegisterWorker in Base => NodeRegistered, Response::NodeRegistered(reply) => reply;
    ForgetWorker in Base => (), Response::Done => ();
    SetDuties in Base => (), Response::Done => ();
    DeclareSettings in SharedSettings => (), Response::Done => ();
    RaiseSecurity in Base => (), Response::Done => ();
    SetSecurity in Base => (), Response::Done => ();
    SetAuditRun in AuditRuns => (), Response::Done => ();
    MoveStream in Base => StreamMoved, Response::StreamMoved(reply) => reply;
    OfferStream in Base => StreamletId, Response::StreamOffered(offer) => offer;
    CompleteMove in Base => MoveCompleted, Response::MoveCompleted(reply) => reply;
    WithdrawOffer in Base => OfferWithdrawn, Response::OfferWithdrawn(reply) => reply;
    RevokeTokenTree in Base and RevokeTokenTree::fields_need => TokensRevoked, Response::TokensRevoked(reply) => reply;
    ForgetExpiredTokens in Base => (), Response::Done => ();
    CreateBasinBy in Base => BasinProvisioned, Response::Basin(reply) => reply;
    CreateStreamWithin in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    CreateActiveStream in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    DeactivateStreams in Base => (), Response::Done => ();
    PurgeStreams in Base => (), Response::Done => ();
    CountStreams in Base => (), Response::Done => ();
    IndexStreams in Base => (), Response::Done => ();
    RebuildStreamIndex in Base => (), Response::Done => ();
    BeginImport in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    SkipImport in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    NoteImportVerified in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    EndImport in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    AbandonImport in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    SetBasinImport in Base => BasinProvisioned, Response::Basin(reply) => reply;
    CreateDurableStream in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    FinishFork in Base and FinishFork::fields_need => StreamProvisioned, Response::Stream(reply) => *reply;
    RenewStream in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    ExpireStream in Base => StreamProvisioned, Response::Stream(reply) => *reply;
    ForgetProducers in Base and ForgetProducers::fields_need => StreamProvisioned, Response::Stream(reply) => *reply;
    RenewStreams in Base => (), Response::Done => ();
    SetUptime in Base and SetUptime::fields_need => (), Response::Done => ();
    ExpireRecords in Base => (), Response::Done => ();
    DropTrimmedSegments in BatchedTrims => (), Response::Done => ();
    DeleteDueStreams in Base => StreamsMarked, Response::StreamsMarked(reply) => reply;
    CloseStreamlets in Base => (), Response::Done => ();
    MarkSorted in Base => (), Response::Done => ();
    CreateWatch in Base and CreateWatch::fields_need => StreamProvisioned, Response::Stream(reply) => *reply;
    ForgetEvents in Base => (), Response::Done => ();
    ForgetOutboxPages in WatchTenants => (), Response::Done => ();
    ChangeQueues in Queues and ChangeQueues::fields_need => Vec<QueueOutcome>, Response::QueuesChanged(reply) => reply;
    SetAccount in Base and SetAccount::fields_need => (), Response::Done => ();
    ChangeRoster in Base and ChangeRoster::fields_need => (), Response::Done => ();
    MirrorAccount in Base and MirrorAccount::fields_need => (), Response::Done => ();
    ReserveBasin in Base => (), Response::Done => ();
    UpdateDirectory in Base => (), Response::Done => ();
    CloseReservation in Base => (), Response::Done => ();
    ForgetRevocation in Base and ForgetRevocation::fields_need => (), Response::Done => ();
    LeaveAccount in Base => (), Response::Done => ();
    AdvanceErasure in Erasure => (), Response::Done => ();
    MarkForErasure in Erasure => (), Response::Done => ();
    ReleaseObject in Erasure => (), Response::Done => ();
    RelocateZone in Base => (), Response::Done => ();
    #[cfg(any(test, feature = "probe"))]
    Probe in Base and Probe::fields_need => (), Response::Done => ();
}

/// Gives the cell its id, once. The same id again changes nothing; another one is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitCell {
    pub cell_id: u128,
}

/// Registers the generation of a store.
///
/// Refused if another generation is registered, unless that is the one that this replaces: a store is replaced
/// deliberately, never by mistake. Also refused if the generation is registered for another store, because one store
/// cannot be two.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterZone {
    pub zone: u32,
    pub gen_id: ZoneGen,
    /// The registered generation that ends with this. Epochs that were written under it are not written to the new
    /// store.
    pub replaces: Option<ZoneGen>,
}

/// Replaces a registered store like [`RegisterZone`], and records where the new one is. The location lasts as long as the
/// generation. With `gen_id == replaces` it only records the location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelocateZone {
    pub zone: u32,
    pub gen_id: ZoneGen,
    /// A URL without credentials.
    pub location: String,
    pub replaces: ZoneGen,
    /// Generations of the stores that the proposer found to hold every record. Refused if one of them has been replaced,
    /// so that two replacements cannot each rely on the store that the other one gives up.
    pub others: Vec<ZoneGen>,
}

/// Registers the incarnation of a process that has started as `node`.
///
/// The same incarnation again updates availability zone and address. An incarnation that was replaced or has expired is
/// refused for good. So is one that names another predecessor than the registered one: the process that sent it has
/// ended since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterNode {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Availability zone; at most 256 bytes.
    pub zone: String,
    /// At most 256 bytes.
    pub address: String,
    /// The process holds the lock on the data directory of its predecessors. So they have ended, and their channels are
    /// free at once. Without this proof the channels stay with them until [`ExpireNode`].
    pub proves_old_dead: bool,
    pub now_ms: u64,
    /// The incarnation that was registered when this process started; [`Incarnation::NONE`] if there was none. `None`
    /// in entries of releases without this field.
    pub replaces: Option<Incarnation>,
}

/// Registers a node that owns no channels and has no part in background work. It comes and goes without an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterFrontend(pub RegisterNode);

/// Drops all that is known of a frontend that is no member of the group any more. Its number is never used again. Changes
/// nothing if another incarnation is registered by then, or none; refused for any other node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForgetFrontend {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

/// Ends the registration of one incarnation, and frees its channels. If another incarnation is registered by then, that
/// one keeps its registration and its channels. An unknown incarnation changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpireNode {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The term whose leader has granted the node no lease for long enough. Refused in another term, whose leader may
    /// have granted one. 0 in entries of releases without this field.
    pub term: u64,
    /// That leader: a term may have two, one after the other. 0 in entries of releases without this field.
    pub leader: NodeId,
}

/// Creates a channel without owner, at epoch 0. The same class again changes nothing; another one is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateChannel {
    pub channel: ChannelId,
    pub class: StorageClass,
}

/// Begins the next epoch of a channel. The given incarnation owns it, and writes it to the stores with the generations
/// `gens`. Refused while another live incarnation owns the channel.
///
/// Proposed again by the owner itself, it begins one more epoch: what an earlier attempt wrote into its epoch may still
/// arrive there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignChannel {
    pub channel: ChannelId,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// One to sixteen, distinct, each registered.
    pub gens: Vec<ZoneGen>,
}

/// The owner gives channels back. Before it proposes this, it has stopped writing to these epochs for good. Channels
/// that it does not own in the named epoch stay as they are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseChannels {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub channels: Vec<ReleasedChannel>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReleasedChannel {
    pub channel: ChannelId,
    pub epoch: Epoch,
    /// The slot at which the owner sealed its own epoch, which saves the next owner that work. Ignored if the epoch was
    /// never activated.
    pub sealed_end: Option<ChunkSeq>,
}

/// Records where an epoch ended. Refused unless `by` is the current epoch of the channel and `epoch` its oldest
/// unsealed one. If `by` has recorded the same verdict already, it is answered again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealEpoch {
    pub channel: ChannelId,
    pub epoch: Epoch,
    /// Exclusive. Chunks in later slots do not count.
    pub end: ChunkSeq,
    pub by: Epoch,
    /// Number of first slots of `by` that continue the sealed epoch. They are durable before this is proposed.
    pub adopted: u64,
}

/// Allows the owner to number records in the current epoch. Refused unless every earlier epoch is sealed. Proposed
/// again it changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivateChannel {
    pub channel: ChannelId,
    pub epoch: Epoch,
}

/// What a creation does if the name is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CreateMode {
    /// Refused, unless the same request created it. The key is a hash over the request token and the requested
    /// configuration; `None` never matches.
    CreateOnly { request_key: Option<[u8; 32]> },
    /// Replaces the configuration.
    Ensure,
    /// Answers the existing stream as it is. Not for basins.
    Auto,
}

/// Creates a basin, or replaces its configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateBasin {
    pub name: BasinName,
    /// New and random; not used if the basin exists.
    pub id: BasinId,
    pub config: BasinConfig,
    /// See [`millrace_api::config::Named`]; `None` at version 1 of the cluster, as in the other commands.
    pub class_name: Option<ClassName>,
    /// `None` keeps the location of an existing basin. Another location than it has is refused.
    pub location: Option<String>,
    pub mode: CreateMode,
    pub now_ms: u64,
}

/// Changes single fields of a basin's configuration. Existing streams are not touched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReconfigureBasin {
    pub name: BasinName,
    pub change: BasinReconfiguration,
    pub class_name: Option<ClassName>,
}

/// Marks a basin as deleting. A basin that is deleting already keeps its first mark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteBasin {
    pub name: BasinName,
    /// The basin that is meant: a newer one of the same name is left alone. `None` goes by the name.
    pub id: Option<BasinId>,
    pub now_ms: u64,
}

/// One bounded step of deleting a basin's streams: looks at the next `limit` names after the stored cursor and marks
/// those that are not marked yet. To be proposed again until it answers that it is done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkBasinStreams {
    pub basin: BasinId,
    /// See [`MARK_LIMIT_MAX`].
    pub limit: u32,
    pub now_ms: u64,
}

/// Frees the name of a deleting basin. Refused while it has a stream. A basin that is gone changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgeBasin {
    pub basin: BasinId,
}

/// Creates a stream, replaces its configuration, or answers it as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateStream {
    pub basin: BasinName,
    pub name: StreamName,
    /// New and random; not used if the stream exists.
    pub id: StreamId,
    /// As requested. Every `None` takes the default of the basin.
    pub config: StreamConfig,
    pub class_name: Option<ClassName>,
    pub mode: CreateMode,
    pub now_ms: u64,
}

/// Changes single fields of a stream's configuration; a cleared field takes the basin's default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReconfigureStream {
    pub basin: BasinName,
    pub name: StreamName,
    pub change: StreamReconfiguration,
    pub class_name: Option<ClassName>,
    /// From when the time until delete-on-empty counts if that setting changes. `None` at version 1 of the cluster: then
    /// it goes on counting.
    pub now_ms: Option<u64>,
    /// Refused unless the stream is a queue.
    pub max_attempts: Option<u32>,
}

/// Marks a stream as deleting. A stream that is deleting already keeps its first mark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteStream {
    pub basin: BasinName,
    pub name: StreamName,
    /// The stream that is meant: a newer one of the same name is left alone. `None` goes by the name.
    pub id: Option<StreamId>,
    pub now_ms: u64,
}

/// The owner has stopped writing and answering for a deleting stream. If the streamlet is closed already, or its stream
/// is gone, nothing changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloseStreamlet {
    pub stream: StreamId,
    pub streamlet: StreamletId,
    pub channel: ChannelId,
    pub epoch: Epoch,
}

/// Removes a deleting stream and frees its name. Refused while it has segments or the state of a queue, and until either its streamlet is
/// closed or the epoch that its channel had at the time of the mark is sealed. A stream that is gone changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgeStream {
    pub stream: StreamId,
}

/// Opens a streamlet for a dormant stream on a channel. For an active stream, answers the streamlet that it has, on
/// whichever channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivateStream {
    pub stream: StreamId,
    pub channel: ChannelId,
}

/// The owner deactivates a stream. Before it proposes this, it has stopped answering for the stream, and it goes on
/// only if it knows that this was refused. Refused unless everything is flushed: `tail` is where the last flush ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeactivateStream {
    pub stream: StreamId,
    pub streamlet: StreamletId,
    pub channel: ChannelId,
    pub epoch: Epoch,
    pub tail: StreamPosition,
    /// Every earlier record is in segments.
    pub flushed: SeqNum,
    pub fencing: Fencing,
    /// Earliest sequence number to keep.
    pub trim: SeqNum,
    /// 1 + the highest sequence number of any frame whose writer is no longer remembered.
    pub forgotten: SeqNum,
    /// 0 in entries of releases without this field: then the time since when the stream is empty does not change.
    pub now_ms: u64,
}

/// Like [`CompareState`], but every replica sums a snapshot of its state after this entry, and goes on applying entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SumState {}

/// The checksum that the leader computed at an earlier [`CompareState`] or [`SumState`]. A replica with another one for
/// that entry fails; if it is still summing, when its sum ends. One that remembers none, because it was
/// restarted or installed a snapshot since, does nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckState {
    pub computed: StateChecksum,
}

/// Raises the version of the cluster. A version that it has already, or that is behind it, changes nothing. Whoever
/// proposes this has made sure that every member can do it: one that cannot takes no entry from here on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetVersion {
    pub version: Version,
}

/// The answer to a command that was not refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// What was asked for holds now, whether or not this command did it.
    Done,
    NodeRegistered(NodeRegistered),
    NodeExpired(NodeExpired),
    Assigned(Epoch),
    ChannelsReleased(ChannelsReleased),
    EpochSealed(EpochSealed),
    Basin(BasinProvisioned),
    StreamsMarked(StreamsMarked),
    Stream(Box<StreamProvisioned>),
    Activation(Box<Activation>),
    StateChecksum(StateChecksum),
    Flushed(Flushed),
    SegmentsDropped(SegmentsDropped),
    Merged(Merged),
    ChainPacked(ChainPacked),
    ChainUnpacked(ChainUnpacked),
    StreamMoved(StreamMoved),
    StreamOffered(StreamletId),
    MoveCompleted(MoveCompleted),
    OfferWithdrawn(OfferWithdrawn),
    TokensRevoked(TokensRevoked),
    /// One outcome for each item.
    QueuesChanged(Vec<QueueOutcome>),
}

/// The checksum of a state just before the [`CompareState`] at `index`, or just after the [`SumState`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateChecksum {
    pub index: u64,
    pub checksum: u32,
}

/// What a command about a basin or stream did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Created,
    Updated,
    Noop,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRegistered {
    /// The incarnation that this one replaced.
    pub replaced: Option<Incarnation>,
    /// Channels that became free because their owner has provably ended.
    pub freed: Vec<ChannelId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeExpired {
    pub freed: Vec<ChannelId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelsReleased {
    pub released: Vec<ChannelId>,
}

/// The recorded verdict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochSealed {
    pub end: ChunkSeq,
    pub by: Epoch,
    pub adopted: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BasinProvisioned {
    pub outcome: Outcome,
    /// As it is now.
    pub basin: BasinRecord,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamProvisioned {
    pub outcome: Outcome,
    /// As it is now. If the stream is active, tell its owner of the change.
    pub stream: StreamRecord,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsMarked {
    /// Streams that this step marked, each with its open streamlet.
    pub marked: Vec<(StreamId, Option<(ChannelId, StreamletId)>)>,
    /// No further step is needed.
    pub done: bool,
}

/// Where an active stream is, and the state with which its streamlet starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Activation {
    pub outcome: Outcome,
    pub channel: ChannelId,
    pub streamlet: StreamletId,
    /// The channel's epoch and owner as of this command.
    pub epoch: Epoch,
    pub owner: Option<(NodeId, Incarnation)>,
    /// Where the streamlet starts.
    pub start: StreamPosition,
    /// As of the last flush or deactivation, like `trim` and `forgotten`.
    pub fencing: Fencing,
    pub trim: SeqNum,
    pub forgotten: SeqNum,
    pub config: ResolvedStreamConfig,
    pub cipher: Option<Cipher>,
}

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}
