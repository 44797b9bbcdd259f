//! Channels that close, retire and open again.

use millrace_api::bug::{Bug, planted};
use millrace_api::id::{ChunkSeq, Epoch, FlushSeq};

use super::{Outcome, channel};
use crate::command::{CloseChannel, ReopenChannel, Response, RetireChannel};
use crate::record::{ChannelPhase, ChannelRow, Slot};
use crate::refused::Refused;
use crate::state::table::{ChannelStreamlets, Channels, Epochs, ReadTable};
use crate::state::txn::Txn;

pub fn close(txn: &mut Txn<'_>, c: &CloseChannel) -> Outcome<Response> {
    let mut row = channel::channel(txn, c.channel)?;
    if !row.phase.is_open() {
        return Ok(Response::Done);
    }
    let all = txn.rows::<Channels>(&[], None, usize::MAX)?;
    let has_other = all
        .iter()
        .any(|(id, other)| *id != c.channel && other.class == row.class && other.phase.is_open());
    if !has_other {
        let (channel, class) = (c.channel, row.class.name());
        let why = format!("channel {channel} is the last open channel of the storage class {class}");
        return Err(Refused::Invalid(why).into());
    }
    row.phase = ChannelPhase::Closing { pinned: c.pinned };
    txn.write::<Channels>(&c.channel, &row);
    Ok(Response::Done)
}

pub fn retire(txn: &mut Txn<'_>, c: &RetireChannel) -> Outcome<Response> {
    let known = channel::channel(txn, c.channel)?;
    if known.phase.is_retired() && c.epoch.0.checked_add(1) == Some(known.epoch.0) {
        return Ok(Response::Done);
    }
    let mut row = channel::current(txn, c.channel, c.epoch)?;
    let ChannelPhase::Closing { pinned } = row.phase else {
        return Err(Refused::Invalid(format!("channel {} is not closing", c.channel)).into());
    };
    let open = txn.rows::<ChannelStreamlets>(&c.channel.0.to_be_bytes(), None, 1)?;
    if !open.is_empty() && !planted(Bug::RetiredWithStreams) {
        return Err(Refused::Invalid(format!("channel {} still has streams", c.channel)).into());
    }
    for epoch in row.checkpoint.epoch.0..=row.epoch.0 {
        txn.remove::<Epochs>(&(c.channel, Epoch(epoch)));
    }
    row.phase = ChannelPhase::Retired { pinned };
    row.owner = None;
    // The sweep keeps what the channel's newest epoch may still commit, so that has to be one that nobody had.
    start_after(&mut row, Epoch(c.epoch.0 + 1));
    txn.write::<Channels>(&c.channel, &row);
    Ok(Response::Done)
}

pub fn reopen(txn: &mut Txn<'_>, c: &ReopenChannel) -> Outcome<Response> {
    let mut row = channel::channel(txn, c.channel)?;
    if row.phase.is_retired() && planted(Bug::ReopenedAsNew) {
        start_after(&mut row, Epoch(0));
        (row.flush_seq, row.merge_seq, row.pack_seq) = (FlushSeq(0), FlushSeq(0), FlushSeq(0));
    }
    row.phase = ChannelPhase::Open;
    txn.write::<Channels>(&c.channel, &row);
    Ok(Response::Done)
}

/// The next owner begins the epoch after this one, and replays nothing.
fn start_after(row: &mut ChannelRow, epoch: Epoch) {
    (row.epoch, row.sealed_through) = (epoch, epoch);
    row.checkpoint = Slot {
        epoch: Epoch(epoch.0 + 1),
        slot: ChunkSeq(0),
    };
}
