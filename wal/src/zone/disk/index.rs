//! Knows where every object is, and how much of each file is still needed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::file::LogFile;
use super::format::record_len;

/// Where an object is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordAddress {
    pub file: u64,
    /// The offset of its record.
    pub offset: u64,
    pub body_len: u64,
    pub seq: u64,
}

/// A log file, and how much of it is needed.
#[derive(Debug)]
pub(super) struct FileState {
    pub log: Arc<LogFile>,
    /// Its size on the disk.
    pub len: u64,
    /// It has only zeros from here on.
    pub dirty_len: u64,
    /// When it has to be emptied and removed, because it holds the bytes of a deleted object.
    pub erase_at: Option<Instant>,
    /// Bytes of records that must not be lost: existing objects, and deletions of objects whose record is still in
    /// another file.
    pub live: u64,
    /// Bytes of all its records. It may be much longer: a commit takes whole blocks.
    pub written: u64,
    /// The file is complete.
    pub sealed: bool,
}

/// All objects and files.
///
/// - An object exists under a key if and only if the key is here. Its record is durable.
/// - A deletion is needed while the file with the object's record exists. Otherwise the object would come back.
/// - While a file is being emptied, its objects may have two records. The file with the newer ones is not removed
///   before the other. So a deletion that names the newer record outlives the older one as well.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub objects: BTreeMap<Box<str>, RecordAddress>,
    pub files: BTreeMap<u64, FileState>,
    /// Bytes of deletions, by the file of the deleted object and the file of the deletion.
    deletions: BTreeMap<u64, BTreeMap<u64, u64>>,
    /// Files that are being emptied, with the files that their records were copied to.
    pub moving: BTreeMap<u64, BTreeSet<u64>>,
    /// Files with a record that cannot be read. They remain, until its object is deleted if the key is known.
    pub damaged: BTreeMap<u64, Option<Box<str>>>,
    /// As in [`LogSettings`](super::LogSettings).
    pub erase_within: Option<Duration>,
}

impl Index {
    /// Where the object is. Most keys that are asked for are those of new chunks: behind all others, and known to be absent
    /// without a search.
    pub(super) fn get(&self, key: &str) -> Option<RecordAddress> {
        let (last, _) = self.objects.last_key_value()?;
        (key <= &**last).then(|| self.objects.get(key).copied())?
    }

    /// Notes where an object is now. It may have been elsewhere.
    pub(super) fn insert(&mut self, key: &str, place: RecordAddress) {
        let len = record_len(key, place.body_len);
        let before = self.objects.insert(key.into(), place);
        self.grow(place.file, len);
        if let Some(before) = before {
            self.shrink(before.file, record_len(key, before.body_len));
        }
    }

    pub(super) fn remove(&mut self, key: &str) {
        let Some(place) = self.objects.remove(key) else {
            return;
        };
        self.shrink(place.file, record_len(key, place.body_len));
        if self
            .damaged
            .get(&place.file)
            .is_some_and(|bad| bad.as_deref() == Some(key))
        {
            self.damaged.remove(&place.file);
        }
        if let Some(state) = self.files.get_mut(&place.file)
            && state.erase_at.is_none()
            && place.body_len > 0
        {
            state.erase_at = self
                .erase_within
                .and_then(|within| Instant::now().checked_add(within));
        }
    }

    /// Whether a deletion in file `holder`, of an object in file `target`, is needed.
    pub(super) fn needs_deletion(&self, holder: u64, target: u64) -> bool {
        holder != target && self.files.contains_key(&target)
    }

    pub(super) fn add_deletion(&mut self, holder: u64, target: u64, len: u64) {
        if self.needs_deletion(holder, target) {
            *self
                .deletions
                .entry(target)
                .or_default()
                .entry(holder)
                .or_default() += len;
            self.grow(holder, len);
        }
    }

    /// A deletion has been copied from one file to another.
    pub(super) fn move_deletion(&mut self, from: u64, to: u64, target: u64, len: u64) {
        let holders = self.deletions.get_mut(&target);
        if let Some(left) = holders.and_then(|holders| holders.get_mut(&from)) {
            *left = left.saturating_sub(len);
            self.shrink(from, len);
            self.add_deletion(to, target, len);
        }
    }

    /// An object in file `from` is now in file `to` as well, and counts there.
    pub(super) fn copied(&mut self, from: u64, to: u64) {
        self.moving.entry(from).or_default().insert(to);
    }

    /// Removes a file that is durably gone. Deletions of its objects are not needed any more either.
    pub(super) fn forget(&mut self, file: u64) -> Option<FileState> {
        let state = self.files.remove(&file);
        for (holder, len) in self.deletions.remove(&file).unwrap_or_default() {
            self.shrink(holder, len);
        }
        self.deletions.retain(|_, holders| {
            holders.remove(&file);
            !holders.is_empty()
        });
        self.moving.remove(&file);
        self.damaged.remove(&file);
        state
    }

    /// A file with nothing that is needed, which can be removed now.
    pub(super) fn empty_file(&self) -> Option<u64> {
        let empty =
            |(file, state): &(&u64, &FileState)| state.sealed && state.live == 0 && !self.received(**file);
        self.files.iter().find(empty).map(|(file, _)| *file)
    }

    /// The file that should be emptied next: one that was begun, or the one with the least to copy. Only files that are
    /// small, or of whose records less than half is needed, are emptied. Most chunks are short-lived: what only has room
    /// between its records will soon be empty by itself.
    pub(super) fn file_to_empty(&self, small: u64) -> Option<u64> {
        let whole = |file: &u64| !self.damaged.contains_key(file);
        if let Some(begun) = self.moving.keys().copied().find(whole) {
            return Some(begun);
        }
        let sparse =
            |state: &FileState| state.sealed && (state.live * 2 < state.written || state.len <= small);
        self.files
            .iter()
            .filter(|(file, state)| sparse(state) && whole(file) && !self.received(**file))
            .min_by_key(|(_, state)| state.live)
            .map(|(file, _)| *file)
    }

    /// The next step towards erasing deleted objects: when it is due, and the file that has to be emptied then, or ended
    /// if it is still appended to. That happens after a quarter of the time, so that most of what the file holds is
    /// deleted by the end of it and need not be copied.
    pub(super) fn next_erasure(&self) -> Option<(Instant, u64)> {
        let early = self.erase_within? / 4 * 3;
        let due = |(file, state): (&u64, &FileState)| {
            let at = state.erase_at?;
            if !state.sealed {
                return Some((at.checked_sub(early).unwrap_or(at), *file));
            }
            (!self.damaged.contains_key(file) && !self.received(*file)).then_some((at, *file))
        };
        self.files.iter().filter_map(due).min()
    }

    /// Makes every erasure due. Returns the files that may hold the bytes of a deleted object.
    pub(super) fn erase_now(&mut self) -> Vec<u64> {
        let mut files: Vec<u64> = self.moving.keys().copied().collect();
        for (file, state) in self
            .files
            .iter_mut()
            .filter(|(_, state)| state.erase_at.is_some())
        {
            state.erase_at = Some(Instant::now());
            files.push(*file);
        }
        files
    }

    /// Whether the file has copies of records that another file still has, too.
    fn received(&self, file: u64) -> bool {
        self.moving.values().any(|receivers| receivers.contains(&file))
    }

    /// Size of all files on the disk.
    pub(super) fn bytes(&self) -> u64 {
        self.files.values().map(|state| state.len).sum()
    }

    fn grow(&mut self, file: u64, len: u64) {
        if let Some(state) = self.files.get_mut(&file) {
            state.live += len;
        }
    }

    fn shrink(&mut self, file: u64, len: u64) {
        if let Some(state) = self.files.get_mut(&file) {
            debug_assert!(
                state.live >= len,
                "more is dropped of file {file} than was needed"
            );
            state.live = state.live.saturating_sub(len);
        }
    }
}
