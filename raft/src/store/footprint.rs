//! The memory and disk space that a database takes beyond its data.
//!
//! RocksDB preallocates each write-ahead log to the size of its write buffer. That keeps the metadata writable for a while
//! on a volume that another program has filled. But the usual size would take a third of a volume of 200 MiB.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Resource, getrlimit};

const MIB: u64 = 1 << 20;

/// The size of a block cache and of a write buffer, unless the node's memory decides otherwise.
pub const USUAL_BUFFER_BYTES: usize = 32 << 20;
/// Bounds the replay of the state's write-ahead logs after a crash.
pub const STATE_BUFFER_BYTES_MAX: usize = 128 << 20;

static MEMORY_MAX: AtomicUsize = AtomicUsize::new(USUAL_BUFFER_BYTES);

/// Each database that this process opens from now on takes at most `bytes` for its block cache, and as many for its write
/// buffers and for cached streams. It is for the program to call, once: memory is limited per process.
pub fn limit_memory(bytes: usize) {
    MEMORY_MAX.store(bytes, Ordering::Relaxed);
}

/// The caches and write buffers of the log and the state together, after [`limit_memory`] with `bytes`.
pub fn total_memory(bytes: usize) -> usize {
    2 * bytes.min(USUAL_BUFFER_BYTES) + bytes + bytes.min(STATE_BUFFER_BYTES_MAX)
}

/// `bytes`, or less if [`limit_memory`] says so.
pub fn within_memory(bytes: usize) -> usize {
    bytes.min(MEMORY_MAX.load(Ordering::Relaxed))
}

/// The most files that one database keeps open. The log and the state together take half of the descriptors that
/// `server/src/open_files.rs` reserves for storage.
pub fn open_files_max() -> i32 {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (limit / 16).min(1024) as i32
}

/// Sizes for one database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Footprint {
    /// Memory for blocks of table files, including their filters and indexes.
    pub cache_bytes: usize,
    /// Memory for writes that are not in table files yet.
    pub write_buffer_bytes: usize,
    /// Write-ahead logs larger than this together make the oldest family flush.
    pub wal_bytes_max: u64,
}

impl Footprint {
    /// For a database whose files are in memory, where they take less room than the write buffer's rows.
    pub fn in_memory() -> Self {
        Self {
            cache_bytes: within_memory(USUAL_BUFFER_BYTES),
            write_buffer_bytes: within_memory(16 << 20),
            wal_bytes_max: 16 * MIB,
        }
    }

    /// For a database in this directory, which need not exist yet.
    pub fn at(database: &Path) -> Self {
        Self::with_memory(database, within_memory(USUAL_BUFFER_BYTES))
    }

    /// The same for the state, which grows with the streams and so gains from more memory.
    pub fn of_state(database: &Path) -> Self {
        Self::with_memory(database, within_memory(usize::MAX))
    }

    /// How many times as many entries as usual may pass between snapshots. Each snapshot flushes the write buffers, so
    /// large ones would never fill otherwise.
    pub fn snapshot_factor(self) -> u64 {
        if self.write_buffer_bytes > USUAL_BUFFER_BYTES {
            self.write_buffer_bytes as u64 / (8 * MIB)
        } else {
            1
        }
    }

    fn with_memory(database: &Path, memory: usize) -> Self {
        let volume = database
            .ancestors()
            .find_map(|path| rustix::fs::statvfs(path).ok());
        let bytes = volume.map(|volume| volume.f_blocks.saturating_mul(volume.f_frsize));
        Self::on_volume(bytes.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX), memory)
    }

    /// Both databases together grow by at most half of the node's default disk reserve.
    fn on_volume(bytes: u64, memory: usize) -> Self {
        let buffer = (bytes / 128).clamp(2 * MIB, STATE_BUFFER_BYTES_MAX as u64) as usize;
        Self {
            cache_bytes: memory,
            write_buffer_bytes: buffer.min(memory),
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
    use super::*;

    #[test]
    fn large_buffers_and_rare_snapshots_need_both_memory_and_disk_space() {
        for (volume_mib, memory_mib, buffer_mib, wal_mib, factor) in [
            (200, 256, 2, 4, 1),
            (4096, 256, 32, 64, 1),
            (1 << 20, 4, 4, 256, 1),
            (1 << 20, 64, 64, 256, 8),
            (1 << 20, 1024, 128, 256, 16),
        ] {
            let expected = Footprint {
                cache_bytes: memory_mib << 20,
                write_buffer_bytes: buffer_mib << 20,
                wal_bytes_max: wal_mib * MIB,
            };
            assert_eq!(Footprint::on_volume(volume_mib * MIB, memory_mib << 20), expected);
            assert_eq!(expected.snapshot_factor(), factor);
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn preallocated_space_is_released_and_the_content_stays() {
        use rustix::fs::{FallocateFlags, fallocate};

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
