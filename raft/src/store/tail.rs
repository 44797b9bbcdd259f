//! The tails of a database's write-ahead logs.
//!
//! A loss of power leaves anything behind what was synced: half a record, or pages of zeros with sound records after
//! them. RocksDB stops at the first, and passes over the second if a record would begin there: it goes on behind the
//! hole. So each log is read before RocksDB opens it, and ends at the first record that is not sound. Some bytes of that
//! one stay. They tell RocksDB that something is missing, which it compares with its table files.
//!
//! A log has blocks of 32 KiB, filled with pieces of records. Each has 7 bytes before it: a masked CRC32C of the rest
//! (4), the length (2), and whether a record begins or ends here (1).

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use millrace_metadata::error::StoreError;

const BLOCK_LEN: usize = 32 << 10;
const HEAD_LEN: usize = 7;
/// Less than the bytes before a piece.
const LEFT_LEN: u64 = 3;

const FIRST: u8 = 2;
const MIDDLE: u8 = 3;

/// A write-ahead log that nobody has open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Log {
    pub number: u64,
    pub path: PathBuf,
    pub len: u64,
    /// Bytes of whole records that it begins with.
    pub sound: u64,
}

impl Log {
    /// Ends it behind its last whole record, durably.
    pub fn cut(&self) -> Result<(), StoreError> {
        if self.len <= self.sound + LEFT_LEN {
            return Ok(());
        }
        let cut = || -> io::Result<()> {
            let file = OpenOptions::new().write(true).open(&self.path)?;
            file.set_len(self.sound + LEFT_LEN)?;
            file.sync_all()
        };
        cut().map_err(|error| StoreError::io("truncate the tail of a log", error))?;
        tracing::info!(log = %self.path.display(), from = self.sound, bytes = self.len - self.sound,
            "discarded unsynced log data written before the machine or process stopped");
        Ok(())
    }
}

/// The logs of a database, in their order, as far as they are sound. None if there is no database.
pub fn logs(database: &Path) -> Result<Vec<Log>, StoreError> {
    let read = |(number, path): (u64, PathBuf)| {
        let mut file = File::open(&path)?;
        Ok(Log {
            number,
            len: file.metadata()?.len(),
            sound: sound_len(&mut file)?,
            path,
        })
    };
    let logs = paths(database).and_then(|paths| paths.into_iter().map(read).collect());
    logs.map_err(|error| StoreError::io("read the tail of a log", error))
}

/// Number and length of the log that is written to.
pub fn newest(database: &Path) -> io::Result<Option<(u64, u64)>> {
    let Some((number, path)) = paths(database)?.pop() else {
        return Ok(None);
    };
    match path.metadata() {
        Ok(metadata) => Ok(Some((number, metadata.len()))),
        // Another was begun meanwhile, and this one was not needed any more.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn paths(database: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match std::fs::read_dir(database) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut logs = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let is_log = path.extension().is_some_and(|extension| extension == "log");
        let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
        if let (true, Some(number)) = (is_log, number) {
            logs.push((number, path));
        }
    }
    logs.sort_unstable();
    Ok(logs)
}

fn sound_len(log: &mut File) -> io::Result<u64> {
    let (mut block, mut block_at, mut sound) = (Vec::with_capacity(BLOCK_LEN), 0, 0);
    loop {
        block.clear();
        log.by_ref().take(BLOCK_LEN as u64).read_to_end(&mut block)?;
        let mut at = 0;
        while let Some(head) = block.get(at..at + HEAD_LEN) {
            let end = at + HEAD_LEN + usize::from(u16::from_le_bytes([head[4], head[5]]));
            let checked = block.get(at + HEAD_LEN - 1..end);
            if checked.is_none_or(|checked| masked(crc32c::crc32c(checked)).to_le_bytes() != head[..4]) {
                return Ok(sound);
            }
            at = end;
            if !matches!(head[6], FIRST | MIDDLE) {
                sound = block_at + end as u64;
            }
        }
        if block.len() < BLOCK_LEN {
            return Ok(sound);
        }
        block_at += BLOCK_LEN as u64;
    }
}

/// As RocksDB writes checksums.
fn masked(crc: u32) -> u32 {
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}
