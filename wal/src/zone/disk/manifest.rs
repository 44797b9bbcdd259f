//! The manifest: a digest of the log files that must exist, so that a missing one is noticed.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `MRDISKMF` |
//! | 8 | 8 | one more than the highest number of a log file so far |
//! | 16 | 8 | how many log files there are |
//! | 24 | 8 | the wrapping sum of their numbers |
//! | 32 | 8 | the file that was last being removed, or all ones. It may still exist, and is not counted |
//! | 40 | 4 | CRC32C of bytes 0 to 40 |
//!
//! The file holds two copies of this in one sector, and is overwritten in place: an update is atomic and needs no disk
//! space. A log file is added after it got its name and before it gets a record, and taken out before it is removed.
//!
//! Releases that know no manifest change the log without updating it. They all truncate the file `lock` when they open
//! the directory. So `lock` is one byte long while the manifest is current, and an empty one marks it as stale.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::file::is_full;
use super::format::u64_at;

pub(super) const NAME: &str = "manifest";
const MAGIC: [u8; 8] = *b"MRDISKMF";
const CRC_AT: usize = 40;
const COPY_LEN: usize = CRC_AT + 4;
const NO_FILE: u64 = u64::MAX;

/// What a manifest says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Digest {
    /// No file from this number on has records.
    pub end: u64,
    count: u64,
    sum: u64,
    removing: u64,
}

/// The manifest as it was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recorded {
    /// The directory is new, or was last used by a release that keeps no manifest.
    Nothing,
    Current(Digest),
    Missing,
    Damaged,
}

impl Recorded {
    /// `lock_len` is the length of the file `lock`, if there was one.
    pub(super) fn read(directory: &Path, lock_len: Option<u64>) -> io::Result<Self> {
        if lock_len == Some(0) {
            return Ok(Self::Nothing);
        }
        match fs::read(directory.join(NAME)) {
            Ok(bytes) => {
                let digest = bytes.chunks_exact(COPY_LEN).find_map(Digest::decode);
                Ok(digest.map_or(Self::Damaged, Self::Current))
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Err(_) if lock_len.is_some() => Ok(Self::Missing),
            Err(_) => Ok(Self::Nothing),
        }
    }
}

impl Digest {
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// What is wrong if these are the log files that exist.
    pub(super) fn mismatch(&self, logs: &[u64]) -> Option<String> {
        let counted = logs
            .iter()
            .filter(|log| **log < self.end && **log != self.removing);
        let (count, sum) = count_and_sum(counted);
        if (count, sum) == (self.count, self.sum) {
            None
        } else if count + 1 == self.count {
            Some(format!("{:016x}.log is missing", self.sum.wrapping_sub(sum)))
        } else if count < self.count {
            Some(format!(
                "{} of {} log files are missing",
                self.count - count,
                self.count
            ))
        } else {
            Some(format!(
                "its {count} log files are not the {} that the manifest lists: files from different times are mixed",
                self.count
            ))
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut copy = MAGIC.to_vec();
        for number in [self.end, self.count, self.sum, self.removing] {
            copy.extend_from_slice(&number.to_le_bytes());
        }
        let crc = crc32c::crc32c(&copy);
        copy.extend_from_slice(&crc.to_le_bytes());
        copy.repeat(2)
    }

    fn decode(copy: &[u8]) -> Option<Self> {
        let (fields, crc) = copy.split_at(CRC_AT);
        (fields[..8] == MAGIC && crc32c::crc32c(fields).to_le_bytes() == crc).then(|| Self {
            end: u64_at(fields, 8),
            count: u64_at(fields, 16),
            sum: u64_at(fields, 24),
            removing: u64_at(fields, 32),
        })
    }
}

fn count_and_sum<'a>(logs: impl Iterator<Item = &'a u64>) -> (u64, u64) {
    logs.fold((0, 0), |(count, sum), log| (count + 1, log.wrapping_add(sum)))
}

/// Keeps the manifest of a locked directory current. Every change is durable when it returns.
#[derive(Debug)]
pub(super) struct Manifest {
    directory: PathBuf,
    lock: File,
    logs: BTreeSet<u64>,
    end: u64,
    removing: u64,
    /// The file exists durably, and `lock` says that it is current.
    in_force: bool,
    /// An update failed, so it is not known what is on the disk.
    failed: bool,
}

impl Manifest {
    pub(super) fn new(directory: &Path, lock: File) -> Self {
        Self {
            directory: directory.to_owned(),
            lock,
            logs: BTreeSet::new(),
            end: 0,
            removing: NO_FILE,
            in_force: false,
            failed: false,
        }
    }

    /// Records the files that were found and checked. All their numbers are below `end`.
    pub(super) fn reset(&mut self, logs: impl IntoIterator<Item = u64>, end: u64) -> io::Result<()> {
        (self.logs, self.end) = (logs.into_iter().collect(), end);
        self.store()
    }

    pub(super) fn add(&mut self, log: u64) -> io::Result<()> {
        self.logs.insert(log);
        self.end = self.end.max(log + 1);
        self.store()
    }

    /// Allows the file to be missing. The file of the previous call must be durably gone.
    pub(super) fn remove(&mut self, log: u64) -> io::Result<()> {
        self.logs.remove(&log);
        self.removing = log;
        self.store()
    }

    /// Takes back a [`remove`](Self::remove) of a file that could not be removed. Stored with the next change.
    pub(super) fn keep(&mut self, log: u64) {
        self.logs.insert(log);
    }

    /// Gives up after an error that leaves open which files exist.
    pub(super) fn fail(&mut self) {
        self.failed = true;
    }

    pub(super) fn check(&self) -> io::Result<()> {
        if self.failed {
            return Err(io::Error::other(
                "an update of the log's manifest failed earlier; check the disk and restart",
            ));
        }
        Ok(())
    }

    fn store(&mut self) -> io::Result<()> {
        self.check()?;
        let stored = match self.write() {
            // The first write, or any on a copy-on-write file system. Deletions must go on.
            Err(error) if is_full(&error) => {
                tracing::warn!(
                    directory = %self.directory.display(),
                    "no disk space for the log's manifest: a missing log file is not detected until it is written"
                );
                self.in_force = false;
                self.lock.set_len(0).and_then(|()| self.lock.sync_all())
            }
            stored => stored,
        };
        self.failed = stored.is_err();
        stored
    }

    fn write(&mut self) -> io::Result<()> {
        let (count, sum) = count_and_sum(self.logs.iter().filter(|log| **log != self.removing));
        let digest = Digest {
            end: self.end,
            count,
            sum,
            removing: self.removing,
        };
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).open(self.directory.join(NAME))?;
        file.write_all_at(&digest.encode(), 0)?;
        file.sync_data()?;
        if !self.in_force {
            File::open(&self.directory)?.sync_all()?;
            mark_current(&self.lock)?;
            self.in_force = true;
        }
        Ok(())
    }
}

/// Marks the manifest as current. The byte is a hole, which takes no disk space.
pub(super) fn mark_current(lock: &File) -> io::Result<()> {
    lock.set_len(1)?;
    lock.sync_all()
}
