//! The directory of a disk store: which files there are, and which are free for use.
//!
//! | name | what it is |
//! |---|---|
//! | `lock` | held by the process that uses the directory |
//! | `<number>.log` | a log file |
//! | `<number>.index` | the index of a complete log file |
//! | `<number>.spare` | a log file that is not needed any more, to be used again |
//! | `<number>.blank` | room that was taken and never written |
//!
//! Numbers are 16 hexadecimal digits. One that ever named a file is never given to another log.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{fdatasync, fsync, statfs};
use rustix::io::Errno;

use super::file::{LogFile, allocate, fill_with_zeros};
use super::format::{BLOCK, encode_file_head};

/// The most files that are kept for use again.
const SPARES_MAX: usize = 2;
/// On a disk that is nearly full, a part in so many of a file's room is enough for another one: all that makes room again
/// has to be written there. Longer than the files that are emptied because they are small, or they would be copied into each
/// other for ever.
const RESERVE_PART: u64 = 4;
const RESERVE_BYTES_MIN: u64 = 12 * BLOCK;
/// File systems that write what is there already to another place: Btrfs, ZFS, bcachefs, F2FS. Only room that was never
/// written is sure to be there for a write.
const NEVER_IN_PLACE: [u32; 4] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e, 0xf2f5_2010];

/// A directory that this process uses alone.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    handle: File,
    _lock: File,
    /// Size of a new file, unless it has to be longer.
    file_bytes: u64,
    /// Size that all files may have together.
    bytes_max: u64,
    /// Whether files that were written before are worth keeping.
    in_place: bool,
    stock: Mutex<Stock>,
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
#[derive(Debug, Default)]
pub(super) struct Found {
    pub logs: Vec<u64>,
    pub indexes: Vec<u64>,
}

impl Directory {
    /// Locks an existing directory and looks at its files.
    pub(super) fn open(path: &Path, file_bytes: u64, bytes_max: u64) -> io::Result<(Self, Found)> {
        let path = path.canonicalize()?;
        let handle = File::open(&path)?;
        let lock = File::create(path.join("lock"))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::new(
                io::ErrorKind::ResourceBusy,
                "in use by another process: stop it first, or use another directory",
            ),
            TryLockError::Error(error) => error,
        })?;
        // Its type is not equally wide everywhere.
        let file_system = statfs(&path)?.f_type as u32;
        let directory = Self {
            in_place: !NEVER_IN_PLACE.contains(&file_system),
            path,
            handle,
            _lock: lock,
            file_bytes,
            bytes_max,
            stock: Mutex::default(),
        };
        let found = directory.look()?;
        Ok((directory, found))
    }

    fn look(&self) -> io::Result<Found> {
        let (mut found, mut stock) = (Found::default(), self.stock());
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name();
            let Some((number, kind)) = name.to_str().and_then(parse_name) else {
                continue;
            };
            stock.next_number = stock.next_number.max(number + 1);
            match kind {
                "log" => found.logs.push(number),
                "index" => found.indexes.push(number),
                "spare" | "blank" if entry.metadata()?.len() == self.file_bytes => {
                    let free = Free {
                        written: kind == "spare",
                        len: self.file_bytes,
                    };
                    stock.free.insert(number, free);
                }
                "spare" | "blank" | "new" => fs::remove_file(entry.path())?,
                _ => {}
            }
        }
        found.logs.sort_unstable();
        Ok(found)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn index_path(&self, number: u64) -> PathBuf {
        self.file_path(number, "index")
    }

    pub(super) fn open_log(&self, number: u64) -> io::Result<LogFile> {
        let path = self.file_path(number, "log");
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        Ok(LogFile::new(number, file, &path))
    }

    /// A log file to append to, and its length, which is at least `len_min`. `used` is the size of all other log files.
    pub(super) fn new_log(&self, len_min: u64, used: u64) -> io::Result<(LogFile, u64)> {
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
        Ok((taken?, free.len))
    }

    fn put_to_use(&self, from: u64, written: bool, number: u64) -> io::Result<LogFile> {
        let old = self.file_path(from, free_name(written));
        let file = OpenOptions::new().read(true).write(true).open(&old)?;
        file.write_all_at(&encode_file_head(number), 0)?;
        fdatasync(&file)?;
        let log = self.file_path(number, "log");
        fs::rename(&old, &log)?;
        if let Err(error) = fsync(&self.handle) {
            // Under its new name it holds nothing yet.
            fs::rename(&log, &old)?;
            return Err(error.into());
        }
        Ok(LogFile::new(number, file, &log))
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

    /// Size of the files that wait for use.
    pub(super) fn free_bytes(&self) -> u64 {
        self.stock().bytes()
    }

    pub(super) fn has_written_spare(&self) -> bool {
        self.stock().free.values().any(|free| free.written)
    }

    /// Makes a file whose blocks are all written, where that is of use. Takes as long as writing it, unless `go_on` stops it.
    pub(super) fn make_written_spare(&self, used: u64, go_on: impl Fn() -> bool) -> io::Result<()> {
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
            Err(error) if error.kind() == io::ErrorKind::StorageFull && lens[1] < lens[0] => {
                self.make_blank_of(stock, lens[1], used)
            }
            made => made,
        }
    }

    fn make_blank_of(&self, stock: &mut Stock, len: u64, used: u64) -> io::Result<()> {
        if used + stock.bytes() + len > self.bytes_max {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!("the bound of {} bytes is reached", self.bytes_max),
            ));
        }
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

    /// Takes a log file of `len` bytes out of use, durably. It is kept for use again if nobody reads it and there are
    /// few.
    pub(super) fn retire(&self, number: u64, len: u64, unread: bool) -> io::Result<()> {
        let log = self.file_path(number, "log");
        let keep = self.in_place && unread && len == self.file_bytes && self.stock().free.len() < SPARES_MAX;
        if keep {
            fs::rename(&log, self.file_path(number, "spare"))?;
        } else {
            remove_if_there(&log)?;
        }
        remove_if_there(&self.index_path(number))?;
        fsync(&self.handle)?;
        if keep {
            self.stock().free.insert(number, Free { written: true, len });
        }
        Ok(())
    }

    pub(super) fn remove_index(&self, number: u64) -> io::Result<()> {
        remove_if_there(&self.index_path(number))
    }

    /// Makes the names of files durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        Ok(fsync(&self.handle)?)
    }

    fn file_path(&self, number: u64, kind: &str) -> PathBuf {
        self.path.join(format!("{number:016x}.{kind}"))
    }

    fn stock(&self) -> MutexGuard<'_, Stock> {
        self.stock.lock()
    }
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

    #[test]
    fn a_file_that_is_being_written_counts_against_the_bound() {
        let dir = tempfile::tempdir().expect("a directory");
        let (directory, _) = Directory::open(dir.path(), FILE_BYTES, FILE_BYTES).expect("it opens");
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
