//! A zone in a directory of the local file system.
//!
//! ```text
//!  file without a name ─► write, sync ─► link under the key ─► sync the directory ─► Created
//!                                         └ taken: Exists
//! ```
//!
//! So whoever sees a key sees the whole object, and of two links one fails. A plain rename would replace the other
//! object.
//!
//! `object_store` has a `LocalFileSystem` too. It answers "already exists" without a sync, so that a writer could take
//! its own unsynced object for durable. It forgets a failed sync, after which the next may succeed without the lost
//! data. And nobody removes what a kill leaves.
//!
//! Needs hard links. On macOS, without `/proc`, or if the file system has no unnamed files, `.tmp/` takes their
//! place. A file for each object makes a directory behave like a bucket, so that the same tests hold for both.

mod list;
mod temp;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rustix::buffer::spare_capacity;
use rustix::fs::{AtFlags, Mode, OFlags, fstat, mkdirat, openat, stat, statat, unlinkat};
use rustix::io::{Errno, pread};
use temp::TempFiles;

use super::platform::is_unsupported;
use super::salvage::logs_set_aside;
use super::{
    Blocking, CreateOutcome, Leftover, Payload, ReadRange, StoreError, ZoneStore, check_key, check_prefix,
};
use crate::DeadKey;

/// Bytes of large objects that are on their way to the disk at a time.
const PIECE_LEN: u64 = 1 << 20;
/// The most directories that are kept open.
const DIRS_MAX: usize = 256;

/// Objects as files, keys as paths below one directory.
///
/// - Every file under a key is whole and synced. `Created` and `Exists` mean that its name is synced too. The same
///   holds for an object that `get` returned.
/// - Only real directories are entered: neither a key nor a symbolic link leads out of the root.
/// - After a failed sync nothing more is promised: every later call is `Corrupt` until the store is opened again.
///
/// Several processes of one machine may share a directory. But what one of them reads while another is creating it may
/// be lost to a power failure. Temporary files of a process that was killed are removed by an open a day later.
#[derive(Debug, Clone)]
pub struct LocalStore {
    inner: Arc<Inner>,
    blocking: Blocking,
    /// Of the directory, if others have to know that it is in use.
    _lock: Option<Arc<File>>,
}

#[derive(Debug)]
struct Inner {
    root: PathBuf,
    root_fd: Arc<File>,
    temp: TempFiles,
    /// Open directories. Each is synced, and so is its entry in its parent.
    dirs: Mutex<BTreeMap<String, Arc<File>>>,
    /// Keys whose link may not be synced yet, with the number of calls that work on them.
    unsynced: Mutex<BTreeMap<String, usize>>,
    /// Held while a piece of a large object is written.
    piece: Mutex<()>,
    /// A sync has failed.
    failed: AtomicBool,
}

impl LocalStore {
    /// Opens a directory and creates it with its parents if need be. Blocks.
    pub fn open(root: impl AsRef<Path>, blocking: Blocking) -> Result<Self, StoreError> {
        let root = root.as_ref();
        let opened = || -> io::Result<Inner> {
            create_dir_durably(root)?;
            let root = root.canonicalize()?;
            let root_fd = Arc::new(File::open(&root)?);
            root_fd.sync_all()?;
            let temp = TempFiles::open(&root_fd)?;
            Ok(Inner {
                root,
                root_fd,
                temp,
                dirs: Mutex::default(),
                unsynced: Mutex::default(),
                piece: Mutex::default(),
                failed: AtomicBool::new(false),
            })
        };
        match opened() {
            Ok(inner) => Ok(Self {
                inner: Arc::new(inner),
                blocking,
                _lock: None,
            }),
            Err(error) => Err(explain(&root.display(), error)),
        }
    }

    /// The same, with a lock that is held as long as it is open.
    pub(super) fn locked(self, lock: Option<File>) -> Self {
        Self {
            _lock: lock.map(Arc::new),
            ..self
        }
    }

    /// Creates an object if there is none. Blocks.
    pub(super) fn create_now(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        self.inner.create(key, payload)
    }

    /// All keys under a prefix. Blocks.
    pub(super) fn keys_under(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        list::list(&self.inner.root, prefix, None, usize::MAX).map_err(|error| explain(&prefix, error))
    }

    async fn run<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&Inner, &str) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (inner, key) = (Arc::clone(&self.inner), key.to_owned());
        let work = move || {
            if inner.failed.load(Ordering::Acquire) {
                return Err(StoreError::Corrupt(
                    "a sync failed earlier; restart to check the disk".into(),
                ));
            }
            work(&inner, &key)
        };
        self.blocking
            .run(work)
            .await
            .unwrap_or_else(|| Err(StoreError::Retry("shutting down".into())))
    }
}

#[async_trait]
impl ZoneStore for LocalStore {
    async fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        check_key(key)?;
        let payload = payload.clone();
        self.run(key, move |inner, key| inner.create(key, &payload)).await
    }

    async fn get(&self, key: &str, range: ReadRange) -> Result<Option<Bytes>, StoreError> {
        check_key(key)?;
        self.run(key, move |inner, key| inner.read(key, &range, read_at))
            .await
    }

    async fn get_pieces(
        &self,
        key: &str,
        range: Range<u64>,
        piece_len: usize,
    ) -> Result<Option<Vec<Bytes>>, StoreError> {
        check_key(key)?;
        let range = ReadRange::Range(range);
        self.run(key, move |inner, key| {
            inner.read(key, &range, |file, range| {
                let starts = range.clone().step_by(piece_len);
                starts
                    .map(|start| read_at(file, start..range.end.min(start + piece_len as u64)))
                    .collect()
            })
        })
        .await
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        check_prefix(prefix)?;
        let after = after.map(str::to_owned);
        self.run(prefix, move |inner, prefix| {
            inner.list(prefix, after.as_deref(), limit)
        })
        .await
    }

    async fn list_sizes(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, u64)>, StoreError> {
        let keys = self.list(prefix, after, limit).await?;
        self.run(prefix, move |inner, _| {
            let sized = |key: String| match statat(&inner.root_fd, &key, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(file) => Ok((key, file.st_size as u64)),
                Err(Errno::NOENT) => Ok((key, 0)),
                Err(error) => Err(explain(&key, error.into())),
            };
            keys.into_iter().map(sized).collect()
        })
        .await
    }

    async fn leftovers(&self) -> Result<Vec<Leftover>, StoreError> {
        let list = |inner: &Inner, _: &str| {
            logs_set_aside(&inner.root).map_err(|error| explain(&inner.root.display(), error))
        };
        self.run("", list).await
    }

    async fn erase_deleted(&self) -> Result<(), StoreError> {
        let remove = |inner: &Inner, _: &str| match inner.temp.remove_left() {
            Ok(None) => Ok(()),
            Ok(Some(file)) => Err(StoreError::Retry(format!(
                "the unfinished file {} is kept for a day; delete it if its writer has crashed",
                inner.root.join(file).display()
            ))),
            Err(error) => Err(explain(&inner.root.display(), error.into())),
        };
        self.run("", remove).await
    }

    async fn delete(&self, key: &DeadKey) -> Result<(), StoreError> {
        check_key(key)?;
        self.run(key, |inner, key| inner.delete(key)).await
    }
}

impl Inner {
    /// Listings go by path, so they prove nothing once the path leads to another directory than the open one.
    fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let keys = list::list(&self.root, prefix, after, limit).map_err(|error| explain(&prefix, error))?;
        match (fstat(&self.root_fd), stat(&self.root)) {
            (Ok(open), Ok(named)) if (open.st_dev, open.st_ino) == (named.st_dev, named.st_ino) => Ok(keys),
            _ => Err(StoreError::Retry(format!(
                "{} was moved, removed or unmounted",
                self.root.display()
            ))),
        }
    }

    fn create(&self, key: &str, payload: &Payload) -> Result<CreateOutcome, StoreError> {
        let (dir_key, name) = split(key);
        let failed = |error: io::Error| {
            // Somebody may have removed the directory: look for it again next time.
            lock(&self.dirs).clear();
            explain(&key, error)
        };
        let dir = self.dir(dir_key).map_err(failed)?;
        let mut temp = self.temp.create(&dir).map_err(failed)?;
        // The file is ours alone: if this fails it is thrown away, and the next try writes another.
        self.write_synced(temp.file(), payload).map_err(failed)?;
        let unsynced = Unsynced::mark(self, key);
        let outcome = match temp.link(&dir, name) {
            Ok(()) => CreateOutcome::Created,
            Err(Errno::EXIST) => CreateOutcome::Exists,
            Err(error) if is_unsupported(error) || matches!(error, Errno::PERM | Errno::XDEV) => {
                lock(&self.dirs).clear();
                return Err(no_hard_links(&self.root, error));
            }
            Err(error) => return Err(failed(error.into())),
        };
        // Also for `Exists`: the other's link may not be synced yet.
        self.sync(&dir, unsynced)?;
        Ok(outcome)
    }

    /// Writes and syncs a piece at a time, and of large objects one piece of all: synced at its end, such an object would
    /// fill the device's queue, and what others sync meanwhile would wait behind all of it. Chunks are no large objects.
    fn write_synced(&self, file: &File, payload: &Payload) -> io::Result<()> {
        if payload.len() <= 2 * PIECE_LEN {
            write_parts(file, payload)?;
            return file.sync_data();
        }
        for piece in payload.pieces(PIECE_LEN) {
            let _turn = lock(&self.piece);
            write_parts(file, &piece)?;
            file.sync_data()?;
        }
        Ok(())
    }

    /// What `bytes` reads of the object at the range, which is within it.
    fn read<T>(
        &self,
        key: &str,
        range: &ReadRange,
        bytes: impl Fn(&File, Range<u64>) -> io::Result<T>,
    ) -> Result<Option<T>, StoreError> {
        let read = || -> io::Result<Option<(Arc<File>, T)>> {
            let (dir_key, name) = split(key);
            let Some(dir) = self.existing_dir(dir_key)? else {
                return Ok(None);
            };
            let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
            let file = match openat(&dir, name, flags, Mode::empty()) {
                Ok(file) => File::from(file),
                Err(Errno::NOENT) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            let metadata = file.metadata()?;
            if !metadata.is_file() {
                return Err(Errno::ISDIR.into());
            }
            Ok(Some((dir, bytes(&file, range.within(metadata.len()))?)))
        };
        match read() {
            Ok(None) => Ok(None),
            Ok(Some((dir, bytes))) => {
                // A key is marked before its link is made, so that what was seen above is marked or synced.
                if lock(&self.unsynced).contains_key(key) {
                    self.sync(&dir, Unsynced::mark(self, key))?;
                }
                Ok(Some(bytes))
            }
            Err(error) => Err(explain(&key, error)),
        }
    }

    fn delete(&self, key: &str) -> Result<(), StoreError> {
        let (dir_key, name) = split(key);
        let remove = || -> io::Result<()> {
            let Some(dir) = self.existing_dir(dir_key)? else {
                return Ok(());
            };
            match unlinkat(&dir, name, AtFlags::empty()) {
                Ok(()) | Err(Errno::NOENT) => Ok(()),
                Err(error) => Err(error.into()),
            }
        };
        remove().map_err(|error| explain(&key, error))
    }

    /// Opens a directory, and creates it if need be.
    fn dir(&self, key: &str) -> io::Result<Arc<File>> {
        match self.existing_dir(key)? {
            Some(dir) => Ok(dir),
            None => {
                let (parent, name) = split(key);
                let parent_fd = self.dir(parent)?;
                // The top level decides who may read. Whoever can read an existing store can also read what is added.
                let mode = if parent.is_empty() { 0o700 } else { 0o755 };
                match mkdirat(&parent_fd, name, Mode::from_raw_mode(mode)) {
                    Ok(()) | Err(Errno::EXIST) => {}
                    Err(error) => return Err(error.into()),
                }
                self.existing_dir(key)?.ok_or_else(|| Errno::NOENT.into())
            }
        }
    }

    /// A directory, if it is there. When seen for the first time it is synced, and its entry in its parent too: the
    /// process that made them may have died before it did so.
    fn existing_dir(&self, key: &str) -> io::Result<Option<Arc<File>>> {
        if key.is_empty() {
            return Ok(Some(Arc::clone(&self.root_fd)));
        }
        if let Some(dir) = lock(&self.dirs).get(key) {
            return Ok(Some(Arc::clone(dir)));
        }
        let (parent, name) = split(key);
        let Some(parent) = self.existing_dir(parent)? else {
            return Ok(None);
        };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let dir = match openat(&parent, name, flags, Mode::empty()) {
            Ok(dir) => Arc::new(File::from(dir)),
            Err(Errno::NOENT) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        // Another try could succeed without having written what the first one lost.
        dir.sync_all()
            .and_then(|()| parent.sync_all())
            .inspect_err(|_| self.failed.store(true, Ordering::Release))?;
        let mut dirs = lock(&self.dirs);
        if dirs.len() >= DIRS_MAX {
            dirs.clear();
        }
        dirs.insert(key.to_owned(), Arc::clone(&dir));
        Ok(Some(dir))
    }

    /// Makes links durable. A failed sync may have dropped data, and the next one would succeed without them. So the
    /// store is unusable after one failure.
    fn sync(&self, dir: &File, unsynced: Unsynced<'_>) -> Result<(), StoreError> {
        if let Err(error) = dir.sync_all() {
            self.failed.store(true, Ordering::Release);
            std::mem::forget(unsynced);
            return Err(StoreError::Corrupt(format!(
                "failed to sync a directory of {}: {error}",
                self.root.display()
            )));
        }
        Ok(())
    }
}

/// Marks a key as not synced while it lives.
struct Unsynced<'a> {
    inner: &'a Inner,
    key: &'a str,
}

impl<'a> Unsynced<'a> {
    fn mark(inner: &'a Inner, key: &'a str) -> Self {
        *lock(&inner.unsynced).entry(key.to_owned()).or_default() += 1;
        Self { inner, key }
    }
}

impl Drop for Unsynced<'_> {
    fn drop(&mut self) {
        let mut unsynced = lock(&self.inner.unsynced);
        if let Some(count) = unsynced.get_mut(self.key) {
            *count -= 1;
            if *count == 0 {
                unsynced.remove(self.key);
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

fn split(key: &str) -> (&str, &str) {
    key.rsplit_once('/').unwrap_or(("", key))
}

fn write_parts(mut file: &File, payload: &Payload) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = payload.parts().iter().map(|part| IoSlice::new(part)).collect();
    let mut rest = &mut slices[..];
    // Drops empty slices at the front: a write of nothing would look like the end of the device.
    IoSlice::advance_slices(&mut rest, 0);
    while !rest.is_empty() {
        match file.write_vectored(rest) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => IoSlice::advance_slices(&mut rest, written),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The bytes at the range, which the file is long enough for.
fn read_at(file: &File, range: Range<u64>) -> io::Result<Bytes> {
    let len = (range.end - range.start) as usize;
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let at = range.start + bytes.len() as u64;
        match pread(file, spare_capacity(&mut bytes), at) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The allocator may have given more room than was asked for.
    bytes.truncate(len);
    Ok(bytes.into())
}

/// New directories are for their owner alone. Existing ones keep their mode.
pub fn create_dir_durably(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return sync_ancestors(path);
    }
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    create_dir_durably(parent)?;
    match std::fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    File::open(parent)?.sync_all()
}

/// Makes the path of an existing directory durable. Whoever created it may not have: a killed process, or `mkdir -p`.
fn sync_ancestors(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    use std::os::unix::fs::MetadataExt;

    let device = path.metadata()?.dev();
    let synced = path.canonicalize().and_then(|path| {
        for ancestor in path.ancestors().skip(1) {
            if ancestor.metadata()?.dev() != device {
                break;
            }
            File::open(ancestor)?.sync_all()?;
        }
        Ok(())
    });
    match synced {
        // Millrace cannot have created anything in such a directory.
        Err(error)
            if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput)
                || Errno::from_io_error(&error).is_some_and(is_unsupported) =>
        {
            Ok(())
        }
        synced => synced,
    }
}

pub(super) fn explain(what: &dyn std::fmt::Display, error: io::Error) -> StoreError {
    let message = format!("{what}: {error}");
    match Errno::from_io_error(&error) {
        Some(Errno::ACCESS | Errno::PERM | Errno::ROFS) => StoreError::Denied(message),
        Some(Errno::NOTDIR | Errno::ISDIR | Errno::NAMETOOLONG | Errno::LOOP) => StoreError::Invalid(message),
        Some(Errno::IO) => StoreError::Corrupt(message),
        Some(Errno::NOSPC | Errno::DQUOT) => StoreError::Full(message),
        Some(error) if is_unsupported(error) => {
            StoreError::Misconfigured(format!("{message}; use another file system"))
        }
        _ => StoreError::Retry(message),
    }
}

/// SMB shares, FAT and most buckets mounted with FUSE have none.
fn no_hard_links(root: &Path, error: Errno) -> StoreError {
    let message = format!(
        "failed to create a hard link in {}: {error}. A directory store needs one file system that \
         supports hard links; move it, or use an object store URL such as s3://",
        root.display()
    );
    match error {
        Errno::PERM => StoreError::Denied(message),
        _ => StoreError::Misconfigured(message),
    }
}

#[cfg(test)]
mod tests;
