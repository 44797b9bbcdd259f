//! Reads of the metadata. [`View`] has the queries, over any state at one moment.

mod account;
mod chain;
mod erasure;
mod index;
mod index_check;
mod inventory;
mod offers;
mod queue;
mod security;
mod segments;
mod settings;
mod tokens;
mod uptime;
mod usage;
mod watch;

use millrace_api::id::{BasinId, ChannelId, Epoch, NodeId, StreamId, ZoneGen};
use millrace_api::limits::LIST_PAGE_MAX;
use millrace_api::name::{BasinName, StreamName};

use crate::error::StoreError;
use crate::record::*;
use crate::state::checksum::checksum;
use crate::state::kv::Read;
use crate::state::table::*;
use crate::version::Version;

pub use self::chain::{ChainLink, ManifestNames};
pub use self::index_check::{IndexCheck, IndexVerdict};
pub use self::inventory::LiveObjects;
pub use self::segments::{DeadObjectCursor, DeadObjectRecord};
pub use self::watch::{OutboxPage, WatchFinder};
pub use crate::record::index::{Due, IndexPhase, IndexProgress, TrimmedSegment};
pub use crate::record::segment::{
    IndexRow, ManifestNamesRow, ManifestRecord, PackedSegment, SegmentObjectRecord, SegmentRecord, SegmentRow,
};
pub use crate::record::usage::{Counts, Holder, Reading, Readings, Span, UsageRow};
pub use crate::record::{
    AccessTokenRecord, BasinRecord, ChannelPhase, ChannelRecord, ChannelStreamlet, Deletion, DurableSettings,
    Duties, EpochState, FRONTENDS_FROM, Fencing, ForkRequest, Issuer, NodeRecord, Offer, OpenStreamlet,
    Owner, PRODUCERS_MAX, ProducerEntry, Producers, Seal, Slot, StreamEntry, StreamRecord, ZoneRecord,
    ZoneRow, heir, is_transient, ttl_slack_ms,
};

/// One page of a listing, in byte order of the names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T> {
    pub items: Vec<T>,
    pub has_more: bool,
}

/// An entry in the queue of deleting streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeletingStream {
    /// Of its mark.
    pub log_index: u64,
    pub stream: StreamId,
}

/// A deleting basin and how far its streams are marked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletingBasinRecord {
    pub basin: BasinRecord,
    /// Every stream of it is marked.
    pub marked: bool,
}

/// Rows that are read at a time.
const STEP: usize = if cfg!(test) { 2 } else { 1024 };

/// The queries over one state.
#[derive(Clone, Copy)]
pub struct View<'a> {
    state: &'a dyn Read,
}

impl<'a> View<'a> {
    pub fn new(state: &'a dyn Read) -> Self {
        Self { state }
    }

    /// `None` before the cell was initialised.
    pub fn cell_id(&self) -> Result<Option<u128>, StoreError> {
        self.state.row::<CellTable>(&())
    }

    /// See [`ChannelStreamlet::producers`].
    pub fn producers(&self, stream: StreamId) -> Result<Option<Producers>, StoreError> {
        crate::state::producers::read(self.state, stream)
    }

    /// The version of the cluster: what may be proposed, sent and stored.
    pub fn version(&self) -> Result<Version, StoreError> {
        self.state.version()
    }

    /// Index of the last applied entry; 0 before the first.
    pub fn applied_index(&self) -> Result<u64, StoreError> {
        let applied = self.state.row::<AppliedTable>(&())?;
        Ok(applied
            .and_then(|applied| applied.last)
            .map_or(0, |last| last.index))
    }

    /// The registered stores, in order of their numbers.
    pub fn zones(&self) -> Result<Vec<ZoneRecord>, StoreError> {
        let row = |(zone, gen_id): (u32, ZoneGen)| ZoneRecord { zone, gen_id };
        Ok(self.all::<Zones>(&[])?.into_iter().map(row).collect())
    }

    /// The registered generation of a store.
    pub fn zone(&self, zone: u32) -> Result<Option<ZoneGen>, StoreError> {
        self.state.row::<Zones>(&zone)
    }

    /// The registered generation of a store, with its recorded location.
    pub fn zone_row(&self, zone: u32) -> Result<Option<ZoneRow>, StoreError> {
        self.state.row::<ZoneRows>(&zone)
    }

    pub fn nodes(&self) -> Result<Vec<NodeRecord>, StoreError> {
        Ok(self
            .all::<Nodes>(&[])?
            .into_iter()
            .map(|(_, node)| node)
            .collect())
    }

    pub fn node(&self, node: NodeId) -> Result<Option<NodeRecord>, StoreError> {
        self.state.row::<Nodes>(&node)
    }

    pub fn basin(&self, name: &BasinName) -> Result<Option<BasinRecord>, StoreError> {
        self.state.row::<Basins>(name)
    }

    pub fn basin_by_id(&self, id: BasinId) -> Result<Option<BasinRecord>, StoreError> {
        match self.state.row::<BasinIds>(&id)? {
            Some(name) => self.basin(&name),
            None => Ok(None),
        }
    }

    /// Basins whose names start with `prefix` and come after `start_after` (exclusive; empty means from the start).
    /// A limit of 0 or above 1000 means 1000.
    pub fn list_basins(
        &self,
        prefix: &str,
        start_after: &str,
        limit: usize,
    ) -> Result<Page<BasinRecord>, StoreError> {
        let after = (!start_after.is_empty()).then_some(start_after.as_bytes());
        self.page::<Basins, _>(prefix.as_bytes(), after, limit, |_, basin| basin)
    }

    /// The stream with this name, deleting or not.
    pub fn stream(&self, basin: BasinId, name: &StreamName) -> Result<Option<StreamRecord>, StoreError> {
        match self.state.row::<StreamNames>(&(basin, name.clone()))? {
            Some(entry) => self.stream_by_id(entry.id),
            None => Ok(None),
        }
    }

    pub fn stream_by_id(&self, id: StreamId) -> Result<Option<StreamRecord>, StoreError> {
        self.state.row::<Streams>(&id)
    }

    /// Streams of a basin, with the parameters of [`View::list_basins`]. A missing basin has none.
    pub fn list_streams(
        &self,
        basin: BasinId,
        prefix: &str,
        start_after: &str,
        limit: usize,
    ) -> Result<Page<StreamEntry>, StoreError> {
        let within = |text: &str| [&basin.to_bytes()[..], text.as_bytes()].concat();
        let after = (!start_after.is_empty()).then(|| within(start_after));
        self.page::<StreamNames, _>(&within(prefix), after.as_deref(), limit, |_, entry| entry)
    }

    /// The same page as [`View::list_streams`], with the whole record of each stream.
    pub fn list_stream_records(
        &self,
        basin: BasinId,
        prefix: &str,
        start_after: &str,
        limit: usize,
    ) -> Result<Page<StreamRecord>, StoreError> {
        let page = self.list_streams(basin, prefix, start_after, limit)?;
        let mut items = Vec::with_capacity(page.items.len());
        for entry in &page.items {
            items.extend(self.stream_by_id(entry.id)?);
        }
        Ok(Page {
            items,
            has_more: page.has_more,
        })
    }

    /// Whether [`crate::command::CountStreams`] has finished for the basin with this name.
    pub fn has_counted_streams(&self, basin: &BasinName) -> Result<bool, StoreError> {
        let Some(basin) = self.basin(basin)? else {
            return Ok(false);
        };
        let count = self.state.row::<StreamCounts>(&basin.id)?;
        Ok(count.is_some_and(|count| count.is_complete()))
    }

    pub fn channel(&self, channel: ChannelId) -> Result<Option<ChannelRecord>, StoreError> {
        let Some(row) = self.state.row::<Channels>(&channel)? else {
            return Ok(None);
        };
        let epochs = self.all::<Epochs>(&channel.0.to_be_bytes())?;
        Ok(Some(channel_record(channel, row, epochs.into_iter())))
    }

    /// The owner of a channel; `None` if the channel is missing or has no owner.
    pub fn channel_owner(&self, channel: ChannelId) -> Result<Option<Owner>, StoreError> {
        let row = self.state.row::<Channels>(&channel)?;
        Ok(row.and_then(|row| row.owner))
    }

    /// `None` if the channel is missing.
    pub fn channel_phase(&self, channel: ChannelId) -> Result<Option<ChannelPhase>, StoreError> {
        Ok(self.state.row::<Channels>(&channel)?.map(|row| row.phase))
    }

    /// The first `limit` streams that are open on a channel, deleting ones included, in order of their ids.
    pub fn open_streams(&self, channel: ChannelId, limit: usize) -> Result<Vec<StreamId>, StoreError> {
        let prefix = channel.0.to_be_bytes();
        let rows = self.state.rows::<ChannelStreamlets>(&prefix, None, limit)?;
        Ok(rows.into_iter().map(|((_, stream), _)| stream).collect())
    }

    /// Every channel, retired ones included, in order of the numbers.
    pub fn channels(&self) -> Result<Vec<ChannelRecord>, StoreError> {
        // Epochs have the same order, so one pass over both is enough.
        let mut epochs = self.all::<Epochs>(&[])?.into_iter().peekable();
        let mut channels = Vec::new();
        for (channel, row) in self.all::<Channels>(&[])? {
            while epochs.next_if(|((of, _), _)| *of < channel).is_some() {}
            let own = std::iter::from_fn(|| epochs.next_if(|((of, _), _)| *of == channel));
            channels.push(channel_record(channel, row, own));
        }
        Ok(channels)
    }

    /// The open streamlets of a channel, in order of the stream ids. Those of deleting streams are included. Reads one
    /// row for each.
    pub fn open_streamlets(&self, channel: ChannelId) -> Result<Vec<ChannelStreamlet>, StoreError> {
        self.all::<ChannelStreamlets>(&channel.0.to_be_bytes())?
            .into_iter()
            .map(|((_, id), row)| self.read_streamlet(channel, id, row))
            .collect()
    }

    /// The streamlet that a stream has open on a channel, deleting or not: what the channel's owner opens the stream
    /// with. `None` if it has none there.
    pub fn open_streamlet(
        &self,
        channel: ChannelId,
        stream: StreamId,
    ) -> Result<Option<ChannelStreamlet>, StoreError> {
        let row = self.state.row::<ChannelStreamlets>(&(channel, stream))?;
        row.map(|row| self.read_streamlet(channel, stream, row))
            .transpose()
    }

    fn read_streamlet(
        &self,
        channel: ChannelId,
        id: StreamId,
        row: StreamletRow,
    ) -> Result<ChannelStreamlet, StoreError> {
        let stream = self.stream_by_id(id)?;
        let is_open = |stream: &StreamRecord| {
            let open = stream.open.map(|open| (open.channel, open.streamlet));
            open == Some((channel, row.streamlet))
        };
        match stream.filter(is_open) {
            Some(stream) => Ok(channel_streamlet(row, stream, self.producers(id)?)),
            None => Err(StoreError::corrupt(
                "channel_streamlets",
                format_args!(
                    "streamlet {} of {id} is not open on channel {channel}",
                    row.streamlet
                ),
            )),
        }
    }

    /// The number of open streamlets of a channel, those of deleting streams included. Reads one row for each: a short
    /// one, but for streams that have just moved there.
    pub fn open_streamlets_count(&self, channel: ChannelId) -> Result<usize, StoreError> {
        let prefix = channel.0.to_be_bytes();
        let (mut count, mut after) = (0, None);
        loop {
            let step = self
                .state
                .rows::<ChannelStreamlets>(&prefix, after.as_deref(), STEP)?;
            count += step.len();
            match step.last() {
                Some((last, _)) if step.len() == STEP => after = Some(ChannelStreamlets::key(last)),
                _ => return Ok(count),
            }
        }
    }

    pub fn deleting_basins(&self) -> Result<Vec<DeletingBasinRecord>, StoreError> {
        self.all::<DeletingBasins>(&[])?
            .into_iter()
            .map(|(id, work)| match self.basin_by_id(id)? {
                Some(basin) => Ok(DeletingBasinRecord {
                    basin,
                    marked: work.marked,
                }),
                None => Err(StoreError::corrupt(
                    "deleting_basins",
                    format_args!("basin {id} is missing"),
                )),
            })
            .collect()
    }

    /// Up to `limit` deleting streams, oldest mark first.
    pub fn deleting_streams(
        &self,
        after: Option<DeletingStream>,
        limit: usize,
    ) -> Result<Vec<DeletingStream>, StoreError> {
        let after = after.map(|it| DeletingStreams::key(&(it.log_index, it.stream)));
        let rows = self.state.rows::<DeletingStreams>(&[], after.as_deref(), limit)?;
        Ok(rows
            .into_iter()
            .map(|((log_index, stream), ())| DeletingStream { log_index, stream })
            .collect())
    }

    /// The stream of an entry in that queue; `None` if it was purged meanwhile.
    pub fn queued_stream(&self, entry: DeletingStream) -> Result<Option<StreamRecord>, StoreError> {
        let stream = self.stream_by_id(entry.stream)?;
        let key = (entry.log_index, entry.stream);
        if stream.is_none() && self.state.row::<DeletingStreams>(&key)?.is_some() {
            let why = format!("stream {} does not exist", entry.stream);
            return Err(StoreError::corrupt("deletion queue", why));
        }
        Ok(stream)
    }

    /// A checksum over the whole state. Reads all of it.
    pub fn checksum(&self) -> Result<u32, StoreError> {
        checksum(self.state)
    }

    fn all<T: Table>(&self, prefix: &[u8]) -> Result<Rows<T>, StoreError> {
        let mut rows: Rows<T> = Vec::new();
        loop {
            let after = rows.last().map(|(key, _)| T::key(key));
            let step = self.state.rows::<T>(prefix, after.as_deref(), STEP)?;
            let more = step.len() == STEP;
            rows.extend(step);
            if !more {
                return Ok(rows);
            }
        }
    }

    fn page<T: Table, I>(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        item: impl Fn(T::Key, T::Row) -> I,
    ) -> Result<Page<I>, StoreError> {
        let limit = page_limit(limit);
        let mut rows = self.state.rows::<T>(prefix, after, limit + 1)?;
        let has_more = rows.len() > limit;
        rows.truncate(limit);
        Ok(Page {
            items: rows.into_iter().map(|(key, row)| item(key, row)).collect(),
            has_more,
        })
    }
}

/// The page size for a requested limit: 0 and larger limits mean the maximum.
fn page_limit(limit: usize) -> usize {
    match limit {
        0 => LIST_PAGE_MAX,
        limit => limit.min(LIST_PAGE_MAX),
    }
}

/// `epochs` are those of the channel.
fn channel_record(
    channel: ChannelId,
    row: ChannelRow,
    epochs: impl Iterator<Item = ((ChannelId, Epoch), EpochState)>,
) -> ChannelRecord {
    let epochs: Vec<_> = epochs.map(|((_, epoch), state)| (epoch, state)).collect();
    let current = epochs
        .iter()
        .find(|(epoch, _)| *epoch == row.epoch)
        .map(|(_, state)| state);
    ChannelRecord {
        channel,
        class: row.class,
        phase: row.phase,
        owner: row.owner,
        epoch: row.epoch,
        activated: current.is_some_and(|state| state.activated && state.seal.is_none()),
        sealed_through: row.sealed_through,
        checkpoint: row.checkpoint,
        flush_seq: row.flush_seq,
        merge_seq: row.merge_seq,
        pack_seq: row.pack_seq,
        gens: current.map(|state| state.gens.clone()).unwrap_or_default(),
        epochs,
    }
}

fn channel_streamlet(
    row: StreamletRow,
    stream: StreamRecord,
    producers: Option<Producers>,
) -> ChannelStreamlet {
    ChannelStreamlet {
        producers: producers.map(Box::new),
        has_first_append: stream.has_first_append(),
        tag: stream.own_tag(),
        importing: stream.is_importing(),
        stream: stream.id,
        basin: stream.basin,
        streamlet: row.streamlet,
        flushed: stream.tail,
        fencing: stream.fencing,
        trim: stream.trim,
        forgotten: stream.forgotten,
        frames: row.frames,
        config: stream.config,
        cipher: stream.cipher,
        deleting: stream.deletion.is_some(),
    }
}
