//! Reads the live records of objects: the runs that the metadata still name.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use millrace_api::config::RetentionPolicy;
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_api::segment::SegmentObjectId;
use millrace_metadata::query::{ChainLink, SegmentRecord};
use millrace_wal::segment::{SegmentFooter, SegmentSuffix};
use millrace_wal::{FormatError, Frame, FrameHeader, ReadRange, StoreError, ZoneStore};

use super::choose::JOINED_RUNS_MAX;
use super::{Compactor, MergeError};
use crate::checked::{check_place, read_checked};

/// Reads under way at a time.
const READS: usize = 4;
/// Bytes of an object's end that are read at first, for its footer.
const FOOTER_SUFFIX: u64 = 64 << 10;
/// Runs are read together if no more dead bytes than this lie between them.
const GAP_BYTES: u64 = 256 << 10;
/// The most that one read fetches, unless a single run is longer.
const READ_BYTES_MAX: u64 = 8 << 20;
/// The records of a run may differ in age by one part in this many of the stream's retention. Its bytes are deleted
/// with the youngest record, and the few marks of its age are the closer to each other.
const AGE_SPREAD_PART: u64 = 10;
/// A difference in age that never matters.
const AGE_SPREAD_MS: u64 = 60_000;

/// Adjacent segments of one stream, and all of their records.
pub struct Group {
    pub stream: StreamId,
    pub segments: Vec<SegmentRecord>,
    pub frames: Vec<Frame>,
}

impl Group {
    /// Size of all frames as they were read.
    pub fn bytes(&self) -> u64 {
        self.segments
            .iter()
            .map(|segment| segment.row.place.frames_len)
            .sum()
    }
}

/// The object and the offset of a segment's frames.
type FramesAddress = (SegmentObjectId, u64);

impl Compactor {
    /// The live records of the objects, as many as one commit takes, in the order of streams and of records within one.
    pub(super) async fn live(&self, objects: &[SegmentObjectId]) -> Result<Vec<Group>, MergeError> {
        let mut segments = Vec::new();
        let mut footers = self.footers(objects);
        while let Some((object, footer)) = footers.try_next().await? {
            for run in &footer.runs {
                segments.extend(self.named(object, run.stream, run.place.first_seq, run.place.offset)?);
            }
        }
        // The object stays mostly dead, so the rest is chosen next.
        segments.truncate(JOINED_RUNS_MAX as usize);
        let groups = self.grouped(segments)?;
        self.fetch(groups).await
    }

    /// Groups adjacent segments that may become one, in the order of streams.
    pub(super) fn grouped(
        &self,
        mut segments: Vec<SegmentRecord>,
    ) -> Result<Vec<Vec<SegmentRecord>>, MergeError> {
        segments.sort_by_key(|it| (it.stream, it.row.place.first_seq));
        let mut groups: Vec<Vec<SegmentRecord>> = Vec::new();
        // Size of the last group.
        let mut bytes = 0u64;
        for segment in segments {
            let len = segment.row.place.frames_len;
            let fits = bytes.saturating_add(len) <= self.to.object_bytes;
            match groups.last_mut() {
                Some(group) if fits && self.belong_together(group, &segment)? => {
                    group.push(segment);
                    bytes += len;
                }
                _ => {
                    groups.push(vec![segment]);
                    bytes = len;
                }
            }
        }
        Ok(groups)
    }

    /// Whether the segment continues the group, and is not much younger.
    fn belong_together(&self, group: &[SegmentRecord], next: &SegmentRecord) -> Result<bool, MergeError> {
        let (Some(first), Some(last)) = (group.first(), group.last()) else {
            return Ok(true);
        };
        if last.stream != next.stream || last.row.place.end_seq != next.row.place.first_seq {
            return Ok(false);
        }
        // The first mark tells the age of the oldest records, through all compactions.
        let oldest = first.row.marks.first();
        let oldest_ms = oldest.map_or(first.row.appended_before_ms, |mark| mark.appended_before_ms);
        let spread_ms = next.row.appended_before_ms.saturating_sub(oldest_ms);
        let state = self.meta.state();
        let stream = state
            .stream_by_id(next.stream)
            .map_err(|error| MergeError::Meta(error.into()))?;
        Ok(match stream.map(|stream| stream.config.retention) {
            Some(RetentionPolicy::Age(secs)) => {
                spread_ms <= AGE_SPREAD_MS.max(secs.saturating_mul(1000) / AGE_SPREAD_PART)
            }
            Some(RetentionPolicy::Infinite) | None => true,
        })
    }

    /// Reads the records of the groups, several requests at a time, each in the order of its object.
    pub(super) async fn fetch(&self, groups: Vec<Vec<SegmentRecord>>) -> Result<Vec<Group>, MergeError> {
        self.fetch_from(groups, &BTreeMap::new()).await
    }

    /// The same without the frames that are wholly below their stream's trim point. Their bodies may be damaged.
    pub(super) async fn fetch_from(
        &self,
        groups: Vec<Vec<SegmentRecord>>,
        trims: &BTreeMap<StreamId, SeqNum>,
    ) -> Result<Vec<Group>, MergeError> {
        let mut of_objects: BTreeMap<SegmentObjectId, Vec<SegmentRecord>> = BTreeMap::new();
        for segment in groups.iter().flatten() {
            of_objects
                .entry(segment.row.object)
                .or_default()
                .push(segment.clone());
        }
        let near = of_objects.into_iter().flat_map(|(object, segments)| {
            let near = runs_of_neighbours(segments);
            near.into_iter().map(move |near| (object, near))
        });
        let mut read: HashMap<FramesAddress, Vec<Frame>> = stream::iter(near)
            .map(|(object, near)| self.read(object, near, trims))
            .buffered(READS)
            .map_ok(|read| stream::iter(read.into_iter().map(Ok::<_, MergeError>)))
            .try_flatten()
            .try_collect()
            .await?;
        let groups = groups.into_iter().filter_map(|segments| {
            let frames = segments
                .iter()
                .filter_map(|it| read.remove(&(it.row.object, it.row.place.offset)));
            Some(Group {
                stream: segments.first()?.stream,
                frames: frames.flatten().collect(),
                segments,
            })
        });
        Ok(groups.collect())
    }

    /// Reads segments of one object with one request.
    async fn read(
        &self,
        object: SegmentObjectId,
        near: Vec<SegmentRecord>,
        trims: &BTreeMap<StreamId, SeqNum>,
    ) -> Result<Vec<(FramesAddress, Vec<Frame>)>, MergeError> {
        let start = near.first().map_or(0, |segment| segment.row.place.offset);
        let end = near.last().map_or(0, end_of);
        let wanted: u64 = near.iter().map(|segment| segment.row.place.frames_len).sum();
        let mostly_dead = wanted < (end - start) / 2;
        let all = |bytes: Bytes| {
            let runs = near.iter().map(|segment| {
                let place = &segment.row.place;
                let from = (place.offset - start) as usize;
                let to = from + place.frames_len as usize;
                if bytes.len() < to {
                    self.log_damage(segment, None);
                    return Err(FormatError::Truncated {
                        need: to as u64,
                        have: bytes.len() as u64,
                    });
                }
                let run = if mostly_dead {
                    // The runs do not keep alive what is between them.
                    Bytes::copy_from_slice(&bytes[from..to])
                } else {
                    bytes.slice(from..to)
                };
                let damaged = |records| self.log_damage(segment, records);
                let trim = trims.get(&segment.stream).copied();
                Ok(((object, place.offset), frames(segment, run, trim, damaged)?))
            });
            runs.collect::<Result<Vec<_>, _>>()
        };
        let key = object.to_string();
        let read = read_checked(&*self.to.store, &key, ReadRange::Range(start..end), all).await;
        if let Ok(None) = read {
            near.iter().for_each(|segment| self.log_damage(segment, None));
        }
        let read = read.map_err(|cause| MergeError::Unread { object, cause })?;
        read.ok_or(MergeError::Missing(object))?
            .map_err(|cause| MergeError::Corrupt { object, cause })
    }

    /// Errors reach `/readyz`, which needs no token, so only the log has the names. `None` is the whole segment.
    fn log_damage(&self, segment: &SegmentRecord, records: Option<Range<SeqNum>>) {
        let (state, row) = (self.meta.state(), &segment.row);
        if let Ok(Some(stream)) = state.stream_by_id(segment.stream)
            && let Ok(Some(basin)) = state.basin_by_id(stream.basin)
        {
            tracing::warn!(object = %row.object, basin = %basin.name, stream = %stream.name,
                records = ?records.unwrap_or(row.place.first_seq..row.place.end_seq),
                "a copy of these records is damaged or missing");
        }
    }

    /// The segment that this run is, if the metadata still name it.
    pub(super) fn named(
        &self,
        object: SegmentObjectId,
        stream: StreamId,
        first_seq: SeqNum,
        offset: u64,
    ) -> Result<Option<SegmentRecord>, MergeError> {
        let found = self.meta.state().chain(stream, first_seq, 1);
        let found = found.map_err(|error| MergeError::Meta(error.into()))?;
        let is_run = |it: &SegmentRecord| it.row.object == object && it.row.place.offset == offset;
        Ok(found
            .iter()
            .filter_map(ChainLink::segment)
            .find(|it| is_run(it))
            .cloned())
    }

    /// The footer of each object, several requests at a time.
    pub(super) fn footers<'a>(
        &'a self,
        objects: &[SegmentObjectId],
    ) -> BoxStream<'a, Result<(SegmentObjectId, SegmentFooter), MergeError>> {
        let read = async move |object| Ok((object, self.footer(object).await?));
        stream::iter(objects.to_vec()).map(read).buffered(READS).boxed()
    }

    pub async fn footer(&self, object: SegmentObjectId) -> Result<SegmentFooter, MergeError> {
        let read = read_footer(&*self.to.store, object).await;
        let read = read.map_err(|cause| MergeError::Unread { object, cause })?;
        read.ok_or(MergeError::Missing(object))?
            .map_err(|cause| MergeError::Corrupt { object, cause })
    }
}

/// `None` if the object is missing.
pub async fn read_footer(
    store: &dyn ZoneStore,
    object: SegmentObjectId,
) -> Result<Option<Result<SegmentFooter, FormatError>>, StoreError> {
    let (key, mut suffix_len) = (object.to_string(), FOOTER_SUFFIX);
    let decode = |suffix: Bytes| match SegmentFooter::decode(&suffix)? {
        SegmentSuffix::Whole(footer) if footer.id != object => {
            Err(FormatError::Mismatch { what: "object name" })
        }
        decoded => Ok(decoded),
    };
    loop {
        match read_checked(store, &key, ReadRange::Suffix(suffix_len), decode).await? {
            Some(Ok(SegmentSuffix::Longer { suffix_len: whole })) if whole > suffix_len => suffix_len = whole,
            Some(Ok(SegmentSuffix::Longer { .. })) => {
                return Ok(Some(Err(FormatError::Mismatch {
                    what: "footer length",
                })));
            }
            Some(Ok(SegmentSuffix::Whole(footer))) => return Ok(Some(Ok(footer))),
            Some(Err(error)) => return Ok(Some(Err(error))),
            None => return Ok(None),
        }
    }
}

/// Groups segments of one object that one request fetches, in their order.
fn runs_of_neighbours(mut segments: Vec<SegmentRecord>) -> Vec<Vec<SegmentRecord>> {
    segments.sort_by_key(|segment| segment.row.place.offset);
    let mut near: Vec<Vec<SegmentRecord>> = Vec::new();
    for segment in segments {
        match near.last_mut() {
            Some(run) if is_near(run, &segment) => run.push(segment),
            _ => near.push(vec![segment]),
        }
    }
    near
}

fn is_near(run: &[SegmentRecord], next: &SegmentRecord) -> bool {
    let start = run.first().map_or(0, |first| first.row.place.offset);
    let end = run.last().map_or(0, end_of);
    next.row.place.offset.saturating_sub(end) <= GAP_BYTES && end_of(next) - start <= READ_BYTES_MAX
}

/// Behind the segment's frames.
fn end_of(segment: &SegmentRecord) -> u64 {
    segment.row.place.index_offset()
}

/// The checked frames of a run that end above `trim`. `damaged` gets the records of a bad frame, if its header is intact.
fn frames(
    segment: &SegmentRecord,
    mut bytes: Bytes,
    trim: Option<SeqNum>,
    damaged: impl Fn(Option<Range<SeqNum>>),
) -> Result<Vec<Frame>, FormatError> {
    let (mut frames, place) = (Vec::new(), &segment.row.place);
    let mut rest = place.first_seq..place.end_seq;
    while !bytes.is_empty() {
        let header = FrameHeader::decode(&bytes).inspect_err(|_| damaged(None))?;
        let len = header.frame_len() as usize;
        check_place(&header, segment.stream, rest.clone(), len >= bytes.len())
            .inspect_err(|_| damaged(None))?;
        rest.start = header.end_seq();
        if trim.is_none_or(|it| it < header.end_seq()) || len > bytes.len() {
            let records = header.first_seq..header.end_seq();
            frames.push(Frame::decode(&bytes).inspect_err(|_| damaged(Some(records)))?);
        }
        bytes = bytes.slice(len..);
    }
    Ok(frames)
}
