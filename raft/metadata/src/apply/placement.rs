//! Which channel a stream is open on: activation of dormant streams, and their deactivation.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, StreamletId};

use super::Outcome;
use super::{channel, segments};
use crate::command::{ActivateStream, Activation, DeactivateStream, Outcome as Did, Response};
use crate::record::{ChannelRow, OpenStreamlet, StreamRecord, StreamletRow};
use crate::refused::Refused;
use crate::state::table::{ChannelStreamlets, ReadTable, Streams};
use crate::state::txn::Txn;

pub fn activate(txn: &mut Txn<'_>, c: &ActivateStream, index: u64) -> Outcome<Response> {
    let mut stream = txn.row::<Streams>(&c.stream)?.ok_or(Refused::StreamGone)?;
    if stream.deletion.is_some() {
        return Err(Refused::StreamDeletionPending(stream.name).into());
    }
    if let Some(open) = stream.open {
        let row = channel::channel(txn, open.channel)?;
        return answer(Did::Noop, stream, open, &row);
    }
    let row = channel::active(txn, c.channel)?;
    channel::must_be_open(c.channel, &row)?;
    let open = open_on(txn, &mut stream, c.channel, StreamletId(index), Vec::new());
    answer(Did::Created, stream, open, &row)
}

/// Opens a streamlet where the flushed part of the stream ends. Its id is the index of the entry that opens or offers it,
/// so no other opening has it.
pub(super) fn open_on(
    txn: &mut Txn<'_>,
    stream: &mut StreamRecord,
    channel: ChannelId,
    streamlet: StreamletId,
    frames: Vec<u8>,
) -> OpenStreamlet {
    let open = OpenStreamlet {
        channel,
        streamlet,
        start: stream.tail,
        offer: None,
    };
    stream.open = Some(open);
    txn.write::<Streams>(&stream.id, stream);
    txn.write::<ChannelStreamlets>(&(channel, stream.id), &StreamletRow { streamlet, frames });
    open
}

fn answer(outcome: Did, stream: StreamRecord, open: OpenStreamlet, row: &ChannelRow) -> Outcome<Response> {
    Ok(Response::Activation(Box::new(Activation {
        outcome,
        channel: open.channel,
        streamlet: open.streamlet,
        epoch: row.epoch,
        owner: row.owner.map(|owner| (owner.node, owner.incarnation)),
        start: open.start,
        fencing: stream.fencing,
        trim: stream.trim,
        forgotten: stream.forgotten,
        config: stream.config,
        cipher: stream.cipher,
    })))
}

pub fn deactivate(txn: &mut Txn<'_>, c: &DeactivateStream) -> Outcome<Response> {
    let mut stream = txn.row::<Streams>(&c.stream)?.ok_or(Refused::StreamGone)?;
    let open = match stream.open {
        Some(open) if open.streamlet == c.streamlet && open.channel == c.channel => open,
        None if stream.last_closed == c.streamlet && stream.deletion.is_none() => return Ok(Response::Done),
        _ => return Err(Refused::StreamletNotOpen(c.streamlet).into()),
    };
    close(txn, &mut stream, open, c)?;
    segments::note_empty(&mut stream, c.now_ms);
    txn.write::<Streams>(&stream.id, &stream);
    segments::note_trimmed(txn, &stream)?;
    Ok(Response::Done)
}

/// Closes the open streamlet, and answers the row of its channel. The caller writes the stream's record.
pub(super) fn close(
    txn: &mut Txn<'_>,
    stream: &mut StreamRecord,
    open: OpenStreamlet,
    c: &DeactivateStream,
) -> Outcome<ChannelRow> {
    if stream.deletion.is_some() {
        return Err(Refused::StreamDeletionPending(stream.name.clone()).into());
    }
    let row = must_be_owner(txn, c)?;
    must_be_flushed(c, stream)?;
    stream.fencing = std::mem::take(&mut stream.fencing).merge(c.fencing.clone());
    if planted(Bug::CloseLostAtRest) {
        stream.fencing.closed_at = None;
    }
    stream.trim = stream.trim.max(c.trim);
    stream.forgotten = stream.forgotten.max(c.forgotten);
    stream.open = None;
    stream.last_closed = open.streamlet;
    txn.remove::<ChannelStreamlets>(&(open.channel, stream.id));
    Ok(row)
}

fn must_be_owner(txn: &Txn<'_>, c: &DeactivateStream) -> Outcome<ChannelRow> {
    let row = channel::active(txn, c.channel)?;
    if row.epoch == c.epoch {
        Ok(row)
    } else {
        Err(Refused::EpochMoved {
            channel: c.channel,
            epoch: row.epoch,
        }
        .into())
    }
}

fn must_be_flushed(c: &DeactivateStream, stream: &StreamRecord) -> Outcome<()> {
    if planted(Bug::RestUnflushed) {
        return Ok(());
    }
    if c.flushed != c.tail.seq_num || c.tail.seq_num > stream.tail.seq_num {
        return Err(Refused::NotFlushed.into());
    }
    let fits = c.tail == stream.tail
        && c.trim <= c.tail.seq_num
        && c.forgotten <= c.tail.seq_num
        && c.fencing.is_before(c.tail.seq_num);
    if fits {
        Ok(())
    } else {
        Err(Refused::Invalid("the state of the streamlet does not fit its tail".into()).into())
    }
}
