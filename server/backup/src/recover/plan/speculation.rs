//! Removes what a speculative move has written ahead of a decision that went against it.
//!
//! A move writes two things early, and either may hold sequence numbers that went to other records:
//!
//! | written early | counts unless |
//! |---|---|
//! | the old owner's last flush, a *tentative* object | a later owner has numbered or flushed within its records |
//! | the new owner's *speculative* frames | the old streamlet went on after the cut, or another one began there |
//!
//! The survivor may lack the decision, and the new owner acknowledges without storing it. So the stores cannot always
//! prove that a move completed. They do show when it did not and other records were acknowledged instead. Without that
//! evidence the records are kept: they were acknowledged, or nothing else has their numbers.

use std::collections::BTreeSet;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamletId;
use millrace_api::segment::SegmentOrigin;
use millrace_metadata::query::StreamRecord;
use millrace_raft::offline::Survivor;
use millrace_server_stores::EPOCHS_SKIPPED;
use millrace_wal::FrameFlags;

use crate::recover::survey::{Batch, Cut, Found, FoundRun, Source};

enum Verdict {
    Opened,
    Void,
    /// Nothing contradicts the move, and nothing proves it.
    Possible,
}

pub fn settle(survivor: &Survivor, record: &StreamRecord, found: &mut Found) {
    let is_stale = |run: &FoundRun| run.is_in_doubt && is_overtaken(run, found);
    let runs = found.runs.iter().filter(|run| !is_stale(run)).cloned().collect();
    found.runs = runs;

    let speculative = found.batches.iter().filter(|batch| is_speculative(batch));
    let offers: BTreeSet<_> = speculative.map(|batch| batch.header.streamlet).collect();
    for offer in offers {
        match judge(survivor, record, found, offer) {
            Verdict::Opened => {}
            Verdict::Void if planted(Bug::RecoveryAdoptsVoid) => {}
            Verdict::Possible if !planted(Bug::RecoveryDropsSpeculative) => {
                // After a gap they are no sign of a loss: the records before the cut may never have become durable.
                for batch in &mut found.batches {
                    batch.is_in_doubt |= batch.header.streamlet == offer;
                }
            }
            Verdict::Void | Verdict::Possible => {
                found.batches.retain(|batch| batch.header.streamlet != offer);
            }
        }
    }
}

/// Whether somebody continued the stream from before the end of a tentative run, so that it was never committed, or has
/// compacted it.
fn is_overtaken(tentative: &FoundRun, found: &Found) -> bool {
    let (place, streamlet) = (tentative.segment.place, tentative.streamlet);
    let own = (streamlet, tentative.segment.object.epoch);
    let by_batch = |batch: &Batch| {
        // Adopted chunks repeat an earlier epoch. Speculative frames may be void, so their cut speaks for them.
        let is_later = match batch.source {
            _ if batch.is_adopted || is_speculative(batch) => false,
            Source::Chunk(_, id, _) => (batch.header.streamlet, id.epoch) > own,
            Source::Metadata(_) => false,
        };
        is_later && batch.header.first_seq < place.end_seq
    };
    let by_run = |run: &FoundRun| {
        let (object, other) = (run.segment.object, run.segment.place);
        let is_later = match object.origin {
            SegmentOrigin::Merge => other.end_seq > place.first_seq,
            _ => is_flush(run) && (run.streamlet, object.epoch) > own,
        };
        is_later && other.first_seq < place.end_seq
    };
    let by_cut = |cut: &Cut| (cut.mark.streamlet, cut.mark.epoch) > own && cut.tail < place.end_seq;
    found.batches.iter().any(by_batch) || found.runs.iter().any(by_run) || found.cuts.iter().any(by_cut)
}

fn judge(survivor: &Survivor, record: &StreamRecord, found: &Found, offer: StreamletId) -> Verdict {
    // Only an owner that knows of the move writes ordinary frames, flushes, or closes the streamlet. So even an
    // unconfirmed entry of the last two kinds proves the move, which an unconfirmed `CompleteMove` does not.
    let open = record.open.filter(|open| open.streamlet == offer);
    let is_ordinary = |batch: &Batch| batch.header.streamlet == offer && !is_speculative(batch);
    if record.last_closed == offer
        || open.is_some_and(|open| record.tail.seq_num > open.start.seq_num)
        || found.batches.iter().any(is_ordinary)
        || found.runs.iter().any(|run| run.streamlet == offer)
        || found.cuts.iter().any(|cut| cut.mark.streamlet == offer)
    {
        return Verdict::Opened;
    }
    // Streamlets that were closed earlier have all their records in segments.
    if offer.0 <= survivor.committed && !survivor.committed_offers.contains(&offer) {
        return if open.is_some() {
            Verdict::Opened
        } else {
            Verdict::Void
        };
    }
    // A chunk with the mark is deleted only after the decision, by a flush that takes the streamlet if it was opened.
    let Some(cut) = found.cuts.iter().find(|cut| cut.offer == offer) else {
        return Verdict::Void;
    };
    if record.tail.seq_num > cut.tail || went_on(cut, found) || is_replaced(cut, found) {
        Verdict::Void
    } else {
        Verdict::Possible
    }
}

/// Whether the streamlet that was cut has records after the cut, or has had a later owner.
fn went_on(cut: &Cut, found: &Found) -> bool {
    let (streamlet, epoch) = (cut.mark.streamlet, cut.mark.epoch);
    let in_batch = |batch: &Batch| match batch.source {
        // A late chunk of an earlier epoch proves nothing.
        Source::Chunk(_, id, _) if batch.header.streamlet == streamlet && id.epoch >= epoch => {
            batch.header.end_seq() > cut.tail || (id.epoch > epoch && !batch.is_adopted)
        }
        _ => false,
    };
    let in_run = |run: &FoundRun| {
        let is_later = is_flush(run) && run.segment.object.epoch > epoch;
        run.streamlet == streamlet && (is_later || run.segment.place.end_seq > cut.tail)
    };
    found.batches.iter().any(in_batch) || found.runs.iter().any(in_run)
}

/// Whether a later streamlet, opened or only offered, has begun at the cut or before it.
fn is_replaced(cut: &Cut, found: &Found) -> bool {
    let batches = found.batches.iter();
    let batches = batches.map(|batch| (batch.header.streamlet, batch.header.first_seq));
    let runs = found.runs.iter();
    let runs = runs.map(|run| (run.streamlet, run.segment.place.first_seq));
    let cuts = found.cuts.iter().map(|other| (other.offer, other.tail));
    let mut all = batches.chain(runs).chain(cuts);
    all.any(|(streamlet, first_seq)| streamlet > cut.offer && first_seq <= cut.tail)
}

fn is_speculative(batch: &Batch) -> bool {
    batch.header.flags.contains(FrameFlags::SPECULATIVE)
}

/// Whether an owner of the run's streamlet has written it, and not a compaction or an interrupted recovery.
fn is_flush(run: &FoundRun) -> bool {
    run.segment.object.origin == SegmentOrigin::Flush && run.epochs_ahead < EPOCHS_SKIPPED
}
