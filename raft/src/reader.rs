//! Runs the queries of [`View`] on the state of this node, which may be behind the group's.
//!
//! A caller that must see every committed change calls [`crate::group::Meta::linearize`] first. For several queries over
//! the same moment there is [`StateReader::at_once`]. Cached results are as new as the applied index.

use std::ops::Range;
use std::sync::Arc;

use millrace_api::id::{BasinId, ChannelId, NodeId, StreamId, ZoneGen};
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::{SeqNum, Timestamp};
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::*;
use millrace_metadata::record::account::{Account, DirectoryEntry, LocalRevocation, Unreported};
use millrace_metadata::record::erasure::{Erasure, ErasureMark};
use millrace_metadata::record::queue::{QueueRow, QueueState, QueueTotals};
use millrace_metadata::record::segment::ManifestRecord;
use millrace_metadata::record::watch::{Outbox, Watch, WatchTotals};
use millrace_metadata::record::{Security, Uptimes};
use millrace_metadata::version::Version;

use crate::store::state::{Moment, StateDb};

/// Reads of this node's state. Cheap to make and to clone. Do not keep it: it holds on to a state that an installed
/// snapshot may have replaced.
#[derive(Clone)]
pub struct StateReader {
    db: Arc<StateDb>,
}

macro_rules! at_one_moment {
    ($($(#[$doc:meta])* $name:ident($($arg:ident: $type:ty),*) -> $out:ty;)*) => {
        impl StateReader {
            $(
                #[doc = concat!("[`View::", stringify!($name), "`] at one moment.")]
                pub fn $name(&self, $($arg: $type),*) -> Result<$out, StoreError> {
                    self.at_once(|view| view.$name($($arg),*))
                }
            )*
        }
    };
}

impl StateReader {
    pub(crate) fn new(db: Arc<StateDb>) -> Self {
        Self { db }
    }

    /// All rows as they are now, unaffected by later entries for as long as the result is kept.
    pub fn moment(&self) -> Moment<'_> {
        self.db.moment()
    }

    /// Runs several queries over the same moment.
    pub fn at_once<T>(&self, queries: impl FnOnce(View<'_>) -> T) -> T {
        self.db.at_once(|state| queries(View::new(state)))
    }

    /// [`View::basin`], which is cached until a basin changes.
    pub fn basin(&self, name: &BasinName) -> Result<Option<BasinRecord>, StoreError> {
        self.db.lookups().basin(name, || View::new(&*self.db).basin(name))
    }

    /// The latest row, without a snapshot: one get.
    pub fn stream_by_id(&self, id: StreamId) -> Result<Option<StreamRecord>, StoreError> {
        View::new(&*self.db).stream_by_id(id)
    }

    /// The latest row, without a snapshot: one get.
    pub fn node(&self, node: NodeId) -> Result<Option<NodeRecord>, StoreError> {
        View::new(&*self.db).node(node)
    }

    /// The latest row, without a snapshot: one get.
    pub fn zone(&self, zone: u32) -> Result<Option<ZoneGen>, StoreError> {
        View::new(&*self.db).zone(zone)
    }

    /// The latest row, without a snapshot: one get.
    pub fn zone_row(&self, zone: u32) -> Result<Option<ZoneRow>, StoreError> {
        View::new(&*self.db).zone_row(zone)
    }

    /// The latest row, without a snapshot: one get.
    pub fn channel_owner(&self, channel: ChannelId) -> Result<Option<Owner>, StoreError> {
        View::new(&*self.db).channel_owner(channel)
    }

    /// The latest row, without a snapshot: one get.
    pub fn channel_phase(&self, channel: ChannelId) -> Result<Option<ChannelPhase>, StoreError> {
        View::new(&*self.db).channel_phase(channel)
    }

    /// The latest value, without a snapshot: one get.
    pub fn cell_id(&self) -> Result<Option<u128>, StoreError> {
        View::new(&*self.db).cell_id()
    }

    /// [`View::version`], read again only after a change.
    pub fn version(&self) -> Result<Version, StoreError> {
        self.db.lookups().version(|| View::new(&*self.db).version())
    }

    /// The latest row, without a snapshot: one get.
    pub fn uptime(&self) -> Result<Option<Uptimes>, StoreError> {
        View::new(&*self.db).uptime()
    }

    /// The latest row, without a snapshot: one get.
    pub fn security(&self) -> Result<Option<Security>, StoreError> {
        View::new(&*self.db).security()
    }

    /// The latest row, without a snapshot: one get.
    pub fn is_security_set(&self) -> Result<bool, StoreError> {
        View::new(&*self.db).is_security_set()
    }

    /// The latest row, without a snapshot: one get.
    pub fn access_token_like(&self, secret_hash: &[u8; 32]) -> Result<Option<AccessTokenRecord>, StoreError> {
        View::new(&*self.db).access_token_like(secret_hash)
    }

    /// [`View::standing_offer`] at one moment.
    pub fn standing_offer(&self, stream: StreamId) -> Result<Option<Offer>, StoreError> {
        self.at_once(|view| view.standing_offer(stream))
    }

    /// The stream with this name, if [`StateReader::find_stream`] has found it and it has not changed since.
    pub fn cached_stream(&self, basin: &BasinName, name: &StreamName) -> Option<Arc<StreamRecord>> {
        self.db.lookups().stream(basin, name)
    }

    /// [`View::stream`], kept for [`StateReader::cached_stream`].
    pub fn find_stream(
        &self,
        basin: &BasinRecord,
        name: &StreamName,
    ) -> Result<Option<Arc<StreamRecord>>, StoreError> {
        // Needs no snapshot: if the stream is purged between the two reads, its name was free at that moment.
        let read = || View::new(&*self.db).stream(basin.id, name);
        self.db.lookups().read_stream(&basin.name, read)
    }

    /// [`View::account`], read again only after a change.
    pub fn account(&self) -> Result<Option<Arc<Account>>, StoreError> {
        self.db.lookups().account(|| View::new(&*self.db).account())
    }

    /// [`View::owns_basin`], which is cached while it is true.
    pub fn owns_basin(&self, name: &BasinName) -> Result<bool, StoreError> {
        self.db
            .lookups()
            .owns_basin(name, || self.at_once(|view| view.owns_basin(name)))
    }

    /// [`View::channels`], read again only after a change.
    pub fn cached_channels(&self) -> Result<Arc<[ChannelRecord]>, StoreError> {
        self.db.lookups().channels(|| self.channels())
    }
}

at_one_moment! {
    applied_index() -> u64;
    producers(stream: StreamId) -> Option<Producers>;
    zones() -> Vec<ZoneRecord>;
    nodes() -> Vec<NodeRecord>;
    basin_by_id(id: BasinId) -> Option<BasinRecord>;
    list_basins(prefix: &str, start_after: &str, limit: usize) -> Page<BasinRecord>;
    stream(basin: BasinId, name: &StreamName) -> Option<StreamRecord>;
    list_streams(basin: BasinId, prefix: &str, start_after: &str, limit: usize) -> Page<StreamEntry>;
    list_stream_records(basin: BasinId, prefix: &str, start_after: &str, limit: usize) -> Page<StreamRecord>;
    channel(channel: ChannelId) -> Option<ChannelRecord>;
    has_counted_streams(basin: &BasinName) -> bool;
    channels() -> Vec<ChannelRecord>;
    open_streams(channel: ChannelId, limit: usize) -> Vec<StreamId>;
    open_streamlets(channel: ChannelId) -> Vec<ChannelStreamlet>;
    open_streamlet(channel: ChannelId, stream: StreamId) -> Option<ChannelStreamlet>;
    open_streamlets_count(channel: ChannelId) -> usize;
    checksum() -> u32;
    chain(stream: StreamId, from_seq: SeqNum, limit: usize) -> Vec<ChainLink>;
    chain_at_time(stream: StreamId, from_seq: SeqNum, timestamp: Timestamp) -> Option<ChainLink>;
    link_at(stream: StreamId, seq_num: SeqNum) -> Option<ChainLink>;
    manifest(id: SegmentObjectId) -> Option<ManifestRecord>;
    erasure() -> Option<Erasure>;
    is_due_for_erasure(object: SegmentObjectId) -> bool;
    packable(stream: StreamId, first_seq: SeqNum, limit: usize) -> Vec<PackedSegment>;
    manifests(after: Option<SegmentObjectId>, limit: usize) -> Vec<ManifestNames>;
    segment_object(id: SegmentObjectId) -> Option<SegmentObjectRecord>;
    segment_objects(channel: Option<ChannelId>, after: Option<SegmentObjectId>, limit: usize)
        -> Vec<SegmentObjectRecord>;
    streams_after(after: Option<StreamId>, limit: usize) -> Vec<StreamRecord>;
    long_streams_after(segments: u64, after: Option<StreamId>, limit: usize) -> Vec<StreamRecord>;
    usage(basin: Option<&BasinName>, minutes: Range<u32>) -> Vec<(u32, UsageRow)>;
    is_used(basin: &BasinName, minutes: Range<u32>) -> bool;
    stored(holder: &Holder) -> Readings;
    used_basins() -> Vec<BasinName>;
    can_fold_usage(basin: Option<&BasinName>, now_minute: u32) -> bool;
    stored_bytes(stream: &StreamRecord) -> u64;
    index_progress() -> Option<IndexProgress>;
    is_indexed() -> bool;
    indexed_bytes(stream: StreamId) -> Option<u64>;
    directory_entry(name: &BasinName) -> Option<DirectoryEntry>;
    list_directory(prefix: &str, start_after: &str, limit: usize) -> Page<(BasinName, DirectoryEntry)>;
    unreported_basins(after: Option<&BasinName>, limit: usize) -> Vec<(BasinName, Unreported)>;
    local_revocations(limit: usize) -> Vec<LocalRevocation>;
    watch_totals() -> WatchTotals;
    watches_of(basin: BasinId, name: &str) -> Vec<(StreamId, Watch)>;
    queues_of(basin: BasinId, name: &str) -> Vec<(StreamId, Watch)>;
    queue_totals() -> QueueTotals;
    queue_state(queue: StreamId) -> Option<QueueState>;
    queue_row(queue: StreamId, stream: StreamId) -> Option<QueueRow>;
    watch_revision(basin: BasinId) -> Option<u64>;
    outboxes(after: Option<StreamId>, limit: usize) -> Vec<(StreamId, Outbox)>;
    outbox_page(watch: StreamId, bytes_max: usize) -> Option<OutboxPage>;
    check_index() -> IndexVerdict;
}

macro_rules! polled {
    ($($name:ident($($arg:ident: $type:ty),*) -> $out:ty;)*) => {
        impl StateReader {
            $(
                #[doc = concat!("[`View::", stringify!($name), "`], at no cost for deleted entries at the head of the queue.")]
                pub fn $name(&self, $($arg: $type),*) -> Result<$out, StoreError> {
                    self.db.poll(|state| View::new(state).$name($($arg),*))
                }
            )*
        }
    };
}

polled! {
    deleting_basins() -> Vec<DeletingBasinRecord>;
    deleting_streams(after: Option<DeletingStream>, limit: usize) -> Vec<DeletingStream>;
    dead_objects(after: Option<DeadObjectCursor>, limit: usize) -> Vec<DeadObjectRecord>;
    trimmed_streams(after: Option<StreamId>, limit: usize) -> Vec<StreamId>;
    erasure_marks(before_ms: u64, after: Option<ErasureMark>, limit: usize) -> Vec<ErasureMark>;
    has_expired_access_tokens(now_ms: u64) -> bool;
    due_streams(now_ms: u64, after: Option<Due>, limit: usize) -> Vec<Due>;
    unnoted_streams(after: Option<StreamId>, limit: usize) -> Vec<(StreamId, u64)>;
    mostly_trimmed_streams(len_min: u64, after: Option<TrimmedSegment>, limit: usize) -> Vec<TrimmedSegment>;
}
