//! Records that are read from storage: from chunks, or from segments.
//!
//! The owner says which: see [`millrace_server_channel::message::ReadReply`]. Segments are found in this node's metadata,
//! directly or by way of a manifest. Records that are no longer where they were said to be have moved, and the owner is
//! asked again.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::TryFutureExt;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_api::position::{SeqNum, Timestamp};
use millrace_api::read::{ReadLimits, Seek};
use millrace_metadata::query::{ChainLink, ManifestRecord, PackedSegment, SegmentRow};
use millrace_raft::error::MetaError;
use millrace_raft::group::Meta;
use millrace_server_base::memory::Client;
use millrace_server_base::traces::Trace;
use millrace_server_channel::chunk_reader::{self, ChunkRange};
use millrace_server_channel::message::ReadView;
use millrace_server_segments::reader::{
    self, Fetch, ReadError, SegmentRange, SegmentReader, SegmentRef, SegmentSource,
};
use millrace_wal::Frame;
use millrace_wal::segment::Manifest;
use tokio::time::timeout;

use super::Frontend;

/// Time for this node's metadata to get a flush that the owner of the channel knows of.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A stream of frames from storage.
pub(super) struct Stored {
    /// In order. A gap means that the records in it were deleted.
    pub frames: BoxStream<'static, Result<Fetch, Unread>>,
    /// Exclusive end of the range. The owner is asked for what follows it, or what follows the last record if that is
    /// later.
    pub end: SeqNum,
    /// It holds no memory outside a budget, so a session may keep it while it waits for memory.
    pub is_between_runs: bool,
}

impl Stored {
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Vec<Frame>, Unread>> {
        self.is_between_runs = false;
        let fetch = self.frames.next().await?;
        self.is_between_runs = fetch.as_ref().is_ok_and(|it| it.is_small_run);
        Some(fetch.map(|it| it.frames))
    }

    /// Leaves out the frame that ends the range. The owner is then asked for what follows the others.
    pub fn without_last(self) -> Self {
        let end = self.end;
        let others = move |mut fetch: Fetch| {
            fetch.frames.retain(|frame| frame.header.end_seq() < end);
            fetch
        };
        Self {
            frames: self.frames.map_ok(others).boxed(),
            end: 0,
            is_between_runs: false,
        }
    }
}

/// Why records could not be read.
#[derive(Debug)]
pub(super) enum Unread {
    /// They are somewhere else by now, or deleted. The owner of the stream knows.
    Moved,
    Failed(String),
    /// The store refuses, or the metadata cannot be read. Nothing is lost.
    Refused(String),
    /// The store does not answer, after several attempts. Nothing is lost.
    Unanswered(String),
    /// This node's metadata do not say yet where they are.
    Behind,
    /// Some are gone, and the owner of the stream does not know it: it would show them to others.
    Untold,
}

impl Frontend {
    pub(super) fn in_chunks(&self, range: ChunkRange) -> Stored {
        let end = range.end;
        let frames = self.chunks.clone().frames(range).map_err(|error| match error {
            chunk_reader::ReadError::Missing(_)
            | chunk_reader::ReadError::Wal(millrace_wal::ReadError::Gone(_)) => Unread::Moved,
            chunk_reader::ReadError::Wal(error) if error.retryable() => Unread::Unanswered(error.to_string()),
            error => Unread::Failed(error.to_string()),
        });
        Stored {
            frames: frames
                .map_ok(|frames| Fetch {
                    frames,
                    is_small_run: false,
                })
                .boxed(),
            end,
            is_between_runs: false,
        }
    }

    /// The records below `end` that the reader may see, from the segments that the metadata name at log index
    /// `known_at` or later.
    pub(super) fn in_segments(
        self: &Arc<Self>,
        stream: StreamId,
        (seek, limits): (Seek, ReadLimits),
        view: ReadView,
        end: SeqNum,
        known_at: u64,
        (client, trace): (Client, Option<Trace>),
    ) -> Stored {
        let (frontend, meta, reader) = (self.clone(), self.meta.clone(), self.segments.clone());
        let frames = async move {
            let floor = frontend.kept_from(stream, view, known_at).await?;
            let range = SegmentRange {
                stream,
                seek,
                floor,
                end,
                limits,
                source: Arc::new(Segments {
                    meta,
                    reader: reader.clone(),
                    trace: trace.clone(),
                }),
                client,
                trace,
            };
            Ok(reader.frames(range).map_err(Unread::from))
        };
        Stored {
            frames: frames.try_flatten_stream().boxed(),
            end,
            is_between_runs: false,
        }
    }

    /// The first record for this reader, according to the metadata at `known_at` or later.
    ///
    /// Retention deletes records in the metadata, and their owner hears of it later. Whoever reads through a node that
    /// knows it already waits until the owner does: what one reader found to be gone is gone for all that come after.
    async fn kept_from(&self, stream: StreamId, view: ReadView, known_at: u64) -> Result<SeqNum, Unread> {
        let failed = |error: &dyn std::fmt::Display| Unread::Failed(error.to_string());
        match timeout(CATCH_UP_TIMEOUT, self.meta.wait_applied(known_at)).await {
            Ok(applied) => applied.map_err(|error| failed(&error))?,
            Err(_) => return Err(Unread::Behind),
        }
        let state = self.meta.state();
        let record = state.stream_by_id(stream).map_err(|error| failed(&error))?;
        let record = record.ok_or(Unread::Moved)?;
        let trim = record.trim;
        if trim <= view.trim {
            return Ok(view.trim);
        }
        if trim > view.trim_point {
            if !planted(Bug::GoneUntold) {
                let told = timeout(CATCH_UP_TIMEOUT, Box::pin(self.refresh(&record))).await;
                told.map_err(|_| Unread::Untold)?.map_err(|_| Unread::Untold)?;
            }
            return Ok(trim);
        }
        // Trimmed after this read began: the reader gets what still exists.
        let links = state.chain(stream, 0, 1).map_err(|error| failed(&error))?;
        let first = links.first().map_or(trim, ChainLink::first_seq);
        Ok(first.max(view.trim))
    }
}

impl From<reader::ReadError> for Unread {
    fn from(error: reader::ReadError) -> Self {
        use reader::ReadError::{Gone, Metadata, Missing, Store};
        match error {
            Gone(_) | Missing(_) => Self::Moved,
            Store(error) if error.retryable() => Self::Unanswered(error.to_string()),
            Store(millrace_wal::StoreError::Corrupt(_)) => Self::Failed(error.to_string()),
            Store(_) | Metadata(_) => Self::Refused(error.to_string()),
            error => Self::Failed(error.to_string()),
        }
    }
}

/// Finds segments in the metadata, or in a manifest that these name.
struct Segments {
    meta: Meta,
    reader: Arc<SegmentReader>,
    trace: Option<Trace>,
}

impl Segments {
    async fn manifest(&self, record: &ManifestRecord) -> Result<Manifest, ReadError> {
        let _span = self.trace.as_ref().map(|trace| trace.part("manifest"));
        self.reader.chain_index(record).await
    }
}

#[async_trait]
impl SegmentSource for Segments {
    async fn segments(
        &self,
        stream: StreamId,
        from_seq: SeqNum,
        limit: usize,
    ) -> Result<Vec<SegmentRef>, ReadError> {
        let links = self.meta.state().chain(stream, from_seq, limit);
        let links = links.map_err(MetaError::from)?;
        if let Some(ChainLink::Index(record)) = links.first() {
            let index = self.manifest(record).await?;
            let before = |entry: &PackedSegment| entry.row.place.end_seq <= from_seq;
            let behind = index.entries.partition_point(before);
            let wanted = index.entries[behind..].iter().take(limit);
            let named = wanted.map(|entry| segment_ref(&entry.row, entry.object_len));
            return Ok(named.collect());
        }
        // Segments behind the next manifest are a question of their own.
        let segments = links.iter().map_while(ChainLink::segment);
        let named = segments.map(|segment| segment_ref(&segment.row, segment.object_len));
        Ok(named.collect())
    }

    async fn seek(
        &self,
        stream: StreamId,
        from_seq: SeqNum,
        timestamp: Timestamp,
    ) -> Result<Option<SeqNum>, ReadError> {
        let link = self.meta.state().chain_at_time(stream, from_seq, timestamp);
        let begin = match link.map_err(MetaError::from)? {
            None => return Ok(None),
            Some(ChainLink::Segment(segment)) => segment.row.place.first_seq,
            Some(ChainLink::Index(record)) => {
                let index = self.manifest(&record).await?;
                let before = |entry: &PackedSegment| entry.row.place.last_timestamp < timestamp;
                let at = index.entries.partition_point(before);
                index
                    .entries
                    .get(at)
                    .map_or(record.row.first_seq, |entry| entry.row.place.first_seq)
            }
        };
        Ok(Some(begin.max(from_seq)))
    }
}

fn segment_ref(row: &SegmentRow, object_len: u64) -> SegmentRef {
    SegmentRef {
        object: row.object,
        object_len,
        place: row.place,
    }
}
