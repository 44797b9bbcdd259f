//! The commit of a compaction: segments of several objects are replaced by copies in new objects.
//!
//! The segments may have changed while they were copied. A run replaces its sources only if exactly these segments
//! still stand there, and if it says the same about their records. At the beginning of a stream, a run may leave out
//! what is below the trim point.

use millrace_api::bug::{Bug, planted};
use millrace_api::position::SeqNum;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};

use super::objects::{At, NewObjects, invalid, release};
use super::{Outcome, channel, erasure, marks, segments};
use crate::command::{CommitMerge, FLUSH_STREAMS_MAX, Merged, MergedRun, Response};
use crate::record::segment::SegmentRow;
use crate::refused::Refused;
use crate::state::table::{Channels, ErasureMarks, ReadTable, Segments, Streams};
use crate::state::txn::Txn;

pub fn commit(txn: &mut Txn<'_>, c: &CommitMerge, index: u64) -> Outcome<Response> {
    let mut row = channel::current(txn, c.channel, c.epoch)?;
    if c.merge_seq.0 == 0 {
        return invalid("merges are counted from 1".into());
    }
    if c.merge_seq == row.merge_seq {
        return answer(index, 0);
    }
    if row.merge_seq.0.checked_add(1) != Some(c.merge_seq.0) {
        return Err(Refused::MergeOutOfOrder {
            channel: c.channel,
            last: row.merge_seq,
        }
        .into());
    }
    let name = SegmentObjectId {
        channel: c.channel,
        epoch: c.epoch,
        origin: SegmentOrigin::Merge,
        seq: c.merge_seq,
        part: 0,
    };
    let mut objects = NewObjects::new(name, &c.objects)?;
    must_be_bounded(c)?;
    let at = At {
        now_ms: c.now_ms,
        index,
    };
    let mut replaced = 0;
    for run in &c.runs {
        must_be_whole(run, &objects)?;
        replaced += replace(txn, c, run, &mut objects, at)?;
    }
    objects.write(txn, at)?;
    row.merge_seq = c.merge_seq;
    txn.write::<Channels>(&c.channel, &row);
    answer(index, replaced)
}

fn answer(log_index: u64, replaced: u32) -> Outcome<Response> {
    Ok(Response::Merged(Merged { log_index, replaced }))
}

fn must_be_bounded(c: &CommitMerge) -> Outcome<()> {
    let sources: usize = c.runs.iter().map(|run| run.sources.len()).sum();
    if c.runs.len() <= FLUSH_STREAMS_MAX && sources <= FLUSH_STREAMS_MAX {
        Ok(())
    } else {
        invalid(format!(
            "{} runs of {sources} sources; at most {FLUSH_STREAMS_MAX} of each",
            c.runs.len()
        ))
    }
}

fn must_be_whole(run: &MergedRun, objects: &NewObjects) -> Outcome<()> {
    objects.must_hold(run.part, &run.place)?;
    if run.sources.is_empty() || run.place.first_seq >= run.place.end_seq {
        return invalid("a merged run has records, and sources".into());
    }
    if run.sources.iter().any(|source| objects.would_name(source)) {
        invalid("a merge does not take from itself".into())
    } else {
        Ok(())
    }
}

/// Replaces the sources of a run. Answers the number of replaced segments.
fn replace(
    txn: &mut Txn<'_>,
    c: &CommitMerge,
    run: &MergedRun,
    objects: &mut NewObjects,
    at: At,
) -> Outcome<u32> {
    let stream = txn.row::<Streams>(&run.stream)?;
    let trim = stream.as_ref().map_or(0, |stream| stream.trim);
    let found = found(txn, run, trim)?;
    if found.is_none() || run.place.first_seq < trim {
        inherit_mark(txn, c, run, objects.id(run.part))?;
    }
    let Some((mut stream, found)) = stream.zip(found) else {
        return Ok(0);
    };
    must_say_the_same(run, &found)?;
    for (last, segment) in &found {
        txn.remove::<Segments>(&(run.stream, *last));
        release(txn, segment.object, segment.place.bytes(), at)?;
        if planted(Bug::MergeUnmarked) && !c.omits_trimmed {
            erasure::unmark(txn, segment.object)?;
        }
    }
    let merged = SegmentRow {
        object: objects.take(run.part, run.place.bytes()),
        place: run.place,
        appended_before_ms: run.appended_before_ms,
        marks: if c.marks {
            marks::merged(&found, run.place.first_seq, stream.config.retention, at.now_ms)
        } else {
            Vec::new()
        },
    };
    segments::write(txn, run.stream, merged);
    segments::count(txn, &mut stream, 1, found.len() as u64)?;
    txn.write::<Streams>(&stream.id, &stream);
    segments::note_trimmed(txn, &stream)?;
    if planted(Bug::MarkNotInherited) {
        erasure::unmark(txn, objects.id(run.part))?;
    }
    Ok(u32::try_from(found.len()).unwrap_or(u32::MAX))
}

/// Marks a new object to which removed records were copied, so that copying does not postpone their erasure.
fn inherit_mark(txn: &mut Txn<'_>, c: &CommitMerge, run: &MergedRun, object: SegmentObjectId) -> Outcome<()> {
    erasure::mark(txn, object, c.read_at_ms)?;
    for source in run.sources.iter().filter(|_| !c.omits_trimmed) {
        let since_ms = txn.row::<ErasureMarks>(source)?;
        erasure::mark(txn, object, since_ms)?;
    }
    Ok(())
}

/// The segments between the ends of the run, each with its last record, if they are its sources. Segments of a stream
/// tile, so checking the first and the last is enough.
fn found(txn: &Txn<'_>, run: &MergedRun, trim: SeqNum) -> Outcome<Option<Vec<(SeqNum, SegmentRow)>>> {
    let links = segments::links(txn, run.stream, run.place.first_seq, run.sources.len())?;
    let starts = match links.first().map(|(_, row)| row.first_seq()) {
        Some(first_seq) if first_seq < run.place.first_seq => {
            run.place.first_seq <= trim && segments::first_seq(txn, run.stream)? == Some(first_seq)
        }
        first_seq => first_seq == Some(run.place.first_seq),
    };
    let ends = links
        .last()
        .is_some_and(|((_, last), _)| last + 1 == run.place.end_seq);
    // None of them may be a manifest.
    let rows = links
        .into_iter()
        .map(|((_, last), row)| Some((last, row.into_segment()?)));
    let rows: Option<Vec<_>> = rows.collect();
    let is_sources = |rows: &Vec<(SeqNum, SegmentRow)>| {
        let objects = rows.iter().map(|(_, segment)| segment.object);
        starts && ends && objects.eq(run.sources.iter().copied())
    };
    Ok(rows.filter(is_sources))
}

fn must_say_the_same(run: &MergedRun, found: &[(SeqNum, SegmentRow)]) -> Outcome<()> {
    let place = &run.place;
    let places = || found.iter().map(|(_, segment)| &segment.place);
    let metered = places().fold(0, |sum: u64, source| sum.saturating_add(source.metered_bytes));
    let appended_before_ms = found.iter().map(|(_, segment)| segment.appended_before_ms).max();
    let starts = places().next().is_some_and(|first| {
        if first.first_seq == place.first_seq {
            first.first_timestamp == place.first_timestamp && metered == place.metered_bytes
        } else {
            first.first_timestamp <= place.first_timestamp && metered >= place.metered_bytes
        }
    });
    let same = starts
        && place.first_timestamp <= place.last_timestamp
        && places().next_back().map(|last| last.last_timestamp) == Some(place.last_timestamp)
        && appended_before_ms == Some(run.appended_before_ms);
    if same {
        Ok(())
    } else {
        invalid(format!(
            "a merged run of stream {} is not its sources",
            run.stream
        ))
    }
}
