//! What is on the machines' disks: everything that was synced, and of the rest as much as happened to get there.
//!
//! Syncs are caught where the C library is called, whoever calls it. What a file held then is durable; a loss of power
//! cuts logs off somewhere behind that, or leaves pages of zeros there. So whoever counts on what was written and not
//! synced is found out. Only the write-ahead logs of databases lose anything: all else is written as a whole and synced
//! before it is named, or true at any age.
//!
//! The logs of a `disk://` store lose nothing either. They sync without the C library, and overwrite files in place, so
//! nothing here can tell what is durable. `wal/src/zone/disk/tests/torn.rs` tests their recovery from torn writes.

#![allow(unsafe_code)] // Takes the place of functions of the C library, nowhere else.

use std::collections::BTreeMap;
use std::ffi::{c_int, c_long};
use std::fs::OpenOptions;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;

/// What gets to a disk as a whole, or not.
const PAGE: u64 = 4096;
/// In a data directory: where a `disk://` store is.
const ZONE_DIR: &str = "zone";

/// Bytes of each file that are known to be durable.
static SYNCED: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());

/// Cuts off what was not synced below `disk`, or most of it. No process may have a file open there.
///
/// # Errors
/// Of the file system that the disks are on.
pub fn lose_power(disk: &Path, rng: &mut SmallRng) -> io::Result<u64> {
    let synced = SYNCED.lock().clone();
    let mut lost = 0;
    for log in logs(disk)? {
        let len = log.metadata()?.len();
        let known = std::path::absolute(&log)?;
        let durable = synced.get(&known).copied().unwrap_or(0).min(len);
        // Mostly nothing of it, now and then a torn part.
        let kept = if rng.random_ratio(2, 3) {
            durable
        } else {
            rng.random_range(durable..=len)
        };
        let file = OpenOptions::new().write(true).open(&log)?;
        if kept < len {
            file.set_len(kept)?;
            lost += len - kept;
        }
        for page in pages(durable..kept) {
            if rng.random_ratio(1, 3) {
                lost += page.end - page.start;
                file.write_all_at(&vec![0; (page.end - page.start) as usize], page.start)?;
            }
        }
    }
    Ok(lost)
}

/// The parts of a range that are in different pages.
fn pages(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let numbers = range.start / PAGE..range.end.div_ceil(PAGE);
    numbers.map(move |page| range.start.max(page * PAGE)..range.end.min((page + 1) * PAGE))
}

/// The write-ahead logs below a directory, in order of their names.
fn logs(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir)? {
            let path = entry?.path();
            match path.is_dir() {
                true if path.ends_with(ZONE_DIR) => {}
                true => dirs.push(path),
                false if path.extension().is_some_and(|it| it == "log") => found.push(path),
                false => {}
            }
        }
    }
    found.sort();
    Ok(found)
}

fn note(fd: c_int) -> c_int {
    // SAFETY: the caller syncs it, so that it is open.
    let file = unsafe { BorrowedFd::borrow_raw(fd) };
    let path = std::fs::read_link(format!("/proc/self/fd/{fd}"));
    if let (Ok(path), Ok(stat)) = (path, rustix::fs::fstat(file)) {
        let len = u64::try_from(stat.st_size).unwrap_or(0);
        let mut synced = SYNCED.lock();
        synced.insert(path, len);
    }
    0
}

/// In place of the C library's: the disks are in memory, and what they hold is written down.
#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    note(fd)
}

/// As [`fsync`].
#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    note(fd)
}

/// In place of the C library's: space is not set aside, which costs more here than all writing.
#[unsafe(no_mangle)]
extern "C" fn fallocate(_fd: c_int, _mode: c_int, _offset: c_long, _len: c_long) -> c_int {
    0
}

/// As [`fallocate`].
#[unsafe(no_mangle)]
extern "C" fn fallocate64(_fd: c_int, _mode: c_int, _offset: c_long, _len: c_long) -> c_int {
    0
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn what_was_synced_outlives_a_loss_of_power_and_the_rest_may_not() {
        let disk = tempfile::tempdir().unwrap();
        let dir = disk.path().join("db");
        std::fs::create_dir(&dir).unwrap();
        let mut log = std::fs::File::create(dir.join("000004.log")).unwrap();
        log.write_all(b"synced").unwrap();
        log.sync_data().unwrap();
        log.write_all(b", and not").unwrap();
        drop(log);
        let mut rng = SmallRng::seed_from_u64(1);
        let mut left = Vec::new();
        for _ in 0..20 {
            lose_power(disk.path(), &mut rng).unwrap();
            left = std::fs::read(dir.join("000004.log")).unwrap();
            assert!(left.starts_with(b"synced"));
        }
        assert_eq!(left, b"synced");
    }

    #[test]
    fn a_page_that_was_not_synced_may_be_missing_before_another() {
        let disk = tempfile::tempdir().unwrap();
        let path = disk.path().join("000004.log");
        let whole = vec![7; 5 * PAGE as usize];
        let holes = (0..300).filter(|seed| {
            let mut log = std::fs::File::create(&path).unwrap();
            log.write_all(&whole[..5000]).unwrap();
            log.sync_data().unwrap();
            log.write_all(&whole[5000..]).unwrap();
            drop(log);
            lose_power(disk.path(), &mut SmallRng::seed_from_u64(*seed)).unwrap();
            let left = std::fs::read(&path).unwrap();
            assert_eq!(left[..5000], whole[..5000]);
            let missing = left.iter().position(|byte| *byte == 0);
            missing.is_some_and(|at| left[at..].contains(&7))
        });
        assert!(holes.count() > 10);
    }
}
