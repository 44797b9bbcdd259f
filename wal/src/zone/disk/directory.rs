//! The directory of a disk store: which files there are, and which are free for use.
//!
//! | name | what it is |
//! |---|---|
//! | `lock` | held by the process that uses the directory |
//! | `manifest` | which log files must exist |
//! | `<number>.log` | a log file |
//! | `<number>.index` | the index of a complete log file |
//! | `<number>.spare` | a log file that is not needed any more, to be used again. It holds only zeros if its first block does |
//! | `<number>.blank` | room that was taken and never written |
//!
//! Numbers are 16 hexadecimal digits. One that ever named a file is never given to another log.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, MutexGuard};
use rand::TryRngCore;
use rand::rngs::OsRng;
use rustix::io::Errno;

use super::DiskOptions;
use super::file::{LogFile, allocate, erase, fill_with_zeros};
use super::format::{BLOCK, FileHead, encode_file_head};
use super::manifest::{self, Manifest, Recorded};
use crate::zone::platform::FileSystem;

const LOCK: &str = "lock";
/// The most files that are kept for use again.
const SPARES_MAX: usize = 2;
/// On a disk that is nearly full, a part in so many of a file's room is enough for another one: all that makes room again
/// has to be written there. Longer than the files that are emptied because they are small, or they would be copied into each
/// other for ever.
const RESERVE_PART: u64 = 4;
const RESERVE_BYTES_MIN: u64 = 12 * BLOCK;

/// A directory that this process uses alone.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    handle: File,
    /// `None` if it is only read, and has no such file.
    _lock: Option<File>,
    /// `None` if it is only read.
    manifest: Option<Mutex<Manifest>>,
    #[cfg(test)]
    unsalted: bool,
    /// Size of a new file, unless it has to be longer.
    file_bytes: u64,
    /// Size that all files may have together.
    bytes_max: u64,
    /// Whether files that were written before are worth keeping.
    in_place: bool,
    stock: Mutex<Stock>,
    /// Held while a log file is removed: the manifest allows for one at a time.
    removing: Mutex<()>,
}

/// What becomes of a log file that is not needed any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reuse {
    No,
    /// It is removed, and a blank file takes its space.
    Space,
    /// It is used again if there are few such files, after so many of its bytes were overwritten with zeros.
    Zeroed(u64),
}

/// Files that wait for use.
#[derive(Debug, Default)]
struct Stock {
    /// By number.
    free: BTreeMap<u64, Free>,
    /// Size of the files that are being filled, and wait for use after that.
    filling: u64,
    next_number: u64,
}

#[derive(Debug, Clone, Copy)]
struct Free {
    /// Every block of it was.
    written: bool,
    len: u64,
}

impl Stock {
    fn bytes(&self) -> u64 {
        self.filling + self.free.values().map(|free| free.len).sum::<u64>()
    }

    /// One of at least `len_min` bytes. Commits to one that was written before are faster.
    fn find(&self, len_min: u64) -> Option<(u64, Free)> {
        let long_enough = self.free.iter().filter(|(_, free)| free.len >= len_min);
        let best = long_enough.max_by_key(|(number, free)| (free.written, **number));
        best.map(|(number, free)| (*number, *free))
    }
}

/// The files in a directory that was opened.
#[derive(Debug)]
pub(super) struct Found {
    pub logs: Vec<u64>,
    pub recorded: Recorded,
    /// Nothing shows that there ever was a log in the directory.
    pub is_blank: bool,
    /// All other numbered files, with their extensions.
    others: Vec<(u64, String)>,
}

impl Directory {
    /// Locks an existing directory and lists its files. Unless it is `writable`, other readers may have it open too.
    pub(super) fn open(path: &Path, options: &DiskOptions, writable: bool) -> io::Result<(Self, Found)> {
        let path = path.canonicalize()?;
        let handle = File::open(&path)?;
        let (lock, lock_len) = lock(&path, writable)?;
        let recorded = Recorded::read(&path, lock_len)?;
        let (mut logs, mut others) = (Vec::new(), Vec::new());
        let mut next_number = match recorded {
            Recorded::Current(digest) => digest.end,
            _ => 0,
        };
        for entry in fs::read_dir(&path)? {
            let name = entry?.file_name();
            let Some((number, kind)) = name.to_str().and_then(parse_name) else {
                continue;
            };
            next_number = next_number.max(number + 1);
            match kind {
                "log" => logs.push(number),
                kind => others.push((number, kind.to_owned())),
            }
        }
        logs.sort_unstable();
        let found = Found {
            is_blank: logs.is_empty() && lock_len.is_none() && recorded == Recorded::Nothing,
            logs,
            recorded,
            others,
        };
        let manifest = match lock.as_ref().filter(|_| writable) {
            Some(lock) => Some(Mutex::new(Manifest::new(&path, lock.try_clone()?))),
            None => None,
        };
        let directory = Self {
            in_place: FileSystem::of(&path)?.writes_in_place,
            path,
            handle,
            _lock: lock,
            manifest,
            #[cfg(test)]
            unsalted: options.log.unsalted,
            file_bytes: options.file_bytes,
            bytes_max: options.bytes_max,
            stock: Mutex::new(Stock {
                next_number,
                ..Stock::default()
            }),
            removing: Mutex::default(),
        };
        Ok((directory, found))
    }

    /// Whether the directory lacks every file that shows that a log was there. Writes nothing.
    pub(super) fn is_blank(path: &Path) -> io::Result<bool> {
        for entry in fs::read_dir(path)? {
            let name = entry?.file_name();
            let is_log = matches!(name.to_str().and_then(parse_name), Some((_, "log")));
            if is_log || name == LOCK || name == manifest::NAME {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Prepares for writing, once the log files were found complete: takes stock of free files, removes leftovers, and
    /// writes the manifest.
    pub(super) fn begin(&self, found: &Found) -> io::Result<()> {
        for (number, kind) in &found.others {
            let path = self.file_path(*number, kind);
            match kind.as_str() {
                "spare" | "blank" if fs::metadata(&path)?.len() == self.file_bytes => {
                    let (written, len) = (kind == "spare", self.file_bytes);
                    if written && !begins_with_zeros(&path)? {
                        self.keep_zeroed(*number, len)?;
                    } else {
                        self.stock().free.insert(*number, Free { written, len });
                    }
                }
                "index" if found.logs.binary_search(number).is_ok() => {}
                "spare" | "blank" | "new" | "index" => fs::remove_file(path)?,
                _ => {}
            }
        }
        self.handle.sync_all()?;
        let end = self.stock().next_number;
        self.manifest()?.reset(found.logs.iter().copied(), end)
    }

    pub(super) fn is_writable(&self) -> bool {
        self.manifest.is_some()
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Files are created and removed by path, which must not reach another store that has taken this one's place.
    pub(super) fn check_unmoved(&self) -> io::Result<()> {
        let (open, named) = (self.handle.metadata()?, self.path.metadata()?);
        if (open.dev(), open.ino()) == (named.dev(), named.ino()) {
            Ok(())
        } else {
            Err(io::Error::other("the directory was moved or replaced"))
        }
    }

    pub(super) fn index_path(&self, number: u64) -> PathBuf {
        self.file_path(number, "index")
    }

    pub(super) fn log_path(&self, number: u64) -> PathBuf {
        self.file_path(number, "log")
    }

    /// Without its salt, which is in its head.
    pub(super) fn open_log(&self, number: u64) -> io::Result<LogFile> {
        let path = self.log_path(number);
        if !self.is_writable() {
            return Ok(LogFile::read_only(number, File::open(path)?));
        }
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        Ok(LogFile::new(number, file, &path))
    }

    /// A log file to append to, and its length, which is at least `len_min`. `used` is the size of all other log files.
    pub(super) fn new_log(&self, len_min: u64, used: u64) -> io::Result<(LogFile, u64)> {
        self.manifest()?.check()?;
        self.check_unmoved()?;
        let mut stock = self.stock();
        if stock.find(len_min).is_none() {
            self.make_blank(&mut stock, len_min, used)?;
        }
        let Some((from, free)) = stock.find(len_min) else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let number = stock.next_number;
        stock.next_number += 1;
        let taken = self.put_to_use(from, free.written, number);
        match &taken {
            Ok(_) => drop(stock.free.remove(&from)),
            Err(_) if free.len > self.file_bytes => {
                stock.free.remove(&from);
                // What is left of it is removed by the next open.
                let _ = fs::remove_file(self.file_path(from, "blank"));
            }
            Err(_) => {}
        }
        drop(stock);
        let log = taken?;
        self.manifest()?.add(number)?;
        Ok((log, free.len))
    }

    fn put_to_use(&self, from: u64, written: bool, number: u64) -> io::Result<LogFile> {
        let old = self.file_path(from, free_name(written));
        let file = OpenOptions::new().read(true).write(true).open(&old)?;
        let salt = OsRng.try_next_u64().map_err(io::Error::other)?.max(1);
        #[cfg(test)]
        let salt = if self.unsalted { 0 } else { salt };
        file.write_all_at(&encode_file_head(FileHead { file: number, salt }), 0)?;
        file.sync_data()?;
        let log = self.file_path(number, "log");
        fs::rename(&old, &log)?;
        if let Err(error) = self.handle.sync_all() {
            // Under its new name it holds nothing yet.
            fs::rename(&log, &old)?;
            return Err(error);
        }
        let mut log = LogFile::new(number, file, &log);
        (log.salt, log.is_blank) = (salt, self.in_place && !written);
        Ok(log)
    }

    /// Makes sure that one more file is available, even if the disk fills up.
    pub(super) fn keep_reserve(&self, used: u64) -> io::Result<()> {
        let mut stock = self.stock();
        if stock.free.is_empty() {
            self.make_blank(&mut stock, 0, used)
        } else {
            Ok(())
        }
    }

    /// Makes a blank file if few are free.
    pub(super) fn restock(&self, used: u64) -> io::Result<()> {
        let mut stock = self.stock();
        if stock.free.len() < SPARES_MAX {
            self.make_blank_of(&mut stock, self.file_bytes, used)?;
        }
        Ok(())
    }

    /// Size of the files that wait for use.
    pub(super) fn free_bytes(&self) -> u64 {
        self.stock().bytes()
    }

    pub(super) fn has_written_spare(&self) -> bool {
        self.stock().free.values().any(|free| free.written)
    }

    /// Makes a file whose blocks are all written, where that is of use. Takes as long as writing it, unless `go_on` stops it.
    pub(super) fn make_written_spare(&self, used: u64, go_on: impl Fn() -> bool) -> io::Result<()> {
        self.check_unmoved()?;
        let (number, len) = {
            let mut stock = self.stock();
            if stock.free.is_empty() {
                self.make_blank(&mut stock, 0, used)?;
            }
            if !self.in_place {
                return Ok(());
            }
            // Nobody else uses it meanwhile.
            let Some((number, Free { len, .. })) = stock.free.pop_first() else {
                return Ok(());
            };
            stock.filling += len;
            (number, len)
        };
        let blank = self.file_path(number, "blank");
        let filled = || -> io::Result<bool> {
            let file = OpenOptions::new().write(true).open(&blank)?;
            let filled = fill_with_zeros(&LogFile::new(number, file, &blank), len, go_on)?;
            if filled {
                fs::rename(&blank, self.file_path(number, "spare"))?;
            }
            Ok(filled)
        };
        let result = filled();
        let mut stock = self.stock();
        stock.filling -= len;
        let written = matches!(result, Ok(true));
        stock.free.insert(number, Free { written, len });
        result.map(drop)
    }

    /// Makes a file of the usual size, longer if it has to have `len_min` bytes, or a short one if there is no room for more.
    fn make_blank(&self, stock: &mut Stock, len_min: u64, used: u64) -> io::Result<()> {
        let small = (self.file_bytes / RESERVE_PART)
            .next_multiple_of(BLOCK)
            .max(RESERVE_BYTES_MIN);
        let lens = [len_min.max(self.file_bytes), len_min.max(small)];
        match self.make_blank_of(stock, lens[0], used) {
            Err(error) if super::file::is_full(&error) && lens[1] < lens[0] => {
                self.make_blank_of(stock, lens[1], used)
            }
            made => made,
        }
    }

    fn make_blank_of(&self, stock: &mut Stock, len: u64, used: u64) -> io::Result<()> {
        if used + stock.bytes() + len > self.bytes_max {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!("the size limit of {} bytes is reached", self.bytes_max),
            ));
        }
        self.add_blank(stock, len)
    }

    fn add_blank(&self, stock: &mut Stock, len: u64) -> io::Result<()> {
        self.check_unmoved()?;
        let number = stock.next_number;
        stock.next_number += 1;
        let path = self.file_path(number, "blank");
        let made = || -> io::Result<()> {
            let file = File::create_new(&path)?;
            allocate(&file, len)?;
            // Not every file system takes room in advance; the length says what the file is for.
            file.set_len(len)?;
            file.sync_all()
        };
        match made() {
            Ok(()) => {
                stock.free.insert(number, Free { written: false, len });
                Ok(())
            }
            Err(error) => {
                // What is left of it would be removed by the next open.
                let _ = fs::remove_file(&path);
                Err(error)
            }
        }
    }

    /// Takes a log file out of use, durably. May be repeated after an error.
    pub(super) fn retire(&self, number: u64, reuse: Reuse) -> io::Result<()> {
        self.check_unmoved()?;
        let dirty_len = match reuse {
            Reuse::Zeroed(len) if self.in_place && self.stock().free.len() < SPARES_MAX => Some(len),
            _ => None,
        };
        let removing = self.removing.lock();
        self.manifest()?.remove(number)?;
        let log = self.log_path(number);
        // A rename may need disk space.
        let renamed = dirty_len.filter(|_| fs::rename(&log, self.file_path(number, "spare")).is_ok());
        if renamed.is_none()
            && let Err(error) = remove_if_there(&log)
        {
            self.manifest()?.keep(number);
            return Err(error);
        }
        if let Err(error) = self.handle.sync_all() {
            self.manifest()?.fail();
            return Err(error);
        }
        drop(removing);
        if let Some(dirty_len) = renamed {
            self.keep_zeroed(number, dirty_len)?;
        }
        remove_if_there(&self.index_path(number))
    }

    /// Retires a file that got no record, and has zeros from `dirty_len` on. It keeps its space: on a full disk it is the
    /// reserve for deletions.
    pub(super) fn retire_unused(&self, log: &LogFile, dirty_len: u64) -> io::Result<()> {
        let reuse = if log.len()? == self.file_bytes {
            Reuse::Zeroed(dirty_len)
        } else {
            Reuse::No
        };
        self.retire(log.number, reuse)?;
        let mut stock = self.stock();
        if !self.in_place && reuse != Reuse::No && stock.free.is_empty() {
            // The file was removed, but holds its space for as long as it is open.
            let replaced = log
                .file
                .set_len(0)
                .and_then(|()| self.add_blank(&mut stock, self.file_bytes));
            if let Err(error) = replaced {
                tracing::warn!(%error, "failed to preallocate a log file as the reserve for a full disk");
            }
        }
        Ok(())
    }

    /// Makes a spare file free for use once its old contents are durably overwritten: they are deleted data, and replay
    /// could take them for records. Removes the file if that fails.
    fn keep_zeroed(&self, number: u64, dirty_len: u64) -> io::Result<()> {
        let (path, len) = (self.file_path(number, "spare"), self.file_bytes);
        if !self.in_place {
            return remove_if_there(&path);
        }
        self.stock().filling += len;
        let file = OpenOptions::new().write(true).open(&path);
        let erased = file.and_then(|file| erase(&LogFile::new(number, file, &path), dirty_len));
        let mut stock = self.stock();
        stock.filling -= len;
        match erased {
            Ok(()) => drop(stock.free.insert(number, Free { written: true, len })),
            Err(error) => {
                drop(stock);
                tracing::warn!(%error, file = %path.display(), "failed to overwrite a used log file; removing it");
                remove_if_there(&path)?;
            }
        }
        Ok(())
    }

    fn manifest(&self) -> io::Result<MutexGuard<'_, Manifest>> {
        let manifest = self.manifest.as_ref().ok_or(Errno::ROFS)?;
        Ok(manifest.lock())
    }

    fn file_path(&self, number: u64, kind: &str) -> PathBuf {
        self.path.join(format!("{number:016x}.{kind}"))
    }

    fn stock(&self) -> MutexGuard<'_, Stock> {
        self.stock.lock()
    }
}

/// Locks the directory. Also returns how long the file `lock` was, if there was one.
fn lock(directory: &Path, writable: bool) -> io::Result<(Option<File>, Option<u64>)> {
    let path = directory.join(LOCK);
    let (lock, existed) = match OpenOptions::new().read(true).write(writable).open(&path) {
        Ok(lock) => (lock, true),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) if writable => (File::create_new(&path)?, false),
        Err(_) => return Ok((None, None)),
    };
    let locked = if writable {
        lock.try_lock()
    } else {
        lock.try_lock_shared()
    };
    locked.map_err(|error| match error {
        TryLockError::WouldBlock => io::Error::new(
            io::ErrorKind::ResourceBusy,
            "in use by another process: stop it first, or use another directory",
        ),
        TryLockError::Error(error) => error,
    })?;
    let len = lock.metadata()?.len();
    // A lock file that was removed does not make the manifest stale, now or at the next open.
    if !existed && directory.join(manifest::NAME).exists() {
        manifest::mark_current(&lock)?;
    }
    Ok((Some(lock), existed.then_some(len)))
}

fn begins_with_zeros(path: &Path) -> io::Result<bool> {
    let mut block = [0; BLOCK as usize];
    File::open(path)?.read_exact_at(&mut block, 0)?;
    Ok(block == [0; BLOCK as usize])
}

fn free_name(written: bool) -> &'static str {
    if written { "spare" } else { "blank" }
}

fn parse_name(name: &str) -> Option<(u64, &str)> {
    let (number, kind) = name.split_once('.')?;
    let number = (number.len() == 16).then(|| u64::from_str_radix(number, 16).ok())??;
    // The highest number cannot be followed by another.
    (number < u64::MAX).then_some((number, kind))
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOENT) => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE_BYTES: u64 = 64 << 10;

    #[cfg_attr(
        any(target_os = "macos", feature = "portable"),
        ignore = "needs a file system that writes in place"
    )]
    #[test]
    fn a_file_that_is_being_written_counts_against_the_bound() {
        let dir = tempfile::tempdir().expect("a directory");
        let options = DiskOptions {
            file_bytes: FILE_BYTES,
            bytes_max: FILE_BYTES,
            ..DiskOptions::default()
        };
        let (directory, _) = Directory::open(dir.path(), &options, true).expect("it opens");
        let meanwhile = || {
            let refused = directory.keep_reserve(0).expect_err("there is room for one");
            assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
            assert_eq!(directory.free_bytes(), FILE_BYTES);
            true
        };
        directory.make_written_spare(0, meanwhile).expect("there is room");
        assert!(directory.has_written_spare());
        assert_eq!(directory.free_bytes(), FILE_BYTES);
    }
}
