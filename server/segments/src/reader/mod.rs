//! Reads a stream's older records back from segments, through the page cache.
//!
//! ```text
//!  metadata: segments ─► plan: units of pages ─► page cache, fetched ahead ─► assemble: check frames ─► reader
//!               ▲                                                               │
//!               └──────────── a bad frame: forget its pages, plan anew ─────────┘
//! ```
//!
//! - A read begins inside its first segment, by that segment's index. Read-ahead crosses the borders of segments.
//! - Every frame is checked against its CRCs whenever it is served. A bad one is fetched again twice, then the reader
//!   gets an error. Bytes are never served unchecked.

mod assemble;
mod checked;
mod plan;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use assemble::{Assembler, BadFrame};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, BoxStream, StreamExt};
use millrace_api::id::StreamId;
use millrace_api::position::{SeqNum, Timestamp};
use millrace_api::read::{ReadLimits, Seek};
use millrace_api::segment::{RunPlace, SegmentObjectId};
use millrace_metadata::query::ManifestRecord;
use millrace_raft::error::MetaError;
use millrace_server_base::memory::{Budget, Client};
use millrace_server_base::read_ahead::{self, Need, ReadAhead, Window};
use millrace_server_base::traces::{FROM, KEY, Trace};
use millrace_wal::joined;
use millrace_wal::segment::{MANIFEST_LEN_MAX, Manifest};
use millrace_wal::{Frame, FrameHeader, StoreError};
use plan::{PAGE_WEIGHT, Plan, Unit};
use tokio_util::task::AbortOnDropHandle;

use crate::cache::{PageCache, PageError};
use crate::manifest;

/// The fetches of one reader. It starts with one unit of pages, or with up to 32 small runs.
const WINDOW: Window = Window {
    due: plan::PAGES_PER_UNIT * PAGE_WEIGHT,
    waiting: 0,
    // So that a short read has not fetched much in vain.
    grown_at_first: 2 * PAGE_WEIGHT,
    // This is enough to take 200 MiB a second from a store that needs 100 ms for a few pages.
    grown_max: 32 * PAGE_WEIGHT,
};
/// How often bytes that fail their check are fetched again.
const RELOADS_MAX: u32 = 2;

/// Where a segment is: one run of a stream in an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentRef {
    pub object: SegmentObjectId,
    /// Size of the whole object.
    pub object_len: u64,
    pub place: RunPlace,
}

/// Finds the segments of a stream.
#[async_trait]
pub trait SegmentSource: Send + Sync {
    /// Up to `limit` adjacent segments of the stream in order, beginning with the one that holds the record `from_seq`;
    /// none if no segment does.
    async fn segments(
        &self,
        stream: StreamId,
        from_seq: SeqNum,
        limit: usize,
    ) -> Result<Vec<SegmentRef>, ReadError>;

    /// Where to look for the first record at or behind `from_seq` with at least this timestamp: the start of the first
    /// segment that ends at it or later, but not before `from_seq`. `None` if there is no such segment.
    async fn seek(
        &self,
        stream: StreamId,
        from_seq: SeqNum,
        timestamp: Timestamp,
    ) -> Result<Option<SeqNum>, ReadError>;
}

/// Which frames of a stream are wanted.
#[derive(Clone)]
pub struct SegmentRange {
    pub stream: StreamId,
    /// The first record wanted. Frames wholly before it are left out.
    pub seek: Seek,
    /// Records below are not wanted: they are trimmed.
    pub floor: SeqNum,
    /// Behind the last record wanted. All records between `floor` and here are in segments.
    pub end: SeqNum,
    /// Where the reader will probably stop. Small runs beyond that are not fetched ahead.
    pub limits: ReadLimits,
    pub source: Arc<dyn SegmentSource>,
    /// Whose share of the read-ahead it uses.
    pub client: Client,
    /// What the read is a part of, if it is traced.
    pub trace: Option<Trace>,
}

impl SegmentRange {
    fn wants(&self, header: &FrameHeader) -> bool {
        let end = header.end_seq();
        let sought = match self.seek {
            Seek::SeqNum(seq_num) => end > seq_num,
            Seek::Timestamp(timestamp) => header.last_timestamp >= timestamp,
        };
        sought && end > self.floor && header.first_seq < self.end
    }

    /// What a failed read of the segment means. A store of which a part does not answer cannot say that an object is
    /// gone. If nothing names the object any more, it is.
    async fn meaning(&self, segment: &SegmentRef, error: ReadError) -> ReadError {
        if !matches!(error, ReadError::Store(_)) {
            return error;
        }
        let last = segment.place.end_seq.saturating_sub(1);
        match self.source.segments(self.stream, last, 1).await {
            Ok(named) if named.first().is_none_or(|it| it.object != segment.object) => {
                ReadError::Gone(segment.object)
            }
            _ => error,
        }
    }
}

/// Why records could not be read back, by remedy.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadError {
    /// The object was deleted: look up again where the records are.
    #[error("segment object {0} no longer exists")]
    Gone(SegmentObjectId),
    /// No segment holds the record: look up again where it is.
    #[error("no segment contains record {0}")]
    Missing(SeqNum),
    /// The bytes at this offset are not what was written, however often they are fetched.
    #[error("segment object {object} is corrupt at byte {offset}: {why}")]
    Corrupt {
        object: SegmentObjectId,
        offset: u64,
        why: String,
    },
    /// The store did not answer after several attempts, or refused. Nothing is lost.
    #[error(transparent)]
    Store(StoreError),
    #[error(transparent)]
    Metadata(#[from] MetaError),
}

impl From<PageError> for ReadError {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Gone(object) => Self::Gone(object),
            PageError::Store(error) => Self::Store(error),
            PageError::Short { object, end } => Self::Corrupt {
                object,
                offset: end,
                why: "the object is truncated".into(),
            },
        }
    }
}

/// The frames that one fetch has completed.
#[derive(Debug)]
pub struct Fetch {
    pub frames: Vec<Frame>,
    /// They are a whole small run. Until it is polled again, the reader then holds only read-ahead, which is counted.
    pub is_small_run: bool,
}

/// Reads segments for all readers of a node.
pub struct SegmentReader {
    pages: Arc<PageCache>,
    /// Bytes that all readers together may hold beyond what each of them takes next.
    ahead: Budget,
}

impl SegmentReader {
    /// `read_ahead_bytes`: what all readers together may have fetched ahead.
    pub fn new(pages: Arc<PageCache>, read_ahead_bytes: usize) -> Self {
        Self {
            pages,
            ahead: read_ahead::budget(read_ahead_bytes),
        }
    }

    /// The frames of the range in order, each checked. If segments are replaced while they are read, a frame may begin
    /// with records that have come already; no record is left out. Frames share the memory of their small run, or of
    /// their page unless they span two.
    ///
    /// Nothing is fetched unless the stream is polled. Nothing follows after an error.
    pub fn frames(self: Arc<Self>, range: SegmentRange) -> BoxStream<'static, Result<Fetch, ReadError>> {
        let plan = Plan::new(range.clone(), self.pages.clone());
        let (reader, room, trace) = (self.clone(), self.ahead.of(range.client), range.trace.clone());
        let fetch = move |unit, need| reader.fetch(unit, need, trace.as_ref());
        let walk = Walk {
            assembler: Assembler::new(range.clone()),
            reader: self,
            range,
            units: ReadAhead::new(plan.units(), WINDOW, room, fetch),
            failed: None,
        };
        stream::try_unfold(walk, Walk::next).boxed()
    }

    /// The manifest that the metadata name, checked.
    pub async fn chain_index(&self, record: &ManifestRecord) -> Result<Manifest, ReadError> {
        let (object, len) = (record.row.object, record.object_len);
        if len > MANIFEST_LEN_MAX as u64 {
            return Err(ReadError::Corrupt {
                object,
                offset: 0,
                why: "the object is too large to be an index".into(),
            });
        }
        checked::read(&self.pages, (object, len), 0..len, |bytes| {
            manifest::decode(record, bytes)
        })
        .await
    }

    /// The pages of the unit.
    fn fetch(&self, unit: Unit, need: Need, trace: Option<&Trace>) -> BoxFuture<'static, Fetched> {
        let (cache, segment, pages) = (self.pages.clone(), unit.segment.clone(), unit.pages());
        let (exact_range, span) = (unit.exact_range(), trace.map(|trace| trace.part("page")));
        // In a task of its own it goes on while the reader is busy.
        let fetch = AbortOnDropHandle::new(tokio::spawn(async move {
            let (object, len) = (segment.object, segment.object_len);
            let (pages, origin) = match exact_range {
                Some(range) => {
                    let (bytes, origin) = cache.range(object, len, range, need).await?;
                    (vec![bytes], origin)
                }
                None => cache.pages_and_origin(object, len, pages).await?,
            };
            if let Some(mut span) = span {
                span.say(KEY, segment.object.to_string());
                span.say(FROM, origin.as_str());
            }
            Ok(pages)
        }));
        let fetched = async move {
            let shutting_down = || Err(StoreError::Retry("shutting down".into()).into());
            let pages = joined(fetch).await.unwrap_or_else(shutting_down);
            Fetched { unit, pages }
        };
        fetched.boxed()
    }
}

/// A unit whose fetch has ended.
struct Fetched {
    unit: Unit,
    pages: Result<Vec<Bytes>, PageError>,
}

/// One reader on its way.
struct Walk {
    reader: Arc<SegmentReader>,
    range: SegmentRange,
    units: ReadAhead<Unit, Fetched, ReadError>,
    assembler: Assembler,
    /// The frame that failed its check last, and how often it did.
    failed: Option<(SegmentObjectId, u64, u32)>,
}

impl Walk {
    async fn next(mut self) -> Result<Option<(Fetch, Self)>, ReadError> {
        while !self.assembler.is_done() {
            let Some(fetched) = self.units.next().await? else {
                return Ok(None);
            };
            let is_small_run = fetched.unit.exact_range().is_some();
            let frames = self.take(fetched).await?;
            if !frames.is_empty() {
                return Ok(Some((Fetch { frames, is_small_run }, self)));
            }
        }
        Ok(None)
    }

    /// The frames that are complete with these pages.
    async fn take(&mut self, fetched: Fetched) -> Result<Vec<Frame>, ReadError> {
        let Fetched { unit, pages } = fetched;
        let pages = match pages {
            Ok(pages) => pages,
            Err(error) => return Err(self.range.meaning(&unit.segment, error.into()).await),
        };
        let mut frames = Vec::new();
        if let Err(bad) = self.assembler.take(&unit, pages, &mut frames) {
            self.reload(unit, bad).await?;
        }
        Ok(frames)
    }

    /// Drops the pages of a bad frame and goes on from there with new copies.
    async fn reload(&mut self, unit: Unit, bad: BadFrame) -> Result<(), ReadError> {
        let object = unit.segment.object;
        let BadFrame {
            offset,
            first_seq,
            error,
            pages,
        } = bad;
        tracing::warn!(%object, offset, %error, "a frame of a segment object failed its integrity check");
        let before = match self.failed {
            Some((failed, at, times)) if (failed, at) == (object, offset) => times,
            _ => 0,
        };
        for (page, seen) in pages {
            let (cache, len) = (&self.reader.pages, unit.segment.object_len);
            match unit.exact_range() {
                Some(range) => cache.forget_range(object, len, range, &seen).await,
                None => cache.forget(object, page, &seen).await,
            }
        }
        if before == RELOADS_MAX {
            return Err(ReadError::Corrupt {
                object,
                offset,
                why: error.to_string(),
            });
        }
        self.failed = Some((object, offset, before + 1));
        // Everything behind the frame is planned anew. What was fetched of it is in the cache.
        let plan = Plan::resume(
            self.range.clone(),
            self.reader.pages.clone(),
            unit.segment,
            offset,
            first_seq,
        );
        self.units.go_on_with(plan.units());
        Ok(())
    }
}
