//! Keeps the positions of [queues](crate::record::queue) in step with their streams.
//!
//! [`follow`] runs after every command. It alone makes queues complete, and it never drops work. Wake-ups only make
//! work ready sooner.

mod editor;
mod items;

use millrace_api::bug::{Bug, planted};
use millrace_api::id::StreamId;
use millrace_api::position::SeqNum;

use self::editor::{Editor, Queue};
pub(super) use self::items::change;
use crate::error::StoreError;
use crate::query::View;
use crate::record::StreamRecord;
use crate::record::queue::{QueueState, RowState};
use crate::state::kv::Read;
use crate::state::table::{QueueRows, QueueStates, ReadTable, Streams, Table};
use crate::state::txn::Txn;

/// Rows that a restore or a recovery changes at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };

/// Follows the flushed tails and deletions that `txn` has written. Call it once, after those writes.
pub fn follow(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    let written = txn.written::<Streams>(&[])?;
    let (mut finder, mut changed) = (View::new(&*txn).watch_finder(), Vec::new());
    for (id, _) in written {
        let Some(new) = txn.row::<Streams>(&id)? else {
            continue;
        };
        let queues = finder.queues_of(new.basin, &new.name)?;
        if !queues.is_empty()
            && let Some(old) = txn.base().row::<Streams>(&id)?
            && (new.tail.seq_num > old.tail.seq_num || new.deletion != old.deletion)
        {
            changed.push((old, new, queues));
        }
    }
    drop(finder);
    let mut editor = Editor::default();
    for (old, new, queues) in changed {
        for id in queues {
            if let Some(queue) = editor.open(txn, id)?.filter(|it| it.record.delivers(&old)) {
                follow_stream(txn, queue, old.tail.seq_num, &new)?;
            }
        }
    }
    editor.save(txn)
}

fn follow_stream(
    txn: &mut Txn<'_>,
    queue: &mut Queue,
    old_tail: SeqNum,
    new: &StreamRecord,
) -> Result<(), StoreError> {
    let (row, flushed) = (queue.row(txn, new.id)?, new.tail.seq_num);
    let replacement = match &row {
        _ if new.deletion.is_some() => None,
        None => queue.settled(
            if planted(Bug::QueueRowAtNewTail) {
                flushed
            } else {
                old_tail
            },
            flushed,
        ),
        Some(row) if row.state == RowState::Ahead && row.next <= flushed => queue.settled(row.next, flushed),
        Some(_) => return Ok(()),
    };
    queue.put(txn, new.id, row.map(|it| it.state), replacement);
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
    let (old, next) = (
        row.as_ref().map(|it| it.state),
        row.as_ref().map_or(flushed, |it| it.next).min(next),
    );
    let new = match row {
        // It keeps its place and its attempts.
        Some(mut row) if matches!(row.state, RowState::Ready { .. } | RowState::Parked) => {
            row.next = next;
            Some(row)
        }
        _ => queue.settled(next, flushed),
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
