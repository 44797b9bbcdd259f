//! Keeps the positions of [queues](crate::record::queue) in step with their streams.
//!
//! [`follow`] runs after every command. It alone makes queues complete, and it never drops work. Wake-ups only make
//! work ready sooner.

mod editor;
mod items;
mod removed;

use std::collections::BTreeMap;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;

use self::editor::{Editor, Queue};
pub(super) use self::items::change;
use crate::command::CommitFlush;
use crate::error::StoreError;
use crate::query::View;
use crate::record::StreamRecord;
use crate::record::queue::{CommandRun, QueueRow, QueueState, RowState};
use crate::state::kv::Read;
use crate::state::table::{DeletingBasins, QueueRows, QueueStates, ReadTable, Streams, Table};
use crate::state::txn::Txn;
use crate::version::Feature;

/// Rows that a restore or a recovery changes at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };

/// How an entry has changed a stream.
struct Change<'a> {
    old: &'a StreamRecord,
    new: &'a StreamRecord,
    /// Among the newly flushed records.
    commands: &'a [CommandRun],
    /// Set if the entry is a flush, whose trims may be those of a worker.
    flushed_at_ms: Option<u64>,
    counts_removed: bool,
}

/// Follows the flushed tails, trim points and deletions that `txn` has written. Call it once, after those writes.
pub fn follow(txn: &mut Txn<'_>, flush: Option<&CommitFlush>) -> Result<(), StoreError> {
    let version = txn.version()?;
    let has_skips = version.has(Feature::QueueSkips);
    let written = txn.written::<Streams>(&[])?;
    let (mut finder, mut changed) = (View::new(&*txn).watch_finder(), Vec::new());
    for (id, _) in written {
        let Some(new) = txn.row::<Streams>(&id)? else {
            continue;
        };
        let queues = finder.queues_of(new.basin, &new.name)?;
        if !queues.is_empty()
            && let Some(old) = txn.base().row::<Streams>(&id)?
            && (new.tail.seq_num > old.tail.seq_num
                || new.deletion != old.deletion
                || (has_skips && new.trim > old.trim))
        {
            changed.push((old, new, queues));
        }
    }
    drop(finder);
    let mut commands = BTreeMap::<StreamId, Vec<CommandRun>>::new();
    for flushed in flush.iter().flat_map(|it| &it.streams) {
        if !flushed.commands.is_empty() {
            commands
                .entry(flushed.stream)
                .or_default()
                .extend(&flushed.commands);
        }
    }
    let mut editor = Editor::at(version, flush.map(|it| it.now_ms));
    for (old, new, queues) in changed {
        // The queues go with their basin.
        let is_with_basin = new.deletion.is_some() && txn.row::<DeletingBasins>(&new.basin)?.is_some();
        let change = Change {
            old: &old,
            new: &new,
            commands: commands.get(&new.id).map_or(&[], Vec::as_slice),
            flushed_at_ms: flush.map(|it| it.now_ms),
            counts_removed: has_skips && !is_with_basin,
        };
        for id in queues {
            if let Some(queue) = editor.open(txn, id)?.filter(|it| it.record.delivers(&old)) {
                follow_stream(txn, queue, &change)?;
            }
        }
    }
    editor.save(txn)
}

fn follow_stream(txn: &mut Txn<'_>, queue: &mut Queue, change: &Change<'_>) -> Result<(), StoreError> {
    let Change { old, new, .. } = *change;
    let (stored, flushed) = (queue.row(txn, new.id)?, new.tail.seq_num);
    let mut replacement = match (stored.clone(), new.deletion) {
        (Some(row), Some(_)) if change.counts_removed => {
            queue.count_deleted(old, row);
            None
        }
        (_, Some(_)) => None,
        (None, None) if planted(Bug::QueueRowAtNewTail) => None,
        (None, None) => queue.settled(QueueRow::at(old.tail.seq_num, RowState::Ahead), flushed),
        (Some(mut row), None) if row.state == RowState::Ahead && row.next <= flushed => {
            let next = row.next;
            row.alarm_ms.take_if(|_| planted(Bug::QueueFlushDropsAlarm));
            queue.settled(row.moved_to(next), flushed)
        }
        (row, None) => row,
    };
    if let Some(row) = &mut replacement
        && change.counts_removed
    {
        row.add_commands(change.commands);
        if !change.flushed_at_ms.is_some_and(|ms| row.state.is_leased_at(ms)) {
            queue.count_removed(new.id, row, new.trim);
        }
    }
    if replacement != stored {
        queue.put(txn, new.id, stored.as_ref().map(QueueRow::indexed), replacement);
    }
    Ok(())
}

/// Makes the stream's queues deliver it from `next` on, unless they are further back, and ends its leases and delays.
///
/// For the records of a fork's request, and for a stream whose records from `next` on are lost.
pub(super) fn rewind(txn: &mut Txn<'_>, stream: &StreamRecord, next: SeqNum) -> Result<(), StoreError> {
    let mut editor = Editor::default();
    let queues = View::new(&*txn)
        .watch_finder()
        .queues_of(stream.basin, &stream.name)?;
    for id in queues {
        if let Some(queue) = editor.open(txn, id)? {
            rewind_in(txn, queue, stream, next)?;
        }
    }
    editor.save(txn)
}

fn rewind_in(
    txn: &mut Txn<'_>,
    queue: &mut Queue,
    stream: &StreamRecord,
    next: SeqNum,
) -> Result<(), StoreError> {
    if !queue.record.delivers(stream) {
        return Ok(());
    }
    let (row, flushed) = (queue.row(txn, stream.id)?, stream.tail.seq_num);
    let old = row.as_ref().map(QueueRow::indexed);
    let mut row = row.unwrap_or(QueueRow::at(flushed, RowState::Ahead));
    // Other records will have the later sequence numbers.
    row.commands.retain(|it| it.end <= next);
    row.retry_end = row.retry_end.min(next);
    row.removed_end = row.removed_end.min(next).min(stream.trim);
    row.alarm_ms.take_if(|_| planted(Bug::QueueRestoreDropsAlarm));
    let next = row.next.min(next);
    let new = match row.state {
        // It keeps its place and its attempts.
        RowState::Ready { .. } | RowState::Parked => Some(QueueRow { next, ..row }),
        _ => queue.settled(row.moved_to(next), flushed),
    };
    queue.put(txn, stream.id, old, new);
    Ok(())
}

/// The key of a row: a queue and a stream.
pub type Cursor = (StreamId, StreamId);

/// For a restore or a forced recovery, after which no stream has unflushed records. Lowers a page of positions to their
/// tails, and ends their leases. Returns where to continue.
pub fn restart_queues(txn: &mut Txn<'_>, after: Option<Cursor>) -> Result<Option<Cursor>, StoreError> {
    let after = after.as_ref().map(QueueRows::key);
    let page = txn.rows::<QueueRows>(QueueRows::PREFIX, after.as_deref(), PAGE)?;
    let mut editor = Editor::default();
    for ((id, stream), _) in &page {
        if let Some((queue, stream)) = editor.open(txn, *id)?.zip(txn.row::<Streams>(stream)?) {
            rewind_in(txn, queue, &stream, stream.tail.seq_num)?;
        }
    }
    editor.save(txn)?;
    Ok(page.last().map(|(key, _)| *key))
}

/// Copies a page of a queue's rows into a state that has its stream. Returns where to continue.
pub fn copy_queue(
    from: &dyn Read,
    txn: &mut Txn<'_>,
    id: StreamId,
    after: Option<StreamId>,
) -> Result<Option<StreamId>, StoreError> {
    let from = View::new(from);
    if after.is_none() {
        let next_ticket = from.queue_state(id)?.unwrap_or_default().next_ticket;
        txn.write::<QueueStates>(
            &id,
            &QueueState {
                next_ticket,
                ..QueueState::default()
            },
        );
    }
    let (page, mut editor) = (from.queue_rows(id, after, PAGE)?, Editor::default());
    let last = page.last().map(|(stream, _)| *stream);
    let missing = || StoreError::corrupt("queues", format_args!("queue {id} has no stream"));
    let queue = editor.open(txn, id)?.ok_or_else(missing)?;
    for (stream, row) in page {
        queue.put(txn, stream, None, Some(row));
    }
    editor.save(txn)?;
    Ok(last)
}
