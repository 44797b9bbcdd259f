//! Computes a stream's [`Summary`] from its other rows.

use std::ops::Range;

use millrace_api::bug::{Bug, planted};
use millrace_api::config::RetentionPolicy;
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_api::segment::RunPlace;

use crate::error::StoreError;
use crate::record::StreamRecord;
use crate::record::index::{FirstLink, LONG_SEGMENTS_MIN, Summary};
use crate::record::segment::ChainRow;
use crate::record::usage::Holder;
use crate::state::kv::Read;
use crate::state::table::{ReadTable, Rows, Segments, StoredUsage, Table};
use crate::version::Feature;

/// Rows that are read at a time.
const PAGE: usize = if cfg!(test) { 3 } else { 1024 };
/// A segment is mostly trimmed if less than one part in this many is left.
const LIVE_PART_MIN: u64 = 4;

/// The summary, and the number of segments and manifests that were read for it.
pub fn summarize(state: &dyn Read, stream: &StreamRecord) -> Result<(Summary, usize), StoreError> {
    let (bytes, rows) = bytes_ending_in(state, stream.id, stream.trim..stream.tail.seq_num)?;
    let first = first_link(state, stream)?;
    let noted = noted_bytes(state, stream.id)?;
    Ok((summary(state, stream, bytes, noted, first)?, rows))
}

pub fn summary(
    state: &dyn Read,
    stream: &StreamRecord,
    bytes: u64,
    noted_bytes: u64,
    first: Option<FirstLink>,
) -> Result<Summary, StoreError> {
    let expiry_ms = first.and_then(|first| expires_at(stream, first.appended_before_ms?));
    Ok(Summary {
        stream: stream.id,
        basin: stream.basin,
        trim: stream.trim,
        tail: stream.tail.seq_num,
        bytes,
        noted_bytes,
        first,
        due_ms: expiry_ms
            .into_iter()
            .chain(deleted_at(stream))
            .chain(stream.expires_at_ms())
            .min(),
        is_long: stream.segments.is_none_or(|count| count >= LONG_SEGMENTS_MIN)
            && state.version()?.has(Feature::IndexedLongStreams),
    })
}

fn expires_at(stream: &StreamRecord, appended_before_ms: u64) -> Option<u64> {
    match stream.config.retention {
        RetentionPolicy::Infinite => None,
        RetentionPolicy::Age(_) if planted(Bug::RetainedTooShort) => Some(appended_before_ms),
        RetentionPolicy::Age(secs) => appended_before_ms.checked_add(secs.checked_mul(1000)?),
    }
}

/// When delete-on-empty applies, unless the stream is opened before.
fn deleted_at(stream: &StreamRecord) -> Option<u64> {
    let secs = stream.config.delete_on_empty_min_age_secs;
    if secs == 0 || (stream.open.is_some() && !planted(Bug::DeletedUnlessEmpty)) {
        return None;
    }
    stream.empty_since_ms?.checked_add(secs.checked_mul(1000)?)
}

pub fn noted_bytes(state: &dyn Read, stream: StreamId) -> Result<u64, StoreError> {
    let readings = state.row::<StoredUsage>(&Holder::Stream(stream))?;
    Ok(readings.and_then(|it| it.latest()).map_or(0, |it| it.bytes))
}

/// Metered bytes and number of the segments and manifests whose last record is in the range.
pub fn bytes_ending_in(
    state: &dyn Read,
    stream: StreamId,
    mut range: Range<SeqNum>,
) -> Result<(u64, usize), StoreError> {
    let (mut bytes, mut rows) = (0u64, 0);
    loop {
        let page = ending_in(state, stream, &range, PAGE)?;
        rows += page.len();
        for (_, row) in &page {
            bytes = bytes.saturating_add(row.metered_bytes());
        }
        match page.last() {
            Some(((_, last), _)) if page.len() == PAGE => range.start = last + 1,
            _ => return Ok((bytes, rows)),
        }
    }
}

pub fn first_link(state: &dyn Read, stream: &StreamRecord) -> Result<Option<FirstLink>, StoreError> {
    let first = ending_in(state, stream.id, &(stream.trim..stream.tail.seq_num), 1)?;
    Ok(first
        .first()
        .map(|((_, last), row)| link(*last, row, stream.trim)))
}

/// Describes the first row that is not wholly below `trim`.
pub fn link(last: SeqNum, row: &ChainRow, trim: SeqNum) -> FirstLink {
    let (end, youngest_ms) = match row {
        ChainRow::Segment(segment) => (last + 1, segment.appended_before_ms),
        ChainRow::Index(index) => (index.first_end, index.first_appended_before_ms),
    };
    let mark = row.marks().iter().find(|mark| mark.end_seq > trim);
    let oldest_ms = mark.map_or(youngest_ms, |mark| mark.appended_before_ms.min(youngest_ms));
    let place = row.segment().map(|segment| segment.place);
    FirstLink {
        last,
        appended_before_ms: (end > trim).then_some(oldest_ms),
        mostly_trimmed_len: place
            .filter(|place| is_mostly_trimmed(place, trim))
            .map(|place| place.frames_len),
    }
}

/// Estimates this as if all records had the same size.
fn is_mostly_trimmed(place: &RunPlace, trim: SeqNum) -> bool {
    if trim <= place.first_seq {
        return false;
    }
    let record_len = place.frames_len / (place.end_seq - place.first_seq);
    let left = record_len.saturating_mul(place.end_seq - trim);
    left.saturating_mul(LIVE_PART_MIN) < place.frames_len
}

fn ending_in(
    state: &dyn Read,
    stream: StreamId,
    range: &Range<SeqNum>,
    limit: usize,
) -> Result<Rows<Segments>, StoreError> {
    if range.is_empty() {
        return Ok(Vec::new());
    }
    let key = |last| Segments::key(&(stream, last));
    state.rows_between::<Segments>(&key(range.start), Some(&key(range.end)), limit)
}
