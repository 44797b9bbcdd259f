//! Queues an event for every change of a watched stream's row, in the entry that makes the change.
//!
//! No command does this itself, and none is refused because of it. Events that exceed a limit are dropped, and their
//! watch gets a new epoch instead.

use std::collections::{BTreeMap, BTreeSet};

use millrace_api::bug::{Bug, planted};
use millrace_api::durable::Tags;
use millrace_api::id::StreamId;

use super::{Outcome, churn};
use crate::command::{FORGOTTEN_ROWS_MAX, ForgetEvents, ForgetOutboxPages, Response};
use crate::error::StoreError;
use crate::query::View;
use crate::record::StreamRecord;
use crate::record::tenant::fair_room;
use crate::record::watch::{Event, Outbox, OutboxPosition, OutboxRow, WatchTotals};
use crate::state::keys::key_after;
use crate::state::table::{OutboxRows, OutboxShares, Outboxes, ReadTable, Streams, Table, WatchTotalsTable};
use crate::state::txn::Txn;
use crate::version::Feature;

const EVENTS_PER_ROW: usize = 16;
const ENTRY_BYTES_MAX: u64 = 16 << 20;
const CLUSTER_BYTES_MAX: u64 = 256 << 20;

/// What a change of a stream's row means for its watches.
enum Change {
    Event(Event),
    /// An import has ended with a tag that an earlier stream of this name may have had.
    ImportedTag,
    /// Earlier events may now be wrong.
    Invalidation,
}

fn classify(old: Option<&StreamRecord>, new: &StreamRecord, has_tenants: bool) -> Option<Change> {
    match old {
        Some(old) if old.deletion.is_some() => None,
        Some(old) if old.is_importing() && has_tenants => match new.flushed_event()? {
            event if event.tag == Tags::of(new.id).own => Some(Change::Event(event)),
            _ => Some(Change::ImportedTag),
        },
        // A repair has lost records or, below version 6, an import has ended.
        Some(old) if old.durable_settings().tags.own != new.durable_settings().tags.own => {
            Some(Change::Invalidation)
        }
        _ => {
            let before = old.and_then(StreamRecord::flushed_event);
            let event = new.flushed_event().filter(|it| Some(it) != before.as_ref());
            event.map(Change::Event)
        }
    }
}

/// Call it once, after the command has written its rows to `txn`.
pub fn follow(txn: &mut Txn<'_>, index: u64) -> Result<(), StoreError> {
    let written = txn.written::<Streams>(&[])?;
    let has_tenants = txn.version()?.has(Feature::WatchTenants);
    let mut queued = BTreeMap::<StreamId, OutboxRow>::new();
    let mut invalidated = BTreeSet::new();
    let mut finder = View::new(&*txn).watch_finder();
    for (id, _) in written {
        let Some(new) = txn.row::<Streams>(&id)? else {
            continue;
        };
        let watches = match new.watch {
            Some(_) if new.is_queue() => continue,
            Some(_) => vec![id],
            None => finder.watches_of(new.basin, &new.name)?,
        };
        if watches.is_empty() {
            continue;
        }
        let Some(change) = classify(txn.base().row::<Streams>(&id)?.as_ref(), &new, has_tenants) else {
            continue;
        };
        for watch in watches {
            match &change {
                Change::Event(event) if event.deleted || !has_tenants => {
                    queued.entry(watch).or_default().events.push(event.clone());
                }
                Change::Event(_) => queued.entry(watch).or_default().streams.push(id),
                Change::ImportedTag if !may_count_as_deleted(txn, watch, &new.name)? => {
                    queued.entry(watch).or_default().streams.push(id);
                }
                Change::ImportedTag | Change::Invalidation => invalidated.extend([watch]),
            }
        }
    }
    drop(finder);
    for watch in invalidated {
        advance_epoch(txn, watch, 1, index)?;
    }
    let mut room = ENTRY_BYTES_MAX;
    for demand in smallest_first(txn, queued, has_tenants)? {
        room -= push(txn, demand, room, index)?;
    }
    Ok(())
}

fn may_count_as_deleted(txn: &Txn<'_>, watch: StreamId, name: &str) -> Result<bool, StoreError> {
    let watch = txn.row::<Streams>(&watch)?.and_then(|it| it.watch);
    Ok(watch.is_some_and(|it| !it.is_without_deletions && name.starts_with(&it.spec.prefix)))
}

/// The events of one entry for one watch.
struct Demand {
    id: StreamId,
    /// Empty below version 6.
    shares: Vec<u64>,
    watch_max: Option<u64>,
    events: OutboxRow,
}

/// If an entry is too large, the busiest watches of the busiest tenants overflow.
fn smallest_first(
    txn: &Txn<'_>,
    queued: BTreeMap<StreamId, OutboxRow>,
    has_tenants: bool,
) -> Result<Vec<Demand>, StoreError> {
    let (mut demands, mut by_share) = (Vec::new(), BTreeMap::<u64, u64>::new());
    for (id, events) in queued {
        let Some((basin, watch)) = txn
            .row::<Streams>(&id)?
            .and_then(|it| Some((it.basin, it.watch?)))
        else {
            continue;
        };
        let shares = if has_tenants {
            watch.shares(basin).into()
        } else {
            Vec::new()
        };
        for share in &shares {
            *by_share.entry(*share).or_default() += events.bytes();
        }
        demands.push(Demand {
            id,
            shares,
            watch_max: watch.outbox_bytes,
            events,
        });
    }
    demands.sort_by_cached_key(|it| {
        let of_tenant: u64 = it.shares.iter().map(|share| by_share[share]).sum();
        (of_tenant, it.events.events.len() + it.events.streams.len())
    });
    Ok(demands)
}

/// Returns the bytes that it has added, at most `room`.
fn push(txn: &mut Txn<'_>, demand: Demand, room: u64, index: u64) -> Result<u64, StoreError> {
    let Demand {
        id,
        shares,
        watch_max,
        events,
    } = demand;
    let bytes = events.bytes();
    let outbox = txn.row::<Outboxes>(&id)?.unwrap_or_default();
    let mut held = [outbox.bytes; 3];
    for (held, share) in held.iter_mut().zip(&shares) {
        *held = txn.row::<OutboxShares>(share)?.unwrap_or(0);
    }
    let total = View::new(&*txn).watch_totals()?.outbox_bytes;
    if bytes > room.min(fair_room(CLUSTER_BYTES_MAX, total, held, outbox.bytes))
        || watch_max.is_some_and(|max| outbox.bytes + bytes > max)
    {
        // Even if the last epoch is still pending here, its announcement may have been read already.
        advance_epoch(txn, id, u64::from(!planted(Bug::OverflowKeepsEpoch)), index)?;
        edit_outbox(txn, id, index, |outbox| outbox.has_overflowed = true)?;
        edit_totals(txn, |totals| totals.overflows += 1)?;
        return Ok(0);
    }
    let of_events = events.events.chunks(EVENTS_PER_ROW).map(|it| (it, &[][..]));
    let of_streams = events.streams.chunks(EVENTS_PER_ROW).map(|it| (&[][..], it));
    for (part, (events, streams)) in (1..).zip(of_events.chain(of_streams)) {
        let (events, streams) = (events.to_vec(), streams.to_vec());
        txn.write::<OutboxRows>(
            &(id, OutboxPosition { index, part }),
            &OutboxRow { events, streams },
        );
    }
    if events.events.iter().any(|it| it.deleted)
        && let Some(mut record) = txn.row::<Streams>(&id)?
        && let Some(watch) = &mut record.watch
        && std::mem::take(&mut watch.is_without_deletions)
    {
        txn.write::<Streams>(&id, &record);
    }
    // An outbox from before version 6 begins to count now.
    let uncounted = if outbox.shares.is_empty() { outbox.bytes } else { 0 };
    edit_shares(txn, &shares, |held| held + uncounted + bytes)?;
    edit_outbox(txn, id, index, |it| {
        (it.bytes, it.shares) = (outbox.bytes + bytes, shares);
    })?;
    edit_totals(txn, |totals| totals.outbox_bytes += bytes)?;
    Ok(bytes)
}

fn edit_shares(txn: &mut Txn<'_>, shares: &[u64], edit: impl Fn(u64) -> u64) -> Result<(), StoreError> {
    for share in shares {
        match edit(txn.row::<OutboxShares>(share)?.unwrap_or(0)) {
            0 => txn.remove::<OutboxShares>(share),
            held => txn.write::<OutboxShares>(share, &held),
        }
    }
    Ok(())
}

/// With the index 0, the events that wait in the outbox are still written.
pub fn advance_epoch(txn: &mut Txn<'_>, id: StreamId, step: u64, index: u64) -> Result<(), StoreError> {
    if let Some(mut record) = txn.row::<Streams>(&id)?
        && let Some(watch) = &mut record.watch
    {
        watch.epoch = watch.epoch.wrapping_add(step);
        watch.is_without_deletions = index > 0 && txn.version()?.has(Feature::WatchTenants);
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

pub fn forget_pages(txn: &mut Txn<'_>, c: &ForgetOutboxPages, index: u64) -> Outcome<Response> {
    churn::each(txn, &c.written, forget)?;
    churn::each(txn, &c.dropped, |txn, one| {
        let record = txn.row::<Streams>(&one.watch)?;
        let watch = record.as_ref().and_then(StreamRecord::live_watch);
        if watch.is_some_and(|it| it.epoch == one.epoch) {
            advance_epoch(txn, one.watch, 1, index)?;
        }
        forget(txn, one)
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
            freed += row.bytes();
            outbox.after = key.1;
        }
    }
    outbox.bytes = outbox.bytes.saturating_sub(freed);
    edit_shares(txn, &outbox.shares, |held| held.saturating_sub(freed))?;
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
