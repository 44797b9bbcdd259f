//! Compares the stream index with a walk over all streams.

use std::collections::BTreeMap;

use millrace_api::id::{BasinId, StreamId};

use super::{STEP, View};
use crate::error::StoreError;
use crate::record::StreamRecord;
use crate::record::index::{IndexPhase, Summary};
use crate::state::keys::{Family, key_after, prefix_end};
use crate::state::summary::summarize;
use crate::state::table::{
    DueStreams, LongStreams, ReadTable, STREAM_INDEX, Summaries, Table, TrimmedSegments, UnnotedStreams,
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

/// A comparison in bounded steps. It looks up the rows that each stream should have, then reads the index itself to
/// find any other rows and wrong sums.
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
    /// Whether all remaining steps have to see the same moment. Until then, the state may change between steps.
    pub fn needs_one_moment(&self) -> bool {
        self.counting_from.is_some()
    }

    /// Returns the verdict after the last step.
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
        for (key, row) in rows.iter().filter(|(key, _)| key.starts_with(Summaries::PREFIX)) {
            let summary = Summaries::parse_key(key).and_then(|id| Summaries::decode(&id, row));
            self.add(&summary.map_err(|error| error.in_store(Family::System.name()))?);
        }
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
        let past = |stream: StreamId| key_after(&Summaries::key(&stream));
        let from = self.after.map_or_else(|| Summaries::PREFIX.to_vec(), past);
        let end = past(page.last().map_or(StreamId(u128::MAX), |last| last.id));
        let mut summaries = view
            .state
            .rows_between::<Summaries>(&from, Some(&end), page.len() + 1)?
            .into_iter();
        match page.last() {
            Some(last) => self.after = Some(last.id),
            None => self.counting_from = Some(STREAM_INDEX.to_vec()),
        }
        for stream in page.iter().filter(|stream| stream.deletion.is_none()) {
            let found = summaries.next().map(|(_, summary)| summary);
            if let Some(what) = Self::compare_stream(view, stream, found)? {
                return Ok(Some(what));
            }
        }
        Ok(summaries
            .next()
            .map(|(id, _)| format!("stream {id} is indexed but deleted")))
    }

    fn compare_stream(
        view: View<'_>,
        stream: &StreamRecord,
        found: Option<Summary>,
    ) -> Result<Option<String>, StoreError> {
        let id = stream.id;
        let (expected, _) = summarize(view.state, stream)?;
        if found != Some(expected) {
            return Ok(Some(format!(
                "stream {id} is indexed as {found:?} instead of {expected:?}"
            )));
        }
        for (queue, key) in entries(&expected) {
            if view.state.get(Family::System, &key)?.is_none() {
                return Ok(Some(format!("stream {id} is missing from the {queue} queue")));
            }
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

    fn add(&mut self, summary: &Summary) {
        self.expected_rows += 1 + entries(summary).count();
        if summary.bytes > 0 {
            let sum = self.basins.entry(summary.basin).or_default();
            *sum = sum.saturating_add(summary.bytes);
        }
    }
}

/// The queues that a stream should be in, with its key in each.
fn entries(summary: &Summary) -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let entries = [
        summary.due().map(|it| ("retention", DueStreams::key(&it))),
        summary.unnoted().map(|it| ("usage", UnnotedStreams::key(&it))),
        summary.long().map(|it| ("manifests", LongStreams::key(&it))),
        summary
            .mostly_trimmed()
            .map(|it| ("shortening", TrimmedSegments::key(&it))),
    ];
    entries.into_iter().flatten()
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
