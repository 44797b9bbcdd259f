//! Compares the stream index with a walk over all streams.

use std::collections::BTreeMap;

use millrace_api::id::{BasinId, StreamId};

use super::{STEP, View};
use crate::error::StoreError;
use crate::record::StreamRecord;
use crate::record::index::IndexPhase;
use crate::state::keys::{Family, key_after, prefix_end};
use crate::state::summary::summarize;
use crate::state::table::{
    DueStreams, ReadTable, STREAM_INDEX, Summaries, Table, TrimmedSegments, UnnotedStreams,
};

/// Streams that one step compares.
const STREAMS_PER_STEP: usize = if cfg!(test) { 1 } else { 256 };

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IndexVerdict {
    /// The index is not complete, so nothing was compared.
    Incomplete,
    Right,
    /// `build` is for [`RebuildStreamIndex`](crate::command::RebuildStreamIndex), and `what` names the first difference.
    Wrong {
        build: u64,
        what: String,
    },
}

/// A comparison in bounded steps. It looks up the rows that each stream should have, then counts the rows of the index to
/// find any others.
#[derive(Debug, Default)]
pub struct IndexCheck {
    /// The last stream that was compared.
    after: Option<StreamId>,
    /// Where counting continues, once all streams are compared.
    counting_from: Option<Vec<u8>>,
    /// Without the sums of basins.
    expected_rows: usize,
    counted_rows: usize,
    basins: BTreeMap<BasinId, u64>,
}

impl IndexCheck {
    /// Returns the verdict after the last step. Every step has to see the same moment.
    pub fn step(&mut self, view: View<'_>) -> Result<Option<IndexVerdict>, StoreError> {
        let progress = view.index_progress()?;
        let Some(progress) = progress.filter(|it| it.phase == IndexPhase::Complete) else {
            return Ok(Some(IndexVerdict::Incomplete));
        };
        let wrong = |what| IndexVerdict::Wrong {
            build: progress.build,
            what,
        };
        let Some(from) = &self.counting_from else {
            return Ok(self.compare_streams(view)?.map(wrong));
        };
        let end = prefix_end(STREAM_INDEX);
        let rows = view.state.scan(Family::System, from, end.as_deref(), STEP)?;
        self.counted_rows += rows.len();
        if let Some((last, _)) = rows.last() {
            self.counting_from = Some(key_after(last));
            return Ok(None);
        }
        Ok(Some(
            self.compare_totals(view)?.map_or(IndexVerdict::Right, wrong),
        ))
    }

    /// Returns the first difference, like the two methods below.
    fn compare_streams(&mut self, view: View<'_>) -> Result<Option<String>, StoreError> {
        let page = view.streams_after(self.after, STREAMS_PER_STEP)?;
        match page.last() {
            Some(last) => self.after = Some(last.id),
            None => self.counting_from = Some(STREAM_INDEX.to_vec()),
        }
        for stream in page.iter().filter(|stream| stream.deletion.is_none()) {
            if let Some(what) = self.compare_stream(view, stream)? {
                return Ok(Some(what));
            }
        }
        Ok(None)
    }

    fn compare_stream(
        &mut self,
        view: View<'_>,
        stream: &StreamRecord,
    ) -> Result<Option<String>, StoreError> {
        let id = stream.id;
        let (expected, _) = summarize(view.state, stream)?;
        let found = view.state.row::<Summaries>(&id)?;
        if found != Some(expected) {
            return Ok(Some(format!(
                "stream {id} is indexed as {found:?} instead of {expected:?}"
            )));
        }
        self.expected_rows += 1;
        let entries = [
            ("retention", expected.due().map(|it| DueStreams::key(&it))),
            ("usage", expected.unnoted().map(|it| UnnotedStreams::key(&it))),
            (
                "shortening",
                expected.mostly_trimmed().map(|it| TrimmedSegments::key(&it)),
            ),
        ];
        for (queue, key) in entries {
            let Some(key) = key else { continue };
            if view.state.get(Family::System, &key)?.is_none() {
                return Ok(Some(format!("stream {id} is missing from the {queue} queue")));
            }
            self.expected_rows += 1;
        }
        if expected.bytes > 0 {
            let sum = self.basins.entry(stream.basin).or_default();
            *sum = sum.saturating_add(expected.bytes);
        }
        Ok(None)
    }

    fn compare_totals(&self, view: View<'_>) -> Result<Option<String>, StoreError> {
        let sums: BTreeMap<BasinId, u64> = view.basin_bytes()?.into_iter().collect();
        for basin in sums.keys().chain(self.basins.keys()) {
            let [found, expected] = [&sums, &self.basins].map(|it| it.get(basin).copied().unwrap_or(0));
            if found != expected {
                return Ok(Some(format!(
                    "basin {basin} is indexed with {found} bytes instead of {expected}"
                )));
            }
        }
        let (found, expected) = (self.counted_rows, self.expected_rows + self.basins.len());
        Ok((found != expected).then(|| format!("the index has {found} rows instead of {expected}")))
    }
}

impl View<'_> {
    /// All steps of an [`IndexCheck`]. Reads every stream and segment.
    pub fn check_index(&self) -> Result<IndexVerdict, StoreError> {
        let mut check = IndexCheck::default();
        loop {
            if let Some(verdict) = check.step(*self)? {
                return Ok(verdict);
            }
        }
    }
}
