//! Background work of a disk store: gives space back, and makes files ready for use.
//!
//! A file that is not needed any more is removed or used again. One that is needed only a little is emptied first: its
//! remaining records are written again at the end of the log, unchanged, and synced. So the log takes about twice the
//! bytes that are needed, and a few files.
//!
//! A file that holds a deleted object is also emptied when [its time](super::LogSettings::erase_within) is over, however
//! much of it is needed. Files are overwritten with zeros before they are used again.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Shared;
use super::directory::Reuse;
use super::file::{LogFile, Reader};
use super::format::{BLOCK, Kind, record_len};
use super::queue::{Copied, Request};
use super::scan::{RecordMeta, scan};
use super::sidecar;
use crate::format::crc;
use crate::zone::{Blocking, StoreError};

/// Bytes of bodies that are copied with one request, unless one record has more. Less if files are small.
const COPY_BYTES: u64 = 4 << 20;
/// Files of at most one part in this many of a full one are always emptied, because each restart leaves one behind.
const SMALL_PART: u64 = 8;

/// Works until nothing is left to do.
pub(super) fn reclaim(shared: &Shared) -> Result<(), StoreError> {
    while !shared.closing() {
        write_indexes(shared);
        let (empty, overdue, sparse) = {
            let index = shared.index();
            // A commit takes a block at least, and each file two more.
            let small = (shared.options.file_bytes / SMALL_PART).max(8 * BLOCK);
            let overdue = index.next_erasure().filter(|(at, _)| *at <= Instant::now());
            let overdue = overdue.map(|(_, file)| (file, index.files[&file].sealed));
            (index.empty_file(), overdue, index.file_to_empty(small))
        };
        if let Some(number) = empty {
            remove(shared, number)?;
        } else if let Some((file, false)) = overdue {
            let (reply, answer) = oneshot::channel();
            shared.submit(Request::Rotate { file, reply })?;
            shared.wait(answer)?;
        } else if let Some(number) = sparse.or(overdue.map(|(file, _)| file)) {
            move_away(shared, number)?;
        } else {
            make_spare(shared);
            return Ok(());
        }
    }
    Ok(())
}

pub(super) fn write_indexes(shared: &Shared) {
    while let Some((number, records)) = shared.next_unindexed() {
        let path = shared.directory.index_path(number);
        let unmoved = shared.directory.check_unmoved();
        if let Err(error) = unmoved.and_then(|()| sidecar::write(&path, number, &records)) {
            // The next start reads the log instead.
            tracing::warn!(%error, path = %path.display(), "failed to write the index of a log file");
        }
    }
}

fn make_spare(shared: &Shared) {
    // Filling a file keeps the device busy: only when one will soon be needed, and never within a caller's request.
    if shared.blocking == Blocking::Inline
        || !shared.head_is_filling()
        || shared.directory.has_written_spare()
    {
        return;
    }
    let used = shared.index().bytes();
    if let Err(error) = shared.directory.make_written_spare(used, || !shared.closing()) {
        // Whoever needs the file makes it, or gets the reason why that fails.
        tracing::debug!(%error, "failed to preallocate a log file");
    }
}

fn remove(shared: &Shared, number: u64) -> Result<(), StoreError> {
    let reuse = shared.index().files.get(&number).map(|state| {
        // Nothing in the index leads to it: nobody can begin to read it.
        if Arc::strong_count(&state.log) > 1 || state.len != shared.options.file_bytes {
            Reuse::No
        } else if shared.has_small_commits() {
            Reuse::Zeroed(state.dirty_len)
        } else {
            // Zeros would double what the disk has to write, and gain large commits little.
            Reuse::Space
        }
    });
    let Some(reuse) = reuse else {
        return Ok(());
    };
    let retired = shared.directory.retire(number, reuse);
    retired.map_err(|error| shared.no_room(error))?;
    // Closes the file, which frees its space.
    let forgotten = shared.index().forget(number);
    drop(forgotten);
    if reuse == Reuse::Space {
        let used = shared.index().bytes();
        if let Err(error) = shared.directory.restock(used) {
            // Whoever needs the file makes it, or gets the reason why that fails.
            tracing::debug!(%error, "failed to preallocate a log file");
        }
    }
    Ok(())
}

/// Copies the records of a file that are still needed. Nothing is copied unless all of them can be read.
fn move_away(shared: &Shared, number: u64) -> Result<(), StoreError> {
    let Some(log) = shared.index().files.get(&number).map(|state| state.log.clone()) else {
        return Ok(());
    };
    let begun = shared.index().moving.contains_key(&number);
    let needed = match needed_records(shared, &log).and_then(|needed| {
        let unreadable = if begun {
            None
        } else {
            first_unreadable(&log, &needed)?
        };
        Ok(unreadable.map_or(Ok(needed), Err))
    }) {
        Ok(Ok(needed)) => needed,
        Ok(Err(key)) => return damaged(shared, number, Some(key), "an object is damaged"),
        Err(error) => return damaged(shared, number, None, &error.to_string()),
    };
    let batch_bytes_max = COPY_BYTES.min(shared.options.file_bytes / 4);
    let (mut batch, mut batch_bytes) = (Vec::new(), 0);
    let mut reader = Reader::new(&log);
    for record in needed {
        let Some(copied) =
            read_record(&mut reader, &record, number).map_err(|error| shared.no_room(error))?
        else {
            return damaged(shared, number, Some(record.key), "an object is damaged");
        };
        if batch_bytes + record.len() > batch_bytes_max && !batch.is_empty() {
            copy(shared, std::mem::take(&mut batch))?;
            batch_bytes = 0;
        }
        batch_bytes += record.len();
        batch.push(copied);
        if shared.closing() {
            return Ok(());
        }
    }
    if !batch.is_empty() {
        copy(shared, batch)?;
    }
    let left = shared.index().files.get(&number).map_or(0, |state| state.live);
    match left {
        0 => Ok(()),
        // Its index does not say where.
        _ => damaged(shared, number, None, "live data was not found in the file"),
    }
}

fn copy(shared: &Shared, records: Vec<Copied>) -> Result<(), StoreError> {
    let (reply, answer) = oneshot::channel();
    shared.submit(Request::Copy { records, reply })?;
    shared.wait(answer)
}

/// Leaves a file alone until the damaged object is deleted, or until a restart. Its other objects can still be read.
fn damaged(shared: &Shared, number: u64, key: Option<Box<str>>, why: &str) -> Result<(), StoreError> {
    let mut index = shared.index();
    if key.as_ref().is_some_and(|key| index.get(key).is_none()) {
        // It was deleted meanwhile.
        return Ok(());
    }
    index.damaged.insert(number, key.clone());
    drop(index);
    let path = shared.directory.log_path(number);
    tracing::error!(
        file = %path.display(),
        key = key.as_deref(),
        why,
        "failed to compact a log file; it is kept, including any deleted data in it; run `millrace \
         storage verify`"
    );
    Ok(())
}

fn needed_records(shared: &Shared, log: &LogFile) -> io::Result<Vec<RecordMeta>> {
    let path = shared.directory.index_path(log.number);
    let records = match sidecar::read(&path, log.number)? {
        Some(records) => records,
        None => scan(log)?.records,
    };
    let index = shared.index();
    let needed = |record: &RecordMeta| match record.kind {
        Kind::Object => index
            .objects
            .get(&record.key)
            .is_some_and(|place| (place.file, place.offset) == (log.number, record.offset)),
        Kind::Delete => index.needs_deletion(log.number, record.target),
        Kind::End => false,
    };
    Ok(records.into_iter().filter(needed).collect())
}

/// The key of the first object among the records that is not as it was written.
fn first_unreadable(log: &LogFile, records: &[RecordMeta]) -> io::Result<Option<Box<str>>> {
    let (end, mut reader) = (log.len()?, Reader::new(log));
    for record in records.iter().filter(|record| record.kind == Kind::Object) {
        let whole = match reader.record_at(record.offset)? {
            Some((head, key)) => {
                RecordMeta::new(&head, &key) == *record && reader.body_is_whole(&head, &key, end)?
            }
            None => false,
        };
        if !whole {
            return Ok(Some(record.key.clone()));
        }
    }
    Ok(None)
}

fn read_record(reader: &mut Reader<'_>, record: &RecordMeta, file: u64) -> io::Result<Option<Copied>> {
    let copied = |body: &[u8], body_crc| Copied {
        kind: record.kind,
        key: record.key.clone(),
        seq: record.seq,
        target: record.target,
        file,
        offset: record.offset,
        body: Bytes::copy_from_slice(body),
        body_crc,
    };
    if record.kind == Kind::Delete {
        // All of it is known, even if its bytes are damaged.
        return Ok(Some(copied(&[], 0)));
    }
    let Some((head, key)) = reader.record_at(record.offset)? else {
        return Ok(None);
    };
    let body_at = record.offset + record_len(&key, 0);
    let body_len = usize::try_from(record.body_len).map_err(io::Error::other)?;
    let body = reader.read(body_at, body_len)?;
    let whole = RecordMeta::new(&head, &key) == *record
        && body.len() as u64 == record.body_len
        && crc::of(body) == head.body_crc;
    Ok(whole.then(|| copied(body, head.body_crc)))
}
