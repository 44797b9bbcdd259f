//! Copies the objects of a backup to the stores of the new cell.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use millrace_api::segment::{SegmentObjectId, SegmentOrigin};
use millrace_metadata::state::table::{ReadTable, SegmentObjects, Table};
use millrace_wal::Payload;
use millrace_wal::segment::Manifest as ChainIndex;
use tokio::sync::Semaphore;

use super::{Marked, Request, RestoreError, Scope, Step, basin};
use crate::format::ObjectRef;
use crate::verify::Contents;

/// Rows that are read at a time.
const PAGE: usize = if cfg!(test) { 2 } else { 1000 };
/// Objects that are copied at a time.
const COPIES: usize = 16;
/// Memory for all of them. A larger object is copied alone.
const MIB_MAX: u32 = 192;

/// The objects that have a row, and those that only a chain index names. The rows have no dead objects.
pub async fn needed(contents: &Contents, scope: Scope<'_>) -> Result<Vec<ObjectRef>, RestoreError> {
    let (objects, mut needed) = (&contents.objects, Vec::new());
    let mut after: Option<Vec<u8>> = None;
    loop {
        let page = contents
            .rows
            .rows::<SegmentObjects>(&[], after.as_deref(), PAGE)?;
        let Some((last, _)) = page.last() else {
            return Ok(needed);
        };
        after = Some(SegmentObjects::key(last));
        for (id, _) in page {
            needed.push(objects.find(id)?);
            if id.origin != SegmentOrigin::Index {
                continue;
            }
            let bytes = match objects.read(id).await {
                Err(error) if scope.skips_damaged && error.is_bad_file() => continue,
                bytes => bytes?,
            };
            let index = ChainIndex::decode(&bytes).map_err(|error| objects.damaged(id, error))?;
            for entry in index.entries.iter().filter(|entry| entry.alone) {
                needed.push(objects.find(entry.row.object)?);
            }
        }
    }
}

/// Returns the size of the objects in the new cell, and the damaged ones that were left out.
pub async fn copy(
    contents: &Contents,
    objects: Vec<ObjectRef>,
    stores: &Marked,
    request: Request<'_>,
) -> Result<(u64, BTreeSet<SegmentObjectId>), RestoreError> {
    let total: u64 = objects.iter().map(|object| object.len).sum();
    let (room, strips) = (&Semaphore::new(MIB_MAX as usize), request.scope.basin.is_some());
    let copies = stream::iter(objects).map(move |object| async move {
        let mib = u32::try_from(object.len >> 20)
            .unwrap_or(MIB_MAX)
            .min(MIB_MAX - 1)
            + 1;
        let permit = room.acquire_many(mib).await.expect("it is never closed");
        match copy_one(contents, object, stores, strips).await {
            Err(RestoreError::Archive(error)) if request.scope.skips_damaged && error.is_bad_file() => {
                Ok((object, None))
            }
            Err(error) if error.is_bad_file() => {
                // The caller may empty the stores, so no upload may still be under way or begin.
                drop(permit);
                room.acquire_many(MIB_MAX)
                    .await
                    .expect("it is never closed")
                    .forget();
                Err(error)
            }
            stored => stored.map(|stored| (object, Some(stored))),
        }
    });
    let mut copies = copies.buffer_unordered(COPIES);
    let (mut bytes, mut stored_bytes, mut skipped) = (0, 0, BTreeSet::new());
    (request.report)(Step::Copying { bytes, total });
    while let Some((object, stored)) = copies.try_next().await? {
        bytes += object.len;
        stored_bytes += stored.unwrap_or(0);
        skipped.extend(stored.is_none().then_some(object.id));
        (request.report)(Step::Copying { bytes, total });
    }
    Ok((stored_bytes, skipped))
}

async fn copy_one(
    contents: &Contents,
    object: ObjectRef,
    stores: &Marked,
    strips: bool,
) -> Result<u64, RestoreError> {
    let id = object.id;
    // The rows of a stripped object are only known from its bytes.
    if !strips && stores.segments.iter().all(|store| store.has(id)) {
        return Ok(object.len);
    }
    let bytes = contents.objects.read(id).await?;
    let payload = if strips {
        basin::strip(&contents.rows, id, &bytes)?
    } else {
        Payload::from(bytes)
    };
    let mut uploads = Vec::new();
    for store in &stores.segments {
        uploads.push(store.put(id, &payload));
    }
    try_join_all(uploads).await?;
    Ok(payload.len())
}
