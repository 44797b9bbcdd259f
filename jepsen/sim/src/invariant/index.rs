//! The stream index says what a walk over all streams finds, as far as its build has come (Q1): each stream is queued for
//! the first moment at which it is due, and its stored bytes are in its row and in its basin's sum.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use millrace_api::id::{BasinId, StreamId};
use millrace_metadata::error::StoreError;
use millrace_metadata::query::{ChainLink, Holder, IndexPhase, IndexVerdict, View};
use millrace_raft::reader::StateReader;

use super::walk::{self, Walked};

/// More rows than any list of a run has.
const ROWS_MAX: usize = 1000;

/// Compares the index with a walk.
///
/// # Errors
/// The first difference.
pub fn check(view: &View<'_>) -> anyhow::Result<()> {
    let (is_complete, through) = match view.index_progress()?.map(|progress| progress.phase) {
        None | Some(IndexPhase::Clearing { .. }) => return Ok(()),
        Some(IndexPhase::Building { through }) => (false, through),
        Some(IndexPhase::Complete) => (true, None),
    };
    let mut queue = BTreeMap::new();
    for due in view.due_streams(u64::MAX, None, ROWS_MAX)? {
        let is_first = queue.insert(due.stream, due.at_ms).is_none();
        ensure!(is_first, "Q1: stream {} is queued twice", due.stream);
    }
    let mut unnoted = Vec::new();
    let mut basins: BTreeMap<BasinId, u64> = BTreeMap::new();
    let trimmed = view.mostly_trimmed_streams(0, None, ROWS_MAX)?;
    let mut trimmed: BTreeSet<_> = trimmed.iter().map(|it| it.stream).collect();
    for stream in walk::streams(view)? {
        let (id, bytes) = (stream.record.id, stream.bytes);
        let indexed = view.indexed_bytes(id)?;
        if indexed.is_none() && !is_complete && Some(id) > through {
            continue;
        }
        ensure!(
            indexed == Some(bytes),
            "Q1: stream {} stores {bytes} bytes, and the index has {indexed:?}",
            stream.name()
        );
        check_entry(&stream, queue.remove(&id))?;
        if view
            .stored(&Holder::Stream(id))?
            .latest()
            .map_or(0, |it| it.bytes)
            != bytes
        {
            unnoted.push((id, bytes));
        }
        if bytes > 0 {
            *basins.entry(stream.record.basin).or_default() += bytes;
        }
        let trim = stream.record.trim;
        if let Some(ChainLink::Segment(first)) = &stream.first
            && first.row.place.first_seq < trim
        {
            let (place, is_listed) = (&first.row.place, trimmed.remove(&id));
            ensure!(
                is_listed || 4 * (place.end_seq - trim) >= place.end_seq - place.first_seq,
                "Q1: the first segment of stream {} is mostly trimmed, and not listed",
                stream.name()
            );
        }
    }
    ensure!(
        queue.is_empty(),
        "Q1: streams are queued that are deleted or not indexed: {queue:?}"
    );
    ensure!(
        trimmed.is_empty(),
        "Q1: {trimmed:?} are listed as mostly trimmed, and have no partly trimmed segment"
    );
    let listed: Vec<(StreamId, u64)> = view.unnoted_streams(None, ROWS_MAX)?;
    ensure!(
        listed == unnoted,
        "Q1: the usage of {unnoted:?} is to be noted, and the index has {listed:?}"
    );
    let sums: BTreeMap<_, _> = view.basin_bytes()?.into_iter().collect();
    ensure!(
        sums == basins,
        "Q1: basins store {basins:?}, and the index has {sums:?}"
    );
    Ok(())
}

fn check_entry(stream: &Walked, at_ms: Option<u64>) -> anyhow::Result<()> {
    let wrong = match at_ms {
        None if stream.is_due(u64::MAX) => "will be due",
        Some(at_ms) if !stream.is_due(at_ms) => "is not due then",
        Some(at_ms) if at_ms > 0 && stream.is_due(at_ms - 1) => "is due earlier",
        _ => return Ok(()),
    };
    bail!(
        "Q1: stream {} is queued for {at_ms:?}, and {wrong}",
        stream.name()
    )
}

/// The product's own comparison raises no false alarm. To be called when [`check`] has passed.
///
/// # Errors
/// What it reports.
pub fn check_verdict(view: &View<'_>) -> anyhow::Result<()> {
    let (verdict, is_indexed) = (view.check_index()?, view.is_indexed()?);
    let expected = if is_indexed {
        IndexVerdict::Right
    } else {
        IndexVerdict::Incomplete
    };
    ensure!(verdict == expected, "Q1: the daily comparison finds {verdict:?}");
    Ok(())
}

/// A process remembers where its lists begin, and must overlook nothing for that.
///
/// # Errors
/// If it does.
pub fn check_heads(node: u64, state: &StateReader) -> anyhow::Result<()> {
    let seen = (
        state.due_streams(u64::MAX, None, 1)?,
        state.unnoted_streams(None, 1)?,
        state.mostly_trimmed_streams(0, None, 1)?,
        state.trimmed_streams(None, 1)?,
    );
    let there = state.at_once(|view| {
        Ok::<_, StoreError>((
            view.due_streams(u64::MAX, None, 1)?,
            view.unnoted_streams(None, 1)?,
            view.mostly_trimmed_streams(0, None, 1)?,
            view.trimmed_streams(None, 1)?,
        ))
    })?;
    ensure!(
        seen == there,
        "Q1: the lists of node {node} begin with {there:?}, and its tasks see {seen:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::replica::Replica;

    fn wrong(replica: &Replica) -> String {
        check(&replica.view()).unwrap_err().to_string()
    }

    #[test]
    fn an_entry_that_is_missing_late_early_or_left_over_is_found() {
        let mut replica = Replica::new();
        let set = |replica: &mut Replica, secs| {
            replica.forge(|stream| stream.config.delete_on_empty_min_age_secs = secs);
        };
        set(&mut replica, 5);
        check(&replica.view()).expect("there is no index yet");
        let mut unqueued = Replica::new();
        for replica in [&mut replica, &mut unqueued] {
            replica.build_index();
            check(&replica.view()).unwrap();
            check_verdict(&replica.view()).unwrap();
        }
        for (secs, what) in [
            (4, "is due earlier"),
            (6, "is not due then"),
            (0, "is not due then"),
        ] {
            set(&mut replica, secs);
            assert!(wrong(&replica).ends_with(what), "{}", wrong(&replica));
        }
        set(&mut unqueued, 5);
        assert!(wrong(&unqueued).ends_with("will be due"), "{}", wrong(&unqueued));
    }

    #[test]
    fn bytes_that_the_index_lacks_are_found() {
        let mut replica = Replica::new();
        replica.build_index();
        replica.store(7);
        assert!(wrong(&replica).contains("stores 7 bytes"), "{}", wrong(&replica));
    }
}
