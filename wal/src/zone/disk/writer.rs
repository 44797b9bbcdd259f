//! The writer of a disk store: it alone appends to the log.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use millrace_api::bug::{Bug, planted};
use tokio::time::Instant;

use super::Shared;
use super::directory::Reuse;
use super::file::LogFile;
use super::format::{BLOCK, Kind, RECORD_HEAD_LEN, RecordHead, block_end};
use super::group::{Group, Start, ZEROED_AHEAD};
use super::index::FileState;
use super::queue::Request;
use super::scan::RecordMeta;
use crate::zone::StoreError;

/// A group of this size takes no more requests, so that none waits for many others.
const GROUP_BYTES_MAX: u64 = 16 << 20;
/// The time of a commit up to this size is that of its sync. Longer ones take their time for their bytes.
const SMALL_BYTES: u64 = 64 << 10;
/// A disk is quick if its commits take less.
const QUICK: Duration = Duration::from_millis(1);

/// Commits requests in groups: all that wait are written together and synced once.
#[derive(Debug)]
pub(super) struct Writer {
    head: Option<Head>,
    next_seq: u64,
    /// A moving average.
    commit_takes: Duration,
}

/// The file that is appended to.
#[derive(Debug)]
struct Head {
    log: Arc<LogFile>,
    len: u64,
    offset: u64,
    commit: u64,
    records: Vec<RecordMeta>,
    /// Objects are accepted only while another file is available for the deletions that make space again.
    takes_creates: bool,
    /// A part of a group may be behind `offset`, which failed to be written: nothing but the end of the file may follow.
    torn: bool,
}

impl Head {
    /// The first write to a block makes the file system sync its own metadata too. So a small commit that enters a new part
    /// of a blank file writes all of that part.
    fn zeros_after(&self, group: &Group) -> u64 {
        let part_end = group.end().next_multiple_of(ZEROED_AHEAD);
        let enters = part_end > self.offset.next_multiple_of(ZEROED_AHEAD);
        if self.log.is_blank && group.synced && group.len <= ZEROED_AHEAD / 4 && enters {
            part_end.min(self.len) - group.end()
        } else {
            0
        }
    }
}

impl Writer {
    pub(super) fn new(next_seq: u64) -> Self {
        Self {
            head: None,
            next_seq,
            commit_takes: QUICK,
        }
    }

    /// Whether the request can be expected to take one small write and one quick sync.
    pub(super) fn is_quick_with(&self, request: &Request) -> bool {
        self.commit_takes < QUICK && request.len() <= SMALL_BYTES && self.has_room(&self.group(), request)
    }

    /// Serves requests in their order; each is answered.
    pub(super) fn serve(&mut self, requests: VecDeque<Request>, shared: &Shared) {
        let mut group = self.group();
        for request in requests {
            if let Err(error) = shared.check() {
                request.refuse(error);
                continue;
            }
            if let Request::Rotate { file, reply } = request {
                self.commit(group, shared);
                drop(reply.send(self.rotate(file, shared)));
                group = self.group();
                continue;
            }
            if !self.has_room(&group, &request) || group.len >= GROUP_BYTES_MAX {
                self.commit(group, shared);
                let is_create = matches!(request, Request::Create { .. });
                let room = self.make_room(request.len(), is_create, shared);
                group = self.group();
                if let Err(error) = room {
                    request.refuse(error);
                    continue;
                }
            }
            group.add(request, &shared.index(), &mut self.next_seq);
        }
        self.commit(group, shared);
    }

    /// A group at the end of the log. Without a file it takes only requests that need no record.
    fn group(&self) -> Group {
        let start = self.head.as_ref().map(|head| Start {
            file: head.log.number,
            tag: head.log.tag(),
            offset: head.offset,
            commit: head.commit,
        });
        Group::new(start.unwrap_or(Start {
            file: 0,
            tag: 0,
            offset: 0,
            commit: 0,
        }))
    }

    fn has_room(&self, group: &Group, request: &Request) -> bool {
        let Some(head) = self.head.as_ref().filter(|head| !head.torn) else {
            return false;
        };
        let welcome = head.takes_creates || !matches!(request, Request::Create { .. });
        // The last block is for the record that ends the file.
        welcome && block_end(head.offset + group.len + request.len()) + BLOCK <= head.len
    }

    /// Begins another file if a request of so many bytes does not fit.
    fn make_room(&mut self, bytes: u64, is_create: bool, shared: &Shared) -> Result<(), StoreError> {
        // The commit before it may have failed.
        shared.check()?;
        if self.head.as_ref().is_some_and(|head| head.torn) {
            self.end_file(shared)?;
        }
        let fits = |head: &Head| block_end(head.offset + bytes) + BLOCK <= head.len;
        let used = shared.index().bytes();
        if !self.head.as_ref().is_some_and(fits) {
            let len_min = BLOCK + block_end(bytes) + BLOCK;
            let opened = shared.directory.new_log(len_min, used);
            let (log, len) = opened.map_err(|error| shared.no_room(error))?;
            if let Err(error) = self.end_file(shared) {
                // Left behind without an end, it would look truncated once a later file has records.
                if let Err(error) = shared.directory.retire(log.number, Reuse::No) {
                    return Err(shared.fail("failed to remove an unused log file", &error));
                }
                return Err(error);
            }
            self.begin_file(log, len, shared);
        }
        if let Some(head) = self.head.as_mut().filter(|head| is_create && !head.takes_creates) {
            let used = shared.index().bytes();
            let kept = shared.directory.keep_reserve(used);
            kept.map_err(|error| shared.no_room(error))?;
            head.takes_creates = true;
        }
        Ok(())
    }

    /// Ends the file early, and begins the next one so that no request has to wait for that.
    fn rotate(&mut self, file: u64, shared: &Shared) -> Result<(), StoreError> {
        shared.check()?;
        if self.head.as_ref().is_none_or(|head| head.log.number != file) {
            return Ok(());
        }
        self.end_file(shared)?;
        if self.make_room(0, true, shared).is_err() {
            // The disk is nearly full. The next request finds the space that this file did not use.
            shorten(file, shared)?;
        }
        Ok(())
    }

    fn begin_file(&mut self, log: LogFile, len: u64, shared: &Shared) {
        let log = Arc::new(log);
        let state = FileState {
            log: log.clone(),
            len,
            dirty_len: len,
            erase_at: None,
            live: 0,
            written: 0,
            sealed: false,
        };
        shared.index().files.insert(log.number, state);
        self.head = Some(Head {
            log,
            len,
            offset: BLOCK,
            commit: 1,
            records: Vec::new(),
            takes_creates: false,
            torn: false,
        });
    }

    /// Writes into the file that nothing follows, and syncs what was written without a sync. If the disk has no room even for
    /// that, the file stays, and it is tried again with the next request.
    fn end_file(&mut self, shared: &Shared) -> Result<(), StoreError> {
        if let Some(head) = &mut self.head
            && let Err(error) = write_end(&head.log, head.offset, head.commit)
        {
            head.torn = true;
            return Err(shared.no_room(error));
        }
        let Some(head) = self.head.take() else {
            return Ok(());
        };
        if let Err(error) = head.log.sync() {
            return Err(shared.fail("failed to sync a completed log file", &error));
        }
        if let Some(state) = shared.index().files.get_mut(&head.log.number) {
            state.sealed = true;
            if !head.torn {
                state.dirty_len = block_end(head.offset + RECORD_HEAD_LEN as u64);
            }
        }
        shared.ended(
            head.log.number,
            head.records,
            head.offset / head.commit <= SMALL_BYTES,
        );
        Ok(())
    }

    fn commit(&mut self, mut group: Group, shared: &Shared) {
        if group.is_empty() {
            return;
        }
        if !group.has_records() {
            return group.answer(Ok(()));
        }
        let head = self.head.as_mut().expect("records are given a place in a file");
        let started = Instant::now();
        let written = group.write(head.zeros_after(&group), |slices| {
            head.log.write(slices, head.offset)
        });
        if let Err(error) = written {
            let why = shared.no_room(error);
            // What was written of it must never be taken for what follows: nothing does.
            head.torn = true;
            return group.answer(self.end_file(shared).and(Err(why)));
        }
        if group.synced {
            // Pages that could not be written may be dropped, and the next sync succeed without them.
            if !planted(Bug::DiskNotSynced)
                && let Err(error) = head.log.sync()
            {
                return group.answer(Err(shared.fail("failed to sync the log", &error)));
            }
            head.commit += 1;
            self.commit_takes = (self.commit_takes * 7 + started.elapsed()) / 8;
        }
        let begun = std::mem::replace(&mut head.offset, group.end());
        // Zeros in the next file make each sync cheaper, and have the disk write each byte once more.
        let filling =
            (begun..head.offset).contains(&(head.len / 4)) && head.offset / head.commit <= SMALL_BYTES;
        let records = {
            let mut index = shared.index();
            let records = group.apply(&mut index);
            if let Some(state) = index.files.get_mut(&head.log.number) {
                state.written += records.iter().map(RecordMeta::len).sum::<u64>();
            }
            records
        };
        head.records.extend(records);
        let deleted = group.deletes;
        group.answer(Ok(()));
        if filling {
            shared.head_fills();
        }
        if deleted {
            shared.wake_reclaim();
        }
    }

    /// Ends the file in use, so that the next open takes no damage in it for a torn commit. Nothing else may be running.
    pub(super) fn finish(&mut self, shared: &Shared) -> Result<(), StoreError> {
        let Some(head) = &self.head else {
            return Ok(());
        };
        if head.records.is_empty() && !head.torn {
            let retired = shared.directory.retire_unused(&head.log, BLOCK);
            return retired.map_err(|error| shared.no_room(error));
        }
        let file = head.log.number;
        self.end_file(shared)?;
        shorten(file, shared)
    }
}

/// Gives back the space behind the end of a complete file. The background work must not be running.
fn shorten(file: u64, shared: &Shared) -> Result<(), StoreError> {
    let state = shared
        .index()
        .files
        .get(&file)
        .map(|state| (state.log.clone(), state.dirty_len));
    let Some((log, len)) = state else {
        return Ok(());
    };
    log.truncate(len).map_err(|error| shared.no_room(error))?;
    if let Some(state) = shared.index().files.get_mut(&file) {
        state.len = len;
    }
    Ok(())
}

/// Ends a file at `offset`. To be synced, with everything before it.
pub(super) fn write_end(log: &LogFile, offset: u64, commit: u64) -> io::Result<()> {
    let head = RecordHead {
        kind: Kind::End,
        last: true,
        file: log.tag(),
        offset,
        seq: 0,
        body_len: 0,
        target: 0,
        commit,
        body_crc: 0,
    };
    let mut bytes = head.encode("");
    bytes.resize((block_end(offset + bytes.len() as u64) - offset) as usize, 0);
    log.write(&mut [io::IoSlice::new(&bytes)], offset)
}
