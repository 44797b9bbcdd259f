//! Builds the [stream index](crate::record::index), and keeps it current.
//!
//! No command maintains the index itself: [`follow`] derives it from the rows that the command wrote. For a flushed
//! stream that takes one read and one write, and no scan unless its trim point moved.

use std::collections::{BTreeMap, BTreeSet};

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{BasinId, StreamId};

use super::Outcome;
use crate::command::{INDEX_LIMIT_MAX, IndexStreams, RebuildStreamIndex, Response};
use crate::error::StoreError;
use crate::record::StreamRecord;
use crate::record::index::{IndexPhase, IndexProgress, Summary};
use crate::record::usage::Holder;
use crate::state::keys::{Family, key_after, prefix_end};
use crate::state::kv::Read;
use crate::state::summary::{bytes_ending_in, first_link, link, noted_bytes, summarize, summary};
use crate::state::table::{
    BasinBytes, DueStreams, IndexProgressTable, LongStreams, ReadTable, STREAM_INDEX, Segments, StoredUsage,
    Streams, Summaries, Table, TrimmedSegments, UnnotedStreams,
};
use crate::state::txn::{Changes, Txn};

/// A step of building ends after the stream with which it has read this many segments and manifests.
const LINKS_PER_STEP: usize = 20_000;
/// Rows that a step of clearing removes, for each stream that a step of building would take.
const ROWS_PER_STREAM: usize = 4;

pub fn step(txn: &mut Txn<'_>, c: &IndexStreams) -> Outcome<Response> {
    let limit = match c.limit {
        0 => INDEX_LIMIT_MAX,
        limit => limit.min(INDEX_LIMIT_MAX),
    } as usize;
    let mut progress = txn.row::<IndexProgressTable>(&())?.unwrap_or(IndexProgress {
        build: 0,
        phase: IndexPhase::Building { through: None },
    });
    progress.phase = match &progress.phase {
        IndexPhase::Clearing { after } => clear(txn, after, limit * ROWS_PER_STREAM)?,
        IndexPhase::Building { through } => build(txn, *through, limit)?,
        IndexPhase::Complete => return Ok(Response::Done),
    };
    txn.write::<IndexProgressTable>(&(), &progress);
    Ok(Response::Done)
}

pub fn rebuild(txn: &mut Txn<'_>, c: &RebuildStreamIndex) -> Outcome<Response> {
    let current = txn.row::<IndexProgressTable>(&())?.map(|it| it.build);
    if current == Some(c.build) && !planted(Bug::DueNotMoved) && !planted(Bug::TrimmedStillStored) {
        discard(txn)?;
    }
    Ok(Response::Done)
}

/// Starts a new build, if there is an index.
pub fn discard(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    if let Some(before) = txn.row::<IndexProgressTable>(&())? {
        let progress = IndexProgress {
            build: before.build + 1,
            phase: IndexPhase::Clearing {
                after: STREAM_INDEX.to_vec(),
            },
        };
        txn.write::<IndexProgressTable>(&(), &progress);
    }
    Ok(())
}

fn clear(txn: &mut Txn<'_>, after: &[u8], limit: usize) -> Result<IndexPhase, StoreError> {
    let end = prefix_end(STREAM_INDEX);
    let rows = txn.scan(Family::System, &key_after(after), end.as_deref(), limit)?;
    let next = match rows.last() {
        Some((last, _)) if rows.len() == limit => IndexPhase::Clearing { after: last.clone() },
        _ => IndexPhase::Building { through: None },
    };
    for (key, _) in rows {
        txn.delete(Family::System, key);
    }
    Ok(next)
}

fn build(txn: &mut Txn<'_>, mut through: Option<StreamId>, limit: usize) -> Result<IndexPhase, StoreError> {
    let after = through.map(|stream| Streams::key(&stream));
    let page = txn.rows::<Streams>(&[], after.as_deref(), limit)?;
    let mut is_complete = page.len() < limit;
    let mut edits = Edits::new(&*txn);
    let mut links = 0;
    for (id, stream) in page {
        if links >= LINKS_PER_STEP {
            is_complete = false;
            break;
        }
        through = Some(id);
        if stream.deletion.is_none() {
            let (new, read) = summarize(&*txn, &stream)?;
            edits.replace(id, None, Some(&new));
            links += read;
        }
    }
    let changes = edits.finish()?;
    txn.merge(changes);
    Ok(if is_complete {
        IndexPhase::Complete
    } else {
        IndexPhase::Building { through }
    })
}

/// Brings the index up to date with what `txn` wrote. Call it once, last, on a transaction whose base has a current index.
pub fn follow(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    let noted = noted_streams(txn)?;
    let mut touched = noted.clone();
    touched.extend(txn.written::<Streams>(&[])?.into_iter().map(|(id, _)| id));
    touched.extend(txn.written::<Segments>(&[])?.into_iter().map(|((id, _), _)| id));
    if touched.is_empty() {
        return Ok(());
    }
    let Some(progress) = txn.row::<IndexProgressTable>(&())? else {
        return Ok(());
    };
    touched.retain(|id| progress.phase.covers(*id));
    txn.prefetch_rows::<Summaries>(&touched)?;
    let mut edits = Edits::new(&*txn);
    for id in touched {
        let old = txn.row::<Summaries>(&id)?;
        let stream = txn.row::<Streams>(&id)?.filter(|it| it.deletion.is_none());
        let new = match (&stream, &old) {
            (None, _) => None,
            (Some(stream), Some(old)) if old.trim <= stream.trim => {
                Some(updated(txn, stream, old, noted.contains(&id))?)
            }
            // A new stream has no other rows to read.
            (Some(stream), None) if stream.tail.seq_num == 0 && !noted.contains(&id) => {
                Some(summary(txn, stream, 0, 0, None)?)
            }
            (Some(stream), _) => Some(summarize(&*txn, stream)?.0),
        };
        edits.replace(id, old.as_ref(), new.as_ref());
    }
    let changes = edits.finish()?;
    txn.merge(changes);
    Ok(())
}

/// The streams whose usage readings `txn` wrote.
fn noted_streams(txn: &Txn<'_>) -> Result<BTreeSet<StreamId>, StoreError> {
    let mut streams = BTreeSet::new();
    for (holder, _) in txn.written::<StoredUsage>(StoredUsage::PREFIX)? {
        if let Holder::Stream(stream) = holder {
            streams.insert(stream);
        }
    }
    Ok(streams)
}

/// The same as [`summarize`], but reads only the rows that changed or that the trim point passed.
fn updated(
    txn: &Txn<'_>,
    stream: &StreamRecord,
    old: &Summary,
    is_noted: bool,
) -> Result<Summary, StoreError> {
    let (mut came, mut went) = (0u64, 0u64);
    let mut first = old.first;
    let mut is_first_stale = stream.trim != old.trim;
    for (key, is_present) in txn.written::<Segments>(&stream.id.to_bytes())? {
        let last = key.1;
        if last < old.trim {
            continue;
        }
        // No row ended beyond the old tail.
        if last < old.tail
            && let Some(row) = txn.base().row::<Segments>(&key)?
        {
            went = went.saturating_add(row.metered_bytes());
        }
        is_first_stale |= old.first.is_some_and(|first| last <= first.last);
        if is_present && let Some(row) = txn.row::<Segments>(&key)? {
            came = came.saturating_add(row.metered_bytes());
            first = first.or_else(|| Some(link(last, &row, old.trim)));
        }
    }
    let (trimmed, _) = bytes_ending_in(txn, stream.id, old.trim..stream.trim)?;
    if stream.trim != old.trim && planted(Bug::TrimmedStillStored) {
        went = 0;
    } else {
        went = went.saturating_add(trimmed);
    }
    if is_first_stale {
        first = first_link(txn, stream)?;
    }
    let noted = if is_noted {
        noted_bytes(txn, stream.id)?
    } else {
        old.noted_bytes
    };
    let bytes = old.bytes.saturating_add(came).saturating_sub(went);
    let mut new = summary(txn, stream, bytes, noted, first)?;
    if new.due_ms != old.due_ms
        && planted(Bug::DueNotMoved)
        && let Some(before) = txn.base().row::<Streams>(&stream.id)?
        && before.config != stream.config
    {
        new.due_ms = old.due_ms;
    }
    Ok(new)
}

/// Changes to the index. Each basin's sum is written once.
struct Edits<'a> {
    txn: Txn<'a>,
    growth: BTreeMap<BasinId, i128>,
}

impl<'a> Edits<'a> {
    fn new(state: &'a dyn Read) -> Self {
        Self {
            txn: Txn::new(state),
            growth: BTreeMap::new(),
        }
    }

    fn replace(&mut self, stream: StreamId, old: Option<&Summary>, new: Option<&Summary>) {
        if old == new {
            return;
        }
        match new {
            Some(new) => self.txn.write::<Summaries>(&stream, new),
            None => self.txn.remove::<Summaries>(&stream),
        }
        self.requeue::<DueStreams>(old, new, Summary::due);
        self.requeue::<UnnotedStreams>(old, new, Summary::unnoted);
        self.requeue::<LongStreams>(old, new, Summary::long);
        self.requeue::<TrimmedSegments>(old, new, Summary::mostly_trimmed);
        for (side, sign) in [(old, -1i128), (new, 1)] {
            if let Some(side) = side {
                *self.growth.entry(side.basin).or_default() += sign * i128::from(side.bytes);
            }
        }
    }

    fn requeue<T: Table<Row = (), Key: PartialEq>>(
        &mut self,
        old: Option<&Summary>,
        new: Option<&Summary>,
        entry: fn(&Summary) -> Option<T::Key>,
    ) {
        let (old, new) = (old.and_then(entry), new.and_then(entry));
        if old == new {
            return;
        }
        if let Some(old) = old {
            self.txn.remove::<T>(&old);
        }
        if let Some(new) = new {
            self.txn.write::<T>(&new, &());
        }
    }

    fn finish(mut self) -> Result<Changes, StoreError> {
        for (basin, growth) in self.growth.into_iter().filter(|(_, growth)| *growth != 0) {
            let sum = i128::from(self.txn.row::<BasinBytes>(&basin)?.unwrap_or(0)) + growth;
            // A wrong sum does not stop the node: the daily comparison finds it.
            match u64::try_from(sum.max(0)).unwrap_or(u64::MAX) {
                0 => self.txn.remove::<BasinBytes>(&basin),
                sum => self.txn.write::<BasinBytes>(&basin, &sum),
            }
        }
        Ok(self.txn.into_changes())
    }
}
