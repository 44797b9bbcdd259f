//! Segments that are mostly below the trim point: the rest is copied, so that the bytes below can be deleted.
//!
//! A trim drops whole segments only. A stream that was trimmed and gets no more records would otherwise keep the bytes
//! before the trim point in its first segment for ever.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{ChainLink, SegmentRecord, StreamRecord};
use millrace_raft::reader::StateReader;
use millrace_server_base::traces::{Traced, WORK};
use millrace_wal::segment::RunIndex;
use millrace_wal::{FormatError, ReadRange};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::choose::{is_mostly_dead, rewritten_len_min};
use super::{Compactor, MergeError, MergeName, Written};
use crate::checked::read_checked;

/// Streams that are remembered. A later round of retention finds the others.
const NOTED_MAX: usize = 10_000;

/// A stream to look at, in the order in which they are dealt with. Open streams come last: most of them write new
/// segments, so that a later trim drops the first one whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Noted {
    is_open: bool,
    stream: StreamId,
}

/// Streams that begin with such a segment. The retention task notes them for the compactor.
#[derive(Clone)]
pub struct MostlyTrimmed {
    /// As in the [`Compactor`].
    small_bytes: u64,
    /// How long readers that have begun may read trimmed records.
    reader_grace: Duration,
    /// When the stream was noted, and its trim point then.
    noted: Arc<Mutex<BTreeMap<Noted, (Instant, SeqNum)>>>,
}

impl MostlyTrimmed {
    pub fn new(small_bytes: u64, reader_grace: Duration) -> Self {
        Self {
            small_bytes,
            reader_grace,
            noted: Arc::default(),
        }
    }

    /// Segments with fewer bytes of frames are not worth shortening.
    pub fn len_min(&self) -> u64 {
        rewritten_len_min(self.small_bytes)
    }

    /// Whether the stream's first segment seems to be mostly trimmed.
    pub fn applies_to(&self, stream: &StreamRecord, state: &StateReader) -> Result<bool, StoreError> {
        Ok(first_segment(stream.id, stream.trim, state, self.small_bytes)?.is_some())
    }

    /// Notes the stream if its first segment seems to be mostly trimmed.
    pub fn look_at(&self, stream: &StreamRecord, state: &StateReader) -> Result<(), StoreError> {
        if self.applies_to(stream, state)? {
            let noted = Noted {
                is_open: stream.open.is_some(),
                stream: stream.id,
            };
            self.note(noted, stream.trim);
        }
        Ok(())
    }

    fn note(&self, stream: Noted, trim: SeqNum) {
        let mut noted = self.noted.lock();
        noted.entry(stream).or_insert((Instant::now(), trim));
        if noted.len() > NOTED_MAX {
            noted.pop_last();
        }
    }

    /// Takes out a stream that was noted long enough ago, and its trim point then.
    pub fn next(&self) -> Option<(StreamId, SeqNum)> {
        let mut noted = self.noted.lock();
        let is_due = |(_, (since, _)): &(&Noted, &(Instant, SeqNum))| since.elapsed() >= self.reader_grace;
        let (next, (_, trim)) = noted.iter().find(is_due).map(|(next, it)| (*next, *it))?;
        noted.remove(&next);
        Some((next.stream, trim))
    }
}

/// The first segment of the stream, if little of it seems to be left.
fn first_segment(
    stream: StreamId,
    trim: SeqNum,
    state: &StateReader,
    small_bytes: u64,
) -> Result<Option<SegmentRecord>, StoreError> {
    if trim == 0 {
        return Ok(None);
    }
    let first = state.chain(stream, 0, 1)?;
    let segment = first.first().and_then(ChainLink::segment);
    let little_is_left = |it: &&SegmentRecord| little_is_left(it, trim, small_bytes);
    Ok(segment.filter(little_is_left).cloned())
}

/// Estimates this as if all records had the same size. A segment wholly below the trim point is about to be dropped
/// anyway.
fn little_is_left(segment: &SegmentRecord, trim: SeqNum, small_bytes: u64) -> bool {
    let place = &segment.row.place;
    let records = place.end_seq - place.first_seq;
    let alive = place.end_seq.saturating_sub(trim);
    let len = place.frames_len;
    alive > 0 && is_mostly_dead(len, (len / records).saturating_mul(alive), small_bytes)
}

impl Compactor {
    /// Copies the rest of the stream's first segment, if that is little. The trim has to be in force for every reader.
    /// Holds the rest in memory.
    pub async fn shorten(
        &self,
        name: MergeName,
        stream: StreamId,
        trim: SeqNum,
    ) -> Result<Written, MergeError> {
        let Some(segment) = first_segment(stream, trim, &self.meta.state(), self.small_bytes)? else {
            return Ok(Written::default());
        };
        let len = segment.row.place.frames_len;
        let left = self.after_frames_below(trim, segment).await?;
        if !is_mostly_dead(len, left.row.place.frames_len, self.small_bytes) {
            return Ok(Written::default());
        }
        let span = tracing::info_span!(target: WORK, "gather");
        let groups = self.fetch(vec![vec![left]]).traced(span).await?;
        let built = self.put(name, &groups).await?;
        self.commit(name, built).await
    }

    /// The segment without the frames that are wholly below the record.
    async fn after_frames_below(
        &self,
        seq_num: SeqNum,
        mut segment: SegmentRecord,
    ) -> Result<SegmentRecord, MergeError> {
        let object = segment.row.object;
        let place = &mut segment.row.place;
        let range = ReadRange::Range(place.index_offset()..place.end());
        let read = read_checked(&*self.to.store, &object.to_string(), range, |index| {
            RunIndex::decode(&index)
        })
        .await;
        let read = read.map_err(|cause| MergeError::Unread { object, cause })?;
        let index = read.ok_or(MergeError::Missing(object))?;
        let index = index.map_err(|cause| MergeError::Corrupt { object, cause })?;
        let first = index.seek_seq_num(seq_num);
        let frames_len = place.frames_len.checked_sub(first.offset);
        let Some(frames_len) = frames_len.filter(|len| *len > 0) else {
            let cause = FormatError::Mismatch { what: "run index" };
            return Err(MergeError::Corrupt { object, cause });
        };
        place.first_seq = first.first_seq;
        place.offset += first.offset;
        place.frames_len = frames_len;
        Ok(segment)
    }
}

#[cfg(test)]
mod tests {
    use millrace_api::id::{ChannelId, Epoch, FlushSeq};
    use millrace_api::segment::{RunPlace, SegmentObjectId, SegmentOrigin};
    use millrace_metadata::query::SegmentRow;

    use super::*;

    #[test]
    fn open_streams_crowd_out_no_resting_one() {
        let trimmed = MostlyTrimmed::new(0, Duration::ZERO);
        for stream in 1..=NOTED_MAX as u128 {
            let stream = StreamId(stream);
            let open = Noted {
                is_open: true,
                stream,
            };
            trimmed.note(open, 1);
        }
        let stream = StreamId(u128::MAX);
        let resting = Noted {
            is_open: false,
            stream,
        };
        trimmed.note(resting, 1);
        let first = [trimmed.next(), trimmed.next()];
        assert_eq!(first, [stream, StreamId(1)].map(|stream| Some((stream, 1))));
        let left = std::iter::from_fn(|| trimmed.next()).count();
        assert_eq!(left, NOTED_MAX - 2, "bounded");
    }

    #[test]
    fn little_must_be_left_of_much() {
        let segment = |frames_len| SegmentRecord {
            stream: StreamId(1),
            row: SegmentRow {
                object: SegmentObjectId {
                    channel: ChannelId(1),
                    epoch: Epoch(1),
                    origin: SegmentOrigin::Flush,
                    seq: FlushSeq(1),
                    part: 0,
                },
                place: RunPlace {
                    first_seq: 100,
                    end_seq: 200,
                    first_timestamp: 0,
                    last_timestamp: 0,
                    metered_bytes: 0,
                    offset: 0,
                    frames_len,
                    index_len: 0,
                },
                appended_before_ms: 0,
                marks: Vec::new(),
            },
            object_len: frames_len,
        };
        let large = segment(100 << 14);
        let worth_it: Vec<_> = [0, 100, 175, 176, 199, 200, 300]
            .into_iter()
            .filter(|trim| little_is_left(&large, *trim, 4 << 20))
            .collect();
        assert_eq!(worth_it, [176, 199], "less than a quarter, and not nothing");
        assert!(!little_is_left(&segment((1 << 20) - 1), 199, 4 << 20));
    }
}
