//! Manifests: one row, and an object in the store, in the place of the oldest segments of a long stream.
//!
//! ```text
//!  PackChain     segment segment segment … segment      ─►  manifest … segment
//!  UnpackChain   manifest                               ─►  segment segment segment …
//! ```
//!
//! - The row of a manifest stands in the same family as those of segments, under the same kind of key, the last
//!   sequence number: rows of both kinds tile the stream in one order. It has what is asked of the segments without
//!   opening the object.
//! - A second row holds the ranges of object names that the manifest took from the metadata, for the sweep: an object
//!   that only a manifest names must not be taken for an orphan.
//! - Packed segments stay alive, and their objects go on counting them. An object without other live segments loses its
//!   row until they are unpacked.
//! - The checksum is computed here, over the rows: nothing that the manifest says is believed.
//! - To shorten a stream, only its first row is unpacked, and those segments are not packed again. Erasure unpacks any.
//! - An object that loses its row passes its erasure mark to the manifest, and gets it back with its row.

use std::collections::BTreeMap;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, StreamId};
use millrace_api::position::SeqNum;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};

use super::objects::{At, NewObjects, invalid, no_row, release};
use super::{Outcome, channel, erasure, purge, segments};
use crate::command::{
    ChainPacked, ChainUnpacked, DropIndex, PACK_SEGMENTS_MAX, PackChain, Response, UnpackChain,
};
use crate::error::StoreError;
use crate::record::StreamRecord;
use crate::record::segment::{ChainRow, IndexRow, ManifestNamesRow, PackedSegment, SegmentObjectRow};
use crate::refused::Refused;
use crate::state::table::{Channels, Manifests, ReadTable, SegmentObjects, Segments, Streams};
use crate::state::txn::Txn;

pub fn pack(txn: &mut Txn<'_>, c: &PackChain, index: u64) -> Outcome<Response> {
    let mut row = channel::current(txn, c.channel, c.epoch)?;
    if c.pack_seq.0 == 0 {
        return invalid("chain indexes are counted from 1".into());
    }
    if c.pack_seq == row.pack_seq {
        return packed(index, 0);
    }
    if row.pack_seq.0.checked_add(1) != Some(c.pack_seq.0) {
        return Err(Refused::PackOutOfOrder {
            channel: c.channel,
            last: row.pack_seq,
        }
        .into());
    }
    if c.first_seq >= c.end_seq || !(1..=PACK_SEGMENTS_MAX).contains(&c.segments) {
        return invalid(format!(
            "{} segments from {} to {} are not packed",
            c.segments, c.first_seq, c.end_seq
        ));
    }
    let name = SegmentObjectId {
        channel: c.channel,
        epoch: c.epoch,
        origin: SegmentOrigin::Index,
        seq: c.pack_seq,
        part: 0,
    };
    let mut objects = NewObjects::new(name, &[c.object])?;
    let at = At {
        now_ms: c.now_ms,
        index,
    };
    let mut count = 0;
    if let Some((stream, found)) = found(txn, c)? {
        replace(txn, c, stream, &found, &mut objects)?;
        count = c.segments;
    }
    objects.write(txn, at)?;
    row.pack_seq = c.pack_seq;
    txn.write::<Channels>(&c.channel, &row);
    packed(index, count)
}

fn packed(log_index: u64, segments: u32) -> Outcome<Response> {
    Ok(Response::ChainPacked(ChainPacked { log_index, segments }))
}

/// The segments between the named ends, if the manifest was made of exactly these.
fn found(txn: &Txn<'_>, c: &PackChain) -> Outcome<Option<(StreamRecord, Vec<PackedSegment>)>> {
    let Some(stream) = txn.row::<Streams>(&c.stream)? else {
        return Ok(None);
    };
    if stream.deletion.is_some() || c.first_seq < stream.unpacked_through {
        return Ok(None);
    }
    let links = segments::links(txn, c.stream, c.first_seq, c.segments as usize)?;
    let starts = links
        .first()
        .is_some_and(|(_, row)| row.first_seq() == c.first_seq);
    let ends = links.last().is_some_and(|((_, last), _)| last + 1 == c.end_seq);
    let mut found = Vec::with_capacity(links.len());
    for (_, row) in &links {
        let ChainRow::Segment(row) = row else {
            return Ok(None);
        };
        let object = txn.row::<SegmentObjects>(&row.object)?;
        let object = object.ok_or_else(|| no_row(&row.object))?;
        found.push(PackedSegment {
            row: row.clone(),
            object_len: object.len,
            committed_at_ms: object.committed_at_ms,
            alone: object.live_runs == 1,
        });
    }
    let same =
        starts && ends && found.len() == c.segments as usize && PackChain::checksum_of(&found) == c.checksum;
    Ok(same.then_some((stream, found)))
}

/// Puts the manifest in the place of its segments.
fn replace(
    txn: &mut Txn<'_>,
    c: &PackChain,
    mut stream: StreamRecord,
    found: &[PackedSegment],
    objects: &mut NewObjects,
) -> Outcome<()> {
    let (Some(first), Some(last)) = (found.first(), found.last()) else {
        return invalid("an index has segments".into());
    };
    let object = objects.take(c.object.part, c.object.len);
    let sum = |of: fn(&PackedSegment) -> u64| found.iter().map(of).fold(0, u64::saturating_add);
    let index = IndexRow {
        first_seq: first.row.place.first_seq,
        first_timestamp: first.row.place.first_timestamp,
        last_timestamp: last.row.place.last_timestamp,
        object,
        segments: c.segments,
        bytes: sum(|packed| packed.row.place.bytes()),
        metered_bytes: sum(|packed| packed.row.place.metered_bytes),
        appended_before_ms: found
            .iter()
            .map(|packed| packed.row.appended_before_ms)
            .max()
            .unwrap_or(0),
        first_end: first.row.place.end_seq,
        first_appended_before_ms: first.row.appended_before_ms,
        first_marks: first.row.marks.clone(),
        checksum: c.checksum,
    };
    for packed in found {
        txn.remove::<Segments>(&(stream.id, packed.row.place.end_seq - 1));
        give_up(txn, packed, object)?;
    }
    txn.write::<Segments>(&(stream.id, last.row.place.end_seq - 1), &ChainRow::Index(index));
    let names = ManifestNamesRow {
        stream: stream.id,
        names: names(found),
    };
    txn.write::<Manifests>(&object, &names);
    segments::count(txn, &mut stream, 0, u64::from(c.segments))?;
    txn.write::<Streams>(&stream.id, &stream);
    Ok(segments::note_trimmed(txn, &stream)?)
}

/// Counts a segment as packed in the row of its object, or removes that row if nothing else in it is alive.
fn give_up(txn: &mut Txn<'_>, packed: &PackedSegment, manifest: SegmentObjectId) -> Result<(), StoreError> {
    let id = packed.row.object;
    if packed.alone {
        txn.remove::<SegmentObjects>(&id);
        let since_ms = erasure::unmark(txn, id)?;
        if (since_ms.is_some() || packed.hides_dead_runs()) && !planted(Bug::PackedUnmarked) {
            erasure::mark(txn, manifest, since_ms)?;
        }
        return Ok(());
    }
    let row = txn.row::<SegmentObjects>(&id)?.ok_or_else(|| no_row(&id))?;
    let row = SegmentObjectRow {
        packed_runs: row.packed_runs + 1,
        packed_bytes: row.packed_bytes.saturating_add(packed.row.place.bytes()),
        ..row
    };
    txn.write::<SegmentObjects>(&id, &row);
    Ok(())
}

/// First and last of the objects that lose their rows, for each channel.
fn names(found: &[PackedSegment]) -> Vec<(SegmentObjectId, SegmentObjectId)> {
    let mut names: BTreeMap<ChannelId, (SegmentObjectId, SegmentObjectId)> = BTreeMap::new();
    for packed in found.iter().filter(|packed| packed.alone) {
        let id = packed.row.object;
        let (first, last) = names.entry(id.channel).or_insert((id, id));
        (*first, *last) = ((*first).min(id), (*last).max(id));
    }
    names.into_values().collect()
}

pub fn unpack(txn: &mut Txn<'_>, c: &UnpackChain, index: u64) -> Outcome<Response> {
    let Some(mut stream) = txn.row::<Streams>(&c.stream)? else {
        return unpacked(0);
    };
    let first = c.segments.first().filter(|_| c.for_erasure);
    let from_seq = first.map_or(0, |packed| packed.row.place.first_seq);
    let Some((key, row)) = first_index(txn, c.stream, from_seq, c.index)? else {
        return unpacked(0);
    };
    let same =
        c.segments.len() == row.segments as usize && PackChain::checksum_of(&c.segments) == row.checksum;
    if !same {
        return invalid(format!("they are not the segments of index {}", c.index));
    }
    let at = At {
        now_ms: c.now_ms,
        index,
    };
    let since_ms = remove_manifest(txn, (c.stream, key), c.index, at)?;
    for packed in &c.segments {
        take_back(txn, packed)?;
        if packed.hides_dead_runs() || packed.row.place.first_seq < stream.trim {
            erasure::mark(txn, packed.row.object, since_ms)?;
        }
        segments::write(txn, c.stream, packed.row.clone());
    }
    if !c.for_erasure {
        stream.unpacked_through = stream.unpacked_through.max(key + 1);
    }
    segments::count(txn, &mut stream, u64::from(row.segments), 0)?;
    txn.write::<Streams>(&stream.id, &stream);
    segments::note_trimmed(txn, &stream)?;
    unpacked(row.segments)
}

fn unpacked(segments: u32) -> Outcome<Response> {
    Ok(Response::ChainUnpacked(ChainUnpacked { segments }))
}

pub fn drop_index(txn: &mut Txn<'_>, c: &DropIndex, index: u64) -> Outcome<Response> {
    let Some(stream) = txn.row::<Streams>(&c.stream)? else {
        return Ok(Response::Done);
    };
    purge::must_be_over(txn, &stream)?;
    let Some((key, _)) = first_index(txn, c.stream, 0, c.index)? else {
        return Ok(Response::Done);
    };
    let at = At {
        now_ms: c.now_ms,
        index,
    };
    remove_manifest(txn, (c.stream, key), c.index, at)?;
    segments::note_trimmed(txn, &stream)?;
    erasure::restart_scan(txn, index)?;
    Ok(Response::Done)
}

/// Removes the rows of a manifest, whose object is dead then. The caller decides what becomes of its segments, and of
/// its erasure mark, which is returned.
pub fn remove_manifest(
    txn: &mut Txn<'_>,
    key: (StreamId, SeqNum),
    index: SegmentObjectId,
    at: At,
) -> Result<Option<u64>, StoreError> {
    txn.remove::<Segments>(&key);
    txn.remove::<Manifests>(&index);
    let len = txn.row::<SegmentObjects>(&index)?.map_or(0, |object| object.len);
    release(txn, index, len, at)?;
    erasure::unmark(txn, index)
}

/// The manifest with this name and its last record, if it is the stream's first row from `from_seq` on.
fn first_index(
    txn: &Txn<'_>,
    stream: StreamId,
    from_seq: SeqNum,
    index: SegmentObjectId,
) -> Outcome<Option<(SeqNum, IndexRow)>> {
    let first = segments::links(txn, stream, from_seq, 1)?.into_iter().next();
    Ok(match first {
        Some(((_, last), ChainRow::Index(row))) if row.object == index => Some((last, row)),
        _ => None,
    })
}

/// Reverses [`give_up`] for a segment that has a row again.
fn take_back(txn: &mut Txn<'_>, packed: &PackedSegment) -> Result<(), StoreError> {
    let (id, bytes) = (packed.row.object, packed.row.place.bytes());
    let row = txn.row::<SegmentObjects>(&id)?;
    let row = match (row, packed.alone) {
        (None, true) => Some(SegmentObjectRow {
            len: packed.object_len,
            live_runs: 1,
            live_bytes: bytes,
            packed_runs: 0,
            packed_bytes: 0,
            sorted: false,
            committed_at_ms: packed.committed_at_ms,
            death: None,
        }),
        (Some(row), false) => row
            .packed_runs
            .checked_sub(1)
            .zip(row.packed_bytes.checked_sub(bytes))
            .map(|(packed_runs, packed_bytes)| SegmentObjectRow {
                packed_runs,
                packed_bytes,
                ..row
            }),
        _ => None,
    };
    let row = row.ok_or_else(|| {
        let why = format_args!("{id} has changed since one of its segments was packed");
        StoreError::corrupt("segment_objects", why)
    })?;
    txn.write::<SegmentObjects>(&id, &row);
    Ok(())
}
