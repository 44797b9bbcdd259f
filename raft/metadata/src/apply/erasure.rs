//! Keeps the [erasure marks](crate::record::erasure). A mark only gets older, and every command that moves removed
//! records to another object, or behind a manifest, passes it on.

use millrace_api::segment::SegmentObjectId;

use super::Outcome;
use crate::command::{AdvanceErasure, MarkForErasure, Response};
use crate::error::StoreError;
use crate::record::erasure::{Erasure, ErasureMark, ErasureScan};
use crate::state::table::{ErasureMarks, ErasureQueue, ErasureTable, ReadTable, SegmentObjects};
use crate::state::txn::Txn;

pub fn advance(txn: &mut Txn<'_>, c: &AdvanceErasure, index: u64) -> Outcome<Response> {
    let before = txn.row::<ErasureTable>(&())?;
    let mut erasure = before.unwrap_or_default();
    if erasure.clock_ms != c.from_ms {
        return Ok(Response::Done);
    }
    erasure.clock_ms = c.now_ms;
    erasure.due_before_ms = erasure.due_before_ms.max(c.due_before_ms).min(c.now_ms);
    if c.due_before_ms == c.now_ms {
        erasure.requested_ms = c.now_ms;
    }
    txn.write::<ErasureTable>(&(), &erasure);
    if before.is_none() {
        restart_scan(txn, index)?;
    }
    Ok(Response::Done)
}

/// For a change that cannot name the objects in which it leaves removed records.
pub fn restart_scan(txn: &mut Txn<'_>, index: u64) -> Result<(), StoreError> {
    if let Some(erasure) = txn.row::<ErasureTable>(&())? {
        let has_objects = !txn.rows::<SegmentObjects>(&[], None, 1)?.is_empty();
        let scan = has_objects.then_some(ErasureScan {
            id: index,
            since_ms: erasure.scan.map_or(erasure.clock_ms, |scan| scan.since_ms),
            last_object: None,
            last_stream: None,
        });
        txn.write::<ErasureTable>(&(), &Erasure { scan, ..erasure });
    }
    Ok(())
}

pub fn mark_scanned(txn: &mut Txn<'_>, c: &MarkForErasure) -> Outcome<Response> {
    let erasure = txn.row::<ErasureTable>(&())?.unwrap_or_default();
    let Some(mut scan) = erasure.scan.filter(|scan| scan.id == c.scan) else {
        return Ok(Response::Done);
    };
    for object in &c.objects {
        if txn.row::<SegmentObjects>(object)?.is_some() {
            mark(txn, *object, Some(scan.since_ms))?;
        }
    }
    scan.last_object = scan.last_object.max(c.last_object);
    scan.last_stream = scan.last_stream.max(c.last_stream);
    let scan = (!c.is_last).then_some(scan);
    txn.write::<ErasureTable>(&(), &Erasure { scan, ..erasure });
    Ok(Response::Done)
}

/// Notes that the object has held removed records since that time, or since now. An older mark stays.
pub fn mark(txn: &mut Txn<'_>, object: SegmentObjectId, since_ms: Option<u64>) -> Result<(), StoreError> {
    let Some(erasure) = txn.row::<ErasureTable>(&())? else {
        return Ok(());
    };
    let at_ms = since_ms.unwrap_or(erasure.clock_ms);
    match txn.row::<ErasureMarks>(&object)? {
        Some(marked_ms) if marked_ms <= at_ms || marked_ms > erasure.clock_ms => return Ok(()),
        Some(at_ms) => txn.remove::<ErasureQueue>(&ErasureMark { at_ms, object }),
        None => {}
    }
    txn.write::<ErasureMarks>(&object, &at_ms);
    txn.write::<ErasureQueue>(&ErasureMark { at_ms, object }, &());
    Ok(())
}

/// Removes the object's mark, and returns it.
pub fn unmark(txn: &mut Txn<'_>, object: SegmentObjectId) -> Result<Option<u64>, StoreError> {
    let marked_ms = txn.row::<ErasureMarks>(&object)?;
    if let Some(at_ms) = marked_ms {
        txn.remove::<ErasureMarks>(&object);
        txn.remove::<ErasureQueue>(&ErasureMark { at_ms, object });
    }
    Ok(marked_ms)
}
