//! The commit of a flush: its records are in segments from here on, and a replay begins behind them.
//!
//! Each run must continue the flushed part of its stream, without gap or overlap. If one does not, the whole flush is
//! refused: then owner and group disagree about what is in segments, and neither guess would be safe.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::Epoch;
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};

use super::objects::{At, NewObjects, invalid};
use super::{Outcome, channel, segments};
use crate::command::{
    CommitFlush, FLUSH_STREAMS_MAX, Flushed, FlushedRecords, FlushedRun, FlushedStream, Response,
};
use crate::record::segment::SegmentRow;
use crate::record::{ChannelRow, OpenStreamlet, StreamRecord, StreamletRow};
use crate::refused::Refused;
use crate::state::producers;
use crate::state::table::{ChannelStreamlets, Channels, Epochs, ReadTable, Streams};
use crate::state::txn::Txn;

pub fn commit(txn: &mut Txn<'_>, c: &CommitFlush, index: u64) -> Outcome<Response> {
    let mut row = if planted(Bug::FlushOfAnyEpoch) {
        channel::channel(txn, c.channel)?
    } else {
        channel::current(txn, c.channel, c.epoch)?
    };
    if c.flush_seq.0 == 0 {
        return invalid("flushes are counted from 1".into());
    }
    if c.flush_seq == row.flush_seq && c.through == row.checkpoint {
        return Ok(Response::Flushed(Flushed { log_index: index }));
    }
    must_be_next(&row, c)?;
    must_end_in_history(txn, &row, c)?;
    if c.streams.len() > FLUSH_STREAMS_MAX {
        return invalid(format!(
            "{} streams; at most {FLUSH_STREAMS_MAX}",
            c.streams.len()
        ));
    }
    let name = SegmentObjectId {
        channel: c.channel,
        epoch: c.epoch,
        origin: SegmentOrigin::Flush,
        seq: c.flush_seq,
        part: 0,
    };
    let mut objects = NewObjects::new(name, &c.objects)?;
    txn.prefetch_rows::<Streams>(c.streams.iter().map(|it| &it.stream))?;
    for flushed in &c.streams {
        if let FlushedRecords::Run(run) = &flushed.records {
            objects.must_hold(run.part, &run.place)?;
        }
        take(txn, c, flushed, &mut objects)?;
    }
    let at = At {
        now_ms: c.now_ms,
        index,
    };
    objects.write(txn, at)?;
    // Epochs that no replay reads any more.
    for epoch in row.checkpoint.epoch.0..c.through.epoch.0 {
        txn.remove::<Epochs>(&(c.channel, Epoch(epoch)));
    }
    row.checkpoint = c.through;
    row.flush_seq = c.flush_seq;
    txn.write::<Channels>(&c.channel, &row);
    Ok(Response::Flushed(Flushed { log_index: index }))
}

fn must_be_next(row: &ChannelRow, c: &CommitFlush) -> Outcome<()> {
    let next = row.flush_seq.0.checked_add(1) == Some(c.flush_seq.0);
    if next && c.from == row.checkpoint {
        Ok(())
    } else {
        Err(Refused::FlushOutOfOrder {
            channel: c.channel,
            last: row.flush_seq,
            checkpoint: row.checkpoint,
        }
        .into())
    }
}

/// The checkpoint moves forward, to a slot that exists in the history of the channel.
fn must_end_in_history(txn: &Txn<'_>, row: &ChannelRow, c: &CommitFlush) -> Outcome<()> {
    if c.through < c.from || c.through.epoch > row.epoch {
        return invalid(format!("a flush of epoch {} does not go through there", c.epoch));
    }
    let state = channel::epoch(txn, c.channel, c.through.epoch)?;
    if state.seal.is_some_and(|seal| c.through.slot > seal.end) {
        invalid(format!("epoch {} ended earlier", c.through.epoch))
    } else {
        Ok(())
    }
}

/// Stores what a flush says about one stream. Ignored if another streamlet of the stream is open by now.
fn take(
    txn: &mut Txn<'_>,
    c: &CommitFlush,
    flushed: &FlushedStream,
    objects: &mut NewObjects,
) -> Outcome<()> {
    let Some(mut stream) = txn.row::<Streams>(&flushed.stream)? else {
        return Ok(());
    };
    let open = stream.open;
    let is_here = |open: &OpenStreamlet| open.channel == c.channel && open.streamlet == flushed.streamlet;
    let Some(open) = open.filter(is_here) else {
        return Ok(());
    };
    must_continue(&stream, flushed)?;
    if let FlushedRecords::Run(run) = &flushed.records {
        forget_frames(txn, &stream, open)?;
        let segment = SegmentRow {
            object: objects.take(run.part, run.place.bytes()),
            place: run.place,
            appended_before_ms: c.now_ms,
            marks: Vec::new(),
        };
        segments::write(txn, stream.id, segment);
        segments::count(txn, &mut stream, 1, 0)?;
        stream.empty_since_ms = None;
    }
    stream.tail = flushed.tail();
    stream.fencing = stream.fencing.merge(flushed.fencing.clone());
    stream.trim = stream.trim.max(flushed.trim);
    stream.forgotten = stream.forgotten.max(flushed.forgotten);
    if let Some(changes) = &flushed.producers {
        producers::merge(txn, stream.id, changes)?;
    }
    txn.write::<Streams>(&stream.id, &stream);
    Ok(segments::note_trimmed(txn, &stream)?)
}

/// Drops what came with a stream from another channel: its records are in segments now. What it says of writers is over,
/// too: a replay begins behind this flush and adds nothing of the inputs in it, so that they would be new ones when they
/// are sent again.
fn forget_frames(txn: &mut Txn<'_>, stream: &StreamRecord, open: OpenStreamlet) -> Outcome<()> {
    // The first flush with records has dropped it, and has moved the tail.
    if open.start != stream.tail {
        return Ok(());
    }
    let key = (open.channel, stream.id);
    let row = txn.row::<ChannelStreamlets>(&key)?;
    if row.is_some_and(|row| !row.frames.is_empty()) {
        let streamlet = open.streamlet;
        let without = StreamletRow {
            streamlet,
            frames: Vec::new(),
        };
        txn.write::<ChannelStreamlets>(&key, &without);
    }
    Ok(())
}

fn must_continue(stream: &StreamRecord, flushed: &FlushedStream) -> Outcome<()> {
    let (was, tail) = (stream.tail, flushed.tail());
    let continues = match &flushed.records {
        FlushedRecords::Run(FlushedRun { place, .. }) => {
            place.first_seq == was.seq_num
                && place.end_seq > place.first_seq
                && place.first_timestamp >= was.timestamp
                && place.last_timestamp >= place.first_timestamp
        }
        FlushedRecords::None { .. } => tail == was,
    };
    if !continues {
        return invalid(format!(
            "a flush to {} of stream {} does not continue what ended at {}",
            tail.seq_num, stream.id, was.seq_num
        ));
    }
    let fits = flushed.trim <= tail.seq_num
        && flushed.forgotten <= tail.seq_num
        && flushed.fencing.is_before(tail.seq_num)
        && flushed
            .producers
            .iter()
            .flat_map(|it| &it.entries)
            .all(|it| it.end <= tail.seq_num || planted(Bug::ProducersAhead));
    if fits {
        Ok(())
    } else {
        invalid(format!("the state of stream {} does not fit its tail", stream.id))
    }
}
