//! Background work of a disk store: gives space back, and makes files ready for use.
//!
//! A file that is not needed any more is removed or used again. One that is needed only a little is emptied first: its
//! remaining records are written again at the end of the log, unchanged, and synced. So the log takes about twice the
//! bytes that are needed, and a few files.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::Shared;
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
        write_indexes(shared)?;
        let (empty, sparse) = {
            let index = shared.index();
            // A commit takes a block at least, and each file two more.
            let small = (shared.options.file_bytes / SMALL_PART).max(8 * BLOCK);
            (index.empty_file(), index.file_to_empty(small))
        };
        if let Some(number) = empty {
            remove(shared, number)?;
        } else if let Some(number) = sparse {
            move_away(shared, number)?;
        } else {
            make_spare(shared);
            return Ok(());
        }
    }
    Ok(())
}

fn write_indexes(shared: &Shared) -> Result<(), StoreError> {
    while let Some((number, records)) = shared.next_unindexed() {
        let path = shared.directory.index_path(number);
        if let Err(error) = sidecar::write(&path, number, &records) {
            // The next start reads the log instead.
            tracing::warn!(%error, path = %path.display(), "cannot write the index of a log file");
        }
    }
    Ok(())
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
        tracing::debug!(%error, "no log file is made in advance");
    }
}

fn remove(shared: &Shared, number: u64) -> Result<(), StoreError> {
    let file = shared.index().files.get(&number).map(|state| {
        // Nothing in the index leads to it: nobody can begin to read it.
        (state.len, Arc::strong_count(&state.log) == 1)
    });
    let Some((len, unread)) = file else {
        return Ok(());
    };
    let retired = shared.directory.retire(number, len, unread);
    retired.map_err(|error| shared.no_room(error))?;
    shared.index().forget(number);
    Ok(())
}

/// Copies the records of a file that are still needed. Nothing is copied unless all of them can be read.
fn move_away(shared: &Shared, number: u64) -> Result<(), StoreError> {
    let Some(log) = shared.index().files.get(&number).map(|state| state.log.clone()) else {
        return Ok(());
    };
    let begun = shared.index().moving.contains_key(&number);
    let needed = match needed_records(shared, &log).and_then(|needed| {
        let readable = begun || is_readable(&log, &needed)?;
        Ok(readable.then_some(needed))
    }) {
        Ok(Some(needed)) => needed,
        Ok(None) => return damaged(shared, number, "a record is damaged"),
        Err(error) => return damaged(shared, number, &error.to_string()),
    };
    let batch_bytes_max = COPY_BYTES.min(shared.options.file_bytes / 4);
    let (mut batch, mut batch_bytes) = (Vec::new(), 0);
    let mut reader = Reader::new(&log);
    for record in needed {
        let Some(copied) =
            read_record(&mut reader, &record, number).map_err(|error| shared.no_room(error))?
        else {
            return damaged(shared, number, "a record is damaged");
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
        _ => damaged(shared, number, "something that is needed was not found in it"),
    }
}

fn copy(shared: &Shared, records: Vec<Copied>) -> Result<(), StoreError> {
    let (reply, answer) = oneshot::channel();
    shared.submit(Request::Copy { records, reply })?;
    shared.wait(answer)
}

/// Leaves a file alone until a restart, because a person should look at it. Its readable records can still be read.
fn damaged(shared: &Shared, number: u64, why: &str) -> Result<(), StoreError> {
    let path = shared.directory.path().display();
    tracing::error!(%path, file = format!("{number:016x}"), why, "a log file cannot be emptied and is kept");
    let mut index = shared.index();
    index.damaged.insert(number);
    Ok(())
}

fn needed_records(shared: &Shared, log: &LogFile) -> io::Result<Vec<RecordMeta>> {
    let path = shared.directory.index_path(log.number);
    let records = match sidecar::read(&path, log.number)? {
        Some(records) => records,
        None => scan(log).map_err(io::Error::other)?.records,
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

fn is_readable(log: &LogFile, records: &[RecordMeta]) -> io::Result<bool> {
    let (end, mut reader) = (log.len()?, Reader::new(log));
    for record in records {
        let Some((head, key)) = reader.record_at(record.offset)? else {
            return Ok(false);
        };
        if RecordMeta::new(&head, &key) != *record || !reader.body_is_whole(&head, &key, end)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn read_record(reader: &mut Reader<'_>, record: &RecordMeta, file: u64) -> io::Result<Option<Copied>> {
    let Some((head, key)) = reader.record_at(record.offset)? else {
        return Ok(None);
    };
    let body_at = record.offset + record_len(&key, 0);
    let body_len = usize::try_from(record.body_len).map_err(io::Error::other)?;
    let body = reader.read(body_at, body_len)?;
    let whole = RecordMeta::new(&head, &key) == *record
        && body.len() as u64 == record.body_len
        && crc::of(body) == head.body_crc;
    Ok(whole.then(|| Copied {
        kind: record.kind,
        key: record.key.clone(),
        seq: record.seq,
        target: record.target,
        file,
        offset: record.offset,
        body: Bytes::copy_from_slice(body),
        body_crc: head.body_crc,
    }))
}
