//! Rebuilds the state of a disk store from its files when it is opened.
//!
//! [`read`] changes nothing, and lists what is wrong. Only if nothing is, [`Contents::complete`] prepares the files for
//! writing.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::directory::{Directory, Found};
use super::file::LogFile;
use super::format::{BLOCK, FileHead, Kind, RECORD_HEAD_LEN, block_end, decode_file_head};
use super::index::{FileState, Index, RecordAddress};
use super::manifest::{self, Recorded};
use super::scan::{RecordMeta, scan};
use super::sidecar;
use super::writer::write_end;

/// The state in which the last process left the directory.
pub(super) struct Replayed {
    pub index: Index,
    pub next_seq: u64,
    /// Records of complete files that have no index beside them.
    pub unindexed: Vec<(u64, Vec<RecordMeta>)>,
}

/// All records that could be read.
pub(super) struct Contents {
    files: Vec<Replayable>,
    /// Why committed records may be missing from them.
    pub faults: Vec<String>,
}

/// One log file and its records.
struct Replayable {
    log: LogFile,
    records: Vec<RecordMeta>,
    /// Where the file goes on, if nothing says that it ends.
    open_at: Option<(u64, u64)>,
    indexed: bool,
    /// See [`Scanned::torn_bytes`](super::scan::Scanned::torn_bytes).
    torn_bytes: u64,
}

/// Reads all files. Everything found is synced, because a process that was killed may not have done so.
pub(super) fn read(directory: &Directory, found: &Found) -> io::Result<Contents> {
    let (mut files, mut faults) = (Vec::new(), Vec::new());
    for number in &found.logs {
        let mut fault = |why: String| faults.push(format!("{number:016x}.log {why}"));
        match read_file(directory, *number, &mut fault) {
            Ok(file) => files.push(file),
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) => {
                fault(format!("cannot be read: {error}"));
            }
            Err(error) => return Err(error),
        }
    }
    let in_use = |file: &Replayable| !file.records.is_empty() || file.open_at.is_none();
    let last_used = files.iter().rposition(in_use);
    for file in &files[..last_used.unwrap_or(0)] {
        if let Some((end, _)) = file.open_at {
            let number = file.log.number;
            faults.push(format!(
                "{number:016x}.log is truncated or damaged at byte {end}, and is not the last log file"
            ));
        }
    }
    let newest = last_used.map(|at| files[at].log.number);
    faults.extend(missing_files(directory, found, newest));
    Ok(Contents { files, faults })
}

/// Compares the files with the manifest. `newest` is the last file that was written to.
fn missing_files(directory: &Directory, found: &Found, newest: Option<u64>) -> Option<String> {
    match found.recorded {
        // All files were missing when the first manifest was written, and have been restored since.
        Recorded::Current(digest) if digest.is_empty() => None,
        // Otherwise a release that keeps no manifest has written since.
        Recorded::Current(digest) if newest.is_none_or(|newest| newest < digest.end) => {
            digest.mismatch(&found.logs)
        }
        Recorded::Current(_) | Recorded::Nothing => {
            if !found.is_blank {
                tracing::warn!(
                    directory = %directory.path().display(),
                    "the log has no current manifest, which is expected after use by an older release; \
                     missing log files cannot be detected during this start"
                );
            }
            None
        }
        Recorded::Missing => Some(format!(
            "the file {} is missing, so log files may be missing too",
            manifest::NAME
        )),
        Recorded::Damaged => Some(format!(
            "the file {} is damaged, so log files may be missing",
            manifest::NAME
        )),
    }
}

fn read_file(directory: &Directory, number: u64, fault: &mut impl FnMut(String)) -> io::Result<Replayable> {
    let mut log = directory.open_log(number)?;
    let index = sidecar::read(&directory.index_path(number), number)?;
    // An index is written only after its file was synced.
    if index.is_none() {
        log.sync_and_drop_cache()?;
    }
    match decode_file_head(&log.read_up_to(0, BLOCK as usize)?) {
        Some(FileHead { file, salt }) if file == number => log.salt = salt,
        Some(FileHead { file, .. }) => fault(format!("is a copy of {file:016x}.log")),
        None => fault("has a damaged header, or is from a newer release".into()),
    }
    if let Some(records) = index {
        let needed = records.last().map_or(BLOCK, |last| last.offset + last.len());
        let len = log.len()?;
        if len < needed {
            fault(format!("is truncated: it has {len} of {needed} bytes"));
        }
        return Ok(Replayable {
            log,
            records,
            open_at: None,
            indexed: true,
            torn_bytes: 0,
        });
    }
    let scanned = scan(&log)?;
    if scanned.truncated {
        fault(format!("is truncated at byte {}", log.len()?));
    }
    for bytes in &scanned.unreadable {
        let (from, to) = (bytes.start, bytes.end);
        fault(format!("has damaged records from byte {from} to {to}"));
    }
    for record in &scanned.damaged {
        tracing::warn!(
            file = %directory.log_path(number).display(),
            offset = record.offset,
            key = &*record.key,
            "an object in the log is damaged; reading it fails, which does not matter if it was deleted"
        );
    }
    Ok(Replayable {
        log,
        records: scanned.records,
        open_at: (!scanned.ended).then_some((scanned.end, scanned.commit)),
        indexed: false,
        torn_bytes: scanned.torn_bytes,
    })
}

impl Contents {
    /// Ends the files that were in use. A torn commit is cut off, durably, before anything else is written.
    pub(super) fn complete(&mut self, directory: &Directory) -> io::Result<()> {
        for mut file in std::mem::take(&mut self.files) {
            let Some((end, commit)) = file.open_at.take() else {
                self.files.push(file);
                continue;
            };
            if file.torn_bytes > 0 {
                tracing::warn!(
                    file = %directory.log_path(file.log.number).display(),
                    offset = end,
                    bytes = file.torn_bytes,
                    "discarding an incomplete write at the end of the log. After a crash this is expected, and it was not \
                     acknowledged; otherwise check the disk"
                );
            }
            if file.records.is_empty() {
                directory.retire_unused(&file.log, block_end(end + file.torn_bytes))?;
                continue;
            }
            write_end(&file.log, end, commit)?;
            file.log.truncate(block_end(end + RECORD_HEAD_LEN as u64))?;
            self.files.push(file);
        }
        Ok(())
    }

    /// `erase_within` is as in [`LogSettings`](super::LogSettings).
    pub(super) fn build(self, erase_within: Option<Duration>) -> io::Result<Replayed> {
        let mut replayed = build(self.files)?;
        replayed.index.erase_within = erase_within;
        Ok(replayed)
    }
}

/// Of all records of a key, the one with the highest sequence counts. Of an object that was copied, the copy counts.
fn build(files: Vec<Replayable>) -> io::Result<Replayed> {
    let mut replayed = Replayed {
        index: Index::default(),
        next_seq: 1,
        unindexed: Vec::new(),
    };
    let mut latest: BTreeMap<Box<str>, (u64, Option<RecordAddress>)> = BTreeMap::new();
    let mut deletions = Vec::new();
    // By file: bytes of bodies, and in the end those of deleted objects only.
    let mut bodies: BTreeMap<u64, u64> = BTreeMap::new();
    for file in files {
        let number = file.log.number;
        for record in &file.records {
            replayed.next_seq = replayed.next_seq.max(record.seq + 1);
            let place = match record.kind {
                Kind::Object => Some(RecordAddress {
                    file: number,
                    offset: record.offset,
                    body_len: record.body_len,
                    seq: record.seq,
                }),
                Kind::Delete => {
                    deletions.push((number, record.target, record.len()));
                    None
                }
                Kind::End => continue,
            };
            match latest.get_mut(&record.key) {
                Some((seq, _)) if *seq > record.seq => {}
                Some((seq, standing)) => {
                    if let (true, Some(standing), Some(_)) = (*seq == record.seq, &standing, &place) {
                        replayed.index.copied(standing.file, number);
                    }
                    (*seq, *standing) = (record.seq, place);
                }
                None => drop(latest.insert(record.key.clone(), (record.seq, place))),
            }
        }
        let len = file.log.len()?;
        let objects = file.records.iter().filter(|record| record.kind == Kind::Object);
        bodies.insert(number, objects.map(|record| record.body_len).sum());
        let state = FileState {
            len,
            dirty_len: len,
            erase_at: None,
            log: Arc::new(file.log),
            live: 0,
            written: file.records.iter().map(RecordMeta::len).sum(),
            sealed: true,
        };
        replayed.index.files.insert(number, state);
        if !file.indexed {
            replayed.unindexed.push((number, file.records));
        }
    }
    for (key, (_, place)) in latest {
        if let Some(place) = place {
            replayed.index.insert(&key, place);
            bodies
                .entry(place.file)
                .and_modify(|bytes| *bytes -= place.body_len);
        }
    }
    for (number, state) in &mut replayed.index.files {
        // It is not known when they were deleted.
        state.erase_at = (bodies[number] > 0).then(Instant::now);
    }
    for (holder, target, len) in deletions {
        replayed.index.add_deletion(holder, target, len);
    }
    Ok(replayed)
}
