//! Speculative moves: the offer of a stream to another channel, and its completion or withdrawal.
//!
//! The offer is part of the open streamlet, so it ends with it. A deletion mark and the end of an epoch leave it in place
//! and only keep it from completing.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChannelId, StreamletId};

use super::{Outcome, channel, placement, segments};
use crate::command::{
    CompleteMove, DeactivateStream, MOVED_FRAMES_BYTES_MAX, MoveCompleted, OfferStream, OfferWithdrawn,
    Response, WithdrawOffer,
};
use crate::record::{Offer, OpenStreamlet, StreamRecord};
use crate::refused::Refused;
use crate::state::table::{ReadTable, Streams};
use crate::state::txn::Txn;

pub fn offer(txn: &mut Txn<'_>, c: &OfferStream, index: u64) -> Outcome<Response> {
    if c.from == c.to {
        return Err(Refused::Invalid(format!("a move from channel {} to itself", c.from)).into());
    }
    let mut stream = txn.row::<Streams>(&c.stream)?.ok_or(Refused::StreamGone)?;
    let mut open = must_be_open(&stream, c.from, c.streamlet)?;
    if stream.deletion.is_some() {
        return Err(Refused::StreamDeletionPending(stream.name).into());
    }
    let from = channel::current(txn, c.from, c.from_epoch)?;
    let to = channel::current(txn, c.to, c.to_epoch)?;
    channel::must_be_open(c.to, &to)?;
    if from.class != to.class {
        let why = format!(
            "channel {} has another storage class than channel {}",
            c.to, c.from
        );
        return Err(Refused::Invalid(why).into());
    }
    let streamlet = StreamletId(index);
    open.offer = Some(Offer {
        streamlet,
        from_epoch: c.from_epoch,
        to: c.to,
        to_epoch: c.to_epoch,
    });
    stream.open = Some(open);
    txn.write::<Streams>(&stream.id, &stream);
    Ok(Response::StreamOffered(streamlet))
}

pub fn complete(txn: &mut Txn<'_>, c: &CompleteMove, index: u64) -> Outcome<Response> {
    let completed = Response::MoveCompleted(MoveCompleted { log_index: index });
    if c.writers.len() > MOVED_FRAMES_BYTES_MAX {
        let why = format!(
            "a move with {} bytes of writers; at most {MOVED_FRAMES_BYTES_MAX}",
            c.writers.len()
        );
        return Err(Refused::Invalid(why).into());
    }
    let mut stream = txn.row::<Streams>(&c.stream)?.ok_or(Refused::StreamGone)?;
    if stream.last_closed == c.streamlet && stream.open.is_some_and(|open| open.streamlet == c.offer) {
        return Ok(completed);
    }
    let open = must_be_open(&stream, c.from, c.streamlet)?;
    let is_named = |offer: &Offer| (offer.streamlet, offer.from_epoch) == (c.offer, c.from_epoch);
    let offer = open.offer.filter(is_named).ok_or(Refused::OfferVoid(c.offer))?;
    let mut leaving = leaving(c);
    if planted(Bug::CompletedFromAnyEpoch) {
        leaving.epoch = channel::channel(txn, c.from)?.epoch;
    }
    placement::close(txn, &mut stream, open, &leaving)?;
    if !planted(Bug::CompletedToAnyEpoch) {
        channel::owned(txn, offer.to, offer.to_epoch)?;
    }
    let mut writers = c.writers.clone();
    if planted(Bug::CompletedWithoutWriters) {
        writers.clear();
        stream.forgotten = 0;
    }
    placement::open_on(txn, &mut stream, offer.to, offer.streamlet, writers);
    segments::note_trimmed(txn, &stream)?;
    Ok(completed)
}

pub fn withdraw(txn: &mut Txn<'_>, c: &WithdrawOffer, index: u64) -> Outcome<Response> {
    if !planted(Bug::WithdrawnInAnyEpoch) {
        channel::current(txn, c.channel, c.epoch)?;
    }
    let mut now_open = None;
    if let Some(mut stream) = txn.row::<Streams>(&c.stream)?
        && let Some(mut open) = stream.open
    {
        now_open = Some(open.streamlet);
        let is_named = open.offer.is_some_and(|offer| offer.streamlet == c.offer);
        // The new owner withdraws when the old owner's epoch ends, which would hide this bug.
        let is_kept = planted(Bug::CompletedFromAnyEpoch)
            && open
                .offer
                .is_some_and(|offer| channel::owned(txn, open.channel, offer.from_epoch).is_err());
        if is_named && !is_kept && !planted(Bug::WithdrawnOfferCompleted) {
            open.offer = None;
            stream.open = Some(open);
            txn.write::<Streams>(&stream.id, &stream);
        }
    }
    Ok(Response::OfferWithdrawn(OfferWithdrawn {
        open: now_open,
        log_index: index,
    }))
}

fn must_be_open(stream: &StreamRecord, channel: ChannelId, streamlet: StreamletId) -> Outcome<OpenStreamlet> {
    let is_named = |open: &OpenStreamlet| (open.channel, open.streamlet) == (channel, streamlet);
    let open = stream.open.filter(is_named);
    Ok(open.ok_or(Refused::StreamletNotOpen(streamlet))?)
}

/// The part of a move that ends the old streamlet.
fn leaving(c: &CompleteMove) -> DeactivateStream {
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
        // Only used for a stream that becomes dormant.
        now_ms: 0,
    }
}
