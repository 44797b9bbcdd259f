//! One log file on the disk.

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, pwritev};

use super::direct;
use super::format::{BLOCK, RECORD_HEAD_LEN_MAX, RecordHead, record_len};
use crate::format::crc;
use crate::zone::platform::{drop_cache, is_unsupported, open_direct};

/// Slices that one system call takes.
const SLICES_MAX: usize = 1024;
/// Zeros are written and synced in pieces of this size, so that a commit to the file in use never waits behind many of
/// them.
const ZEROS_LEN: usize = 256 << 10;
/// Bytes that are read at a time.
const PIECE_LEN: usize = 1 << 20;

/// An open log file. Readers hold it while they read, and it is not used again meanwhile.
#[derive(Debug)]
pub(super) struct LogFile {
    pub number: u64,
    /// 0 if it has none. See [`format`](super::format).
    pub salt: u64,
    pub file: File,
    /// Its blocks were never written, and a second write to one is cheaper than the first.
    pub is_blank: bool,
    /// The same file, for [`direct`].
    direct: Option<File>,
}

impl LogFile {
    pub(super) fn new(number: u64, file: File, path: &Path) -> Self {
        let direct = open_direct(&file, path);
        Self {
            number,
            salt: 0,
            is_blank: false,
            file,
            direct,
        }
    }

    pub(super) fn read_only(number: u64, file: File) -> Self {
        Self {
            number,
            salt: 0,
            file,
            is_blank: false,
            direct: None,
        }
    }

    /// What its records name as their file.
    pub(super) fn tag(&self) -> u64 {
        self.number ^ self.salt
    }

    pub(super) fn is_salted(&self) -> bool {
        self.salt != 0
    }

    /// Writes all slices, one behind the other.
    pub(super) fn write(&self, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        match &self.direct {
            Some(file) if direct::fits(slices, offset) => match direct::write(file, slices, offset) {
                // Some file systems say so only now.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                    self.write_cached(slices, offset)
                }
                written => written,
            },
            _ => self.write_cached(slices, offset),
        }
    }

    fn write_cached(&self, mut slices: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        // Drops empty slices at the front: a write of nothing would look like the end of the device.
        IoSlice::advance_slices(&mut slices, 0);
        while !slices.is_empty() {
            let some = &slices[..slices.len().min(SLICES_MAX)];
            match pwritev(&self.file, some, offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    offset += written as u64;
                    IoSlice::advance_slices(&mut slices, written);
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Like every sync of the store, it goes through the C library: the simulator does not see raw system calls.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Makes later reads show what is on the disk. After a failed sync the kernel keeps pages that it could not write,
    /// marked as clean, and no later sync writes them.
    pub(super) fn sync_and_drop_cache(&self) -> io::Result<()> {
        self.file.sync_all()?;
        drop_cache(&self.file)
    }

    /// Shortens the file, and syncs all of it.
    pub(super) fn truncate(&self, len: u64) -> io::Result<()> {
        // A short file whose end record is missing counts as damaged.
        self.sync()?;
        self.file.set_len(len)?;
        self.file.sync_all()
    }

    pub(super) fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Reads a range as far as the file has it.
    pub(super) fn read_up_to(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        let mut filled = 0;
        while filled < len {
            match self.file.read_at(&mut bytes[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        bytes.truncate(filled);
        Ok(bytes)
    }
}

/// Reads a file from its beginning to its end. Most records are much shorter than what is read at a time.
pub(super) struct Reader<'a> {
    log: &'a LogFile,
    /// Where `bytes` begin.
    at: u64,
    bytes: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(log: &'a LogFile) -> Self {
        Self {
            log,
            at: 0,
            bytes: Vec::new(),
        }
    }

    /// A range, as far as the file has it.
    pub(super) fn read(&mut self, offset: u64, len: usize) -> io::Result<&[u8]> {
        let is_there = offset >= self.at && offset + len as u64 <= self.at + self.bytes.len() as u64;
        if !is_there {
            self.bytes = self.log.read_up_to(offset, len.max(PIECE_LEN))?;
            self.at = offset;
        }
        let from = (offset - self.at) as usize;
        Ok(&self.bytes[from..self.bytes.len().min(from + len)])
    }

    /// The head and the key of the record at `offset`, if one was written there. Its body is not checked.
    pub(super) fn record_at(&mut self, offset: u64) -> io::Result<Option<(RecordHead, String)>> {
        let tag = self.log.tag();
        let record = RecordHead::decode(self.read(offset, RECORD_HEAD_LEN_MAX)?, tag, offset);
        Ok(record.map(|(head, key)| (head, key.to_owned())))
    }

    /// Whether a record's body is what was written. `end` is where the file ends.
    pub(super) fn body_is_whole(&mut self, head: &RecordHead, key: &str, end: u64) -> io::Result<bool> {
        let body_at = head.offset + record_len(key, 0);
        let Some(body_end) = body_at
            .checked_add(head.body_len)
            .filter(|body_end| *body_end <= end)
        else {
            return Ok(false);
        };
        let (mut at, mut crc) = (body_at, 0);
        while at < body_end {
            let piece = self.read(at, PIECE_LEN.min((body_end - at) as usize))?;
            if piece.is_empty() {
                return Ok(false);
            }
            crc = crc::append(crc, piece);
            at += piece.len() as u64;
        }
        Ok(crc == head.body_crc)
    }
}

/// Whether the error means that the disk or a quota is full.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Takes space for a file of `len` bytes. If the file system cannot do that, the file grows as it is written.
pub(super) fn allocate(file: &File, len: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        Err(error) if !is_unsupported(error) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Fills the file with zeros behind its head, and syncs them. Writing such blocks again does not change the file
/// system's own data, so that a sync is one write of the device. Stops when `go_on` says so. Returns whether the file
/// was filled.
pub(super) fn fill_with_zeros(log: &LogFile, len: u64, go_on: impl Fn() -> bool) -> io::Result<bool> {
    let zeros = vec![0; ZEROS_LEN];
    let mut at = BLOCK;
    while at < len {
        let piece = &zeros[..ZEROS_LEN.min((len - at) as usize)];
        log.write(&mut [IoSlice::new(piece)], at)?;
        at += piece.len() as u64;
        log.sync()?;
        if !go_on() {
            return Ok(false);
        }
    }
    // Nobody reads them.
    let _ = drop_cache(&log.file);
    Ok(true)
}

/// Overwrites the first `len` bytes of a used file with zeros, durably. The first block comes last, so a file that begins
/// with zeros has nothing else.
pub(super) fn erase(log: &LogFile, len: u64) -> io::Result<()> {
    fill_with_zeros(log, len, || true)?;
    log.write(&mut [IoSlice::new(&[0; BLOCK as usize])], 0)?;
    log.sync()
}
