//! Queues an event for every change of a watched stream's row, in the entry that makes the change.
//!
//! No command does this itself, and none is refused because of it. Events that exceed a limit are dropped, and their
//! watch gets a new epoch instead.

use std::collections::{BTreeMap, BTreeSet};

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;

use super::Outcome;
use crate::command::{FORGOTTEN_ROWS_MAX, ForgetEvents, Response};
use crate::error::StoreError;
use crate::query::View;
use crate::record::StreamRecord;
use crate::record::watch::{Event, Outbox, OutboxPosition, WatchTotals};
use crate::state::keys::key_after;
use crate::state::table::{OutboxRows, Outboxes, ReadTable, Streams, Table, WatchTotalsTable};
use crate::state::txn::Txn;

const EVENTS_PER_ROW: usize = 16;
const ENTRY_BYTES_MAX: u64 = 16 << 20;
const CLUSTER_BYTES_MAX: u64 = 256 << 20;
/// An outbox grows only while this many times its size stays free, so the largest ones overflow first.
const FREE_FACTOR: u64 = 7;

/// Call it once, after the command has written its rows to `txn`.
pub fn follow(txn: &mut Txn<'_>, index: u64) -> Result<(), StoreError> {
    let written = txn.written::<Streams>(&[])?;
    if written.is_empty() || View::new(&*txn).watch_totals()?.watches == 0 {
        return Ok(());
    }
    let mut events = BTreeMap::<StreamId, Vec<Event>>::new();
    let mut invalidated = BTreeSet::new();
    for (id, _) in written {
        let Some(new) = txn.row::<Streams>(&id)? else {
            continue;
        };
        let watches = match new.watch {
            Some(_) => vec![id],
            None => View::new(&*txn).watches_of(new.basin, &new.name)?,
        };
        if watches.is_empty() {
            continue;
        }
        match txn.base().row::<Streams>(&id)? {
            Some(old) if old.deletion.is_some() => {}
            // A repair has lost records, or an import may have brought back a stream that was reported as deleted.
            Some(old) if old.durable_settings().tags.own != new.durable_settings().tags.own => {
                invalidated.extend(watches);
            }
            old => {
                let before = old.as_ref().and_then(StreamRecord::flushed_event);
                if let Some(event) = new.flushed_event().filter(|it| Some(it) != before.as_ref()) {
                    for watch in watches {
                        events.entry(watch).or_default().push(event.clone());
                    }
                }
            }
        }
    }
    for watch in invalidated {
        advance_epoch(txn, watch, 1, index)?;
    }
    let mut events = Vec::from_iter(events);
    // If the entry is too large, the busiest watches overflow.
    events.sort_by_key(|(_, events)| events.len());
    let mut room = ENTRY_BYTES_MAX;
    for (watch, events) in events {
        room -= push(txn, watch, &events, room, index)?;
    }
    Ok(())
}

/// Returns the bytes that it has added, at most `room`.
fn push(
    txn: &mut Txn<'_>,
    watch: StreamId,
    events: &[Event],
    room: u64,
    index: u64,
) -> Result<u64, StoreError> {
    let bytes: u64 = events.iter().map(Event::bytes).sum();
    let grown = bytes + txn.row::<Outboxes>(&watch)?.map_or(0, |it| it.bytes);
    let watch_max = txn.row::<Streams>(&watch)?.and_then(|it| it.watch?.outbox_bytes);
    let total = bytes + View::new(&*txn).watch_totals()?.outbox_bytes;
    if bytes > room
        || total + FREE_FACTOR * grown > CLUSTER_BYTES_MAX
        || watch_max.is_some_and(|max| grown > max)
    {
        // Even if the last epoch is still pending here, its announcement may have been read already.
        advance_epoch(txn, watch, u64::from(!planted(Bug::OverflowKeepsEpoch)), index)?;
        edit_outbox(txn, watch, index, |outbox| outbox.has_overflowed = true)?;
        edit_totals(txn, |totals| totals.overflows += 1)?;
        return Ok(0);
    }
    for (part, row) in (1..).zip(events.chunks(EVENTS_PER_ROW)) {
        txn.write::<OutboxRows>(&(watch, OutboxPosition { index, part }), &row.to_vec());
    }
    edit_outbox(txn, watch, index, |outbox| outbox.bytes = grown)?;
    edit_totals(txn, |totals| totals.outbox_bytes = total)?;
    Ok(bytes)
}

pub fn advance_epoch(txn: &mut Txn<'_>, id: StreamId, step: u64, index: u64) -> Result<(), StoreError> {
    if let Some(mut record) = txn.row::<Streams>(&id)?
        && let Some(watch) = &mut record.watch
    {
        watch.epoch = watch.epoch.wrapping_add(step);
        txn.write::<Streams>(&id, &record);
    }
    announce_epoch(txn, id, index)
}

pub fn announce_epoch(txn: &mut Txn<'_>, watch: StreamId, index: u64) -> Result<(), StoreError> {
    edit_outbox(txn, watch, index, |outbox| {
        outbox.has_new_epoch = true;
        outbox.valid_from = outbox.valid_from.max(index);
    })
}

pub fn forget(txn: &mut Txn<'_>, c: &ForgetEvents) -> Outcome<Response> {
    let Some(mut outbox) = txn.row::<Outboxes>(&c.watch)? else {
        return Ok(Response::Done);
    };
    let mut freed = 0;
    if outbox.after < c.through {
        let [from, end] = [outbox.after, c.through].map(|at| key_after(&OutboxRows::key(&(c.watch, at))));
        for (key, row) in txn.rows_between::<OutboxRows>(&from, Some(&end), FORGOTTEN_ROWS_MAX)? {
            txn.remove::<OutboxRows>(&key);
            freed += row.iter().map(Event::bytes).sum::<u64>();
            outbox.after = key.1;
        }
    }
    outbox.bytes = outbox.bytes.saturating_sub(freed);
    edit_totals(txn, |totals| {
        totals.outbox_bytes = totals.outbox_bytes.saturating_sub(freed);
    })?;
    let record = txn.row::<Streams>(&c.watch)?;
    if record
        .as_ref()
        .and_then(StreamRecord::live_watch)
        .is_none_or(|it| it.epoch == c.epoch)
    {
        (outbox.has_new_epoch, outbox.has_overflowed) = (false, false);
    }
    if outbox.bytes == 0 && !outbox.has_new_epoch {
        txn.remove::<Outboxes>(&c.watch);
    } else {
        txn.write::<Outboxes>(&c.watch, &outbox);
    }
    Ok(Response::Done)
}

fn edit_outbox(
    txn: &mut Txn<'_>,
    watch: StreamId,
    index: u64,
    edit: impl FnOnce(&mut Outbox),
) -> Result<(), StoreError> {
    let after = OutboxPosition { index, part: 0 };
    let mut outbox = txn.row::<Outboxes>(&watch)?.unwrap_or(Outbox {
        after,
        ..Outbox::default()
    });
    edit(&mut outbox);
    txn.write::<Outboxes>(&watch, &outbox);
    Ok(())
}

pub fn edit_totals(txn: &mut Txn<'_>, edit: impl FnOnce(&mut WatchTotals)) -> Result<(), StoreError> {
    let mut totals = View::new(&*txn).watch_totals()?;
    edit(&mut totals);
    txn.write::<WatchTotalsTable>(&(), &totals);
    Ok(())
}
