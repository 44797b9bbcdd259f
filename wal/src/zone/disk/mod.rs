//! A zone on a disk of this machine: objects one behind the other in a log.
//!
//! ```text
//!  create, delete ─► queue ─► writer: a group ─► log file: one write, one sync ─► index ─► answers
//!  get ────────────► index ─► log file
//!  in the background: reclaim empties and removes files, and makes new ones ready
//!  at the next open: replay reads the log files, or the index beside each complete one (sidecar)
//! ```
//!
//! Creates that arrive while a commit is under way are gathered, written with one call and synced once. So a lone
//! create costs one write and one sync, and many share them. On a quick disk a small, lone create may be committed by its
//! caller, which saves waking the writer and being woken by it.
//!
//! [`format`] is what is on the disk, [`directory`] the files, [`file`] one of them. Commits are written past the page
//! cache ([`direct`]).
//!
//! The log has one copy of everything, so it cannot undo damage, but it never hides any. A missing file ([`manifest`]) or
//! records that cannot be parsed ([`scan`]) fail the open. A damaged object fails the read of it, and does no harm once
//! it is deleted. Only the last commit before a crash cannot be told from a torn one, and is discarded with a warning.
//!
//! A replica store's disk has a thread of its own. Skipping that hand-over would save a few percent, but a node must
//! outlast a disk that hangs.

mod direct;
mod directory;
mod file;
mod format;
mod group;
mod index;
mod manifest;
mod queue;
mod reclaim;
mod replay;
mod scan;
mod settings;
mod shared;
mod sidecar;
mod writer;

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use directory::Directory;
use format::{BLOCK, RecordHead, record_len};
use index::RecordAddress;
use parking_lot::Mutex;
use queue::Request;
pub use settings::LogSettings;
use shared::Shared;
use tokio::sync::oneshot;

use super::{
    Blocking, CreateOutcome, Payload, ReadRange, StoreError, ZoneStore, check_key, check_prefix, local,
};
use crate::DeadKey;
use crate::format::crc;

/// Bytes of the longest object.
pub const DISK_OBJECT_BYTES_MAX: u64 = 256 << 20;
/// Checksums of payloads up to this size are computed in the caller's task.
const CHECKED_INLINE_BYTES_MAX: u64 = 256 << 10;
/// Keys that are taken from the index at a time.
const LIST_PAGE: usize = if cfg!(test) { 4 } else { 1024 };

const ERASURE_POLL: Duration = Duration::from_millis(50);

/// Bounds of a disk store.
#[derive(Debug, Clone)]
pub struct DiskOptions {
    /// Size of a log file. A file for an object that does not fit is longer. The space is taken from the disk when the
    /// file is made. On a small volume files are smaller.
    pub file_bytes: u64,
    /// Bytes of creates that may wait for their commit, over all callers. Others wait before they are accepted.
    pub pending_bytes_max: u64,
    /// Bytes that all files may take together. Beyond that the disk counts as full.
    pub bytes_max: u64,
    /// Where reads make their system calls. Commits and background work have threads of their own, except with
    /// [`Blocking::Inline`]: then everything is done within the calls.
    pub blocking: Blocking,
    pub log: LogSettings,
}

impl DiskOptions {
    /// Makes files smaller on a small volume. The log keeps up to three of them even when it is empty, and grows by a whole
    /// one at a time, which has to fit into half of the node's default disk reserve.
    fn fitted_to_volume(self, directory: &Path) -> Self {
        const FILE_BYTES_MIN: u64 = 4 << 20;
        let volume = directory
            .ancestors()
            .find_map(|path| rustix::fs::statvfs(path).ok());
        let volume_bytes = volume.map(|volume| volume.f_blocks.saturating_mul(volume.f_frsize));
        let fitting = volume_bytes.and_then(|bytes| (bytes / 32).checked_ilog2());
        let file_bytes = fitting.map_or(u64::MAX, |log2| FILE_BYTES_MIN.max(1 << log2));
        Self {
            file_bytes: self.file_bytes.min(file_bytes),
            ..self
        }
    }
}

impl Default for DiskOptions {
    fn default() -> Self {
        Self {
            file_bytes: 64 << 20,
            pending_bytes_max: 64 << 20,
            bytes_max: u64::MAX,
            blocking: Blocking::default(),
            log: LogSettings::default(),
        }
    }
}

/// Objects in a log, in one directory that one process uses at a time.
///
/// - `Created` and `Exists` mean that the object's record is synced. The same holds for an object that a `get`
///   returned. However the process or the machine ends, an object is there whole or not at all.
/// - A `delete` counts from its answer on, even if the process is killed. A power loss may undo it.
/// - A `get` of a whole object checks its checksum. A `get` of a range does not: whoever reads ranges has checksums
///   within.
/// - After a failed sync nothing more is promised: every later call is `Corrupt` until the store is opened again.
/// - On a full disk creates are answered with `Retry`, and existing objects are not harmed. Deletes go on, because a
///   file is always kept in reserve for them.
/// - The log takes about twice the bytes of its objects, and a few files more. Memory holds the key of each object and
///   some 100 bytes.
///
/// Log files are taken from the disk whole. Those after the first are filled with zeros in the background before they
/// are used, and free files are used again before new ones are made. So a commit syncs nothing but its own bytes. If
/// the file grew, the file system would write its journal too. On a file system that never writes in place this gains
/// nothing.
///
/// Dropping the last clone waits until all requests are committed, and closes the log.
#[derive(Debug, Clone)]
pub struct DiskStore {
    open: Arc<Open>,
    commits_in_callers: bool,
}

/// Ends the threads when the last store is gone.
#[derive(Debug)]
struct Open {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl DiskStore {
    /// Opens a directory and creates it with its parents if need be. Blocks: complete log files are read by their
    /// indexes, the one that was in use in full. A directory without objects is a blank zone.
    ///
    /// # Errors
    ///
    /// `Invalid` if a bound is out of reason; `Retry` if another process uses the directory; `Corrupt` if committed
    /// records are missing or cannot be parsed. Then nothing was changed.
    pub fn open(directory: impl AsRef<Path>, options: DiskOptions) -> Result<Self, StoreError> {
        if options.file_bytes < 4 * BLOCK
            || !options.file_bytes.is_multiple_of(BLOCK)
            || options.pending_bytes_max == 0
        {
            return Err(StoreError::Invalid(format!(
                "the log file size must be a multiple of {BLOCK} bytes and at least 4 times that, and the \
                 pending bytes limit must not be zero"
            )));
        }
        let path = directory.as_ref();
        let options = options.fitted_to_volume(path);
        let io = |error| local::explain(&path.display(), error);
        local::create_dir_durably(path).map_err(io)?;
        let (directory, found) = Directory::open(path, &options, true).map_err(io)?;
        let mut contents = replay::read(&directory, &found).map_err(io)?;
        refuse(path, &contents.faults)?;
        directory.begin(&found).map_err(io)?;
        contents.complete(&directory).map_err(io)?;
        let replayed = contents.build(options.log.erase_within).map_err(io)?;
        let shared = Arc::new(Shared::new(directory, options, replayed));
        let threads = match shared.blocking {
            Blocking::Inline => Vec::new(),
            Blocking::Pool => shared::start(&shared)
                .map_err(|error| StoreError::Retry(format!("failed to start a thread: {error}")))?,
        };
        Ok(Self::new(shared, threads))
    }

    /// Opens an existing directory without changing anything in it. Creates and deletes are `Denied`. Blocks.
    ///
    /// # Errors
    ///
    /// As for [`open`](Self::open).
    pub fn open_read_only(directory: &Path, blocking: Blocking) -> Result<Self, StoreError> {
        let (store, faults) = Self::salvage(directory, blocking)?;
        refuse(directory, &faults).map(|()| store)
    }

    /// The same for a log that may be damaged: the objects that can be found, and why others may be missing or deleted
    /// ones may be back.
    pub(super) fn salvage(path: &Path, blocking: Blocking) -> Result<(Self, Vec<String>), StoreError> {
        let io = |error| local::explain(&path.display(), error);
        let options = DiskOptions {
            blocking,
            ..DiskOptions::default()
        };
        let (directory, found) = Directory::open(path, &options, false).map_err(io)?;
        let mut contents = replay::read(&directory, &found).map_err(io)?;
        let faults = std::mem::take(&mut contents.faults);
        let mut replayed = contents.build(None).map_err(io)?;
        // No index is written for them.
        replayed.unindexed.clear();
        let shared = Arc::new(Shared::new(directory, options, replayed));
        Ok((Self::new(shared, Vec::new()), faults))
    }

    /// Whether an existing directory shows no sign that a log ever was in it.
    pub(super) fn is_blank(path: &Path) -> Result<bool, StoreError> {
        Directory::is_blank(path).map_err(|error| local::explain(&path.display(), error))
    }

    fn new(shared: Arc<Shared>, threads: Vec<JoinHandle<()>>) -> Self {
        let threads = Mutex::new(threads);
        Self {
            open: Arc::new(Open { shared, threads }),
            commits_in_callers: false,
        }
    }

    /// The same store, for callers whose task has nothing to do until its create is answered: a create may
    /// [block](millrace_relay::try_block) it, timeouts and all. Not for one of several stores, which a node has to outlast.
    pub fn committing_in_callers(self) -> Self {
        Self {
            commits_in_callers: true,
            ..self
        }
    }

    /// Size of its files on the disk.
    pub fn disk_bytes(&self) -> u64 {
        let used = self.shared().index().bytes();
        used + self.shared().directory.free_bytes()
    }

    /// Size of an object; `None` if there is none. Needs no I/O.
    pub fn object_len(&self, key: &str) -> Result<Option<u64>, StoreError> {
        check_key(key)?;
        self.shared().check()?;
        Ok(self.shared().find(key).map(|(place, _)| place.body_len))
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.open.shared
    }

    fn writable(&self) -> Result<&Arc<Shared>, StoreError> {
        let shared = self.shared();
        if !shared.directory.is_writable() {
            let path = shared.directory.path().display();
            return Err(StoreError::Denied(format!("{path} is open read-only")));
        }
        shared.check().map(|()| shared)
    }

    async fn body_crc(&self, payload: &Payload) -> Result<u32, StoreError> {
        fn crc(payload: &Payload) -> u32 {
            let append = |crc, part: &Bytes| crc::append(crc, part);
            payload.parts().iter().fold(0, append)
        }
        if let Some(known) = payload.known_crc() {
            debug_assert_eq!(known, crc(payload));
            return Ok(known);
        }
        if payload.len() <= CHECKED_INLINE_BYTES_MAX {
            return Ok(crc(payload));
        }
        let payload = payload.clone();
        let computed = self.shared().blocking.run(move || crc(&payload)).await;
        computed.ok_or_else(shared::shutting_down)
    }

    /// Hands a request over and waits for its answer.
    async fn ask<T>(
        &self,
        request: Request,
        answer: oneshot::Receiver<Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        if self.commits_in_callers && matches!(request, Request::Create { .. }) {
            self.shared().commit_or_submit(request)?;
        } else {
            self.shared().submit(request)?;
        }
        self.shared().reclaim_inline();
        answer.await.unwrap_or_else(|_| Err(shared::shutting_down()))
    }
}

#[async_trait]
impl ZoneStore for DiskStore {
    async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        check_key(key)?;
        if payload.len() > DISK_OBJECT_BYTES_MAX {
            return Err(StoreError::Invalid(format!(
                "an object must be at most {DISK_OBJECT_BYTES_MAX} bytes (got {})",
                payload.len()
            )));
        }
        let shared = self.writable()?;
        if shared.index().get(key).is_some() {
            return Ok(CreateOutcome::Exists);
        }
        let permit = shared.permit(payload.len()).await?;
        let body_crc = self.body_crc(payload).await?;
        let (reply, answer) = oneshot::channel();
        let request = Request::Create {
            key: key.into(),
            payload: payload.clone(),
            body_crc,
            reply,
            permit,
        };
        self.ask(request, answer).await
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        check_key(key)?;
        let shared = self.shared();
        shared.check()?;
        let Some((place, log)) = shared.find(key) else {
            return Ok(None);
        };
        let bytes = range.within(place.body_len);
        if range != ReadRange::Full && bytes.is_empty() {
            return Ok(Some(Bytes::new()));
        }
        let (reading, key) = (shared.clone(), key.to_owned());
        let read = move || {
            let read = match range {
                ReadRange::Full => read_whole(&log, &key, place),
                _ => {
                    let at = place.offset + record_len(&key, 0) + bytes.start;
                    let len = (bytes.end - bytes.start) as usize;
                    log.read_up_to(at, len)
                        .map(|read| (read.len() == len).then(|| read.into()))
                }
            };
            // Before the read has ended, neither the file may be used again, nor the directory by another process.
            drop(log);
            match read {
                Ok(Some(bytes)) => Ok(Some(bytes)),
                Ok(None) => Err(StoreError::Corrupt(format!(
                    "{key}: its record at byte {} of {} is damaged",
                    place.offset,
                    reading.directory.log_path(place.file).display()
                ))),
                Err(error) => Err(local::explain(&key, error)),
            }
        };
        let read = shared.blocking.run(read).await;
        read.unwrap_or_else(|| Err(shared::shutting_down()))
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        check_prefix(prefix)?;
        self.shared().check()?;
        let after = after.filter(|after| *after >= prefix);
        let mut keys: Vec<String> = Vec::new();
        while keys.len() < limit {
            let from = match keys.last().map(String::as_str).or(after) {
                Some(after) => Bound::Excluded(after),
                None => Bound::Included(prefix),
            };
            // In pages: commits must not wait for a long listing.
            let page = LIST_PAGE.min(limit - keys.len());
            let index = self.shared().index();
            let next: Vec<String> = index
                .objects
                .range::<str, _>((from, Bound::Unbounded))
                .map(|(key, _)| &**key)
                .take_while(|key| key.starts_with(prefix))
                .take(page)
                .map(str::to_owned)
                .collect();
            drop(index);
            let ended = next.len() < page;
            keys.extend(next);
            if ended {
                break;
            }
        }
        Ok(keys)
    }

    async fn erase_deleted(&self) -> Result<(), StoreError> {
        let shared = self.writable()?;
        let mut files = shared.index().erase_now();
        shared.wake_reclaim();
        shared.reclaim_inline();
        loop {
            shared.check()?;
            files.retain(|file| shared.index().files.contains_key(file));
            if files.is_empty() {
                return Ok(());
            }
            if let Some(file) = files
                .iter()
                .find(|file| shared.index().damaged.contains_key(file))
            {
                return Err(StoreError::Corrupt(format!(
                    "{} is damaged, so the deleted data in it is kept; run `millrace storage verify`",
                    shared.directory.log_path(*file).display()
                )));
            }
            tokio::time::sleep(ERASURE_POLL).await;
        }
    }

    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        let key: &str = key;
        check_key(key)?;
        let shared = self.writable()?;
        // An object whose create has not been answered may be taken as created later.
        if shared.index().get(key).is_none() {
            return Ok(());
        }
        let permit = shared.permit(0).await?;
        let (reply, answer) = oneshot::channel();
        let key = key.into();
        self.ask(Request::Delete { key, reply, permit }, answer).await
    }
}

fn refuse(directory: &Path, faults: &[String]) -> Result<(), StoreError> {
    if faults.is_empty() {
        return Ok(());
    }
    Err(StoreError::Corrupt(format!(
        "the log in {} is incomplete: {}",
        directory.display(),
        faults.join("; ")
    )))
}

/// The body of a record; `None` if it is not what was written.
fn read_whole(log: &file::LogFile, key: &str, place: RecordAddress) -> std::io::Result<Option<Bytes>> {
    let len = record_len(key, place.body_len) as usize;
    let record = log.read_up_to(place.offset, len)?;
    let head = RecordHead::decode(&record, log.tag(), place.offset);
    let body_at = record_len(key, 0) as usize;
    let whole = record.len() == len
        && head.is_some_and(|(head, found)| {
            found == key && head.seq == place.seq && head.body_crc == crc::of(&record[body_at..])
        });
    Ok(whole.then(|| Bytes::from(record).slice(body_at..)))
}

impl Drop for Open {
    fn drop(&mut self) {
        self.shared.close();
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            // What it panicked with was reported, and the store refuses everything.
            let _ = thread.join();
        }
        self.shared.finish();
    }
}

#[cfg(test)]
mod tests;
