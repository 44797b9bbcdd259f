//! Plans which pages a reader needs, one unit after the other.
//!
//! ```text
//!  run      |frames ·································|index|
//!  pages  │        │        │        │        │        │
//!  units    └─ 1 ──┴─── 2 ───────────┴────── 3 ──────┘
//! ```
//!
//! A small run is one unit, which is fetched by its exact range.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use millrace_api::position::{SeqNum, Timestamp};
use millrace_api::read::{ReadLimits, Seek};
use millrace_api::segment::RunPlace;
use millrace_server_base::read_ahead::Part;
use millrace_wal::segment::SEGMENT_OBJECT_LEN_MAX;
use millrace_wal::{FormatError, RunIndex, RunIndexEntry};

use super::{ReadError, SegmentRange, SegmentRef, checked};
use crate::cache::{PAGE_BYTES, PageCache, RANGE_BYTES_MAX, pages_of, part_of};

/// The most pages of one unit.
pub(super) const PAGES_PER_UNIT: u32 = 2;
/// A unit weighs one for this many bytes.
const WEIGHT_BYTES: u64 = 64 << 10;
pub(super) const PAGE_WEIGHT: u32 = (PAGE_BYTES / WEIGHT_BYTES) as u32;
/// The memory of a request for a small run, beside its bytes.
const REQUEST_BYTES: u64 = 16 << 10;
/// The least that the first unit of a read holds, if the run has it: a frame of the usual size, and more.
const FIRST_BYTES: u64 = 128 << 10;
/// Segments that are looked up at a time.
const SEGMENTS_PER_QUERY: usize = if cfg!(test) { 2 } else { 32 };

/// Adjacent bytes of one run, in one or two pages.
#[derive(Debug)]
pub(super) struct Unit {
    pub(super) segment: Arc<SegmentRef>,
    /// From the start of the object.
    pub(super) start: u64,
    /// Behind the last byte, from the start of the object.
    pub(super) end: u64,
    /// Set if the unit does not continue another one: a frame begins at its start, with this record.
    pub(super) begins: Option<SeqNum>,
    /// The read's limits probably end before it.
    is_beyond_limits: bool,
}

impl Unit {
    pub(super) fn pages(&self) -> Range<u32> {
        pages_of(&(self.start..self.end))
    }

    /// All frames of its run, if that is small. They come as one piece instead of pages.
    pub(super) fn exact_range(&self) -> Option<Range<u64>> {
        let place = &self.segment.place;
        is_small(place).then(|| place.offset..place.index_offset())
    }

    /// Its bytes in a page or piece that was fetched for it.
    pub(super) fn part_of(&self, fetched: &Bytes, number: u32) -> Bytes {
        match self.exact_range() {
            Some(range) => fetched.slice((self.start - range.start) as usize..),
            None => part_of(fetched, number, &(self.start..self.end)),
        }
    }
}

/// A small run is read from its start, without its index.
fn is_small(place: &RunPlace) -> bool {
    place.frames_len <= RANGE_BYTES_MAX
}

impl Part for Unit {
    fn weight(&self) -> u32 {
        match self.exact_range() {
            // No window has room for it, so it is fetched only when it is due.
            Some(_) if self.is_beyond_limits => u32::MAX / 2,
            Some(range) => (range.end - range.start).div_ceil(WEIGHT_BYTES) as u32,
            None => self.pages().len() as u32 * PAGE_WEIGHT,
        }
    }

    fn bytes(&self) -> u64 {
        match self.exact_range() {
            Some(range) => range.end - range.start + REQUEST_BYTES,
            None => self.pages().len() as u64 * PAGE_BYTES,
        }
    }
}

/// The walk over a stream's segments.
pub(super) struct Plan {
    range: SegmentRange,
    cache: Arc<PageCache>,
    /// The first record behind the segments looked at so far.
    next_seq: SeqNum,
    /// Segments that were looked up and not planned yet.
    known: VecDeque<SegmentRef>,
    /// The run that units are taken from.
    current: Option<Current>,
    /// No unit was planned yet.
    fresh: bool,
    /// The timestamp by which the first segment has to be found.
    by_time: Option<Timestamp>,
    /// What the read's limits leave for the segments that are not planned yet.
    left: ReadLimits,
}

/// The rest of a run.
struct Current {
    segment: Arc<SegmentRef>,
    at: u64,
    begins: Option<SeqNum>,
    is_beyond_limits: bool,
}

impl Plan {
    pub(super) fn new(range: SegmentRange, cache: Arc<PageCache>) -> Self {
        let (next_seq, by_time) = match range.seek {
            Seek::SeqNum(seq_num) => (seq_num.max(range.floor), None),
            Seek::Timestamp(timestamp) => (range.floor, Some(timestamp)),
        };
        Self {
            left: range.limits,
            range,
            cache,
            next_seq,
            known: VecDeque::new(),
            current: None,
            fresh: true,
            by_time,
        }
    }

    /// Goes on with the frame at `offset` of the segment's object, whose first record is `begins`.
    pub(super) fn resume(
        range: SegmentRange,
        cache: Arc<PageCache>,
        segment: Arc<SegmentRef>,
        offset: u64,
        begins: SeqNum,
    ) -> Self {
        Self {
            next_seq: segment.place.end_seq,
            current: Some(Current {
                segment,
                at: offset,
                begins: Some(begins),
                is_beyond_limits: false,
            }),
            by_time: None,
            ..Self::new(range, cache)
        }
    }

    pub(super) fn units(self) -> BoxStream<'static, Result<Unit, ReadError>> {
        stream::try_unfold(self, Self::next).boxed()
    }

    async fn next(mut self) -> Result<Option<(Unit, Self)>, ReadError> {
        loop {
            if let Some(unit) = self.cut() {
                return Ok(Some((unit, self)));
            }
            if self.next_seq >= self.range.end {
                return Ok(None);
            }
            if let Some(timestamp) = self.by_time.take() {
                let source = &self.range.source;
                match source.seek(self.range.stream, self.next_seq, timestamp).await? {
                    Some(begin) => self.next_seq = begin.max(self.next_seq),
                    None => return Ok(None),
                }
                continue;
            }
            let segment = self.segment().await?;
            let place = segment.place;
            if !matches!(self.range.seek, Seek::Timestamp(timestamp) if place.last_timestamp < timestamp) {
                let begin = match self.begin(&segment).await {
                    Ok(begin) => begin,
                    Err(error) => return Err(self.range.meaning(&segment, error).await),
                };
                self.current = Some(Current {
                    at: place.offset + begin.offset,
                    begins: Some(begin.first_seq),
                    segment: Arc::new(segment.clone()),
                    is_beyond_limits: !self.spend_limits(&place),
                });
            }
            self.next_seq = place.end_seq;
        }
    }

    /// Returns whether the limits had anything left for the run. Of a run that is begun inside, it counts only what is certain.
    fn spend_limits(&mut self, place: &RunPlace) -> bool {
        let (records, bytes) = match self.range.seek {
            Seek::Timestamp(timestamp) if timestamp > place.first_timestamp => (1, 0),
            _ if self.next_seq > place.first_seq => (place.end_seq - self.next_seq, 0),
            _ => (place.end_seq - place.first_seq, place.metered_bytes),
        };
        let before = self.left;
        self.left.count = before.count.map(|left| left.saturating_sub(records as usize));
        self.left.bytes = before.bytes.map(|left| left.saturating_sub(bytes as usize));
        before.count != Some(0)
            && before.bytes != Some(0)
            && before.until.is_none_or(|until| place.first_timestamp < until)
    }

    /// The next unit of the current run.
    fn cut(&mut self) -> Option<Unit> {
        let current = self.current.as_mut()?;
        let (start, run_end) = (current.at, current.segment.place.index_offset());
        let page = start / PAGE_BYTES;
        let pages = if !self.fresh
            || is_small(&current.segment.place)
            || start % PAGE_BYTES + FIRST_BYTES > PAGE_BYTES
        {
            u64::from(PAGES_PER_UNIT)
        } else {
            1
        };
        self.fresh = false;
        let end = ((page + pages) * PAGE_BYTES).min(run_end);
        let unit = Unit {
            segment: current.segment.clone(),
            start,
            end,
            begins: current.begins.take(),
            is_beyond_limits: current.is_beyond_limits,
        };
        current.at = end;
        if end == run_end {
            self.current = None;
        }
        Some(unit)
    }

    /// The segment that holds the next record.
    async fn segment(&mut self) -> Result<SegmentRef, ReadError> {
        if self.known.is_empty() {
            let source = &self.range.source;
            let segments = source
                .segments(self.range.stream, self.next_seq, SEGMENTS_PER_QUERY)
                .await?;
            self.known = segments.into();
        }
        let segment = self.known.pop_front().ok_or(ReadError::Missing(self.next_seq))?;
        let place = &segment.place;
        if place.first_seq > self.next_seq || place.end_seq <= self.next_seq {
            return Err(ReadError::Missing(self.next_seq));
        }
        let is_inside = place.end() <= segment.object_len && segment.object_len <= SEGMENT_OBJECT_LEN_MAX;
        if place.frames_len == 0 || !is_inside {
            return Err(corrupt(
                &segment,
                place.offset,
                &"invalid segment offset or length",
            ));
        }
        Ok(segment)
    }

    /// The frame of the segment to begin with. A long run is not read from its start.
    async fn begin(&self, segment: &SegmentRef) -> Result<RunIndexEntry, ReadError> {
        let place = &segment.place;
        let start = RunIndexEntry {
            offset: 0,
            first_seq: place.first_seq,
            first_timestamp: place.first_timestamp,
        };
        let by_time = match self.range.seek {
            Seek::Timestamp(timestamp) if timestamp > place.first_timestamp => Some(timestamp),
            _ => None,
        };
        let inside = by_time.is_some() || self.next_seq > place.first_seq;
        if is_small(place) || !inside {
            return Ok(start);
        }
        let index = self.index(segment).await?;
        let by_seq_num = index.seek_seq_num(self.next_seq);
        let by_time = by_time.map_or(start, |timestamp| index.seek_timestamp(timestamp));
        let begin = if by_time.offset > by_seq_num.offset {
            by_time
        } else {
            by_seq_num
        };
        let is_within =
            begin.offset < place.frames_len && (place.first_seq..place.end_seq).contains(&begin.first_seq);
        if is_within {
            Ok(begin)
        } else {
            let why = FormatError::Mismatch { what: "run index" };
            Err(corrupt(segment, place.index_offset(), &why))
        }
    }

    async fn index(&self, segment: &SegmentRef) -> Result<RunIndex, ReadError> {
        let range = segment.place.index_offset()..segment.place.end();
        let object = (segment.object, segment.object_len);
        let _span = self.range.trace.as_ref().map(|trace| trace.part("index"));
        checked::read(&self.cache, object, range, RunIndex::decode).await
    }
}

fn corrupt(segment: &SegmentRef, offset: u64, why: &dyn std::fmt::Display) -> ReadError {
    ReadError::Corrupt {
        object: segment.object,
        offset,
        why: why.to_string(),
    }
}
