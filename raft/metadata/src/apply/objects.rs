//! The objects that hold segments: new ones, the count of their live segments, and their death.

use std::collections::BTreeMap;

use millrace_api::segment::{RunPlace, SegmentObjectId};

use super::{Outcome, erasure};
use crate::command::{FLUSH_OBJECTS_MAX, FlushedObject, ForgetObjects, MarkSorted, ReleaseObject, Response};
use crate::error::StoreError;
use crate::record::segment::{Death, SegmentObjectRow};
use crate::refused::Refused;
use crate::state::table::{DeadObjects, ReadTable, SegmentObjects};
use crate::state::txn::Txn;

/// The time of a command: by the clock of the node that proposed it, and in the log.
#[derive(Clone, Copy)]
pub struct At {
    pub now_ms: u64,
    pub index: u64,
}

/// The objects that a command brings, while its runs are counted.
pub struct NewObjects {
    /// The name of part 0.
    name: SegmentObjectId,
    parts: BTreeMap<u32, NewObject>,
}

struct NewObject {
    len: u64,
    live_runs: u64,
    live_bytes: u64,
}

impl NewObjects {
    pub fn new(name: SegmentObjectId, objects: &[FlushedObject]) -> Outcome<Self> {
        if objects.len() > FLUSH_OBJECTS_MAX {
            return invalid(format!("{} objects; at most {FLUSH_OBJECTS_MAX}", objects.len()));
        }
        let mut parts = BTreeMap::new();
        for object in objects {
            if object.len == 0 {
                return invalid(format!("part {} is empty", object.part));
            }
            let new = NewObject {
                len: object.len,
                live_runs: 0,
                live_bytes: 0,
            };
            if parts.insert(object.part, new).is_some() {
                return invalid(format!("part {} is named twice", object.part));
            }
        }
        Ok(Self { name, parts })
    }

    /// Whether `object` has a name that only this command gives, whether or not the command brings it.
    pub fn would_name(&self, object: &SegmentObjectId) -> bool {
        SegmentObjectId {
            part: self.name.part,
            ..*object
        } == self.name
    }

    /// Refuses a run that does not lie completely in the object that it names.
    pub fn must_hold(&self, part: u32, place: &RunPlace) -> Outcome<()> {
        let Some(object) = self.parts.get(&part) else {
            return invalid(format!("a run is in part {part}, which is not named"));
        };
        let end = place
            .offset
            .checked_add(place.frames_len)
            .and_then(|end| end.checked_add(place.index_len.into()));
        if place.frames_len > 0 && end.is_some_and(|end| end <= object.len) {
            Ok(())
        } else {
            invalid(format!("a run does not fit part {part}"))
        }
    }

    /// Counts a run after [`NewObjects::must_hold`] has checked it. Answers the object that holds it.
    pub fn take(&mut self, part: u32, bytes: u64) -> SegmentObjectId {
        if let Some(object) = self.parts.get_mut(&part) {
            object.live_runs += 1;
            object.live_bytes = object.live_bytes.saturating_add(bytes);
        }
        self.id(part)
    }

    pub fn id(&self, part: u32) -> SegmentObjectId {
        SegmentObjectId { part, ..self.name }
    }

    /// Writes the rows of the objects. An object of which no run was taken is dead from the start.
    pub fn write(self, txn: &mut Txn<'_>, at: At) -> Result<(), StoreError> {
        for (part, object) in self.parts {
            let id = SegmentObjectId { part, ..self.name };
            let mut row = SegmentObjectRow {
                len: object.len,
                live_runs: object.live_runs,
                live_bytes: object.live_bytes,
                packed_runs: 0,
                packed_bytes: 0,
                sorted: false,
                committed_at_ms: at.now_ms,
                death: None,
            };
            settle(txn, id, &mut row, at)?;
        }
        Ok(())
    }
}

/// A row that names `bytes` bytes of an object was removed from the state: the object counts one segment less.
pub fn release(txn: &mut Txn<'_>, id: SegmentObjectId, bytes: u64, at: At) -> Result<(), StoreError> {
    let counted = txn.row::<SegmentObjects>(&id)?.and_then(|row| {
        Some(SegmentObjectRow {
            live_runs: row.live_runs.checked_sub(1)?,
            live_bytes: row.live_bytes.checked_sub(bytes)?,
            ..row
        })
    });
    let mut row = counted.ok_or_else(|| {
        StoreError::corrupt(
            "segment_objects",
            format_args!("the live count of {id} omits a segment that references it"),
        )
    })?;
    settle(txn, id, &mut row, at)
}

pub fn release_lost(txn: &mut Txn<'_>, c: &ReleaseObject, index: u64) -> Outcome<Response> {
    if let Some(row) = txn
        .row::<SegmentObjects>(&c.object)?
        .filter(|row| row.death.is_none())
    {
        if row.live_runs > row.packed_runs {
            return Err(Refused::ObjectLive(c.object).into());
        }
        let now_ms = c.now_ms;
        recount_packed(txn, c.object, row, (0, 0), At { now_ms, index })?;
    }
    Ok(Response::Done)
}

/// Corrects a live object's count of packed runs and their bytes, after a manifest was removed without being unpacked.
pub fn recount_packed(
    txn: &mut Txn<'_>,
    id: SegmentObjectId,
    mut row: SegmentObjectRow,
    (runs, bytes): (u64, u64),
    at: At,
) -> Result<(), StoreError> {
    row.live_runs = row.live_runs - row.packed_runs + runs;
    row.live_bytes = row.live_bytes - row.packed_bytes + bytes;
    (row.packed_runs, row.packed_bytes) = (runs, bytes);
    settle(txn, id, &mut row, at)
}

/// The error for a row that names a missing object.
pub fn no_row(id: &SegmentObjectId) -> StoreError {
    StoreError::corrupt("segment_objects", format_args!("object {id} is missing"))
}

/// Writes the row of an object. Marks it for erasure if it has dead runs, and queues it for deletion if it has no others.
fn settle(
    txn: &mut Txn<'_>,
    id: SegmentObjectId,
    row: &mut SegmentObjectRow,
    at: At,
) -> Result<(), StoreError> {
    if row.record(id).has_dead_runs() {
        erasure::mark(txn, id, None)?;
    }
    if row.live_runs == 0 {
        row.death = Some(Death {
            at_ms: at.now_ms,
            log_index: at.index,
        });
        txn.write::<DeadObjects>(&(at.index, id), &());
    }
    txn.write::<SegmentObjects>(&id, row);
    Ok(())
}

pub fn mark_sorted(txn: &mut Txn<'_>, c: &MarkSorted) -> Outcome<Response> {
    for id in &c.objects {
        if let Some(row) = txn.row::<SegmentObjects>(id)? {
            txn.write::<SegmentObjects>(id, &SegmentObjectRow { sorted: true, ..row });
        }
    }
    Ok(Response::Done)
}

pub fn forget(txn: &mut Txn<'_>, c: &ForgetObjects) -> Outcome<Response> {
    if c.objects.len() > FLUSH_OBJECTS_MAX {
        return invalid(format!(
            "{} objects; at most {FLUSH_OBJECTS_MAX}",
            c.objects.len()
        ));
    }
    for id in &c.objects {
        let Some(row) = txn.row::<SegmentObjects>(id)? else {
            continue;
        };
        let Some(death) = row.death else {
            return Err(Refused::ObjectLive(*id).into());
        };
        erasure::unmark(txn, *id)?;
        txn.remove::<SegmentObjects>(id);
        txn.remove::<DeadObjects>(&(death.log_index, *id));
    }
    Ok(Response::Done)
}

pub fn invalid<T>(why: String) -> Outcome<T> {
    Err(Refused::Invalid(why).into())
}
