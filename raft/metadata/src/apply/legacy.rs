//! Commands that cluster version 3 has replaced.

use millrace_api::id::StreamletId;

use super::placement::{close, open_on};
use super::{Outcome, channel, segments};
use crate::command::{
    DeactivateStream, MOVED_FRAMES_BYTES_MAX, MoveStream, Response, StateChecksum, StreamMoved,
};
use crate::record::OpenStreamlet;
use crate::refused::Refused;
use crate::state::checksum::checksum;
use crate::state::table::{ReadTable, Streams};
use crate::state::txn::Txn;
use crate::version::Feature;

pub fn compare_state(txn: &Txn<'_>, index: u64) -> Outcome<Response> {
    let checksum = checksum(txn)?;
    Ok(Response::StateChecksum(StateChecksum { index, checksum }))
}

/// Deactivation and activation in one step.
pub fn move_stream(txn: &mut Txn<'_>, c: &MoveStream, index: u64) -> Outcome<Response> {
    must_make_sense(c)?;
    let mut stream = txn.row::<Streams>(&c.stream)?.ok_or(Refused::StreamGone)?;
    let open = match stream.open {
        Some(open) if open.streamlet == c.streamlet && open.channel == c.from => open,
        // Another copy of the command has moved it.
        Some(open) if stream.last_closed == c.streamlet && open.channel == c.to => return Ok(moved(open)),
        _ => return Err(Refused::StreamletNotOpen(c.streamlet).into()),
    };
    // Its proposer may have left the frames out, so it must be refused whatever it carries.
    if txn.version()?.has(Feature::SpeculativeMoves) {
        return Err(Refused::MoveOutdated.into());
    }
    let from = close(txn, &mut stream, open, &leaving(c))?;
    let to = channel::owned(txn, c.to, c.to_epoch)?;
    if from.class != to.class {
        let why = format!(
            "channel {} has another storage class than channel {}",
            c.to, c.from
        );
        return Err(Refused::Invalid(why).into());
    }
    let open = open_on(txn, &mut stream, c.to, StreamletId(index), c.frames.clone());
    segments::note_trimmed(txn, &stream)?;
    Ok(moved(open))
}

fn moved(open: OpenStreamlet) -> Response {
    let streamlet = open.streamlet;
    Response::StreamMoved(StreamMoved { streamlet })
}

/// Refuses what is wrong in every state.
fn must_make_sense(c: &MoveStream) -> Outcome<()> {
    let why = if c.from == c.to {
        format!("a move from channel {} to itself", c.from)
    } else if c.frames.len() > MOVED_FRAMES_BYTES_MAX {
        format!(
            "a move with {} bytes of frames; at most {MOVED_FRAMES_BYTES_MAX}",
            c.frames.len()
        )
    } else {
        return Ok(());
    };
    Err(Refused::Invalid(why).into())
}

/// The part of a move that ends a streamlet.
fn leaving(c: &MoveStream) -> DeactivateStream {
    DeactivateStream {
        stream: c.stream,
        streamlet: c.streamlet,
        channel: c.from,
        epoch: c.from_epoch,
        tail: c.tail,
        flushed: c.tail.seq_num,
        fencing: c.fencing.clone(),
        trim: c.trim,
        forgotten: c.forgotten,
        // The stream is not dormant, so nobody asks since when it is empty.
        now_ms: 0,
    }
}
