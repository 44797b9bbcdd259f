//! The changes that a forced recovery or a restore makes to rows outside the log. They keep the invariants that commands
//! keep, and must write nothing that the cell's version does not know.

use std::collections::BTreeSet;

use millrace_api::config::StorageClass;
use millrace_api::id::{ChannelId, ChunkSeq, Epoch, FlushSeq, Incarnation, NodeId, StreamId};
use millrace_api::position::{SeqNum, StreamPosition};
use millrace_api::segment::{RunPlace, SegmentObjectId};

use super::objects::{self, At, release};
use super::{chain, erasure, outbox, segments, watch};
use crate::command::FORK_DEPTH_MAX;
use crate::error::StoreError;
use crate::record::segment::{ChainRow, SegmentObjectRow, SegmentRow};
use crate::record::watch::WATCH_TREE;
use crate::record::{ChannelPhase, ChannelRow, Fencing, NodeRecord, Producers, Slot, StreamRecord};
use crate::state::producers;
use crate::state::table::{
    AppliedTable, ChannelStreamlets, Channels, Epochs, Nodes, PrefixNodes, ReadTable, SegmentObjects,
    Segments, StreamProducers, Streams, WatchPrefixes,
};
use crate::state::txn::Txn;
use crate::version::Feature;

/// Streams that [`close_streams`] closes at a time.
const CLOSED_AT_A_TIME: usize = 1024;

/// A run that becomes a segment. Its object has no row yet, or got it from another such run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewSegment {
    pub object: SegmentObjectId,
    pub object_len: u64,
    pub place: RunPlace,
}

/// What changes in a stream. The caller sees to it that the segments tile the stream afterwards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamChange {
    pub stream: StreamId,
    /// The ends of the segments and manifests that go. A manifest's objects then need [`recount_packed`].
    pub removed: Vec<SeqNum>,
    pub added: Vec<NewSegment>,
    pub fencing: Fencing,
    pub trim: SeqNum,
}

/// The highest numbers that a channel is known to have used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChannelEnd {
    pub class: StorageClass,
    pub epoch: Epoch,
    pub flush_seq: FlushSeq,
    pub merge_seq: FlushSeq,
    pub pack_seq: FlushSeq,
}

pub fn change_stream(txn: &mut Txn<'_>, change: &StreamChange, now_ms: u64) -> Result<(), StoreError> {
    let mut stream = stream(txn, change.stream)?;
    let (at, mut removed) = (at(txn, now_ms)?, 0);
    for end in &change.removed {
        let key = (stream.id, end - 1);
        match txn.row::<Segments>(&key)? {
            Some(ChainRow::Segment(row)) => {
                txn.remove::<Segments>(&key);
                release(txn, row.object, row.place.bytes(), at)?;
                removed += 1;
            }
            Some(ChainRow::Index(row)) => {
                chain::remove_manifest(txn, key, row.object, at)?;
            }
            None => {
                let why = format_args!("no segment of stream {} ends at {end}", stream.id);
                return Err(StoreError::corrupt("segments", why));
            }
        }
    }
    for new in &change.added {
        add(txn, stream.id, new, now_ms)?;
        if new.place.end_seq > stream.tail.seq_num {
            stream.tail = StreamPosition::new(new.place.end_seq, new.place.last_timestamp);
            stream.empty_since_ms = None;
        }
    }
    segments::count(txn, &mut stream, change.added.len() as u64, removed)?;
    stream.fencing = std::mem::take(&mut stream.fencing).merge(change.fencing.clone());
    stream.trim = stream.trim.max(change.trim);
    // The new objects may hold runs that no stream gets.
    erasure::restart_scan(txn, at.index)?;
    write_dormant(txn, stream, now_ms)
}

/// Sets the number and the bytes of a live object's runs that the remaining manifests name.
pub fn recount_packed(
    txn: &mut Txn<'_>,
    id: SegmentObjectId,
    packed: (u64, u64),
    now_ms: u64,
) -> Result<(), StoreError> {
    let row = txn
        .row::<SegmentObjects>(&id)?
        .ok_or_else(|| objects::no_row(&id))?;
    objects::recount_packed(txn, id, row, packed, at(txn, now_ms)?)
}

fn at(txn: &Txn<'_>, now_ms: u64) -> Result<At, StoreError> {
    let applied = txn.row::<AppliedTable>(&())?.unwrap_or_default();
    let index = applied.last.unwrap_or_default().index;
    Ok(At { now_ms, index })
}

fn add(txn: &mut Txn<'_>, stream: StreamId, new: &NewSegment, now_ms: u64) -> Result<(), StoreError> {
    let mut object = txn
        .row::<SegmentObjects>(&new.object)?
        .unwrap_or(SegmentObjectRow {
            len: new.object_len,
            live_runs: 0,
            live_bytes: 0,
            packed_runs: 0,
            packed_bytes: 0,
            sorted: false,
            committed_at_ms: now_ms,
            death: None,
        });
    object.live_runs += 1;
    object.live_bytes += new.place.bytes();
    txn.write::<SegmentObjects>(&new.object, &object);
    let row = SegmentRow {
        object: new.object,
        place: new.place,
        appended_before_ms: now_ms,
        marks: Vec::new(),
    };
    segments::write(txn, stream, row);
    Ok(())
}

/// Closes some of the open streams at their flushed tails. Returns `false` when none was left.
pub fn close_streams(txn: &mut Txn<'_>, now_ms: u64) -> Result<bool, StoreError> {
    let open = txn.rows::<ChannelStreamlets>(&[], None, CLOSED_AT_A_TIME)?;
    for (key, _) in &open {
        let stream = stream(txn, key.1)?;
        txn.remove::<ChannelStreamlets>(key);
        write_dormant(txn, stream, now_ms)?;
    }
    Ok(!open.is_empty())
}

fn write_dormant(txn: &mut Txn<'_>, mut stream: StreamRecord, now_ms: u64) -> Result<(), StoreError> {
    if let Some(open) = stream.open.take() {
        stream.last_closed = open.streamlet;
        txn.remove::<ChannelStreamlets>(&(open.channel, stream.id));
    }
    // Segments do not say which writer sent a batch.
    stream.forgotten = stream.tail.seq_num;
    segments::note_empty(&mut stream, now_ms);
    txn.write::<Streams>(&stream.id, &stream);
    segments::note_trimmed(txn, &stream)
}

fn stream(txn: &Txn<'_>, id: StreamId) -> Result<StreamRecord, StoreError> {
    let missing = || StoreError::corrupt("streams", format_args!("stream {id} is missing"));
    txn.row::<Streams>(&id)?.ok_or_else(missing)
}

/// Empties a stream's table of producers, which may disagree with its records up to `tail`, and raises its `Stream-Seq`.
/// Needs cluster version 4.
pub fn forget_producers(
    txn: &mut Txn<'_>,
    stream: StreamId,
    tail: SeqNum,
    stream_seq: Option<Vec<u8>>,
) -> Result<(), StoreError> {
    let mut producers = producers::read(&*txn, stream)?.unwrap_or_default();
    producers::remove(txn, stream)?;
    producers.forget_through(tail);
    producers.stream_seq = producers.stream_seq.max(stream_seq);
    txn.write::<StreamProducers>(&stream, &producers);
    Ok(())
}

/// Sets the check value of a stream's key, unless it has one. Needs cluster version 7.
pub fn set_key_check(txn: &mut Txn<'_>, stream: StreamId, key_check: u64) -> Result<(), StoreError> {
    producers::merge(txn, stream, &Producers::of_key_check(key_check))
}

/// Invalidates the offsets after `tail`, whose records may be lost. Below cluster version 5, the row of a stream that S2's
/// API created has no field for this.
pub fn renew_tags(txn: &mut Txn<'_>, id: StreamId, tail: SeqNum, random: u128) -> Result<(), StoreError> {
    let mut stream = stream(txn, id)?;
    let mut tags = stream.durable_settings().tags.after_loss(tail, random);
    tags.inherited
        .drain(..tags.inherited.len().saturating_sub(FORK_DEPTH_MAX));
    match &mut stream.durable {
        Some(settings) => settings.tags = tags,
        None if txn.version()?.has(Feature::RenewedTags) => stream.tags = Some(Box::new(tags)),
        None => return Ok(()),
    }
    txn.write::<Streams>(&id, &stream);
    Ok(())
}

/// Registers a watch or queue if necessary, and gives a watch an epoch that the lost history did not have.
pub fn restart_watch(txn: &mut Txn<'_>, id: StreamId, random: u128) -> Result<(), StoreError> {
    let record = stream(txn, id)?;
    watch::update_registry(txn, &record, 0)?;
    if record.is_queue() {
        return Ok(());
    }
    outbox::advance_epoch(txn, id, random as u64 | 1, 0)
}

/// [`restart_watch`] for all registered watches.
pub fn restart_watches(txn: &mut Txn<'_>, random: impl Fn() -> u128) -> Result<(), StoreError> {
    let legacy = txn.rows::<WatchPrefixes>(WatchPrefixes::PREFIX, None, usize::MAX)?;
    let nodes = txn.rows::<PrefixNodes>(&PrefixNodes::prefix(WATCH_TREE), None, usize::MAX)?;
    (legacy.into_iter().flat_map(|(_, watches)| watches))
        .chain(nodes.into_iter().flat_map(|(_, node)| node.members))
        .try_for_each(|id| restart_watch(txn, id, random()))
}

/// Gives a stream its whole TTL again, because its latest uses are unknown.
pub fn restart_ttl(txn: &mut Txn<'_>, id: StreamId, now_ms: u64) -> Result<(), StoreError> {
    let mut stream = stream(txn, id)?;
    stream.deadline_ms = stream.deadline_ms.max(stream.deadline_after(now_ms));
    txn.write::<Streams>(&id, &stream);
    Ok(())
}

/// Creates or rewrites a channel so that it is open, has no owner and no history, and continues after `end`.
pub fn restart_channel(txn: &mut Txn<'_>, channel: ChannelId, end: &ChannelEnd) -> Result<(), StoreError> {
    for (key, _) in txn.rows::<Epochs>(&channel.0.to_be_bytes(), None, usize::MAX)? {
        txn.remove::<Epochs>(&key);
    }
    let row = ChannelRow {
        class: end.class,
        phase: ChannelPhase::Open,
        owner: None,
        epoch: end.epoch,
        sealed_through: end.epoch,
        checkpoint: Slot {
            epoch: Epoch(end.epoch.0 + 1),
            slot: ChunkSeq(0),
        },
        flush_seq: end.flush_seq,
        merge_seq: end.merge_seq,
        pack_seq: end.pack_seq,
    };
    txn.write::<Channels>(&channel, &row);
    Ok(())
}

/// Ends every registration, and gives the lost nodes one that none of their directories knows.
pub fn fence_nodes(txn: &mut Txn<'_>, lost: &BTreeSet<NodeId>, now_ms: u64) -> Result<(), StoreError> {
    for (node, mut record) in txn.rows::<Nodes>(&[], None, usize::MAX)? {
        record.expired = true;
        txn.write::<Nodes>(&node, &record);
    }
    for node in lost {
        let record = NodeRecord {
            node: *node,
            incarnation: Incarnation::FENCED,
            zone: String::new(),
            address: String::new(),
            registered_at_ms: now_ms,
            expired: true,
            former: Vec::new(),
            frontend: false,
            worker: false,
            duties: None,
        };
        txn.write::<Nodes>(node, &record);
    }
    Ok(())
}
