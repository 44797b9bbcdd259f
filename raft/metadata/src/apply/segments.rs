//! Segments go: those of a deleted stream, those below the trim point, and those that are too old.
//!
//! Segments in a manifest cannot be dropped one by one. The answer says so, and the caller unpacks the manifest first.

use millrace_api::bug::{Bug, planted};
use millrace_api::config::RetentionPolicy;
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;

use super::objects::{At, release};
use super::{Outcome, erasure, purge};
use crate::command::{DROP_LIMIT_MAX, DropSegments, ExpireSegments, Response, SegmentsDropped};
use crate::error::StoreError;
use crate::record::StreamRecord;
use crate::record::segment::{ChainRow, SegmentRow, old_part};
use crate::refused::Refused;
use crate::state::table::{ReadTable, Rows, Segments, Streams, Table, TrimmedStreams};
use crate::state::txn::Txn;

/// Rows that are read at a time to count the segments of a stream.
const COUNTED_AT_A_TIME: usize = if cfg!(test) { 2 } else { 1024 };

pub fn drop_some(txn: &mut Txn<'_>, c: &DropSegments, index: u64) -> Outcome<Response> {
    let Some(stream) = txn.row::<Streams>(&c.stream)? else {
        return Ok(nothing());
    };
    let all = stream.deletion.is_some() && purge::answering(txn, &stream)?.is_none();
    let at = At {
        now_ms: c.now_ms,
        index,
    };
    let trim = stream.trim;
    let dropped = drop_while(txn, stream.id, c.limit, at, |end, _| all || end <= trim)?;
    finish(txn, stream, &dropped, at)
}

pub fn expire(txn: &mut Txn<'_>, c: &ExpireSegments, index: u64) -> Outcome<Response> {
    let Some(mut stream) = txn.row::<Streams>(&c.stream)? else {
        return Ok(nothing());
    };
    if stream.deletion.is_some() {
        return Err(Refused::StreamDeletionPending(stream.name).into());
    }
    must_be_expired(stream.config.retention, c)?;
    let at = At {
        now_ms: c.now_ms,
        index,
    };
    let old = |_, appended_before_ms| appended_before_ms <= c.appended_before_ms;
    let dropped = drop_while(txn, stream.id, c.limit, at, old)?;
    let part = if dropped.done {
        first_old_part(txn, stream.id, c.appended_before_ms)?
    } else {
        None
    };
    for end in dropped.end.into_iter().chain(part) {
        stream.trim = stream.trim.max(end);
    }
    finish(txn, stream, &dropped, at)
}

/// The end of the old part of the first segment that stays: retention trims up to there.
fn first_old_part(
    txn: &Txn<'_>,
    stream: StreamId,
    appended_before_ms: u64,
) -> Result<Option<SeqNum>, StoreError> {
    let first = links(txn, stream, 0, 1)?;
    let part = first
        .first()
        .map(|(_, row)| old_part(row.marks(), appended_before_ms));
    Ok(part.flatten())
}

fn must_be_expired(retention: RetentionPolicy, c: &ExpireSegments) -> Outcome<()> {
    let due = match retention {
        RetentionPolicy::Infinite => None,
        RetentionPolicy::Age(secs) => secs
            .checked_mul(1000)
            .and_then(|age| c.appended_before_ms.checked_add(age)),
    };
    if due.is_some_and(|due| due <= c.now_ms) || planted(Bug::RetainedTooShort) {
        Ok(())
    } else {
        Err(Refused::Retained.into())
    }
}

/// What one step dropped.
struct Dropped {
    count: u32,
    /// Where the last dropped segment ended.
    end: Option<SeqNum>,
    done: bool,
    /// The next one to drop is in a manifest.
    packed: bool,
}

/// Drops segments, oldest first, up to the first one that stays or is in a manifest. `goes` gets the end of a segment,
/// and the time before which all of it was appended.
fn drop_while(
    txn: &mut Txn<'_>,
    stream: StreamId,
    limit: u32,
    at: At,
    goes: impl Fn(SeqNum, u64) -> bool,
) -> Result<Dropped, StoreError> {
    let limit = match limit {
        0 => DROP_LIMIT_MAX,
        limit => limit.min(DROP_LIMIT_MAX),
    };
    let mut dropped = Dropped {
        count: 0,
        end: None,
        done: true,
        packed: false,
    };
    // One more than the limit, to know whether anything is left.
    for (key, row) in links(txn, stream, 0, limit as usize + 1)? {
        let (segment, end) = match &row {
            ChainRow::Segment(segment) => (segment, key.1 + 1),
            ChainRow::Index(index) => {
                dropped.packed = goes(index.first_end, index.first_appended_before_ms);
                dropped.done = !dropped.packed;
                break;
            }
        };
        if !goes(end, segment.appended_before_ms) {
            break;
        }
        if dropped.count == limit {
            dropped.done = false;
            break;
        }
        txn.remove::<Segments>(&key);
        release(txn, segment.object, segment.place.bytes(), at)?;
        dropped.count += 1;
        dropped.end = Some(end);
    }
    Ok(dropped)
}

fn finish(txn: &mut Txn<'_>, mut stream: StreamRecord, dropped: &Dropped, at: At) -> Outcome<Response> {
    if stream.open.is_none() {
        note_empty(&mut stream, at.now_ms);
    }
    count(txn, &mut stream, 0, u64::from(dropped.count))?;
    txn.write::<Streams>(&stream.id, &stream);
    note_trimmed(txn, &stream)?;
    Ok(Response::SegmentsDropped(SegmentsDropped {
        dropped: dropped.count,
        done: dropped.done,
        packed: dropped.packed,
    }))
}

fn nothing() -> Response {
    Response::SegmentsDropped(SegmentsDropped {
        dropped: 0,
        done: true,
        packed: false,
    })
}

/// Records since when a dormant stream has been empty. `now_ms` is 0 if the time is unknown.
pub fn note_empty(stream: &mut StreamRecord, now_ms: u64) {
    if stream.trim < stream.tail.seq_num {
        stream.empty_since_ms = None;
    } else if now_ms > 0 {
        stream.empty_since_ms.get_or_insert(now_ms);
    }
}

/// Keeps the list of streams whose first segment is completely below the trim point, and marks the first row's object
/// for erasure if it holds trimmed records. Call it after any change of the trim point or of the first segment.
pub fn note_trimmed(txn: &mut Txn<'_>, stream: &StreamRecord) -> Result<(), StoreError> {
    // The trim point never moves back: a stream without one was never on the list.
    if stream.trim == 0 {
        return Ok(());
    }
    let mut below = false;
    if let Some((_, first)) = links(txn, stream.id, 0, 1)?
        .pop()
        .filter(|(_, row)| row.first_seq() < stream.trim)
    {
        let (object, end) = match first {
            ChainRow::Segment(segment) => (segment.object, segment.place.end_seq),
            ChainRow::Index(index) => (index.object, index.first_end),
        };
        erasure::mark(txn, object, None)?;
        below = end <= stream.trim;
    }
    let noted = txn.row::<TrimmedStreams>(&stream.id)?.is_some();
    match (below, noted) {
        (true, false) => txn.write::<TrimmedStreams>(&stream.id, &()),
        (false, true) => txn.remove::<TrimmedStreams>(&stream.id),
        _ => {}
    }
    Ok(())
}

/// Where the oldest segment of a stream ends; `None` if it has none.
pub fn first_end(txn: &Txn<'_>, stream: StreamId) -> Result<Option<SeqNum>, StoreError> {
    let first = links(txn, stream, 0, 1)?;
    Ok(first.first().map(|((_, last), row)| match row {
        ChainRow::Segment(_) => last + 1,
        ChainRow::Index(index) => index.first_end,
    }))
}

/// Where the oldest segment of a stream begins; `None` if it has none.
pub fn first_seq(txn: &Txn<'_>, stream: StreamId) -> Result<Option<SeqNum>, StoreError> {
    let first = links(txn, stream, 0, 1)?;
    Ok(first.first().map(|(_, row)| row.first_seq()))
}

/// The first `limit` rows of a stream, segments or manifests, that end behind `from_seq`.
pub fn links(
    txn: &Txn<'_>,
    stream: StreamId,
    from_seq: SeqNum,
    limit: usize,
) -> Result<Rows<Segments>, StoreError> {
    let before = from_seq.checked_sub(1).map(|seq| Segments::key(&(stream, seq)));
    txn.rows::<Segments>(&stream.to_bytes(), before.as_deref(), limit)
}

/// Writes the row of a segment, under the end that it has.
pub fn write(txn: &mut Txn<'_>, stream: StreamId, segment: SegmentRow) {
    let last = segment.place.end_seq - 1;
    txn.write::<Segments>(&(stream, last), &ChainRow::Segment(segment));
}

/// Updates the number of rows that the segments of a stream have. Call it after rows came or went.
pub fn count(txn: &Txn<'_>, stream: &mut StreamRecord, came: u64, gone: u64) -> Result<(), StoreError> {
    let counted = match stream.segments {
        Some(before) => before
            .checked_add(came)
            .and_then(|rows| rows.checked_sub(gone))
            .ok_or_else(|| {
                let why = format_args!(
                    "stream {} has {before} segments, but {gone} are being removed",
                    stream.id
                );
                StoreError::corrupt("streams", why)
            })?,
        None => count_rows(txn, stream.id)?,
    };
    stream.segments = Some(counted);
    Ok(())
}

/// Counts the rows of a stream that an earlier release wrote without their number.
fn count_rows(txn: &Txn<'_>, stream: StreamId) -> Result<u64, StoreError> {
    let (mut rows, mut from_seq) = (0, 0);
    loop {
        let page = links(txn, stream, from_seq, COUNTED_AT_A_TIME)?;
        rows += page.iter().filter(|(_, row)| row.segment().is_some()).count() as u64;
        match page.last() {
            Some(((_, last), _)) if page.len() == COUNTED_AT_A_TIME => from_seq = last + 1,
            _ => return Ok(rows),
        }
    }
}
