//! Reads of the [stream index](crate::record::index). They are complete only while [`View::is_indexed`] holds. A limit
//! of 0 or above 1000 means 1000.

use millrace_api::id::{BasinId, StreamId};

use super::{View, page_limit};
use crate::error::StoreError;
use crate::record::StreamRecord;
use crate::record::index::{Due, IndexPhase, IndexProgress, LONG_SEGMENTS_MIN, TrimmedSegment};
use crate::state::keys::key_after;
use crate::state::table::{
    BasinBytes, DueStreams, IndexProgressTable, LongStreams, ReadTable, Summaries, Table, TrimmedSegments,
    UnnotedStreams,
};
use crate::version::Feature;

impl View<'_> {
    /// `None` before the first [`IndexStreams`](crate::command::IndexStreams).
    pub fn index_progress(&self) -> Result<Option<IndexProgress>, StoreError> {
        self.state.row::<IndexProgressTable>(&())
    }

    /// Whether the index covers every stream.
    pub fn is_indexed(&self) -> Result<bool, StoreError> {
        Ok(self
            .index_progress()?
            .is_some_and(|it| it.phase == IndexPhase::Complete))
    }

    /// The streams in which retention or delete-on-empty has work at `now_ms`, earliest first. An entry stays until the
    /// work is done.
    pub fn due_streams(&self, now_ms: u64, after: Option<Due>, limit: usize) -> Result<Vec<Due>, StoreError> {
        let last = Due {
            at_ms: now_ms,
            stream: StreamId(u128::MAX),
        };
        self.queued::<DueStreams>(DueStreams::PREFIX, after.as_ref(), &last, limit)
    }

    /// The streams whose stored bytes differ from their latest usage reading, with those bytes, in order of their ids.
    pub fn unnoted_streams(
        &self,
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<(StreamId, u64)>, StoreError> {
        let last = StreamId(u128::MAX);
        let mut found = Vec::new();
        for stream in self.queued::<UnnotedStreams>(UnnotedStreams::PREFIX, after.as_ref(), &last, limit)? {
            found.extend(self.indexed_bytes(stream)?.map(|bytes| (stream, bytes)));
        }
        Ok(found)
    }

    /// The streams whose first segment that is not wholly trimmed seems to be mostly trimmed and has at least `len_min`
    /// bytes of frames, largest first.
    pub fn mostly_trimmed_streams(
        &self,
        len_min: u64,
        after: Option<TrimmedSegment>,
        limit: usize,
    ) -> Result<Vec<TrimmedSegment>, StoreError> {
        let last = TrimmedSegment {
            frames_len: len_min,
            stream: StreamId(u128::MAX),
        };
        self.queued::<TrimmedSegments>(TrimmedSegments::PREFIX, after.as_ref(), &last, limit)
    }

    /// Like [`View::streams_after`], but may leave out streams that are deleting or have fewer than `segments` segments.
    /// Complete also without the index.
    pub fn long_streams_after(
        &self,
        segments: u64,
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<StreamRecord>, StoreError> {
        if segments < LONG_SEGMENTS_MIN
            || !self.version()?.has(Feature::IndexedLongStreams)
            || !self.is_indexed()?
        {
            return self.streams_after(after, limit);
        }
        let ids =
            self.queued::<LongStreams>(LongStreams::PREFIX, after.as_ref(), &StreamId(u128::MAX), limit)?;
        ids.into_iter()
            .filter_map(|id| self.stream_by_id(id).transpose())
            .collect()
    }

    /// [`View::stored_bytes`] from one row. `None` for a stream that is deleting, gone or not indexed yet.
    pub fn indexed_bytes(&self, stream: StreamId) -> Result<Option<u64>, StoreError> {
        Ok(self.state.row::<Summaries>(&stream)?.map(|summary| summary.bytes))
    }

    /// The stored bytes of the basin's streams that are not deleting.
    pub fn indexed_basin_bytes(&self, basin: BasinId) -> Result<u64, StoreError> {
        Ok(self.state.row::<BasinBytes>(&basin)?.unwrap_or(0))
    }

    /// The basins that store anything, each with the stored bytes of its streams that are not deleting.
    pub fn basin_bytes(&self) -> Result<Vec<(BasinId, u64)>, StoreError> {
        self.all::<BasinBytes>(BasinBytes::PREFIX)
    }

    /// The entries of a queue after `after`, up to and including `last`.
    fn queued<T: Table>(
        &self,
        prefix: &[u8],
        after: Option<&T::Key>,
        last: &T::Key,
        limit: usize,
    ) -> Result<Vec<T::Key>, StoreError> {
        let from = after.map_or_else(|| prefix.to_vec(), |after| key_after(&T::key(after)));
        let end = key_after(&T::key(last));
        let rows = self
            .state
            .rows_between::<T>(&from, Some(&end), page_limit(limit))?;
        Ok(rows.into_iter().map(|(key, _)| key).collect())
    }
}
