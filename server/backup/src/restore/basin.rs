//! Takes one basin out of a backup.
//!
//! Only rows that belong to the basin are copied, so tokens, usage and the names of other basins stay behind. Objects are
//! shared between basins, and are rewritten without the others' records. That moves runs, so chain indexes are unpacked
//! into rows; the new cell packs them again.

use std::path::Path;

use bytes::Bytes;
use millrace_api::bug::{Bug, planted};
use millrace_api::durable::Expiry;
use millrace_api::id::StreamId;
use millrace_api::json::Rfc3339;
use millrace_api::name::{BasinName, StreamName};
use millrace_api::position::SeqNum;
use millrace_api::segment::{SegmentObjectId, SegmentRow};
use millrace_metadata::apply::queue::copy_queue;
use millrace_metadata::command::PackChain;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{BasinRecord, ChainLink, ManifestRecord, StreamEntry, StreamRecord, View};
use millrace_metadata::record::Security;
use millrace_metadata::record::queue::RowState;
use millrace_metadata::record::segment::{ChainRow, SegmentObjectRow};
use millrace_metadata::state::table::{
    AppliedTable, BasinIds, Basins, Channels, ProducerChanges, QueueRows, ReadTable, SecurityTable,
    SegmentObjects, Segments, StreamCounts, StreamNames, StreamProducers, Streams, Table, TrimmedStreams,
    VersionTable,
};
use millrace_metadata::state::txn::Txn;
use millrace_raft::offline::Draft as Rows;
use millrace_server_segments::manifest;
use millrace_wal::segment::{Run, SegmentFooter, SegmentSuffix};
use millrace_wal::{FormatError, Frame, Payload, SegmentObjectBuilder};

use super::{RestoreError, Scope};
use crate::archive::ArchiveError;
use crate::verify::{Contents, Objects, empty_rows};

/// Streams, or rows of one stream, that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };

/// The rows of a cell that has only this basin or one stream of it, and the objects of the backup as they are.
pub async fn select(
    all: &Contents,
    name: &BasinName,
    scope: Scope<'_>,
    scratch: Option<&Path>,
    now_ms: u64,
) -> Result<Rows, RestoreError> {
    let basin = all
        .rows
        .row::<Basins>(name)?
        .filter(|basin| basin.deleted_at_ms.is_none());
    let basin = basin.ok_or_else(|| RestoreError::NoBasin(name.clone()))?;
    let rows = empty_rows(scratch, "basin")?;
    add_basin(&all.rows, &rows, &basin)?;
    if let Some(only) = scope.stream {
        let entry = all.rows.row::<StreamNames>(&(basin.id, only.clone()))?;
        let mut entry = entry.ok_or_else(|| RestoreError::NoStream(only.clone()))?;
        let mut stream = alone(stream_of(all, &entry)?, now_ms)?;
        if let Some(name) = scope.new_name {
            (entry.name, stream.name) = (name.clone(), name.clone());
        }
        add(all, &rows, &entry, stream).await?;
        return Ok(rows);
    }
    let mut after: Option<Vec<u8>> = None;
    loop {
        let page = all
            .rows
            .rows::<StreamNames>(&basin.id.to_bytes(), after.as_deref(), PAGE)?;
        let Some((last, _)) = page.last() else {
            return Ok(rows);
        };
        after = Some(StreamNames::key(last));
        for (_, entry) in page {
            let stream = stream_of(all, &entry)?;
            // Forks are in the basin of their source, which keeps its row and name for them.
            if stream.deletion.is_none() || stream.forks > 0 {
                add(all, &rows, &entry, stream).await?;
            }
        }
        tokio::task::yield_now().await;
    }
}

/// The queues that had not handled all records of a stream, with their positions in it.
pub fn unhandled(
    rows: &Rows,
    basin: &BasinName,
    name: &StreamName,
) -> Result<Vec<(StreamName, SeqNum)>, StoreError> {
    let Some(basin) = rows.row::<Basins>(basin)? else {
        return Ok(Vec::new());
    };
    let Some(stream) = rows.row::<StreamNames>(&(basin.id, name.clone()))? else {
        return Ok(Vec::new());
    };
    let mut found = Vec::new();
    for (queue, _) in View::new(rows).queues_of(basin.id, name)? {
        if let Some(row) = rows.row::<QueueRows>(&(queue, stream.id))?
            && row.state != RowState::Ahead
            && let Some(queue) = rows.row::<Streams>(&queue)?
        {
            found.push((queue.name, row.next));
        }
    }
    Ok(found)
}

fn stream_of(all: &Contents, entry: &StreamEntry) -> Result<StreamRecord, StoreError> {
    let stream = all.rows.row::<Streams>(&entry.id)?;
    stream.ok_or_else(|| corrupt(format!("stream {} has a name but no row", entry.id)))
}

/// The row of a stream that is restored without its source and forks.
fn alone(stream: StreamRecord, now_ms: u64) -> Result<StreamRecord, RestoreError> {
    if stream.is_queue() {
        return Err(RestoreError::IsQueue(stream.name));
    }
    let is_unfinished = stream.is_forking() || (stream.has_first_append() && stream.tail.seq_num == 0);
    if stream.deletion.is_some() || is_unfinished {
        return Err(RestoreError::NoStream(stream.name));
    }
    if let Some(Expiry::AtMs(at_ms)) = stream.durable_settings().expiry
        && at_ms <= now_ms
    {
        return Err(RestoreError::Expired(Rfc3339(at_ms)));
    }
    Ok(StreamRecord {
        fork_of: None,
        forks: 0,
        deadline_ms: None,
        ..stream
    })
}

/// A deleted stream is added as its purge leaves it.
async fn add(
    all: &Contents,
    rows: &Rows,
    entry: &StreamEntry,
    stream: StreamRecord,
) -> Result<(), RestoreError> {
    let segments = match stream.deletion {
        None => add_chain(all, rows, stream.id).await?,
        Some(_) => 0,
    };
    let (id, is_queue) = (stream.id, stream.is_queue());
    add_stream(&all.rows, rows, entry, stream, segments)?;
    let mut after = None;
    while is_queue && let Some(last) = rows.edit(|txn| copy_queue(&all.rows, txn, id, after))? {
        after = Some(last);
        tokio::task::yield_now().await;
    }
    Ok(())
}

fn add_basin(all: &Rows, rows: &Rows, basin: &BasinRecord) -> Result<(), StoreError> {
    let mut txn = Txn::new(rows);
    copy_row::<AppliedTable>(all, &mut txn, &())?;
    copy_row::<VersionTable>(all, &mut txn, &())?;
    // A basin that needed a token still does. The audit log is another basin.
    if let Some(security) = all.row::<SecurityTable>(&())? {
        txn.write::<SecurityTable>(
            &(),
            &Security {
                audit: None,
                ..security
            },
        );
    }
    for (id, channel) in all.rows::<Channels>(&[], None, usize::MAX)? {
        txn.write::<Channels>(&id, &channel);
    }
    txn.write::<Basins>(&basin.name, basin);
    copy_row::<BasinIds>(all, &mut txn, &basin.id)?;
    copy_row::<StreamCounts>(all, &mut txn, &basin.id)?;
    rows.commit(txn.into_changes())
}

fn add_stream(
    all: &Rows,
    rows: &Rows,
    entry: &StreamEntry,
    mut stream: StreamRecord,
    segments: u64,
) -> Result<(), StoreError> {
    let mut txn = Txn::new(rows);
    stream.segments = Some(segments);
    txn.write::<Streams>(&stream.id, &stream);
    txn.write::<StreamNames>(&(stream.basin, stream.name.clone()), entry);
    if stream.deletion.is_none() {
        copy_row::<TrimmedStreams>(all, &mut txn, &stream.id)?;
        copy_row::<ProducerChanges>(all, &mut txn, &stream.id)?;
        copy_row::<StreamProducers>(all, &mut txn, &stream.id)?;
    }
    rows.commit(txn.into_changes())
}

fn copy_row<T: Table>(all: &Rows, txn: &mut Txn<'_>, key: &T::Key) -> Result<(), StoreError> {
    if let Some(row) = all.row::<T>(key)? {
        txn.write::<T>(key, &row);
    }
    Ok(())
}

/// Returns the number of the stream's segments.
async fn add_chain(all: &Contents, rows: &Rows, stream: StreamId) -> Result<u64, RestoreError> {
    let (mut count, mut from) = (0, 0);
    loop {
        let links = all.rows.reader().chain(stream, from, PAGE)?;
        let Some(last) = links.last() else {
            return Ok(count);
        };
        from = last.end_seq();
        for link in links {
            let segments = match link {
                ChainLink::Segment(segment) => vec![segment.row],
                ChainLink::Index(index) => unpack(&all.objects, &index).await?,
            };
            count += segments.len() as u64;
            add_segments(&all.objects, rows, stream, segments)?;
        }
    }
}

pub async fn unpack(objects: &Objects, record: &ManifestRecord) -> Result<Vec<SegmentRow>, ArchiveError> {
    let id = record.row.object;
    let bytes = objects.read(id).await?;
    let index = manifest::decode(record, &bytes).map_err(|error| objects.damaged(id, error))?;
    if PackChain::checksum_of(&index.entries) != record.row.checksum {
        return Err(objects.damaged(id, "its entries do not match the checksum in the metadata"));
    }
    Ok(index.entries.into_iter().map(|entry| entry.row).collect())
}

/// Writes the rows of segments, and counts them in the rows of their objects.
fn add_segments(
    objects: &Objects,
    rows: &Rows,
    stream: StreamId,
    segments: Vec<SegmentRow>,
) -> Result<(), RestoreError> {
    let mut txn = Txn::new(rows);
    for segment in segments {
        let object = objects.find(segment.object)?;
        let mut row = txn
            .row::<SegmentObjects>(&object.id)?
            .unwrap_or(SegmentObjectRow {
                len: object.len,
                live_runs: 0,
                live_bytes: 0,
                packed_runs: 0,
                packed_bytes: 0,
                sorted: false,
                committed_at_ms: object.committed_at_ms,
                death: None,
            });
        row.live_runs += 1;
        row.live_bytes = row.live_bytes.saturating_add(segment.place.bytes());
        txn.write::<SegmentObjects>(&object.id, &row);
        write_segment(&mut txn, stream, segment);
    }
    Ok(rows.commit(txn.into_changes())?)
}

fn write_segment(txn: &mut Txn<'_>, stream: StreamId, segment: SegmentRow) {
    let last = segment.place.end_seq.saturating_sub(1);
    txn.write::<Segments>(&(stream, last), &ChainRow::Segment(segment));
}

/// The object without the runs that the rows do not name. Its rows and those of its segments are updated. `bytes` have
/// been checked, and give the same result every time.
pub fn strip(rows: &Rows, id: SegmentObjectId, bytes: &Bytes) -> Result<Payload, StoreError> {
    let unreadable = |error: FormatError| corrupt(format!("object {id}: {error}"));
    let SegmentSuffix::Whole(footer) = SegmentFooter::decode(bytes).map_err(unreadable)? else {
        return Err(corrupt(format!("object {id} has no footer")));
    };
    let (mut builder, mut segments) = (SegmentObjectBuilder::new(id), Vec::new());
    for run in &footer.runs {
        let Some(segment) = segment_of(rows, id, run)? else {
            continue;
        };
        let mut frames = bytes.slice(run.place.offset as usize..run.place.index_offset() as usize);
        while !frames.is_empty() {
            let frame = Frame::decode(&frames).map_err(unreadable)?;
            builder.push(&frame);
            frames = frames.slice(frame.bytes.len()..);
        }
        builder.end_run();
        segments.push(segment);
    }
    let object = builder.finish();
    let row = rows.row::<SegmentObjects>(&id)?;
    let row = row.filter(|row| row.live_runs == object.runs.len() as u64);
    let mut row = row.ok_or_else(|| corrupt(format!("object {id} lacks runs that segments name")))?;
    let mut txn = Txn::new(rows);
    row.len = object.payload.len();
    row.live_bytes = object.runs.iter().map(|run| run.place.bytes()).sum();
    if planted(Bug::RestoreBasinUncounted) {
        row.live_runs = footer.runs.len() as u64;
    }
    txn.write::<SegmentObjects>(&id, &row);
    for (segment, Run { stream, place }) in segments.into_iter().zip(object.runs) {
        write_segment(&mut txn, stream, SegmentRow { place, ..segment });
    }
    rows.commit(txn.into_changes())?;
    Ok(object.payload)
}

/// The segment that is this run, if there is one.
fn segment_of(rows: &Rows, id: SegmentObjectId, run: &Run) -> Result<Option<SegmentRow>, StoreError> {
    let row = rows.row::<Segments>(&(run.stream, run.place.end_seq.saturating_sub(1)))?;
    let segment = row.and_then(ChainRow::into_segment);
    Ok(segment.filter(|segment| segment.object == id && segment.place == run.place))
}

fn corrupt(why: String) -> StoreError {
    StoreError::Corrupt {
        what: "backup",
        why: why.into(),
    }
}
