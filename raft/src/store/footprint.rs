//! The disk space that a database takes beyond its data.
//!
//! RocksDB preallocates each write-ahead log to the size of its write buffer. That keeps the metadata writable for a while
//! on a volume that another program has filled. But the usual size would take a third of a volume of 200 MiB.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

const MIB: u64 = 1 << 20;

static MEMORY_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Each database that this process opens from now on takes at most `bytes` for its block cache, and as many for its write
/// buffers and for cached streams. It is for the program to call, once: memory is limited per process.
pub fn limit_memory(bytes: usize) {
    MEMORY_MAX.store(bytes, Ordering::Relaxed);
}

/// `bytes`, or less if [`limit_memory`] says so.
pub fn within_memory(bytes: usize) -> usize {
    bytes.min(MEMORY_MAX.load(Ordering::Relaxed))
}

/// Sizes for one database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Footprint {
    /// Memory for writes that are not in table files yet.
    pub write_buffer_bytes: usize,
    /// Write-ahead logs larger than this together make the oldest family flush.
    pub wal_bytes_max: u64,
}

impl Footprint {
    /// For a database whose files are in memory, where they take less room than the write buffer's rows.
    pub const IN_MEMORY: Self = Self {
        write_buffer_bytes: 16 << 20,
        wal_bytes_max: 16 * MIB,
    };

    /// For a database in this directory, which need not exist yet.
    pub fn at(database: &Path) -> Self {
        let volume = database
            .ancestors()
            .find_map(|path| rustix::fs::statvfs(path).ok());
        let bytes = volume.map(|volume| volume.f_blocks.saturating_mul(volume.f_frsize));
        Self::on_volume(bytes.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX))
    }

    /// Both databases together grow by at most half of the node's default disk reserve.
    fn on_volume(bytes: u64) -> Self {
        Self {
            write_buffer_bytes: (bytes / 128).clamp(2 * MIB, 32 * MIB) as usize,
            wal_bytes_max: (bytes / 64).clamp(4 * MIB, 256 * MIB),
        }
    }
}

/// Gives back the space that a killed process had preallocated behind the ends of its files. Opening a database writes new
/// files before it removes the old ones, so on a full volume it could not open otherwise. No content changes.
pub fn release_preallocated(database: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(database) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if !name.ends_with(".log") && !name.starts_with("MANIFEST-") {
            continue;
        }
        let file = entry.metadata()?;
        if file.blocks() * 512 > file.len().next_multiple_of(file.blksize().max(1)) {
            OpenOptions::new()
                .write(true)
                .open(entry.path())?
                .set_len(file.len())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rustix::fs::{FallocateFlags, fallocate};

    use super::*;

    #[test]
    fn only_small_volumes_get_small_buffers() {
        assert_eq!(Footprint::on_volume(200 * MIB).write_buffer_bytes, 2 << 20);
        let usual = Footprint {
            write_buffer_bytes: 32 << 20,
            wal_bytes_max: 256 * MIB,
        };
        assert_eq!(Footprint::on_volume(16 << 30), usual);
        assert_eq!(Footprint::on_volume(u64::MAX), usual);
    }

    #[test]
    fn preallocated_space_is_released_and_the_content_stays() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("000004.log");
        fs::write(&path, "entries").unwrap();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        fallocate(&file, FallocateFlags::KEEP_SIZE, 0, 4 * MIB).unwrap();
        let taken = || path.metadata().unwrap().blocks() * 512;
        assert!(taken() >= 4 * MIB);
        release_preallocated(dir.path()).unwrap();
        assert!(taken() < MIB, "{}", taken());
        assert_eq!(fs::read(&path).unwrap(), b"entries");
    }
}
